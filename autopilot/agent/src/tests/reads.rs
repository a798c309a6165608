//! Read consistency, staleness and blocking queries.

use std::time::Duration;

use axum::http::StatusCode;

use super::fixtures::{
    Response, STATUS_FAILED, call, config, get, start, start_single, start_three, wait_for, wait_for_healthy,
    wait_for_leader,
};
use crate::Agent;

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
    let failed = format!(r#""Status":{STATUS_FAILED}"#);
    wait_for(&a, "/v1/agent/members", |response| response.text().matches(&failed).count() == 2).await;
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
