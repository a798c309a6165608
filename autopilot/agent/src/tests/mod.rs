//! Whole servers in one process, over loopback sockets and real files.

mod cert_expiry;
mod dead_voters;
mod embedded;
mod leaving;
mod many_voters;
mod metrics;
mod policies;
mod rejoin;

use std::collections::BTreeMap;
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

use crate::config::AgentConfig;
use crate::{Agent, StartError};

/// Ends a test that hangs; nothing is expected to take that long.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) fn config(dir: &Path, name: &str, expect: u32, join: &[&Agent]) -> AgentConfig {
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

pub(crate) async fn start(dir: &Path, name: &str, expect: u32, join: &[&Agent]) -> Agent {
    Agent::start(config(dir, name, expect, join)).await.expect("the agent starts")
}

/// Bootstraps empty servers immediately, without waiting for them to discover each other.
pub(crate) async fn bootstrap(agents: &[Agent]) {
    let server = |agent: &Agent| Server::voter(agent.id().clone(), agent.addresses().raft.to_string());
    let configuration = Configuration::new(agents.iter().map(server).collect());
    agents[0].raft().bootstrap(configuration).await.expect("the server has no state");
}

/// Starts or restarts a cluster of three servers.
pub(crate) async fn start_three(dir: &Path) -> [Agent; 3] {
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
async fn start_single(dir: &Path) -> Agent {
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

pub(crate) struct Response {
    pub(crate) status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

impl Response {
    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).expect("valid UTF-8")
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {}", self.text()))
    }

    fn index(&self) -> u64 {
        self.headers["x-consul-index"].to_str().expect("valid UTF-8").parse().expect("a number")
    }
}

pub(crate) async fn call(agent: &Agent, method: &str, path: &str, body: impl Into<Bytes>) -> Response {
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

pub(crate) async fn get(agent: &Agent, path: &str) -> Response {
    call(agent, "GET", path, "").await
}

/// Polls `path` until the response satisfies `predicate`. The timeout only ends a failing test.
pub(crate) async fn wait_for(agent: &Agent, path: &str, predicate: impl Fn(&Response) -> bool) -> Response {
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
pub(crate) async fn wait_for_json(agent: &Agent, path: &str, predicate: impl Fn(&Value) -> bool) -> Value {
    let matches =
        |response: &Response| serde_json::from_slice(&response.body).is_ok_and(|body| predicate(&body));
    wait_for(agent, path, matches).await.json()
}

/// Returns the first JSON body that `path` serves.
pub(crate) async fn get_json(agent: &Agent, path: &str) -> Value {
    wait_for_json(agent, path, |_| true).await
}

/// Waits until all servers agree on a leader, and returns its position in `agents`.
pub(crate) async fn wait_for_leader(agents: &[Agent]) -> usize {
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

pub(crate) async fn wait_for_healthy(agent: &Agent, servers: usize) -> Response {
    wait_for(agent, "/v1/operator/autopilot/health", |response| {
        response.status == StatusCode::OK
            && response.json()["Servers"].as_array().is_some_and(|s| s.len() == servers)
    })
    .await
}

/// Counts the voters in the body of `operator/raft/configuration`.
fn voters(body: &Value) -> usize {
    let servers = body["Servers"].as_array().into_iter().flatten();
    servers.filter(|server| server["Voter"] == true).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_servers_form_a_cluster_and_serve_requests() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agents = start_three(dir.path()).await;
    let leader = wait_for_leader(&agents).await;
    let follower = (leader + 1) % 3;
    assert_eq!(call(&agents[follower], "PUT", "/v1/kv/a/b?flags=7", "hello").await.text(), "true");
    for agent in &agents {
        assert_eq!(get(agent, "/v1/kv/a/b?raw").await.text(), "hello", "on {}", agent.id());
        wait_for_healthy(agent, 3).await;
    }

    let entry = get(&agents[follower], "/v1/kv/a/b").await;
    let index = entry.index();
    assert_eq!(entry.json()[0]["Value"], "aGVsbG8=");
    assert_eq!(entry.json()[0]["Flags"], 7);
    assert_eq!(entry.json()[0]["ModifyIndex"], index);
    assert_eq!(entry.headers["x-consul-knownleader"], "true");
    let cas = |index: u64| format!("/v1/kv/a/b?cas={index}");
    assert_eq!(call(&agents[follower], "PUT", &cas(index + 1), "no").await.text(), "false");
    assert_eq!(call(&agents[leader], "PUT", &cas(index), "yes").await.text(), "true");
    assert_eq!(get(&agents[follower], "/v1/kv/a/b?raw&consistent").await.text(), "yes");

    check_read_consistency_headers(&agents[leader], &agents[follower]).await;
    check_raw_value_security_headers(&agents).await;
    check_transactions_are_atomic(&agents[follower]).await;
    for agent in &agents {
        check_all_endpoints(agent).await;
    }
    for agent in agents {
        agent.stop().await;
    }
}

/// Checks the consistency headers of reads, including those that a follower forwards to the leader.
async fn check_read_consistency_headers(leader: &Agent, follower: &Agent) {
    for (agent, query, consistency, read_by) in [
        (leader, "", "leader", "lease"),
        (follower, "", "leader", "lease"),
        (follower, "?recurse", "leader", "lease"),
        (leader, "?index=1", "leader", "lease"),
        (leader, "?consistent", "consistent", "read-index"),
        (follower, "?consistent", "consistent", "read-index"),
        (follower, "?stale", "stale", "local"),
    ] {
        // The first term's lease begins with its first acknowledged heartbeat, and a pause of this machine ends it.
        let path = format!("/v1/kv/a/b{query}");
        let response = wait_for(agent, &path, |response| {
            response.headers.get("x-autopilot-read-by").is_some_and(|value| value == read_by)
        })
        .await;
        assert_eq!(response.headers["x-consul-effective-consistency"], consistency, "{path}");
    }
}

async fn check_raw_value_security_headers(agents: &[Agent]) {
    for agent in agents {
        let response = get(agent, "/v1/kv/a/b?raw").await;
        assert_eq!(response.headers["x-content-type-options"], "nosniff", "{}", agent.id());
        assert_eq!(response.headers["content-security-policy"], "sandbox", "{}", agent.id());
    }
}

/// Deletes the key that it writes.
async fn check_transactions_are_atomic(agent: &Agent) {
    let run = async |body: &str| call(agent, "PUT", "/v1/txn", body.to_owned()).await;
    let done = run(r#"[{"KV": {"Verb": "set", "Key": "t", "Value": "aGVsbG8=", "Flags": 7}},
            {"KV": {"Verb": "get", "Key": "t"}},
            {"KV": {"Verb": "get-or-empty", "Key": "nothing"}}]"#)
    .await;
    assert_eq!(done.status, StatusCode::OK, "{}", done.text());
    assert_eq!(done.headers["x-autopilot-read-by"], "log");
    let done = done.json();
    let index = &done["Results"][0]["KV"]["ModifyIndex"];
    let entry = serde_json::json!({
        "LockIndex": 0, "Key": "t", "Flags": 7, "Value": "aGVsbG8=", "CreateIndex": index, "ModifyIndex": index,
    });
    assert_eq!(done["Results"][0]["KV"]["Value"], Value::Null);
    assert_eq!(done["Results"][1]["KV"], entry);
    assert_eq!(done["Results"][2]["KV"]["Value"], Value::Null);
    assert_eq!(done["Errors"], Value::Null);

    let rolled_back = run(r#"[{"KV": {"Verb": "delete", "Key": "t"}},
            {"KV": {"Verb": "get", "Key": "t"}},
            {"KV": {"Verb": "check-not-exists", "Key": "a/b"}}]"#)
    .await;
    assert_eq!(rolled_back.status, StatusCode::CONFLICT, "{}", rolled_back.text());
    let rolled_back = rolled_back.json();
    assert_eq!(rolled_back["Results"], Value::Null);
    let failed: Vec<_> = rolled_back["Errors"]
        .as_array()
        .expect("a JSON array")
        .iter()
        .map(|e| e["OpIndex"].clone())
        .collect();
    assert_eq!(failed, [1, 2]);
    assert!(
        rolled_back["Errors"][0]["What"].as_str().is_some_and(|text| text.contains("doesn't exist")),
        "{rolled_back}"
    );

    assert_eq!(get(agent, "/v1/kv/t").await.json()[0], entry, "the deletion was rolled back");
    let deleted =
        run(&format!(r#"[{{"KV": {{"Verb": "delete-cas", "Key": "t", "Index": {index}}}}}]"#)).await;
    assert_eq!((deleted.status, &deleted.json()["Results"]), (StatusCode::OK, &serde_json::json!([])));
}

async fn check_all_endpoints(agent: &Agent) {
    let ok = |response: Response| {
        assert_eq!(response.status, StatusCode::OK, "{}", response.text());
        response
    };
    let text = |value: &Value| value.as_str().expect("a JSON string").to_owned();
    assert_eq!(ok(get(agent, "/v1/status/peers").await).json().as_array().map(Vec::len), Some(3));
    let state = ok(get(agent, "/v1/operator/autopilot/state?pretty").await).json();
    assert_eq!(state["Voters"].as_array().map(Vec::len), Some(3));
    assert_eq!(state["FailureTolerance"], 1);
    let leader = text(&state["Leader"]);
    assert_eq!(state["Servers"][&leader]["Status"], "leader");
    assert_eq!(state["Servers"][&leader]["RedundancyZone"], "z1");
    let configuration = ok(get(agent, "/v1/operator/autopilot/configuration").await).json();
    assert_eq!(configuration["LastContactThreshold"], "2s");
    let raft = ok(get(agent, "/v1/operator/raft/configuration").await).json();
    assert_eq!(raft["Servers"].as_array().map(Vec::len), Some(3));
    assert!(raft["Servers"][0]["LastIndex"].as_u64().is_some_and(|index| index > 0), "{raft}");
    ok(get(agent, "/v1/operator/raft/configuration?stale").await);
    let members = ok(get(agent, "/v1/agent/members").await).json();
    let names: Vec<_> = members.as_array().expect("a JSON array").iter().map(|m| text(&m["Name"])).collect();
    assert_eq!(names, ["a", "b", "c"]);
    assert!(
        members
            .as_array()
            .expect("a JSON array")
            .iter()
            .all(|m| m["Status"] == 1 && m["Tags"]["role"] == "consul")
    );
    let info = ok(get(agent, "/v1/agent/self").await).json();
    assert_eq!(info["Config"]["NodeID"], agent.id().as_str());
    assert!(info["Stats"]["raft"]["commit_index"].as_str().is_some_and(|index| index != "0"));
    ok(get(agent, "/v1/agent/autopilot/events").await);
    assert_eq!(ok(get(agent, "/v1/kv/?keys").await).json(), serde_json::json!(["a/b"]));
    assert_eq!(ok(get(agent, "/v1/kv/a?recurse").await).json()[0]["Key"], "a/b");
    let missing = get(agent, "/v1/kv/missing").await;
    assert_eq!((missing.status, missing.body.len()), (StatusCode::NOT_FOUND, 0));
    assert!(missing.index() > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn default_read_uses_read_index_without_leases() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut config = config(dir.path(), "a", 1, &[]);
    config.raft.lease_reads = false;
    let agent = Agent::start(config).await.expect("the agent starts");
    wait_for_healthy(&agent, 1).await;
    let response = get(&agent, "/v1/kv/a").await;
    assert_eq!(response.headers["x-consul-effective-consistency"], "leader");
    assert_eq!(response.headers["x-autopilot-read-by"], "read-index");
    agent.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_joins_is_promoted_and_leaves() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agents = start_three(dir.path()).await;
    wait_for_leader(&agents).await;
    let joined = start(dir.path(), "d", 0, &[]).await;
    let path = format!("/v1/agent/join/{}", agents[1].addresses().gossip);
    assert_eq!(call(&joined, "PUT", &path, "").await.status, StatusCode::OK);
    let voter = |body: &Value| body["Servers"]["id-d"]["Status"] == "voter";
    wait_for_json(&agents[0], "/v1/operator/autopilot/state", voter).await;
    let promoted = |event: &Value| event["Kind"] == "promoted" && event["Server"] == "id-d";
    wait_for(&agents[0], "/v1/agent/autopilot/events", |response| {
        response.status == StatusCode::OK
            && response.json().as_array().expect("a JSON array").iter().any(promoted)
    })
    .await;

    assert_eq!(call(&joined, "PUT", "/v1/agent/leave", "").await.status, StatusCode::OK);
    joined.leave_requested().await;
    joined.leave().await;
    // This server may learn of the removal slightly later.
    wait_for_json(&agents[0], "/v1/status/peers", |body| body.as_array().map(Vec::len) == Some(3)).await;
    wait_for_json(&agents[2], "/v1/agent/members", |body| {
        body.as_array().is_some_and(|list| list.iter().any(|m| m["Name"] == "d" && m["Status"] == 3))
    })
    .await;
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_continues_after_the_leader_leaves() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = Vec::from(start_three(dir.path()).await);
    let leader = wait_for_leader(&agents).await;
    wait_for_healthy(&agents[0], 3).await;
    assert_eq!(call(&agents[leader], "PUT", "/v1/kv/k", "v").await.text(), "true");
    let leaver = agents.remove(leader);
    let id = leaver.id().to_string();
    leaver.leave().await;
    wait_for_leader(&agents).await;
    let removal = |event: &&Value| event["Kind"] == "removed" && event["Server"] == id.as_str();
    let events = wait_for(&agents[0], "/v1/agent/autopilot/events?audit", |response| {
        response.status == StatusCode::OK
            && response.json().as_array().expect("a JSON array").iter().any(|event| removal(&event))
    })
    .await
    .json();
    let removal = events.as_array().and_then(|list| list.iter().find(removal)).expect("the removal event");
    assert_eq!(removal["By"], id.trim_start_matches("id-"), "the server requested its own removal");
    assert!(removal["DecidedOn"].is_u64() && removal["Inputs"].is_string(), "{removal}");
    for agent in &agents {
        assert_eq!(get(agent, "/v1/kv/k?raw").await.text(), "v");
        wait_for_json(agent, "/v1/status/peers", |body| body.as_array().map(Vec::len) == Some(2)).await;
    }
    for agent in agents {
        agent.stop().await;
    }
}

/// Two witnesses are required, but only one server remains besides the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removal_waits_for_enough_witnesses() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = Vec::new();
    for name in ["a", "b", "c"] {
        let mut config = config(dir.path(), name, 3, &agents.iter().collect::<Vec<_>>());
        config.autopilot.health.witnesses = 2;
        config.autopilot.min_quorum = 2;
        agents.push(Agent::start(config).await.expect("the agent starts"));
    }
    let leader = wait_for_leader(&agents).await;
    wait_for_healthy(&agents[0], 3).await;
    let failed = agents.remove((leader + 1) % 3);
    let witness_path = format!("/v1/agent/autopilot/hears/{}", failed.id());
    assert_eq!(get(&agents[0], &witness_path).await.text(), "true");
    let id = failed.id().to_string();
    failed.stop().await;
    wait_for_json(&agents[0], "/v1/operator/autopilot/state", |body| {
        let decisions = body["Decisions"].as_array().cloned().unwrap_or_default();
        decisions.iter().any(|d| d["Server"] == id.as_str() && d["Reason"]["Code"] == "not-corroborated")
    })
    .await;
    assert_eq!(get(&agents[0], &witness_path).await.text(), "false");
    assert_eq!(get(&agents[0], "/v1/agent/autopilot/hears/nobody").await.status, StatusCode::NOT_FOUND);

    let mut settings = get(&agents[0], "/v1/operator/autopilot/configuration").await.json();
    settings["Health"]["Witnesses"] = 1.into();
    let response =
        call(&agents[0], "PUT", "/v1/operator/autopilot/configuration", settings.to_string()).await;
    assert_eq!(response.text(), "true");
    wait_for_json(&agents[0], "/v1/operator/raft/configuration", |body| {
        body["Servers"].as_array().is_some_and(|servers| servers.len() == 2)
    })
    .await;
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_server_is_removed_and_rejoins_with_data() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = Vec::from(start_three(dir.path()).await);
    agents.push(start(dir.path(), "d", 3, &[&agents[0]]).await);
    let leader = wait_for_leader(&agents).await;
    wait_for_json(&agents[0], "/v1/operator/raft/configuration", |body| voters(body) == 4).await;
    let failed = agents.remove((leader + 1) % 4);
    let name = failed.id().as_str().trim_start_matches("id-").to_owned();
    failed.stop().await;
    // Autopilot removes it without a request.
    wait_for_json(&agents[0], "/v1/operator/raft/configuration", |body| {
        body["Servers"].as_array().is_some_and(|servers| servers.len() == 3)
    })
    .await;
    assert_eq!(call(&agents[0], "PUT", "/v1/kv/k", "while away").await.text(), "true");
    let restarted = start(dir.path(), &name, 3, &[&agents[0]]).await;
    let id = restarted.id().to_string();
    wait_for_json(&agents[0], "/v1/operator/autopilot/state", |body| {
        body["Servers"][&id]["Status"] == "voter"
    })
    .await;
    assert_eq!(get(&restarted, "/v1/kv/k?raw").await.text(), "while away");
    agents.push(restarted);
    for agent in agents {
        agent.stop().await;
    }
}

/// The surplus servers join the cluster that the others bootstrap.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_servers_expecting_three_form_one_cluster() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = vec![start(dir.path(), "c", 3, &[]).await];
    for name in ["e", "a", "d", "b"] {
        let agent = start(dir.path(), name, 3, &[&agents[0]]).await;
        agents.push(agent);
    }
    let first = wait_for(&agents[0], "/v1/operator/raft/configuration", |response| {
        response.status == StatusCode::OK
            && response.json()["Servers"].as_array().is_some_and(|s| s.len() == 5)
    })
    .await;
    let ids: Vec<_> = first.json()["Servers"].as_array().expect("a JSON array")[..3]
        .iter()
        .map(|s| s["ID"].clone())
        .collect();
    assert_eq!(ids, ["id-a", "id-b", "id-c"], "the lowest ids are the initial voters");
    for agent in &agents {
        wait_for_healthy(agent, 5).await;
    }
    for agent in agents {
        agent.stop().await;
    }
}

/// Gossip alone stops retrying a join address once it knows any other server.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_with_different_join_addresses_form_one_cluster() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let process = std::process::id();
    let gossip = |number: u32| format!("127.{}.{}.{number}:8301", 20 + process % 200, process / 200 % 250);
    let mut agents = Vec::new();
    // Two separate pairs form first, and gossip alone would never connect them.
    for (number, join) in [(2, 3), (4, 1), (1, 2), (3, 4)] {
        let mut config = config(dir.path(), &format!("n{number}"), 4, &[]);
        config.gossip_addr = gossip(number).parse().expect("an address");
        config.join = vec![gossip(join)];
        agents.push(Agent::start(config).await.expect("the agent starts"));
    }
    wait_for_healthy(&agents[0], 4).await;
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_report_why_bootstrap_is_blocked() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let a = start(dir.path(), "a", 3, &[]).await;
    let b = start(dir.path(), "b", 0, &[&a]).await;
    let missing = "; b was started without it: restart 1 of them with --bootstrap-expect 3, and 1 more";
    let expect_reason = async |agent: &Agent| {
        let refused = wait_for(agent, "/v1/kv/k", |response| response.text().ends_with(missing)).await;
        assert!(refused.text().starts_with("No cluster leader: "), "{}", refused.text());
        assert_eq!(refused.status, StatusCode::INTERNAL_SERVER_ERROR);
    };
    tokio::join!(expect_reason(&a), expect_reason(&b));
    b.stop().await;
    a.stop().await;
}

/// Waits until every server is a voter at its current address.
async fn wait_for_current_addresses(agents: &[Agent]) {
    let expected: BTreeMap<String, String> =
        agents.iter().map(|a| (a.id().to_string(), a.addresses().raft.to_string())).collect();
    wait_for(&agents[0], "/v1/operator/raft/configuration", |response| {
        if response.status != StatusCode::OK {
            return false;
        }
        let servers = response.json()["Servers"].as_array().cloned().unwrap_or_default();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        servers.iter().map(|s| (text(&s["ID"]), text(&s["Address"]))).collect::<BTreeMap<_, _>>() == expected
            && servers.iter().all(|server| server["Voter"] == true)
    })
    .await;
}

/// Every start binds new ports.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_survives_restart_at_new_addresses() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agents = start_three(dir.path()).await;
    wait_for_leader(&agents).await;
    assert_eq!(call(&agents[0], "PUT", "/v1/kv/k", "v").await.text(), "true");
    for agent in agents {
        agent.stop().await;
    }
    let agents = start_three(dir.path()).await;
    wait_for(&agents[0], "/v1/kv/k?raw", |response| response.text() == "v").await;
    wait_for_current_addresses(&agents).await;
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_that_swap_addresses_stay_members() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agents = start_three(dir.path()).await;
    let leader = wait_for_leader(&agents).await;
    assert_eq!(call(&agents[0], "PUT", "/v1/kv/k", "v").await.text(), "true");
    let (mut agents, mut swapped) = (Vec::from(agents), Vec::new());
    let other = agents.remove((leader + 1) % 3);
    let first = agents.remove(0);
    let addresses = [other.addresses().raft, first.addresses().raft];
    let names = [&first, &other].map(|agent| agent.id().as_str().trim_start_matches("id-").to_owned());
    first.stop().await;
    other.stop().await;
    for (name, raft_addr) in names.iter().zip(addresses) {
        let config = AgentConfig { raft_addr, ..config(dir.path(), name, 3, &[&agents[0]]) };
        swapped.push(Agent::start(config).await.expect("the agent starts"));
    }
    agents.extend(swapped);
    wait_for(&agents[0], "/v1/kv/k?raw", |response| response.text() == "v").await;
    wait_for_current_addresses(&agents).await;
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operator_removal_lasts_until_the_server_restarts() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = Vec::from(start_three(dir.path()).await);
    let leader = wait_for_leader(&agents).await;
    wait_for_healthy(&agents[0], 3).await;
    let removed = agents.remove((leader + 1) % 3);
    let id = removed.id().to_string();
    let name = id.trim_start_matches("id-").to_owned();
    let path = format!("/v1/operator/raft/peer?address={}", removed.addresses().raft);
    assert_eq!(call(&agents[0], "DELETE", &path, "").await.status, StatusCode::OK);
    let explained = get(&agents[0], &format!("/v1/operator/autopilot/explain?server={id}")).await.json();
    assert_eq!(explained[0]["Facts"][0]["Code"], "requested", "{explained}");
    // The next leader knows of the removal only from the replicated state.
    let transfer = call(&agents[0], "POST", "/v1/operator/raft/transfer-leader", "").await;
    assert_eq!(transfer.text(), "{\"Success\":true}");
    let members = |body: &Value| body["Servers"].as_array().map_or(0, |servers| servers.len());
    wait_for(&agents[0], "/v1/agent/autopilot/events", |response| response.status == StatusCode::OK).await;
    for _ in 0..20 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(members(&get_json(&agents[0], "/v1/operator/raft/configuration").await), 2);
    }
    assert_eq!(call(&agents[0], "PUT", "/v1/kv/k", "v").await.text(), "true");
    assert_eq!(get(&removed, "/v1/kv/k?raw").await.text(), "v", "a removed server forwards to a member");
    removed.stop().await;
    let restarted = start(dir.path(), &name, 0, &[&agents[0]]).await;
    wait_for_json(&agents[0], "/v1/operator/raft/configuration", |body| members(body) == 3).await;
    agents.push(restarted);
    for agent in agents {
        agent.stop().await;
    }
}

/// The removal after `force-leave` follows autopilot's rules.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn force_left_server_is_not_removed_while_paused() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agents = start_three(dir.path()).await;
    wait_for_leader(&agents).await;
    let joined = start(dir.path(), "d", 0, &[&agents[0]]).await;
    wait_for_healthy(&agents[0], 4).await;
    let paused = call(&agents[0], "PUT", "/v1/operator/autopilot/pause?why=work", "").await;
    assert_eq!(paused.status, StatusCode::OK, "{}", paused.text());
    joined.stop().await;
    let status = |body: &Value| {
        let members = body.as_array().expect("a JSON array").iter();
        members.filter(|member| member["Name"] == "d").find_map(|member| member["Status"].as_u64())
    };
    wait_for_json(&agents[0], "/v1/agent/members", |body| status(body) == Some(4)).await;
    assert_eq!(call(&agents[0], "PUT", "/v1/agent/force-leave/d", "").await.status, StatusCode::OK);
    for agent in &agents {
        wait_for_json(agent, "/v1/agent/members", |body| status(body) == Some(3)).await;
    }
    let members = |body: &Value| body["Servers"].as_array().map_or(0, |servers| servers.len());
    for _ in 0..30 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(
            members(&get_json(&agents[0], "/v1/operator/raft/configuration").await),
            4,
            "autopilot is paused"
        );
    }
    assert_eq!(call(&agents[0], "DELETE", "/v1/operator/autopilot/pause", "").await.status, StatusCode::OK);
    wait_for_json(&agents[0], "/v1/operator/raft/configuration", |body| members(body) == 3).await;
    let pruned = call(&agents[1], "PUT", "/v1/agent/force-leave/d?prune", "").await;
    assert_eq!(pruned.status, StatusCode::OK, "{}", pruned.text());
    for agent in &agents {
        wait_for_json(agent, "/v1/agent/members", |body| status(body).is_none()).await;
    }
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ambiguous_server_name_is_rejected() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let a = start(dir.path(), "a", 1, &[]).await;
    bootstrap(std::slice::from_ref(&a)).await;
    wait_for_healthy(&a, 1).await;
    let mut twins = Vec::new();
    for id in ["twin-1", "twin-2"] {
        let mut config = config(dir.path(), id, 0, &[&a]);
        (config.node_id, config.node_name) = (Some(id.to_owned()), "twin".to_owned());
        twins.push(Agent::start(config).await.expect("the agent starts"));
    }
    wait_for_healthy(&a, 3).await;
    for (method, endpoint) in [
        ("PUT", "operator/autopilot/cordon?server=twin"),
        ("PUT", "operator/autopilot/drain?server=twin"),
        ("PUT", "operator/autopilot/safe-to-stop?server=twin"),
        ("DELETE", "operator/autopilot/tombstones?server=twin"),
        ("GET", "operator/autopilot/explain?server=twin"),
        ("PUT", "agent/force-leave/twin"),
    ] {
        let refused = call(&a, method, &format!("/v1/{endpoint}"), "").await;
        assert_eq!(refused.status, StatusCode::BAD_REQUEST, "{endpoint}: {}", refused.text());
        assert!(refused.text().ends_with(": twin-1, twin-2"), "{endpoint}: {}", refused.text());
    }
    let one = get(&a, "/v1/operator/autopilot/explain?server=twin-2").await.json();
    assert_eq!((one.as_array().map(Vec::len), &one[0]["ID"]), (Some(1), &"twin-2".into()));
    for agent in twins {
        agent.stop().await;
    }
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_removed_by_operator_stays_removed() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = Vec::from(start_three(dir.path()).await);
    let leader = wait_for_leader(&agents).await;
    wait_for_healthy(&agents[0], 3).await;
    let removed = agents.remove(leader);
    let path = format!("/v1/operator/raft/peer?id={}&by=night", removed.id());
    let response = call(&removed, "DELETE", &path, "").await;
    assert_eq!(response.status, StatusCode::OK, "{}", response.text());
    let tombstones = wait_for(&agents[0], "/v1/operator/autopilot/tombstones", |response| {
        response.status == StatusCode::OK && response.json()[0]["ID"] == removed.id().as_str()
    })
    .await;
    assert_eq!(tombstones.json()[0]["By"], "night");
    for _ in 0..20 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let members = get_json(&agents[0], "/v1/operator/raft/configuration").await;
        assert_eq!(members["Servers"].as_array().map(Vec::len), Some(2), "{members}");
    }
    agents.push(removed);
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cordon_wakes_event_queries_and_blocks_leadership() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agents = start_three(dir.path()).await;
    wait_for_healthy(&agents[0], 3).await;
    let leader = wait_for_leader(&agents).await;
    cordon_follower_and_check_event(&agents, leader).await;
    let (cordoned, other) = (&agents[(leader + 1) % 3], &agents[(leader + 2) % 3]);
    let path = format!("/v1/operator/raft/transfer-leader?id={}", cordoned.id());
    let refused = call(&agents[0], "POST", &path, "").await;
    assert_eq!(refused.status, StatusCode::CONFLICT, "{}", refused.text());
    assert!(refused.text().contains("night"), "{}", refused.text());
    let transfer = call(&agents[0], "POST", "/v1/operator/raft/transfer-leader", "").await;
    assert_eq!(transfer.status, StatusCode::OK, "{}", transfer.text());
    let expected_leader = format!("\"{}\"", other.addresses().raft);
    wait_for(&agents[0], "/v1/status/leader", |response| response.text() == expected_leader).await;
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_server_keeps_data_across_restart() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agent = start_single(dir.path()).await;
    assert_eq!(call(&agent, "PUT", "/v1/kv/k", "v").await.text(), "true");
    let body = r#"{"MinQuorum": 3, "LastContactThreshold": "1s", "ServerStabilizationTime": 5000000000}"#;
    assert_eq!(call(&agent, "PUT", "/v1/operator/autopilot/configuration", body).await.text(), "true");

    let second = Agent::start(config(dir.path(), "a", 1, &[]))
        .await
        .expect_err("the data directory is in use")
        .to_string();
    assert!(second.contains("in use") && second.contains("data_dir"), "{second}");
    let mut other = config(dir.path(), "b", 1, &[]);
    other.http_addr = agent.addresses().http;
    let error = Agent::start(other.clone()).await.expect_err("the port is in use");
    assert!(matches!(error, StartError::Port { key: "http_addr", .. }), "{error}");
    other.raft_addr = agent.addresses().raft;
    let error = Agent::start(other).await.expect_err("the port is in use").to_string();
    assert!(error.contains("raft_addr"), "{error}");
    agent.stop().await;

    let agent = start_single(dir.path()).await;
    wait_for(&agent, "/v1/kv/k?raw", |response| response.text() == "v").await;
    let stored = get(&agent, "/v1/operator/autopilot/configuration").await.json();
    assert_eq!((&stored["MinQuorum"], &stored["ServerStabilizationTime"]), (&3.into(), &"5s".into()));
    assert_eq!(stored["MaxTrailingLogs"], 250, "an omitted key gets its default");
    agent.stop().await;

    std::fs::create_dir(dir.path().join("foreign")).expect("create");
    std::fs::write(dir.path().join("foreign/notes.txt"), "mine").expect("write");
    let foreign = Agent::start(config(dir.path(), "foreign", 1, &[]))
        .await
        .expect_err("the directory holds other files")
        .to_string();
    assert!(foreign.contains("notes.txt") && foreign.contains("data_dir"), "{foreign}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_requests_return_status_and_reason() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agent = start_single(dir.path()).await;
    let check = async |method: &str, path: &str, body: Bytes, status: u16, expected: &str| {
        let response = call(&agent, method, path, body).await;
        assert_eq!(response.status.as_u16(), status, "{method} {path}: {}", response.text());
        assert!(response.text().contains(expected), "{method} {path}: {}", response.text());
    };
    let none = Bytes::new;
    let large = |size: usize| Bytes::from(vec![b'x'; size]);
    check("PUT", "/v1/kv/full", large(512 * 1024), 200, "true").await;
    check("PUT", "/v1/kv/large", large(512 * 1024 + 1), 413, "524288").await;
    check("PUT", "/v1/operator/autopilot/configuration", large(65 * 1024), 413, "65536").await;
    check("PUT", "/v1/operator/autopilot/configuration", "{".into(), 400, "autopilot config").await;
    check("PUT", "/v1/operator/autopilot/configuration", r#"{"MinQuorom":3}"#.into(), 400, "MinQuorom").await;
    let soon = r#"{"ServerStabilizationTime":"soon"}"#;
    check("PUT", "/v1/operator/autopilot/configuration", soon.into(), 400, "soon").await;
    check("PUT", "/v1/operator/autopilot/configuration?cas=x", "{}".into(), 400, "cas").await;
    check("PUT", "/v1/operator/autopilot/configuration?cas=1", "{}".into(), 200, "false").await;
    check("PUT", "/v1/kv/", "x".into(), 400, "Missing key name").await;
    check("PUT", "/v1/txn", "[".into(), 400, "Failed to parse the transaction").await;
    check("PUT", "/v1/txn", r#"[{"KV":{"Verb":"lock","Key":"a"}}]"#.into(), 409, "invalid session").await;
    check("PUT", "/v1/txn", large((1 << 20) + 1), 413, "1048576").await;
    let escaped = format!(r#"[{{"KV":{{"Verb":"get","Key":"{}"}}}}]"#, r"\\".repeat(700));
    check("PUT", "/v1/txn", escaped.into(), 409, "doesn't exist").await;
    check("PUT", "/v1/kv/a?acquire=s", "x".into(), 500, "invalid session").await;
    check("PUT", "/v1/kv/a?acquire=s&cas=0", "x".into(), 400, "Conflicting flags").await;
    check("PUT", "/v1/session/renew/s", none(), 404, "not found").await;
    check("PUT", "/v1/kv/a?cas=-1", "x".into(), 400, "cas").await;
    check("PUT", &format!("/v1/kv/{}", "k".repeat(8193)), "x".into(), 400, "8192").await;
    check("DELETE", "/v1/kv/a?recurse&cas=1", none(), 400, "recurse").await;
    check("GET", "/v1/kv/a?stale&consistent", none(), 400, "conflicting").await;
    check("GET", "/v1/kv/a?index=1&wait=soon", none(), 400, "Invalid wait time").await;
    check("GET", "/v1/kv/a?index=1&wait=30", none(), 400, "write 30s").await;
    check("PUT", "/v1/operator/autopilot/pause?for=5M", none(), 400, "write 5m").await;
    let configuration = "/v1/operator/autopilot/configuration";
    check("PUT", configuration, r#"{"ServerStabilizationTime":"30"}"#.into(), 400, "write 30s").await;
    let old = format!("{configuration}?cas=1");
    check("PUT", &old, r#"{"LastContactThreshold":null}"#.into(), 200, "false").await;
    check("GET", "/v1/kv/a?index=x", none(), 400, "Invalid index").await;
    check("GET", "/v1/kv/%ff", none(), 400, "UTF-8").await;
    check("GET", "/v1/kv/a?dc=elsewhere", none(), 500, "No path to datacenter").await;
    check("GET", "/v1/operator/autopilot/health?severity=bad", none(), 400, "quorum-at-risk").await;
    check("PUT", "/v1/operator/autopilot/safe-to-stop?server=a&by=a%0Ab", none(), 400, "Invalid by").await;
    check("DELETE", "/v1/operator/raft/peer?id=id-a&by=a%0Ab", none(), 400, "Invalid by").await;
    check("DELETE", "/v1/operator/raft/peer", none(), 400, "Must specify").await;
    check("DELETE", "/v1/operator/raft/peer?id=a&address=b", none(), 400, "only one").await;
    check("DELETE", "/v1/operator/raft/peer?id=nobody", none(), 500, "\"nobody\" was not found").await;
    check("DELETE", "/v1/operator/raft/peer?id=id-a", none(), 500, "no voter").await;
    check("POST", "/v1/operator/raft/transfer-leader?id=nobody", none(), 404, "nobody").await;
    check("POST", "/v1/operator/raft/transfer-leader", none(), 500, "voter").await;
    check("PUT", "/v1/agent/force-leave/nobody", none(), 500, "nobody").await;
    check("PUT", "/v1/agent/join/127.0.0.1:port", none(), 400, "10.0.0.1:8301").await;
    check("PUT", "/v1/agent/join/a,b", none(), 400, "one server").await;
    check("GET", "/v1/nothing", none(), 404, "/v1/nothing").await;
    for path in ["/v1/status/leader", "/v1/kv/a", "/"] {
        let response = call(&agent, "OPTIONS", path, "").await;
        assert_eq!(response.status, StatusCode::OK, "{path}");
        assert!(
            response.headers["allow"].to_str().expect("valid UTF-8").contains("GET"),
            "{:?}",
            response.headers
        );
    }
    let wrong = call(&agent, "POST", "/v1/status/leader", "").await;
    assert_eq!(wrong.status, StatusCode::METHOD_NOT_ALLOWED);
    assert!(wrong.headers["allow"].to_str().expect("valid UTF-8").contains("GET"), "{:?}", wrong.headers);
    assert_eq!(get(&agent, "/v1/kv/full?raw").await.body.len(), 512 * 1024, "nothing was lost");
    agent.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocking_query_returns_on_change_or_timeout() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agent = start_single(dir.path()).await;
    call(&agent, "PUT", "/v1/kv/k", "1").await;
    let index = get(&agent, "/v1/kv/k").await.index();
    let waited = get(&agent, &format!("/v1/kv/k?index={index}&wait=50ms")).await;
    assert_eq!(waited.index(), index, "nothing changed");
    let path = format!("/v1/kv/k?raw&index={index}&wait=50s");
    let (woken, _) = tokio::join!(get(&agent, &path), async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        call(&agent, "PUT", "/v1/kv/k", "2").await
    });
    assert_eq!(woken.text(), "2");
    assert!(woken.index() > index);
    let path = format!("/v1/kv/?recurse&index={}&wait=50s", woken.index());
    let (deleted, _) = tokio::join!(get(&agent, &path), call(&agent, "DELETE", "/v1/kv/k", ""));
    assert_eq!(deleted.status, StatusCode::NOT_FOUND);

    call(&agent, "PUT", "/v1/kv/a/k", "1").await;
    let index = get(&agent, "/v1/kv/a/?recurse").await.index();
    let path = format!("/v1/kv/a/?recurse&index={index}&wait=300ms");
    let (waited, _) = tokio::join!(get(&agent, &path), call(&agent, "PUT", "/v1/kv/b/k", "1"));
    assert_eq!(waited.index(), index, "a write to another prefix does not wake the query");
    agent.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocking_query_survives_leader_failover() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = Vec::from(start_three(dir.path()).await);
    let leader = wait_for_leader(&agents).await;
    wait_for_healthy(&agents[0], 3).await;
    assert_eq!(call(&agents[leader], "PUT", "/v1/kv/k", "1").await.text(), "true");
    let leader = agents.remove(leader);
    let index = get(&agents[0], "/v1/kv/k").await.index();
    let path = format!("/v1/kv/k?raw&index={index}&wait=5m");
    let (woken, ()) = tokio::join!(get(&agents[0], &path), async {
        while leader.node().operator().blocking_queries().available_permits()
            == autopilot_operator::Operator::WAITING_MAX
        {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        leader.stop().await;
        wait_for(&agents[1], "/v1/kv/k", |response| response.status == StatusCode::OK).await;
        assert_eq!(call(&agents[1], "PUT", "/v1/kv/k", "2").await.text(), "true");
    });
    assert_eq!(woken.text(), "2");
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn quorum_loss_fails_requests_but_allows_stale_reads() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let [a, b, c] = start_three(dir.path()).await;
    wait_for(&a, "/v1/status/leader", |response| response.text() != "\"\"").await;
    assert_eq!(call(&a, "PUT", "/v1/kv/k", "v").await.text(), "true");
    wait_for(&a, "/v1/kv/k?raw&stale", |response| response.text() == "v").await;
    b.stop().await;
    c.stop().await;
    // Wait until both have failed: each request waits seconds for a leader, and the expected error names that cause.
    wait_for(&a, "/v1/agent/members", |response| response.text().matches(r#""Status":4"#).count() == 2).await;
    let refused = wait_for(&a, "/v1/kv/k", |response| response.text().contains("No cluster leader: ")).await;
    assert!(refused.text().contains("autopilot operator raft recover"), "{}", refused.text());
    let old = wait_for(&a, "/v1/kv/k?raw&stale", |response| {
        response.status == StatusCode::OK && last_contact_ms(response) >= 1000
    })
    .await;
    assert_eq!(old.text(), "v");
    assert_eq!(get(&a, "/v1/kv/k?raw&stale&max_stale=1h").await.text(), "v");
    let too_old = get(&a, "/v1/kv/k?raw&stale&max_stale=10ms").await;
    assert_eq!(too_old.status, StatusCode::INTERNAL_SERVER_ERROR, "{}", too_old.text());
    assert_eq!(get(&a, "/v1/kv/k?stale&max_stale=soon").await.status, StatusCode::BAD_REQUEST);
    assert_eq!(get(&a, "/v1/agent/members").await.status, StatusCode::OK);
    a.stop().await;
}

/// Returns the staleness that a response reports, in milliseconds.
fn last_contact_ms(response: &Response) -> u64 {
    response.headers["x-consul-lastcontact"].to_str().expect("valid UTF-8").parse().expect("a number")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_reports_zero_staleness() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let leader = start_single(dir.path()).await;
    assert_eq!(last_contact_ms(&get(&leader, "/v1/kv/?keys&stale").await), 0);
    leader.stop().await;
}

/// The server cannot know how long it was down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_restarted_without_leader_reports_stale_state() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let [a, b, c] = start_three(dir.path()).await;
    wait_for(&a, "/v1/status/leader", |response| response.text() != "\"\"").await;
    assert_eq!(call(&a, "PUT", "/v1/kv/k", "v").await.text(), "true");
    wait_for(&a, "/v1/kv/k?raw&stale&max_stale=1h", |response| response.text() == "v").await;
    for agent in [b, c, a] {
        agent.stop().await;
    }
    let a = start(dir.path(), "a", 0, &[]).await;
    let hundred_years = 100 * 365 * 86_400_000;
    assert!(last_contact_ms(&get(&a, "/v1/kv/k?stale").await) > hundred_years);
    let refused = get(&a, "/v1/kv/k?stale&max_stale=1h").await;
    assert_eq!(refused.status, StatusCode::INTERNAL_SERVER_ERROR, "{}", refused.text());
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn survivor_recovers_all_data_with_peers_file() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let [a, b, c] = start_three(dir.path()).await;
    wait_for(&a, "/v1/status/leader", |response| response.text() != "\"\"").await;
    assert_eq!(call(&a, "PUT", "/v1/kv/k", "v").await.text(), "true");
    wait_for(&a, "/v1/kv/k?raw&stale", |response| response.text() == "v").await;
    let raft_addr = a.addresses().raft;
    b.stop().await;
    c.stop().await;
    a.stop().await;

    let survivor = || AgentConfig { raft_addr, ..config(dir.path(), "a", 0, &[]) };
    let file = dir.path().join("a").join(raft::recovery::PEERS_FILE);
    std::fs::write(&file, r#"[{"id": "id-b", "address": "127.0.0.1:1"}]"#).expect("a file");
    let refused = Agent::start(survivor()).await.expect_err("the file does not name this server");
    assert!(refused.to_string().contains("does not name this server, id-a"), "{refused}");
    let peers = format!(r#"[{{"id": "id-a", "address": "{raft_addr}"}}]"#);
    std::fs::write(&file, peers).expect("a file");
    let a = Agent::start(survivor()).await.expect("recover");
    assert!(!file.exists(), "the file is consumed");
    wait_for(&a, "/v1/kv/k?raw", |response| response.text() == "v").await;
    assert_eq!(call(&a, "PUT", "/v1/kv/k", "w").await.text(), "true");
    let servers = get(&a, "/v1/operator/raft/configuration").await.json();
    assert_eq!(servers["Servers"].as_array().map(Vec::len), Some(1), "{servers}");

    // An empty server joins the recovered cluster.
    let d = start(dir.path(), "d", 0, &[&a]).await;
    wait_for(&d, "/v1/kv/k?raw&stale", |response| response.text() == "w").await;
    d.stop().await;
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leave_without_quorum_observes_the_stop_signal() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let [a, b, c] = start_three(dir.path()).await;
    wait_for_healthy(&a, 3).await;
    b.stop().await;
    c.stop().await;
    let (stop, stop_signal) = tokio::sync::oneshot::channel::<()>();
    let observed = std::sync::atomic::AtomicBool::new(false);
    let shutdown = async {
        let _ = stop_signal.await;
        observed.store(true, std::sync::atomic::Ordering::Relaxed);
    };
    tokio::join!(a.node().leave_until(shutdown), async {
        while !a.node().is_leaving() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        stop.send(()).expect("the receiver is alive");
    });
    assert!(observed.into_inner());
}

async fn cordon_follower_and_check_event(agents: &[Agent], leader: usize) {
    let follower = &agents[(leader + 1) % 3];
    let id = follower.id().to_string();
    let before = get(follower, "/v1/agent/autopilot/events").await.json();
    let last =
        before.as_array().and_then(|events| events.last()).map_or(0, |e| e["Index"].as_u64().unwrap_or(0));
    let path = format!("/v1/agent/autopilot/events?audit&wait=60s&index={last}");
    let cordon = format!("/v1/operator/autopilot/cordon?server={id}&why=noisy&by=night");
    // Both requests go through a follower, which forwards them.
    let (events_response, cordon_response) =
        tokio::join!(get(follower, &path), call(follower, "PUT", &cordon, ""));
    assert_eq!(cordon_response.json()["Cordoned"][0]["Server"], id, "{}", cordon_response.text());
    let event = events_response.json()[0].clone();
    assert_eq!(
        (&event["Kind"], &event["By"], &event["Server"]),
        (&"cordoned".into(), &"night".into(), &id.into())
    );
    assert_eq!(get(follower, "/v1/kv/?keys").await.text(), "[]", "an override creates no key");
}

/// A struct expression for a non-exhaustive type of another crate.
macro_rules! filled {
    ($type:ident { $($field:ident $(: $value:expr)?,)* ..$base:expr }) => {{
        let mut filled: $type = $base;
        $(filled.$field = $crate::tests::filled!(@ $field $($value)?);)*
        filled
    }};
    ($type:ident { $($field:ident $(: $value:expr)?),* $(,)? }) => {
        $crate::tests::filled!($type { $($field $(: $value)?,)* ..$type::default() })
    };
    (@ $field:ident) => { $field };
    (@ $field:ident $value:expr) => { $value };
}
pub(crate) use filled;
