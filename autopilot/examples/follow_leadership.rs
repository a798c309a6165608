//! A replicated counter with a disk, TCP and autopilot, one server in each process. docs/guides/library.md has the commands.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::{io, net::SocketAddr, process::ExitCode, time::Duration};

use autopilot::overrides::LeaveResponse;
use autopilot::{Autopilot, RaftApplication, Supervisor, ledger::LedgerStateMachine, supervise};
use raft::storage::{DataDirectory, LogOptions};
use raft::transport::{TcpOptions, TcpTransport};
use raft::{Bytes, Configuration, Raft, Server, SnapshotWriter, StateMachine, core::Entry};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let result = match &Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["serve", id, address, directory] => serve(id, address, directory).await,
        ["ask", address, request @ ..] => ask(address, &request.join(" ")).await.map(|it| println!("{it}")),
        _ => Err("usage: serve ID ADDRESS DIRECTORY, or ask ADDRESS REQUEST".into()),
    };
    result.inspect_err(|error| eprintln!("error: {error}")).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

/// The first start and every restart are the same. An empty server waits for `init`, or until a leader adds it.
async fn serve(id: &str, address: &str, directory: &str) -> Result<()> {
    let listener = TcpListener::bind(client_address(address)?).await?;
    let (counter, mut directory) = (Counter::default(), DataDirectory::open(directory)?);
    directory.bind_id(&id.into())?;
    let (machine, ledger) = LedgerStateMachine::new(counter.clone());
    let raft = Raft::builder(id, machine)
        .log_store(directory.log(LogOptions::default())?)
        .snapshots(directory.snapshots(2)?)
        .transport(TcpTransport::bind(address, TcpOptions::default()).await?)
        .start()
        .await?;
    let application = RaftApplication::new(&raft, Duration::from_secs(5)).ledger(ledger);
    let supervisor = supervise(raft.leadership(), Autopilot::builder(raft.clone(), application));
    let (service, mut connections) = (Service { raft, supervisor, counter }, tokio::task::JoinSet::new());
    let mut status = service.raft.status_changes();
    println!("{id} serves at {address}");
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < 256 => match accepted {
                Ok((stream, _)) => _ = connections.spawn(service.clone().respond(stream)),
                Err(error) => eprintln!("cannot accept a client: {error}"),
            },
            Some(may_exit) = connections.join_next() => if may_exit.unwrap_or(false) { break },
            _ = status.wait_for(|it| it.storage_failed) => return Err("the storage has failed".into()),
        }
    }
    service.supervisor.stop().await;
    service.raft.shutdown().await;
    Ok(())
}

#[derive(Clone)]
struct Service {
    raft: Raft,
    supervisor: Supervisor,
    counter: Counter,
}

impl Service {
    /// Runs on the server that was asked.
    async fn handle(&self, request: &str) -> Result<String> {
        let (id, address) = (self.raft.id().clone(), self.raft.address().clone());
        match request {
            "init" => {
                self.raft.bootstrap(Configuration::new(vec![Server::voter(id, address)])).await?;
                Ok(format!("{} leads", self.supervisor.leader(&self.raft).await?.id))
            }
            "get" => {
                self.raft.linearizable_read().await?;
                Ok(self.counter.0.load(SeqCst).to_string())
            }
            "stop" | "leave" => {
                if let Some(autopilot) = self.supervisor.current() {
                    // It has no successor, and resumes the cluster when it restarts.
                    if self.raft.configuration().configuration.servers().len() == 1 {
                        return Ok(format!("{id} is the last server, and may stop"));
                    }
                    autopilot.transfer_leadership(None).await?;
                }
                self.on_leader(&format!("{request} {id}")).await
            }
            _ => self.on_leader(request).await,
        }
    }

