//! A server on plain `raft` with `RaftApplication`, as in docs/guides/library.md, and its operator's client. It imitates
//! the parts of the agent's HTTP API that the clients and checks read.

#![allow(clippy::disallowed_methods, reason = "it drives a real server")]

mod kv;
mod state;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Error, Result, bail, ensure};
use autopilot::{Autopilot, Config, RaftApplication, Supervisor, ledger::LedgerStateMachine, supervise};
use axum::body::{Bytes, to_bytes};
use axum::extract::{Path, Request, State as Extract};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{AppendHeaders, IntoResponse, Response};
use axum::routing::{any, get, put};
use axum::{Json, Router};
use clap::{Args, Parser};
use live_tests::http::{self, Access};
use parking_lot::Mutex;
use promoter_plugins::Policies;
use raft::storage::{DataDirectory, LogOptions};
use raft::transport::{TcpOptions, TcpTransport};
use raft::{Configuration, Raft, Server, ServerId, SnapshotWriter, StateMachine, core::Entry};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use state::State;

const RAFT_PORT: u16 = 8300;
const HTTP_PORT: u16 = 8500;
const DEAD_AFTER: Duration = Duration::from_secs(5);
const FORWARDED: &str = "x-forwarded";

#[derive(Parser)]
enum Arguments {
    /// Run a server with RaftApplication
    Serve(Settings),
    /// Request drain, uncordon, safe-to-stop or transfer-leader
    Request {
        operation: String,
        id: Option<String>,
        #[arg(long, env = "AUTOPILOT_HTTP_ADDR")]
        host: IpAddr,
    },
}

#[derive(Args)]
struct Settings {
    /// The server's id: n3, or n3-1 for a replacement
    #[arg(long)]
    node_name: String,
    #[arg(long)]
    bind: IpAddr,
    #[arg(long)]
    data_dir: PathBuf,
    /// The hosts of n1, n2 and so on
    #[arg(long)]
    join: Vec<IpAddr>,
    #[arg(long)]
    bootstrap_expect: Option<usize>,
    #[arg(long)]
    min_quorum: usize,
    /// The promoter's settings, as JSON
    #[arg(long)]
    policies: String,
    /// Assign the servers to this many zones in turn
    #[arg(long)]
    zones: Option<usize>,
}

#[derive(Clone, Default)]
struct Machine(Arc<Mutex<State>>);

impl StateMachine for Machine {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        let apply = |entry: &Entry| {
            let command = rmp_serde::from_slice(&entry.data).expect("only our own commands arrive");
            self.0.lock().execute(command).is_some().to_string().into()
        };
        commands.iter().map(apply).collect()
    }

    fn snapshot(&self) -> SnapshotWriter {
        let state = self.0.lock().clone();
        Box::new(move |out| rmp_serde::encode::write(out, &state).map_err(io::Error::other))
    }

    fn restore(&mut self, snapshot: &mut dyn io::Read) -> io::Result<()> {
        *self.0.lock() = rmp_serde::from_read(snapshot).map_err(io::Error::other)?;
        Ok(())
    }
}

#[derive(Clone)]
struct Replica {
    raft: Raft,
    machine: Machine,
    supervisor: Arc<Supervisor>,
}

#[tokio::main]
async fn main() -> Result<()> {
    match Arguments::parse() {
        Arguments::Serve(settings) => serve(settings).await,
        Arguments::Request { operation, id, host } => request(host, &operation, id.unwrap_or_default()).await,
    }
}

async fn request(host: IpAddr, operation: &str, argument: String) -> Result<()> {
    let url = format!("http://{host}:{HTTP_PORT}/v1/operator/{operation}");
    spawn_blocking(move || http::put(&url, argument.as_bytes())?.ok()).await?.map(drop).map_err(Error::msg)
}

