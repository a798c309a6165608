//! Operator overrides through the HTTP API.

use autopilot_agent::config::AgentConfig;
use axum::http::StatusCode;

use super::fixtures::{Cluster, call, call_ok, get, get_json, list, wait_for_healthy, wait_for_json};

const TRANSFER: &str = "/v1/operator/raft/transfer-leader";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ambiguous_server_name_is_rejected() {
    let mut cluster = Cluster::start(1).await;
    for name in ["twin-1", "twin-2"] {
        cluster.launch(AgentConfig { node_name: "twin".to_owned(), ..cluster.config(name) }).await;
    }
    wait_for_healthy(&cluster[0], 3).await;
    for (method, endpoint) in [
        ("PUT", "operator/autopilot/cordon?server=twin"),
        ("PUT", "operator/autopilot/drain?server=twin"),
        ("PUT", "operator/autopilot/safe-to-stop?server=twin"),
        ("DELETE", "operator/autopilot/tombstones?server=twin"),
        ("GET", "operator/autopilot/explain?server=twin"),
        ("PUT", "agent/force-leave/twin"),
    ] {
        let refused = call(&cluster[0], method, &format!("/v1/{endpoint}"), "").await;
        assert_eq!(refused.status, StatusCode::BAD_REQUEST, "{endpoint}: {}", refused.text());
        assert!(refused.text().ends_with(": id-twin-1, id-twin-2"), "{endpoint}: {}", refused.text());
    }
    let one = get_json(&cluster[0], "/v1/operator/autopilot/explain?server=id-twin-2").await;
    assert_eq!((list(&one).len(), &one[0]["ID"]), (1, &"id-twin-2".into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cordon_wakes_event_queries_and_blocks_leadership() {
    let cluster = Cluster::start(3).await;
    let follower = &cluster[1];
    let id = follower.id().as_str();
    let before = get_json(follower, "/v1/agent/autopilot/events").await;
    let last = list(&before).last().and_then(|event| event["Index"].as_u64()).unwrap_or(0);
    let path = format!("/v1/agent/autopilot/events?audit&wait=60s&index={last}");
    let cordon = format!("/v1/operator/autopilot/cordon?server={id}&why=noisy&by=alice");
    // Both requests go through a follower, which forwards them.
    let (events, cordoned) = tokio::join!(get(follower, &path), call_ok(follower, "PUT", &cordon));
    assert_eq!(cordoned.json()["Cordoned"][0]["Server"], id, "{}", cordoned.text());
    let event = &events.json()[0];
    assert_eq!([&event["Kind"], &event["By"], &event["Server"]], ["cordoned", "alice", id]);
    assert_eq!(get(follower, "/v1/kv/?keys").await.text(), "[]", "an override creates no key");

    let refused = call(&cluster[0], "POST", &format!("{TRANSFER}?id={id}"), "").await;
    assert!(refused.assert_status(StatusCode::CONFLICT).text().contains("alice"), "{}", refused.text());
    call_ok(&cluster[0], "POST", TRANSFER).await;
    wait_for_json(&cluster[0], "/v1/status/leader", |body| *body == cluster[2].addresses().raft.to_string())
        .await;
}
