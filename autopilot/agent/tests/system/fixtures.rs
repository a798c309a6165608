//! Starts servers, sends them HTTP requests, and polls for conditions.
//!
//! A busy machine can delay a server for longer than a usual election timeout. So a test either needs no election after
//! the first, and keeps its leader; or it uses [`quick_elections`], and must pass wherever leadership moves.

use std::ops::Index;
use std::path::PathBuf;
use std::time::Duration;

use autopilot_agent::Agent;
use autopilot_agent::config::AgentConfig;
use autopilot_node::Node;
pub(super) use autopilot_node::internals::support::quick_elections;
use autopilot_node::internals::support::{self, TIMEOUT};
use autopilot_operator::internals::NOT_APPLIED;
use axum::http::{HeaderMap, Request, StatusCode};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde_json::Value;
use tempfile::TempDir;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) const CONFIGURATION: &str = "/v1/operator/autopilot/configuration";
pub(super) const HEALTH: &str = "/v1/operator/autopilot/health";
pub(super) const MEMBERS: &str = "/v1/agent/members";
pub(super) const RAFT: &str = "/v1/operator/raft/configuration";
pub(super) const STATE: &str = "/v1/operator/autopilot/state";

/// The gossip status codes in `/v1/agent/members`, as in Consul.
pub(super) const STATUS_ALIVE: u64 = 1;
pub(super) const STATUS_LEFT: u64 = 3;
pub(super) const STATUS_FAILED: u64 = 4;

/// Servers `a`, `b` and so on, with the ids `id-a` and `id-b`. Dropping it stops them.
pub(super) struct Cluster {
    pub(super) agents: Vec<Agent>,
    configure: fn(&mut AgentConfig),
    dir: TempDir,
}

impl Cluster {
    /// Starts no server yet. `configure` adjusts the configuration of each.
    pub(super) fn new(configure: fn(&mut AgentConfig)) -> Self {
        Self { agents: Vec::new(), configure, dir: tempfile::tempdir().expect("a temporary directory") }
    }

    /// Starts a healthy cluster of voters, with the leader first.
    pub(super) async fn start(voters: u8) -> Self {
        Self::start_with(voters, |_| {}).await
    }

    pub(super) async fn start_with(voters: u8, configure: fn(&mut AgentConfig)) -> Self {
        let mut cluster = Self::new(configure);
        for name in ('a'..).take(voters.into()) {
            cluster.add_expecting(&name.to_string(), voters.into()).await;
        }
        cluster.bootstrap().await;
        cluster
    }

    pub(super) async fn bootstrap(&mut self) {
        support::bootstrap(&self.nodes()).await;
        wait_for_healthy(&self[0], self.agents.len()).await;
        wait_for(&self[0], CONFIGURATION, |response| response.status == StatusCode::OK).await;
        let leader = self.leader().await;
        self.agents.swap(0, leader);
    }

    fn nodes(&self) -> Vec<&Node<autopilot_node::Controlled<autopilot_agent::kv::KvStore>>> {
        self.agents.iter().map(Agent::node).collect()
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Configures a server at a new address, which joins the running ones.
    pub(super) fn config(&self, name: &str) -> AgentConfig {
        let mut config = AgentConfig {
            node_name: name.to_owned(),
            node_id: Some(format!("id-{name}")),
            data_dir: self.path(name),
            join: self.agents.iter().map(|agent| agent.addresses().gossip.to_string()).collect(),
            zone: "z1".to_owned(),
            update_interval: Duration::from_millis(200),
            reconcile_interval: Duration::from_millis(400),
            ..AgentConfig::default()
        };
        config.autopilot.server_stabilization_time = Duration::from_millis(500);
        support::tolerate_load(&mut config);
        support::keep_leader(&mut config);
        (self.configure)(&mut config);
        config
    }

    /// Starts or restarts a server, as the last one.
    pub(super) async fn launch(&mut self, config: AgentConfig) {
        self.agents.push(Agent::start(config).await.expect("the agent starts"));
    }

    pub(super) async fn add(&mut self, name: &str) {
        self.add_expecting(name, 0).await;
    }

    pub(super) async fn add_expecting(&mut self, name: &str, bootstrap_expect: u32) {
        self.launch(AgentConfig { bootstrap_expect, ..self.config(name) }).await;
    }

    /// Stops a server without a leadership transfer. Returns a configuration with its addresses, and none to join.
    pub(super) async fn crash(&mut self, index: usize) -> AgentConfig {
        let agent = self.agents.remove(index);
        support::discard(&[agent.node()]).await;
        let addresses = agent.addresses();
        AgentConfig {
            raft_addr: addresses.raft,
            http_addr: addresses.http,
            gossip_addr: addresses.gossip,
            join: Vec::new(),
            ..agent.node().config().clone()
        }
    }

    pub(super) async fn crash_all(&mut self) -> Vec<AgentConfig> {
        let mut configs = Vec::new();
        while !self.agents.is_empty() {
            configs.push(self.crash(0).await);
        }
        configs
    }

    /// Waits until all servers agree on a leader among them, and returns its position.
    pub(super) async fn leader(&self) -> usize {
        let mut leader = None;
        support::wait_until("the servers agree on a leader", async || {
            let mut addresses = Vec::new();
            for agent in &self.agents {
                addresses.push(get_json(agent, "/v1/status/leader").await);
            }
            let leads = |agent: &Agent| addresses.iter().all(|it| *it == agent.addresses().raft.to_string());
            leader = self.agents.iter().position(leads);
            leader.is_some()
        })
        .await;
        leader.expect("a leader")
    }
}

impl Index<usize> for Cluster {
    type Output = Agent;

