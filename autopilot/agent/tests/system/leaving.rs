//! Graceful leave: it never costs the quorum, and a server that reports having left is no longer a member.

use std::time::Duration;

use autopilot_agent::Agent;
use autopilot_node::internals::support::wait_until;
use axum::http::StatusCode;
use serde_json::Value;

use super::fixtures::{
    Cluster, MEMBERS, STATUS_ALIVE, STATUS_LEFT, call, call_ok, get_json, gossip_status, leave, list, name,
    quick_elections, read, wait_for_healthy, wait_for_json, wait_for_status, write,
};

/// Returns the ids in this server's Raft configuration.
fn members(agent: &Agent) -> Vec<String> {
    let configuration = agent.raft().configuration().configuration;
    configuration.servers().iter().map(|server| server.id.to_string()).collect()
}

/// Starts three voters, of which `c` is down and stays a member.
async fn start_two_of_three() -> Cluster {
    let mut cluster = Cluster::start_with(3, |config| config.autopilot.cleanup_dead_servers = false).await;
    cluster.crash(2).await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leave_is_refused_when_the_quorum_needs_it() {
    let mut cluster = start_two_of_three().await;
    for agent in &cluster.agents {
        let body = call(agent, "PUT", "/v1/agent/leave", "").await.assert_status(StatusCode::CONFLICT).json();
        assert_eq!((&body["Server"], &body["Safe"]), (&agent.id().as_str().into(), &false.into()));
        assert_eq!(body["Reasons"][0]["Code"], "quorum-after");
        assert!(body["Reasons"][1]["Text"].as_str().is_some_and(|text| text.starts_with("c: ")), "{body}");
        assert_eq!(gossip_status(&get_json(agent, MEMBERS).await, &name(agent)), Some(STATUS_ALIVE));
    }
    write(&cluster[0], "v").await;

    cluster.add("c").await;
    wait_for_healthy(&cluster[0], 3).await;
    leave(&cluster[1]).await;
    cluster.agents.remove(1).leave().await;
    write(&cluster[0], "w").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forced_leave_ignores_the_quorum() {
    let cluster = start_two_of_three().await;
    call_ok(&cluster[1], "PUT", "/v1/agent/leave?force").await;
    wait_for_status(&cluster[0], &name(&cluster[1]), Some(STATUS_LEFT)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_voter_leaves_after_promoting_a_new_server() {
    // Rule out the regular promotion after probation.
    let mut cluster = Cluster::start_with(1, |config| {
        config.autopilot.server_stabilization_time = Duration::from_secs(3_600);
    })
    .await;
    write(&cluster[0], "v").await;
    // The first server leaves immediately, before the second is a Raft member.
    cluster.add("b").await;
    wait_for_status(&cluster[0], "b", Some(STATUS_ALIVE)).await;
    leave(&cluster[0]).await;
    cluster.agents.remove(0).leave().await;
    assert_eq!(members(&cluster[0]), ["id-b"]);
    assert_eq!(read(&cluster[0]).await, "v");
    write(&cluster[0], "w").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_server_keeps_the_data_when_all_leave() {
    let mut cluster = Cluster::start(2).await;
    write(&cluster[0], "v").await;
    tokio::join!(leave(&cluster[0]), leave(&cluster[1]));
    let last = if members(&cluster[0]).contains(&cluster[1].id().to_string()) { 1 } else { 0 };
    let last = name(&cluster[last]);
    for agent in cluster.agents.drain(..) {
        agent.leave().await;
    }
    let mut config = cluster.config(&last);
    config.bootstrap_expect = 2;
    quick_elections(&mut config);
    cluster.launch(config).await;
    wait_for_healthy(&cluster[0], 1).await;
    assert_eq!(read(&cluster[0]).await, "v");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_continues_after_the_leader_leaves() {
    let mut cluster = Cluster::start(3).await;
    write(&cluster[0], "v").await;
    let leaver = cluster.agents.remove(0);
    let id = leaver.id().to_string();
    let name = name(&leaver);
    leaver.leave().await;
    assert!(!members(&cluster[cluster.leader().await]).contains(&id));
    let is_removal = |event: &Value| event["Kind"] == "removed" && event["Server"] == id;
    let audit = "/v1/agent/autopilot/events?audit";
    let events = wait_for_json(&cluster[0], audit, |body| list(body).iter().any(is_removal)).await;
    let removal = list(&events).iter().find(|event| is_removal(event)).expect("the removal event");
    assert_eq!(removal["By"], name, "the server requested its own removal");
    assert!(removal["DecidedOn"].is_u64() && removal["Inputs"].is_string(), "{removal}");
    for agent in &cluster.agents {
        assert_eq!(read(agent).await, "v");
        wait_for_json(agent, "/v1/status/peers", |body| list(body).len() == 2).await;
        wait_for_status(agent, &name, Some(STATUS_LEFT)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leave_without_quorum_observes_the_stop_signal() {
    let mut cluster = Cluster::start(3).await;
    cluster.crash(0).await;
    cluster.crash(0).await;
    let node = cluster[0].node();
    let mut is_observed = false;
    node.leave_until(async {
        wait_until("the leave begins", async || node.is_leaving()).await;
        is_observed = true;
    })
    .await;
    assert!(is_observed);
}
