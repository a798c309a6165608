//! Read consistency, staleness and blocking queries.

use autopilot_node::testing::support::wait_until;
use autopilot_operator::Operator;
use axum::http::StatusCode;

use super::fixtures::{
    Cluster, MEMBERS, Response, STATUS_FAILED, call, get, name, quick_elections, request, send, wait_for,
    wait_for_status, write,
};
use crate::Agent;

fn has_blocking_query(agent: &Agent) -> bool {
    agent.node().operator().blocking_queries().available_permits() < Operator::WAITING_MAX
}

/// Returns the staleness that a response reports, in milliseconds.
fn last_contact_ms(response: &Response) -> u64 {
    response.headers["x-consul-lastcontact"].to_str().expect("valid UTF-8").parse().expect("a number")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn default_read_uses_read_index_without_leases() {
    let cluster = Cluster::start_with(1, |config| config.raft.lease_reads = false).await;
    let response = get(&cluster[0], "/v1/kv/a").await;
    assert_eq!(response.headers["x-consul-effective-consistency"], "leader");
    assert_eq!(response.headers["x-autopilot-read-by"], "read-index");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocking_query_returns_on_change_or_timeout() {
    let cluster = Cluster::start(1).await;
    let agent = &cluster[0];
    write(agent, "1").await;
    let index = get(agent, "/v1/kv/k").await.index();
    let waited = get(agent, &format!("/v1/kv/k?index={index}&wait=50ms")).await;
    assert_eq!(waited.index(), index, "nothing changed");
    let path = format!("/v1/kv/k?raw&index={index}&wait=5m");
    let (woken, ()) = tokio::join!(get(agent, &path), async {
        wait_until("the query blocks", async || has_blocking_query(agent)).await;
        write(agent, "2").await;
    });
    assert_eq!(woken.text(), "2");
    assert!(woken.index() > index);
    let path = format!("/v1/kv/?recurse&index={}&wait=5m", woken.index());
    let (deleted, _) = tokio::join!(get(agent, &path), call(agent, "DELETE", "/v1/kv/k", ""));
    assert_eq!(deleted.status, StatusCode::NOT_FOUND);

    call(agent, "PUT", "/v1/kv/a/k", "1").await;
    let index = get(agent, "/v1/kv/a/?recurse").await.index();
    let path = format!("/v1/kv/a/?recurse&index={index}&wait=300ms");
    let (waited, _) = tokio::join!(get(agent, &path), call(agent, "PUT", "/v1/kv/b/k", "1"));
    assert_eq!(waited.index(), index, "a write to another prefix does not wake the query");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocking_query_survives_leader_failover() {
    let cluster = Cluster::start(3).await;
    write(&cluster[0], "1").await;
    let path = format!("/v1/kv/k?raw&index={}&wait=5m", get(&cluster[1], "/v1/kv/k").await.index());
    let (woken, ()) = tokio::join!(send(request(&cluster[1], "GET", &path), ""), async {
        wait_until("the query blocks", async || has_blocking_query(&cluster[0])).await;
        cluster[0].node().stop().await;
        write(&cluster[2], "2").await;
    });
    assert_eq!(woken.text(), "2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn quorum_loss_fails_requests_but_allows_stale_reads() {
    let mut cluster = Cluster::start_with(3, quick_elections).await;
    write(&cluster[0], "v").await;
    wait_for(&cluster[0], "/v1/kv/k?raw&stale", |response| response.text() == "v").await;
    let others = [name(&cluster[1]), name(&cluster[2])];
    cluster.crash(1).await;
    cluster.crash(1).await;
    let agent = &cluster[0];
    // Wait until both have failed: each request waits seconds for a leader, and the expected error names that cause.
    for name in others {
        wait_for_status(agent, &name, Some(STATUS_FAILED)).await;
    }
    let too_old = send(request(agent, "GET", "/v1/kv/k?raw&stale&max_stale=10ms"), "");
    let refused = wait_for(agent, "/v1/kv/k", |response| response.text().contains("No cluster leader: "));
    let (too_old, refused) = tokio::join!(too_old, refused);
    too_old.assert_status(StatusCode::INTERNAL_SERVER_ERROR);
    assert!(refused.text().contains("autopilot operator raft recover"), "{}", refused.text());
    let old = wait_for(agent, "/v1/kv/k?raw&stale", |response| last_contact_ms(response) >= 1000).await;
    assert_eq!(old.text(), "v");
    assert_eq!(get(agent, "/v1/kv/k?raw&stale&max_stale=1h").await.text(), "v");
    get(agent, "/v1/kv/k?stale&max_stale=soon").await.assert_status(StatusCode::BAD_REQUEST);
    get(agent, MEMBERS).await.assert_status(StatusCode::OK);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_reports_zero_staleness() {
    let cluster = Cluster::start(1).await;
    assert_eq!(last_contact_ms(&get(&cluster[0], "/v1/kv/?keys&stale").await), 0);
}

/// The server cannot know how long it was down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_restarted_without_leader_reports_stale_state() {
    let mut cluster = Cluster::start(3).await;
    write(&cluster[0], "v").await;
    let config = cluster.crash_all().await.remove(0);
    cluster.launch(config).await;
    let hundred_years = 100 * 365 * 86_400_000;
    assert!(last_contact_ms(&get(&cluster[0], "/v1/kv/k?stale").await) > hundred_years);
    let refused = send(request(&cluster[0], "GET", "/v1/kv/k?stale&max_stale=1h"), "").await;
    refused.assert_status(StatusCode::INTERNAL_SERVER_ERROR);
}