async fn serve(settings: Settings) -> Result<()> {
    tracing_subscriber::fmt().with_ansi(false).init();
    let machine = Machine::default();
    let mut directory = DataDirectory::open(&settings.data_dir)?;
    let (wrapped, ledger) = LedgerStateMachine::new(machine.clone());
    let raft = Raft::builder(&*settings.node_name, wrapped)
        .log_store(directory.log(LogOptions::default())?)
        .snapshots(directory.snapshots(2)?)
        .transport(
            TcpTransport::bind(
                (settings.bind, RAFT_PORT),
                TcpOptions { insecure: true, ..TcpOptions::default() },
            )
            .await?,
        )
        .start()
        .await?;
    let zone = move |id: &ServerId| {
        let number: usize = id.as_str().strip_prefix('n')?.split('-').next()?.parse().ok()?;
        Some(("zone", format!("zone-{}", (number - 1) % settings.zones? + 1)))
    };
    let config = Config { min_quorum: settings.min_quorum, ..Config::default() };
    let application = RaftApplication::new(&raft, DEAD_AFTER).config(config).tags(zone).ledger(ledger);
    let policies: Policies = serde_json::from_str(&settings.policies)?;
    let autopilot = Autopilot::builder(raft.clone(), application).promoter(policies);
    let supervisor = Arc::new(supervise(raft.leadership(), autopilot));
    // A server with data never asks to be added, so only autopilot can bring it back after a removal.
    if raft.configuration().configuration.is_empty() {
        join(&raft, &settings).await?;
    }
    let replica = Replica { raft, machine, supervisor };
    let to_leader = from_fn_with_state(replica.clone(), to_leader);
    let keys_route = any(keys).layer(to_leader.clone()).get(keys);
    let routes = Router::new()
        .route("/v1/operator/{operation}", put(operator))
        .route("/v1/operator/autopilot/state", get(health))
        .route_layer(to_leader)
        .route("/v1/kv/", keys_route.clone())
        .route("/v1/kv/{*key}", keys_route)
        .route("/v1/agent/self", get(view))
        .route("/v1/operator/raft/configuration", get(view));
    let listener = tokio::net::TcpListener::bind((settings.bind, HTTP_PORT)).await?;
    Ok(axum::serve(listener, routes.with_state(replica)).await?)
}

