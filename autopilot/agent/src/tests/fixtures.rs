//! Starts servers, sends them HTTP requests, and polls for conditions.

use std::path::Path;
use std::time::Duration;

use axum::http::{HeaderMap, Request, StatusCode};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use raft::{Configuration, Server};
use serde_json::Value;

use crate::Agent;
use crate::config::AgentConfig;

/// Ends a test that hangs; nothing is expected to take that long.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The gossip status codes in `/v1/agent/members`, as in Consul.
pub(super) const STATUS_ALIVE: u64 = 1;
pub(super) const STATUS_LEFT: u64 = 3;
pub(super) const STATUS_FAILED: u64 = 4;

/// Configures a server on ephemeral ports with the id `id-NAME`. `expect` is its `bootstrap_expect`.
pub(super) fn config(dir: &Path, name: &str, expect: u32, join: &[&Agent]) -> AgentConfig {
    let any_port = "127.0.0.1:0".parse().expect("address");
    let mut config = AgentConfig {
        node_name: name.to_owned(),
        node_id: Some(format!("id-{name}")),
        data_dir: dir.join(name),
        raft_addr: any_port,
        http_addr: any_port,
        gossip_addr: any_port,
        bootstrap_expect: expect,
        join: join.iter().map(|agent| agent.addresses().gossip.to_string()).collect(),
        zone: "z1".to_owned(),
        update_interval: Duration::from_millis(200),
        reconcile_interval: Duration::from_millis(400),
        ..AgentConfig::default()
    };
    // Generous, for machines that are busy with other tests.
    config.autopilot.last_contact_threshold = Duration::from_secs(2);
    config.autopilot.server_stabilization_time = Duration::from_millis(500);
    config.raft.election_timeout = Duration::from_secs(2);
    config
}

pub(super) async fn start(dir: &Path, name: &str, expect: u32, join: &[&Agent]) -> Agent {
    Agent::start(config(dir, name, expect, join)).await.expect("the agent starts")
}

/// Bootstraps empty servers immediately, without waiting for them to discover each other.
pub(super) async fn bootstrap(agents: &[Agent]) {
    let server = |agent: &Agent| Server::voter(agent.id().clone(), agent.addresses().raft.to_string());
    let configuration = Configuration::new(agents.iter().map(server).collect());
    agents[0].raft().bootstrap(configuration).await.expect("the server has no state");
}

/// Starts or restarts a cluster of three servers.
pub(super) async fn start_three(dir: &Path) -> [Agent; 3] {
    let a = start(dir, "a", 3, &[]).await;
    let b = start(dir, "b", 3, &[&a]).await;
    let c = start(dir, "c", 3, &[&a]).await;
    let agents = [a, b, c];
    if !agents[0].raft().has_state() {
        bootstrap(&agents).await;
    }
    agents
}

/// Starts or restarts a single-server cluster. Without peers, the default election timeout is safe.
pub(super) async fn start_single(dir: &Path) -> Agent {
    let mut config = config(dir, "a", 1, &[]);
    config.raft.election_timeout = raft::Config::default().election_timeout;
    let agent = [Agent::start(config).await.expect("the agent starts")];
    if !agent[0].raft().has_state() {
        bootstrap(&agent).await;
    }
    let [agent] = agent;
    wait_for_healthy(&agent, 1).await;
    agent
}

pub(super) struct Response {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

impl Response {
    pub(super) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).expect("valid UTF-8")
    }

    pub(super) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {}", self.text()))
    }

    pub(super) fn index(&self) -> u64 {
        self.headers["x-consul-index"].to_str().expect("valid UTF-8").parse().expect("a number")
    }
}

/// Sends an HTTP request to a server.
pub(super) async fn call(agent: &Agent, method: &str, path: &str, body: impl Into<Bytes>) -> Response {
    let client: Client<HttpConnector, Full<Bytes>> = Client::builder(TokioExecutor::new()).build_http();
    let request = Request::builder()
        .method(method)
        .uri(format!("http://{}{path}", agent.addresses().http))
        .body(Full::new(body.into()))
        .expect("a valid request");
    let response = tokio::time::timeout(TIMEOUT, client.request(request))
        .await
        .expect("a response in time")
        .expect("send the request");
    let (parts, body) = response.into_parts();
    let body = body.collect().await.expect("read the body").to_bytes();
    Response { status: parts.status, headers: parts.headers, body }
}

pub(super) async fn get(agent: &Agent, path: &str) -> Response {
    call(agent, "GET", path, "").await
}

/// Polls `path` until the response satisfies `predicate`. The timeout only ends a failing test.
pub(super) async fn wait_for(agent: &Agent, path: &str, predicate: impl Fn(&Response) -> bool) -> Response {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        let response = get(agent, path).await;
        if predicate(&response) {
            return response;
        }
        assert!(tokio::time::Instant::now() < deadline, "{path}: {} {}", response.status, response.text());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Like [`wait_for`], for a JSON body. Retries after a plain-text error, such as "No cluster leader".
pub(super) async fn wait_for_json(agent: &Agent, path: &str, predicate: impl Fn(&Value) -> bool) -> Value {
    let matches =
        |response: &Response| serde_json::from_slice(&response.body).is_ok_and(|body| predicate(&body));
    wait_for(agent, path, matches).await.json()
}

/// Returns the first JSON body that `path` serves.
pub(super) async fn get_json(agent: &Agent, path: &str) -> Value {
    wait_for_json(agent, path, |_| true).await
}

/// Waits until all servers agree on a leader, and returns its position in `agents`.
pub(super) async fn wait_for_leader(agents: &[Agent]) -> usize {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    // Leadership may move between two requests, so every attempt queries all servers.
    let address = loop {
        let mut leaders = Vec::new();
        for agent in agents {
            leaders.push(get_json(agent, "/v1/status/leader").await);
        }
        if leaders[0] != "" && leaders.iter().all(|leader| *leader == leaders[0]) {
            break leaders[0].as_str().expect("an address").to_owned();
        }
        assert!(tokio::time::Instant::now() < deadline, "the servers agree on no leader: {leaders:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let found = agents.iter().position(|agent| agent.addresses().raft.to_string() == address);
    found.expect("the leader is one of the agents")
}

/// Waits until the cluster is healthy and has this many servers.
pub(super) async fn wait_for_healthy(agent: &Agent, servers: usize) -> Response {
    wait_for(agent, "/v1/operator/autopilot/health", |response| {
        response.status == StatusCode::OK
            && response.json()["Servers"].as_array().is_some_and(|s| s.len() == servers)
    })
    .await
}

/// Returns the text of the note with this code. A busy machine can add other notes.
pub(super) fn note_text<'a>(body: &'a Value, code: &str) -> Option<&'a str> {
    body["Notes"].as_array()?.iter().find(|note| note["Code"] == code)?["Text"].as_str()
}

/// Counts the voters in the body of `operator/raft/configuration`.
pub(super) fn voters(body: &Value) -> usize {
    let servers = body["Servers"].as_array().into_iter().flatten();
    servers.filter(|server| server["Voter"] == true).count()
}
