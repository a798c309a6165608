//! Graceful leave: it never costs the quorum, and a server that reports having left is no longer a member.

use std::path::Path;
use std::time::Duration;

use axum::http::StatusCode;
use serde_json::Value;

use super::fixtures::{
    Response, STATUS_ALIVE, STATUS_LEFT, bootstrap, call, config, get, get_json, start, start_three,
    wait_for, wait_for_healthy, wait_for_json, wait_for_leader,
};
use crate::Agent;

/// Starts three servers with dead server cleanup disabled.
async fn start_three_without_cleanup(dir: &Path) -> Vec<Agent> {
    let mut agents: Vec<Agent> = Vec::new();
    for name in ["a", "b", "c"] {
        let mut config = config(dir, name, 3, &agents.iter().collect::<Vec<_>>());
        config.autopilot.cleanup_dead_servers = false;
        agents.push(Agent::start(config).await.expect("the agent starts"));
    }
    wait_for_healthy(&agents[0], 3).await;
    agents
}

async fn leave(agent: &Agent) -> Response {
    call(agent, "PUT", "/v1/agent/leave", "").await
}

/// Returns the ids in this server's Raft configuration.
fn members(agent: &Agent) -> Vec<String> {
    let configuration = agent.raft().configuration().configuration;
    configuration.servers().iter().map(|server| server.id.to_string()).collect()
}

/// Returns the gossip status of the named member, as this server sees it.
async fn gossip_status(agent: &Agent, name: &str) -> Value {
    let members = get_json(agent, "/v1/agent/members").await;
    let list = members.as_array().expect("a JSON array").iter();
    list.clone().find(|member| member["Name"] == name).expect("a known member")["Status"].clone()
}