async fn join(raft: &Raft, settings: &Settings) -> Result<()> {
    if let Some(count) = settings.bootstrap_expect {
        let voter = |(number, host)| Server::voter(format!("n{number}"), format!("{host}:{RAFT_PORT}"));
        let voters = (1..=count).zip(&settings.join).map(voter).collect();
        return match raft.bootstrap(Configuration::new(voters)).await {
            // Another server may have reached this one first.
            Ok(()) | Err(raft::BootstrapError::AlreadyBootstrapped) => Ok(()),
            Err(error) => Err(error.into()),
        };
    }
    let is_outside = || raft.configuration().configuration.server(raft.id()).is_none();
    for host in settings.join.iter().cycle().take_while(|_| is_outside()) {
        if let Err(error) = request(*host, "add", format!("{} {}", raft.id(), raft.address())).await {
            eprintln!("cannot join through {host}: {error}");
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    Ok(())
}

fn respond(status: StatusCode, not_applied: bool, body: String) -> Response {
    (status, AppendHeaders(not_applied.then_some(("x-autopilot-not-applied", "true"))), body).into_response()
}

fn unavailable(error: impl Into<Error>) -> Response {
    respond(StatusCode::SERVICE_UNAVAILABLE, false, format!("{:#}", error.into()))
}

/// Forwards a request at most once, and never retries it.
async fn to_leader(
    Extract(Replica { raft, .. }): Extract<Replica>,
    request: Request,
    next: Next,
) -> Response {
    let mut metrics = raft.metrics();
    let leader = metrics.borrow().leader.clone();
    let leader = leader.filter(|it| it.id != *raft.id() && !request.headers().contains_key(FORWARDED));
    let Some(leader) = leader else { return next.run(request).await };
    // A paused leader must not hold up the clients of all servers. An operation may itself change the leader.
    let is_operation = request.uri().path().starts_with("/v1/operator/");
    let deposed = metrics.wait_for(|it| it.leader.as_ref() != Some(&leader) && !is_operation);
    tokio::select! {
        response = forward(leader.address.as_str(), request) => response.unwrap_or_else(unavailable),
        _ = deposed => unavailable(Error::msg("the leader has changed")),
    }
}

async fn forward(raft_address: &str, request: Request) -> Result<Response> {
    let (head, body) = request.into_parts();
    let url = format!("http://{}:{HTTP_PORT}{}", raft_address.parse::<SocketAddr>()?.ip(), head.uri);
    let body = to_bytes(body, 1 << 20).await?;
    let access = Access { headers: vec![(FORWARDED, "true".to_owned())], ..Access::default() };
    let send = move || http::request_with(&access, head.method.as_str(), &url, &body);
    let response = spawn_blocking(send).await?.map_err(Error::msg)?;
    Ok(respond(response.status.try_into()?, response.not_applied, response.body))
}

async fn keys(Extract(Replica { raft, machine, .. }): Extract<Replica>, request: kv::Request) -> Response {
    match request {
        kv::Request::Read(read) => {
            if !read.stale
                && let Err(error) = raft.linearizable_read().await
            {
                return unavailable(error);
            }
            // A listing would hold up Raft, which shares the runtime.
            spawn_blocking(move || read.respond(&machine.0.lock())).await.unwrap_or_else(unavailable)
        }
        kv::Request::Write(command) => {
            match raft.propose(rmp_serde::to_vec(&command).expect("a command encodes")).await {
                Ok(applied) => applied.response.into_response(),
                Err(error) => {
                    respond(StatusCode::SERVICE_UNAVAILABLE, !error.may_be_applied(), error.to_string())
                }
            }
        }
    }
}

async fn operator(
    Extract(replica): Extract<Replica>,
    Path(operation): Path<String>,
    argument: String,
) -> Response {
    operate(&replica, &operation, &argument).await.map_or_else(unavailable, IntoResponse::into_response)
}

async fn operate(replica: &Replica, operation: &str, argument: &str) -> Result<()> {
    let autopilot = replica.supervisor.current().context("not the leader")?;
    let (id, address) = argument.split_once(' ').unwrap_or((argument, ""));
    match operation {
        "add" => _ = autopilot.add_server(id, address).await?,
        "uncordon" => _ = autopilot.undrain(id).await?,
        "transfer-leader" => _ = autopilot.transfer_leadership((!id.is_empty()).then(|| id.into())).await?,
        "drain" | "safe-to-stop" => {
            // Like the agent's command, a drain succeeds once the server may be stopped.
            if operation == "drain" {
                autopilot.drain(id, "maintenance").await?;
                ensure!(!replica.raft.configuration().configuration.is_voter(&id.into()), "{id} still votes");
            }
            let stop = autopilot.safe_to_stop(id).await?;
            ensure!(stop.safe, "{:?}", stop.reasons);
        }
        _ => bail!("unknown operation {operation:?}"),
    }
    Ok(())
}

async fn health(Extract(replica): Extract<Replica>) -> Result<Json<Value>, StatusCode> {
    let autopilot = replica.supervisor.current().ok_or(StatusCode::SERVICE_UNAVAILABLE)?;
    let state = autopilot.state();
    let servers = state.servers.iter().map(|(id, server)| {
        (id.as_str(), json!({"Name": id, "Healthy": server.health.healthy, "Reasons": server.health.reasons}))
    });
    Ok(Json(json!({
        "Healthy": state.healthy,
        "FailureTolerance": state.failure_tolerance,
        "Servers": Value::from_iter(servers),
        "Notes": format!("{:?}", autopilot.findings()),
    })))
}

async fn view(Extract(Replica { raft, .. }): Extract<Replica>) -> Json<Value> {
    let metrics = raft.current_metrics();
    let members = &metrics.configuration;
    // Until the first commit, each bootstrapped server has an id of its own, which the checks would take for a recovery.
    let cluster = members.cluster().filter(|_| metrics.commit_index.0 > 0);
    let servers = members.servers().iter().map(|it| json!({"ID": it.id, "Voter": members.is_voter(&it.id)}));
    Json(json!({
        "Config": {"NodeName": raft.id(), "NodeID": raft.id()},
        "Stats": {
            "consul": {"cluster": cluster.map(|id| id.to_string()).unwrap_or_default()},
            "raft": {"term": metrics.term.0.to_string(), "state": format!("{:?}", metrics.role)},
        },
        "Index": metrics.configuration_index.0,
        "Servers": Value::from_iter(servers),
    }))
}
