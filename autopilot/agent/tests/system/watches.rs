//! Blocking queries.

use std::time::Duration;

use autopilot_agent::Agent;
use autopilot_node::internals::read::staleness;
use autopilot_node::internals::support::wait_until;
use axum::http::StatusCode;

use super::fixtures::{Cluster, call, call_ok, get, quick_elections, request, send, wait_for, write};

async fn wait_for_watches(agent: &Agent, count: usize) {
    let line = format!("\nautopilot_watches {count}\n");
    wait_for(agent, "/v1/agent/metrics?format=prometheus", |metrics| metrics.text().contains(&line)).await;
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
        wait_for_watches(agent, 1).await;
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
        wait_for_watches(&cluster[1], 1).await;
        cluster[0].node().stop().await;
        write(&cluster[2], "2").await;
    });
    assert_eq!(woken.text(), "2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_follower_reports_the_index_of_the_leader() {
    follower_reports_the_index_of_the_leader(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_response_has_the_index_of_the_leader() {
    follower_reports_the_index_of_the_leader(100_000).await;
}

async fn follower_reports_the_index_of_the_leader(value_bytes: usize) {
    let mut cluster = Cluster::start(3).await;
    call(&cluster[0], "PUT", "/v1/kv/a/k", vec![b'v'; value_bytes]).await.assert_status(StatusCode::OK);
    write(&cluster[0], "later").await;
    wait_for(&cluster[2], "/v1/kv/k?raw&stale", |response| response.text() == "later").await;
    cluster[2].raft().snapshot().await.expect("a snapshot");
    let config = cluster.crash(2).await;
    cluster.launch(config).await;
    let follower = &cluster[2];
    let index = get(&cluster[0], "/v1/kv/a/?recurse").await.index();
    // Only a current follower serves a large response itself.
    wait_until("a current follower", async || staleness(follower.raft()) < Duration::from_secs(1)).await;
    // If the leader is slow to respond, as on a busy machine, the follower gives its own index.
    wait_for(follower, "/v1/kv/a/?recurse", |response| response.index() == index).await;
    assert!(get(follower, "/v1/kv/a/?recurse&stale").await.index() > index, "a snapshot has no deletions");

    let path = format!("/v1/kv/a/?recurse&index={index}");
    wait_for(follower, &format!("{path}&wait=50ms"), |response| response.index() == index).await;
    let (woken, ()) = tokio::join!(get(follower, &path), async {
        wait_for_watches(follower, 1).await;
        call_ok(follower, "DELETE", "/v1/kv/a/k").await;
    });
    woken.assert_status(StatusCode::NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_answers_waiting_and_later_watches() {
    let cluster = Cluster::start(3).await;
    write(&cluster[0], "old").await;
    let backup = get(&cluster[0], "/v1/snapshot").await.body;
    write(&cluster[0], "new").await;
    let path = format!("/v1/kv/k?raw&index={}&wait=10m", get(&cluster[0], "/v1/kv/k").await.index());
    let (woken, ()) = tokio::join!(get(&cluster[1], &path), async {
        wait_for_watches(&cluster[1], 1).await;
        call(&cluster[0], "PUT", "/v1/snapshot", backup).await.assert_status(StatusCode::OK);
    });
    assert_eq!(woken.text(), "old");
    for server in 0..3 {
        assert_eq!(get(&cluster[server], &path).await.text(), "old");
        assert_eq!(get(&cluster[server], &format!("{path}&stale")).await.text(), "old");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_fails_without_a_quorum_unless_it_is_stale() {
    let cluster = Cluster::start(3).await;
    write(&cluster[0], "1").await;
    let path = format!("/v1/kv/k?index={}&wait=10m", get(&cluster[2], "/v1/kv/k?consistent").await.index());
    let watch = |mode| send(request(&cluster[2], "GET", &format!("{path}&{mode}")), "");
    let lose_quorum = async {
        wait_for_watches(&cluster[2], 2).await;
        cluster[1].raft().shutdown().await;
        cluster[0].raft().shutdown().await;
    };
    let fail = async {
        tokio::join!(watch("consistent"), lose_quorum).0.assert_status(StatusCode::INTERNAL_SERVER_ERROR);
        wait_for_watches(&cluster[2], 1).await;
    };
    tokio::select! {
        response = watch("stale") => panic!("the stale watch ended: {}", response.text()),
        () = fail => {}
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watches_on_a_removed_server_follow_the_leader() {
    let cluster = Cluster::start(3).await;
    let removed = &cluster[2];
    call_ok(&cluster[0], "PUT", "/v1/kv/quiet").await;
    write(&cluster[0], "1").await;
    let path = async |key| {
        format!("/v1/kv/{key}?raw&index={}", get(removed, &format!("/v1/kv/{key}")).await.index())
    };
    let (changing, quiet) = (path("k").await, path("quiet").await);
    let watch = async || assert_eq!(send(request(removed, "GET", &changing), "").await.text(), "2");
    let change = async {
        wait_for_watches(removed, 2).await;
        call_ok(&cluster[0], "DELETE", &format!("/v1/operator/raft/peer?force&id={}", removed.node().id()))
            .await;
        wait_for(removed, "/readyz", |response| response.status != StatusCode::OK).await;
        assert_eq!(get(removed, &format!("{changing}&wait=50ms")).await.text(), "1");
        tokio::join!(watch(), async {
            wait_for_watches(removed, 3).await;
            write(&cluster[0], "2").await;
        });
        wait_for_watches(removed, 1).await;
    };
    let mut unchanged = std::pin::pin!(send(request(removed, "GET", &quiet), ""));
    tokio::select! {
        response = &mut unchanged => panic!("the watch of another key ended with {}", response.status),
        _ = async { tokio::join!(watch(), change) } => {}
    }
    // A restore ends it although its index stays.
    let backup = get(&cluster[0], "/v1/snapshot").await.body;
    call(&cluster[0], "PUT", "/v1/snapshot", backup).await.assert_status(StatusCode::OK);
    unchanged.await.assert_status(StatusCode::OK);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watchers_of_a_large_prefix_share_a_complete_response() {
    let cluster = Cluster::start(1).await;
    let agent = &cluster[0];
    call(agent, "PUT", "/v1/kv/large", vec![b'v'; 300_000]).await.assert_status(StatusCode::OK);
    let index = get(agent, "/v1/kv/?recurse").await.index();
    let watch = async |form| get(agent, &format!("/v1/kv/?{form}&index={index}")).await;
    let (first, second, names, ()) = tokio::join!(watch("recurse"), watch("recurse"), watch("keys"), async {
        wait_for_watches(agent, 3).await;
        write(agent, "1").await;
    });
    let plain = get(agent, "/v1/kv/?recurse").await;
    for shared in [first, second] {
        assert!(shared.body == plain.body && shared.index() == plain.index());
        assert!(shared.headers.contains_key("content-length"), "a response of its own would be streamed");
    }
    assert_eq!(names.text(), r#"["k","large"]"#);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn index_of_another_history_ends_a_watch() {
    let cluster = Cluster::start(3).await;
    write(&cluster[0], "1").await;
    let watch = async |server, mode| {
        let path = format!("/v1/kv/k?raw&index=1000000&wait=10m&{mode}");
        assert_eq!(get(&cluster[server], &path).await.text(), "1");
    };
    tokio::join!(watch(0, ""), watch(0, "stale"), watch(1, ""), watch(1, "stale"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_watch_on_a_removed_server_fails() {
    let cluster = Cluster::start_with(3, quick_elections).await;
    let removed = &cluster[2];
    write(&cluster[0], "1").await;
    let path = format!("/v1/kv/k?stale&wait=10m&index={}", get(removed, "/v1/kv/k?consistent").await.index());
    let watch = async || {
        let response = send(request(removed, "GET", &path), "").await;
        assert!(response.text().contains("not a cluster member"), "{}", response.text());
    };
    tokio::join!(watch(), async {
        wait_for_watches(removed, 1).await;
        call(&cluster[0], "DELETE", &format!("/v1/operator/raft/peer?force&id={}", removed.node().id()), "")
            .await;
    });
    watch().await;
    assert_eq!(get(removed, "/v1/kv/k?raw&stale").await.text(), "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn short_watch_looks_for_a_leader_like_a_plain_read() {
    let mut cluster = Cluster::start(3).await;
    cluster.crash(0).await;
    cluster.crash(0).await;
    let is_behind = async || staleness(cluster[0].raft()) > Duration::from_secs(2);
    wait_until("the server is not current", is_behind).await;
    tokio::select! {
        biased;
        () = tokio::time::sleep(Duration::from_secs(4)) => {}
        response = send(request(&cluster[0], "GET", "/v1/kv/k?index=1&wait=50ms"), "") => {
            panic!("the watch gave up before a plain read would: {}", response.text());
        }
    }
}