    fn index(&self, index: usize) -> &Agent {
        &self.agents[index]
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let runtime = tokio::runtime::Handle::current();
        tokio::task::block_in_place(|| runtime.block_on(support::discard(&self.nodes())));
    }
}

pub(super) fn name(agent: &Agent) -> String {
    agent.node().config().node_name.clone()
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

    #[track_caller]
    pub(super) fn assert_status(&self, status: StatusCode) -> &Self {
        assert_eq!(self.status, status, "{}", self.text());
        self
    }
}

pub(super) fn request(agent: &Agent, method: &str, path: &str) -> axum::http::request::Builder {
    Request::builder().method(method).uri(format!("http://{}{path}", agent.addresses().http))
}

/// Sends a request once.
pub(super) async fn send(request: axum::http::request::Builder, body: impl Into<Bytes>) -> Response {
    let client = Client::builder(TokioExecutor::new()).build_http();
    let request = request.body(Full::new(body.into())).expect("a valid request");
    let response = tokio::time::timeout(TIMEOUT, client.request(request)).await.expect("a response in time");
    let (parts, body) = response.expect("send the request").into_parts();
    let body = body.collect().await.expect("read the body").to_bytes();
    Response { status: parts.status, headers: parts.headers, body }
}

/// Repeats a request until the response satisfies `predicate`.
async fn repeat(
    agent: &Agent,
    method: &str,
    path: &str,
    body: Bytes,
    predicate: impl Fn(&Response) -> bool,
) -> Response {
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        let response = send(request(agent, method, path), body.clone()).await;
        if predicate(&response) {
            return response;
        }
        assert!(tokio::time::Instant::now() < deadline, "{path}: {} {}", response.status, response.text());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Sends a request, and repeats it while the server says that a retry is safe, as it does during an election.
pub(super) async fn call(agent: &Agent, method: &str, path: &str, body: impl Into<Bytes>) -> Response {
    repeat(agent, method, path, body.into(), |response| !response.headers.contains_key(NOT_APPLIED)).await
}

/// Like [`call`], for a request without a body that must succeed.
pub(super) async fn call_ok(agent: &Agent, method: &str, path: &str) -> Response {
    let response = call(agent, method, path, "").await;
    assert_eq!(response.status, StatusCode::OK, "{method} {path}: {}", response.text());
    response
}

pub(super) async fn get(agent: &Agent, path: &str) -> Response {
    call(agent, "GET", path, "").await
}

/// Writes the key `k`. The write is idempotent, so it is also repeated after an unknown outcome.
pub(super) async fn write(agent: &Agent, value: &'static str) {
    repeat(agent, "PUT", "/v1/kv/k", value.into(), |response| response.text() == "true").await;
}

/// Asks a server to leave until it has. It gives up after a while, for example if another one is slow to leave.
pub(super) async fn leave(agent: &Agent) {
    repeat(agent, "PUT", "/v1/agent/leave", Bytes::new(), |response| response.status == StatusCode::OK).await;
}

/// Reads the key `k`.
pub(super) async fn read(agent: &Agent) -> String {
    get(agent, "/v1/kv/k?raw").await.text().to_owned()
}

/// Polls `path` until the response satisfies `predicate`.
pub(super) async fn wait_for(agent: &Agent, path: &str, predicate: impl Fn(&Response) -> bool) -> Response {
    repeat(agent, "GET", path, Bytes::new(), predicate).await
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

/// Waits until the cluster is healthy and has this many servers.
pub(super) async fn wait_for_healthy(agent: &Agent, servers: usize) -> Response {
    let is_healthy = |response: &Response| {
        response.status == StatusCode::OK && list(&response.json()["Servers"]).len() == servers
    };
    wait_for(agent, HEALTH, is_healthy).await
}

/// Waits until the Raft configuration has this many servers, all of them voters.
pub(super) async fn wait_for_voters(agent: &Agent, voters: usize) {
    wait_for_json(agent, RAFT, |body| {
        let servers = list(&body["Servers"]);
        servers.len() == voters && servers.iter().all(|server| server["Voter"] == true)
    })
    .await;
}

/// Waits until autopilot gives this reason for what it does, or does not do, with a server.
pub(super) async fn wait_for_decision(agent: &Agent, name: &str, code: &str) {
    let matches = |it: &Value| it["Server"] == format!("id-{name}") && it["Reason"]["Code"] == code;
    wait_for_json(agent, STATE, |body| list(&body["Decisions"]).iter().any(matches)).await;
}

/// Waits until a member has this gossip status, or is not listed.
pub(super) async fn wait_for_status(agent: &Agent, name: &str, status: Option<u64>) {
    wait_for_json(agent, MEMBERS, |body| gossip_status(body, name) == status).await;
}

pub(super) fn gossip_status(members: &Value, name: &str) -> Option<u64> {
    list(members).iter().find(|member| member["Name"] == name)?["Status"].as_u64()
}

/// Returns the elements of an array, and none for any other value.
pub(super) fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Returns the text of the note with this code. A busy machine can add other notes.
pub(super) fn note_text<'a>(body: &'a Value, code: &str) -> Option<&'a str> {
    list(&body["Notes"]).iter().find(|note| note["Code"] == code)?["Text"].as_str()
}
