//! Read consistency and staleness.

use axum::http::StatusCode;

use super::fixtures::{
    Cluster, MEMBERS, Response, STATUS_FAILED, call, call_ok, get, name, quick_elections, request, send,
    wait_for, wait_for_status, write,
};

/// Returns the staleness that a response reports, in milliseconds.
fn last_contact_ms(response: &Response) -> u64 {
    response.headers["x-consul-lastcontact"].to_str().expect("valid UTF-8").parse().expect("a number")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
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
    let watch = send(request(agent, "GET", "/v1/kv/k?stale&max_stale=10ms&index=1"), "");
    let (too_old, watch, refused) = tokio::join!(too_old, watch, refused);
    watch.assert_status(StatusCode::INTERNAL_SERVER_ERROR);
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_without_the_state_fails_stale_reads() {
    let mut cluster = Cluster::new(|_| {});
    cluster.add("new").await;
    let status = async |path| send(request(&cluster[0], "GET", path), "").await.status;
    let statuses = tokio::join!(
        status("/v1/kv/?recurse&stale"),
        status("/v1/kv/k?stale&index=7&wait=50ms"),
        status("/v1/session/list?stale"),
        status("/v1/snapshot?stale"),
    );
    assert_eq!(<[_; 4]>::from(statuses), [StatusCode::INTERNAL_SERVER_ERROR; 4]);
    // These describe the server, not the state.
    assert_eq!(status("/v1/agent/progress?stale").await, StatusCode::OK);
    assert_eq!(status("/v1/operator/raft/configuration?stale").await, StatusCode::OK);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_serves_a_large_read_itself() {
    // With a lease, the leader's responses can be told from the follower's.
    let cluster = Cluster::start_with(3, |config| config.raft.lease_reads = true).await;
    let (leader, follower) = (&cluster[0], &cluster[1]);
    call(leader, "PUT", "/v1/kv/large", vec![b'v'; 100_000]).await.assert_status(StatusCode::OK);
    call(leader, "PUT", "/v1/kv/small", "v").await.assert_status(StatusCode::OK);
    wait_for(follower, "/v1/kv/small", |it| it.headers["x-autopilot-read-by"] == "lease").await;
    for path in ["/v1/kv/large?raw", "/v1/kv/?recurse"] {
        let own = wait_for(follower, path, |it| it.headers["x-autopilot-read-by"] == "read-index").await;
        let leaders = call_ok(leader, "GET", path).await;
        assert!(own.body == leaders.body, "{path}");
        for name in ["index", "knownleader", "lastcontact", "effective-consistency"] {
            let name = format!("x-consul-{name}");
            assert_eq!(own.headers[&name], leaders.headers[&name], "{name}");
        }
    }
}
