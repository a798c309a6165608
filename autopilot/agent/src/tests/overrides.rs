//! Operator overrides through the HTTP API.

use axum::http::StatusCode;

use super::fixtures::{
    bootstrap, call, config, get, get_json, start, start_three, wait_for, wait_for_healthy, wait_for_leader,
};
use crate::Agent;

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
    let one = get_json(&a, "/v1/operator/autopilot/explain?server=twin-2").await;
    assert_eq!((one.as_array().map(Vec::len), &one[0]["ID"]), (Some(1), &"twin-2".into()));
    for agent in twins {
        agent.stop().await;
    }
    a.stop().await;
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
    assert!(refused.text().contains("alice"), "{}", refused.text());
    let transfer = call(&agents[0], "POST", "/v1/operator/raft/transfer-leader", "").await;
    assert_eq!(transfer.status, StatusCode::OK, "{}", transfer.text());
    let expected_leader = format!("\"{}\"", other.addresses().raft);
    wait_for(&agents[0], "/v1/status/leader", |response| response.text() == expected_leader).await;
    for agent in agents {
        agent.stop().await;
    }
}

async fn cordon_follower_and_check_event(agents: &[Agent], leader: usize) {
    let follower = &agents[(leader + 1) % 3];
    let id = follower.id().to_string();
    let before = get_json(follower, "/v1/agent/autopilot/events").await;
    let last =
        before.as_array().and_then(|events| events.last()).map_or(0, |e| e["Index"].as_u64().unwrap_or(0));
    let path = format!("/v1/agent/autopilot/events?audit&wait=60s&index={last}");
    let cordon = format!("/v1/operator/autopilot/cordon?server={id}&why=noisy&by=alice");
    // Both requests go through a follower, which forwards them.
    let (events_response, cordon_response) =
        tokio::join!(get(follower, &path), call(follower, "PUT", &cordon, ""));
    assert_eq!(cordon_response.json()["Cordoned"][0]["Server"], id, "{}", cordon_response.text());
    let event = events_response.json()[0].clone();
    assert_eq!(
        (&event["Kind"], &event["By"], &event["Server"]),
        (&"cordoned".into(), &"alice".into(), &id.into())
    );
    assert_eq!(get(follower, "/v1/kv/?keys").await.text(), "[]", "an override creates no key");
}