/// The leader has confirmed that the server is safe to stop, so it may go down at any time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_approved_to_stop_is_refused_leadership() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agents = start_three(dir.path()).await;
    let leader = wait_for_leader(&agents).await;
    wait_for_healthy(&agents[0], 3).await;
    let approved = &agents[(leader + 1) % 3];
    let safe_to_stop = format!("/v1/operator/autopilot/safe-to-stop?server={}", approved.id());
    let response = call(&agents[0], "PUT", &safe_to_stop, "").await;
    assert_eq!(response.status, StatusCode::OK, "{}", response.text());
    let path = format!("/v1/operator/raft/transfer-leader?id={}", approved.id());
    let refused = call(&agents[0], "POST", &path, "").await;
    assert_eq!(refused.status, StatusCode::CONFLICT, "{}", refused.text());
    assert!(refused.text().contains("approved to stop"), "{}", refused.text());
    assert_eq!(wait_for_leader(&agents).await, leader);
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn leave_is_refused_when_the_quorum_needs_it() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = start_three_without_cleanup(dir.path()).await;
    agents.swap_remove(2).stop().await;
    for agent in &agents {
        let refused = leave(agent).await;
        assert_eq!(refused.status, StatusCode::CONFLICT, "{}", refused.text());
        let body = refused.json();
        assert_eq!((&body["Server"], &body["Safe"]), (&agent.id().as_str().into(), &false.into()));
        assert_eq!(body["Reasons"][0]["Code"], "quorum-after");
        assert!(body["Reasons"][1]["Text"].as_str().is_some_and(|text| text.starts_with("c: ")), "{body}");
        assert_eq!(
            gossip_status(agent, &agent.id().as_str()[3..]).await,
            STATUS_ALIVE,
            "the server is alive again, not leaving"
        );
    }
    assert_eq!(
        call(&agents[0], "PUT", "/v1/kv/k", "v").await.text(),
        "true",
        "the two remaining servers accept writes"
    );

    agents.push(start(dir.path(), "c", 3, &[&agents[0]]).await);
    wait_for_healthy(&agents[0], 3).await;
    let left = leave(&agents[1]).await;
    assert_eq!(left.status, StatusCode::OK, "{}", left.text());
    agents.swap_remove(1).leave().await;
    assert_eq!(call(&agents[0], "PUT", "/v1/kv/k", "w").await.text(), "true");
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn left_server_is_removed_and_shown_as_left() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = Vec::from(start_three(dir.path()).await);
    wait_for_healthy(&agents[0], 3).await;
    let leader = wait_for_leader(&agents).await;
    // The leader can leave too.
    let leaver = agents.swap_remove(leader);
    let (id, name) = (leaver.id().to_string(), leaver.id().as_str()[3..].to_owned());
    let left = leave(&leaver).await;
    assert_eq!(left.status, StatusCode::OK, "{}", left.text());
    let new_leader = &agents[wait_for_leader(&agents).await];
    assert!(!members(new_leader).contains(&id));
    for agent in &agents {
        wait_for_json(agent, "/v1/agent/members", |body| {
            let mut list = body.as_array().expect("a JSON array").iter();
            list.any(|member| member["Name"] == name.as_str() && member["Status"] == STATUS_LEFT)
        })
        .await;
    }
    leaver.leave_requested().await;
    leaver.leave().await;
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_voter_leaves_after_promoting_a_new_server() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut config = config(dir.path(), "a", 1, &[]);
    // Rule out the regular promotion after probation.
    config.autopilot.server_stabilization_time = Duration::from_secs(3_600);
    let first = Agent::start(config).await.expect("the agent starts");
    bootstrap(std::slice::from_ref(&first)).await;
    wait_for_healthy(&first, 1).await;
    assert_eq!(call(&first, "PUT", "/v1/kv/k", "v").await.text(), "true");
    // The first server leaves immediately, before the second is a Raft member.
    let second = start(dir.path(), "b", 0, &[&first]).await;
    wait_for_json(&first, "/v1/agent/members", |body| body.as_array().map(Vec::len) == Some(2)).await;
    let left = leave(&first).await;
    assert_eq!(left.status, StatusCode::OK, "{}", left.text());
    first.leave().await;
    assert_eq!(members(&second), ["id-b"]);
    assert_eq!(get(&second, "/v1/kv/k?raw").await.text(), "v");
    assert_eq!(call(&second, "PUT", "/v1/kv/k", "w").await.text(), "true");
    second.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_leaves_keep_the_quorum() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = Vec::from(start_three(dir.path()).await);
    wait_for_healthy(&agents[0], 3).await;
    assert_eq!(call(&agents[0], "PUT", "/v1/kv/k", "v").await.text(), "true");
    let leader = wait_for_leader(&agents).await;
    agents.swap(0, leader);
    let (one, other) = tokio::join!(leave(&agents[0]), leave(&agents[1]));
    assert_eq!(
        (one.status, other.status),
        (StatusCode::OK, StatusCode::OK),
        "{} {}",
        one.text(),
        other.text()
    );
    let last = agents.swap_remove(2);
    for agent in agents {
        agent.leave().await;
    }
    assert_eq!(members(&last), [last.id().as_str()]);
    assert_eq!(get(&last, "/v1/kv/k?raw").await.text(), "v");
    last.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_server_keeps_the_data_when_all_leave() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let a = start(dir.path(), "a", 2, &[]).await;
    let b = start(dir.path(), "b", 2, &[&a]).await;
    wait_for_healthy(&a, 2).await;
    assert_eq!(call(&a, "PUT", "/v1/kv/k", "v").await.text(), "true");
    let (one, other) = tokio::join!(leave(&a), leave(&b));
    assert_eq!(
        (one.status, other.status),
        (StatusCode::OK, StatusCode::OK),
        "{} {}",
        one.text(),
        other.text()
    );
    let last = if members(&a).contains(&"id-b".to_owned()) { "b" } else { "a" };
    a.leave().await;
    b.leave().await;
    let restarted = start(dir.path(), last, 2, &[]).await;
    wait_for_healthy(&restarted, 1).await;
    assert_eq!(get(&restarted, "/v1/kv/k?raw").await.text(), "v");
    restarted.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn forced_leave_ignores_the_quorum() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = start_three_without_cleanup(dir.path()).await;
    agents.swap_remove(2).stop().await;
    let left = call(&agents[1], "PUT", "/v1/agent/leave?force", "").await;
    assert_eq!(left.status, StatusCode::OK, "{}", left.text());
    let [one, other] = <[Agent; 2]>::try_from(agents).expect("two agents remain");
    tokio::join!(one.leave(), other.leave());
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
