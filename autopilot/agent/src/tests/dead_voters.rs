//! Removal of unresponsive voters, and the quorum of the remaining servers.

use std::path::Path;
use std::time::Duration;

use axum::http::StatusCode;

use super::fixtures::{
    call, config, note_text, start, start_three, voters, wait_for, wait_for_healthy, wait_for_json,
    wait_for_leader,
};
use crate::Agent;

/// Starts five voters. The stabilization time is an hour, so a promotion during a test shows that the server did not
/// have to wait for it.
async fn start_five(dir: &Path) -> Vec<Agent> {
    let mut agents: Vec<Agent> = Vec::new();
    for name in ["a", "b", "c", "d", "e"] {
        let mut config = config(dir, name, 5, &agents.iter().collect::<Vec<_>>());
        config.autopilot.server_stabilization_time = Duration::from_secs(3_600);
        config.autopilot.removal.voter_after = Some(Duration::from_millis(500));
        agents.push(Agent::start(config).await.expect("the agent starts"));
    }
    wait_for_healthy(&agents[0], 5).await;
    agents
}

/// A voter that was removed as dead is promoted at once when it returns, so the cluster survives two more failures.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn returning_voter_restores_quorum_of_five() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = start_five(dir.path()).await;
    let leader = wait_for_leader(&agents).await;
    agents.swap(0, leader);
    let health = "/v1/operator/autopilot/health";
    let stopped = agents.pop().expect("five agents");
    let name = stopped.id().as_str().trim_start_matches("id-").to_owned();
    stopped.stop().await;
    wait_for_json(&agents[0], "/v1/operator/raft/configuration", |body| voters(body) == 4).await;
    let report = wait_for_json(&agents[0], health, |body| note_text(body, "fewer-voters").is_some()).await;
    let text = format!("the cluster has 4 voters, down from 5; restart {name}, or add a server");
    assert_eq!(note_text(&report, "fewer-voters"), Some(text.as_str()));

    let mut restarted = config(dir.path(), &name, 5, &[&agents[0]]);
    restarted.autopilot.server_stabilization_time = Duration::from_secs(3_600);
    let restarted = Agent::start(restarted).await.expect("the agent starts");
    wait_for_json(&agents[0], "/v1/operator/raft/configuration", |body| voters(body) == 5).await;
    wait_for_json(&agents[0], health, |body| note_text(body, "fewer-voters").is_none()).await;
    for _ in 0..2 {
        agents.pop().expect("four agents").stop().await;
    }
    wait_for(&agents[0], "/v1/kv/k?raw", |response| response.status == StatusCode::NOT_FOUND).await;
    assert_eq!(call(&agents[0], "PUT", "/v1/kv/k", "v").await.text(), "true");
    for agent in agents.into_iter().chain([restarted]) {
        agent.stop().await;
    }
}

/// A reboot outlasts the dead server timeout, and meanwhile another server is lost permanently.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_of_three_form_quorum_after_long_outage() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = Vec::from(start_three(dir.path()).await);
    let leader = wait_for_leader(&agents).await;
    wait_for_healthy(&agents[0], 3).await;
    agents.swap(0, leader);
    let stopped = agents.pop().expect("three agents");
    let (id, name) = (stopped.id().to_string(), stopped.id().as_str().trim_start_matches("id-").to_owned());
    stopped.stop().await;
    // The server has been dead long enough for removal, but the floor keeps it.
    wait_for_json(&agents[0], "/v1/operator/autopilot/state", |body| {
        let decisions = body["Decisions"].as_array().cloned().unwrap_or_default();
        decisions.iter().any(|d| d["Server"] == id.as_str() && d["Reason"]["Code"] == "floor")
    })
    .await;
    agents.pop().expect("two agents").stop().await;
    let restarted = start(dir.path(), &name, 3, &[&agents[0]]).await;
    wait_for(&restarted, "/v1/kv/k?raw", |response| response.status == StatusCode::NOT_FOUND).await;
    assert_eq!(call(&restarted, "PUT", "/v1/kv/k", "v").await.text(), "true");
    for agent in agents.into_iter().chain([restarted]) {
        agent.stop().await;
    }
}
