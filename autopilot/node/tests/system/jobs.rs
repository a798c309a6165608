//! The job queue example.

#[path = "../../examples/jobs.rs"]
#[allow(dead_code, reason = "the example's `main` is unused here")]
mod example;

use serde_json::{Value, json};

use crate::{http, start};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_is_leased_expires_and_is_completed() {
    let cluster = start(2, example::builder).await;
    let call = |server: usize, request: String, body: &'static [u8]| {
        let node = cluster.node(server).clone();
        async move { serde_json::from_slice::<Value>(&http(&node, &request, body).await.1).expect("JSON") }
    };
    let claim = |lease_ms: u32, wait_ms: u32| {
        call(1, format!("POST /claims?lease_ms={lease_ms}&wait_ms={wait_ms}"), b"")
    };
    assert_eq!(claim(1, 10).await, json!("Empty"));
    let poll = tokio::spawn(claim(1, 60_000));
    let id = call(0, "POST /jobs".to_owned(), b"resize").await["Enqueued"]["id"].clone();
    let expired = poll.await.expect("the poll finishes");
    let current = claim(600_000, 60_000).await;
    for (lease, outcome) in [(expired, "NotLeased"), (current, "Done")] {
        let lease = &lease["Claimed"];
        assert_eq!((&lease["id"], &lease["payload"]), (&id, &json!("resize")));
        assert_eq!(call(0, format!("DELETE /jobs/{id}?token={}", lease["token"]), b"").await, json!(outcome));
    }
    cluster.shutdown().await;
}