    /// Forwards the request unless this server is the leader.
    async fn on_leader(&self, request: &str) -> Result<String> {
        let leader = self.supervisor.leader(&self.raft).await?;
        let Some(autopilot) = leader.autopilot else { return ask(leader.address.as_str(), request).await };
        match Vec::from_iter(request.split(' '))[..] {
            ["add", amount] => {
                let command = amount.parse::<u64>()?.to_le_bytes().to_vec();
                Ok(String::from_utf8(self.raft.propose(command).await?.response.into())?)
            }
            ["join", id, address] => {
                client_address(address)?;
                autopilot.admit(id, address, None).await?;
                Ok(format!("{id} is a member"))
            }
            ["readmit", id, address] => {
                client_address(address)?;
                autopilot.add_server(id, address).await?;
                Ok(format!("{id} is a member"))
            }
            ["stop", id] => match autopilot.refuse_unknown_ids().safe_to_stop(id).await? {
                stop if stop.safe => Ok(format!("{id} may stop")),
                stop => Err(Vec::from_iter(stop.reasons.iter().map(ToString::to_string)).join("; ").into()),
            },
            ["leave", id] => match autopilot.refuse_unknown_ids().leave(id).await? {
                LeaveResponse::Left => Ok(format!("{id} has left")),
                LeaveResponse::Last => Ok(format!("{id} is the last server, and stays a member")),
                LeaveResponse::Needed { reason, .. } => Err(reason.to_string().into()),
                _ => Err(format!("{id} is the leader; send `leave` to it").into()),
            },
            ["health"] => {
                let state = autopilot.state();
                let mut report = format!("{} leads, and {} may fail", leader.id, state.failure_tolerance);
                for server in state.servers.values() {
                    let role = if server.is_voter() { "voter" } else { "non-voter" };
                    let health = server.health.reasons.first().map_or("healthy", |reason| reason.code());
                    report += &format!("\n{} {role} {health}", server.id);
                }
                Ok(report)
            }
            _ => Err(
                "the requests are init, join or readmit ID ADDRESS, add AMOUNT, get, health, stop and leave"
                    .into(),
            ),
        }
    }

    /// Responds to one request, and returns whether this server may now exit.
    async fn respond(self, mut stream: TcpStream) -> bool {
        let mut request = String::new();
        let result = tokio::time::timeout(Duration::from_secs(20), async {
            (&mut stream).take(1024).read_to_string(&mut request).await?;
            self.handle(&request).await
        });
        let result =
            result.await.unwrap_or_else(|_| Err("no leader responded; the outcome is unknown".into()));
        let may_exit = result.is_ok() && (request == "stop" || request == "leave");
        let response = result.map_or_else(|error| format!("-{error}"), |text| format!("+{text}"));
        // The client may have gone.
        let _ = stream.write_all(response.as_bytes()).await;
        may_exit
    }
}

/// Stands for your RPC or HTTP client.
async fn ask(server: &str, request: &str) -> Result<String> {
    let connected = TcpStream::connect(client_address(server)?).await;
    let mut stream =
        connected.map_err(|error| format!("cannot reach {server}, so a retry is safe: {error}"))?;
    stream.write_all(request.as_bytes()).await?;
    stream.shutdown().await?;
    let mut response = String::new();
    let _ = stream.read_to_string(&mut response).await;
    match response.split_at_checked(1) {
        Some(("+", text)) => Ok(text.to_owned()),
        Some(("-", error)) => Err(error.into()),
        _ => Err(format!("{server} did not respond; the outcome is unknown").into()),
    }
}

/// Clients use the port after Raft's.
fn client_address(raft_address: &str) -> Result<SocketAddr> {
    let address: SocketAddr = raft_address.parse()?;
    Ok(SocketAddr::new(address.ip(), address.port().checked_add(1).ok_or("the port is too high")?))
}

#[derive(Clone, Default)]
struct Counter(Arc<AtomicU64>);

impl StateMachine for Counter {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        let add = |command: &Entry| {
            let amount = command.data[..].try_into().map_or(0, u64::from_le_bytes);
            self.0.fetch_add(amount, SeqCst).wrapping_add(amount).to_string().into()
        };
        commands.iter().map(add).collect()
    }

    fn snapshot(&self) -> SnapshotWriter {
        let count = self.0.load(SeqCst);
        Box::new(move |out| write!(out, "{count}"))
    }

    fn restore(&mut self, state: &mut dyn io::Read) -> io::Result<()> {
        self.0.store(io::read_to_string(state)?.parse().map_err(io::Error::other)?, SeqCst);
        Ok(())
    }
}
