//! Clients that hold their whole share of the memory budget.

use std::time::Duration;

use autopilot_agent::Agent;
use autopilot_agent::kv::command::VALUE_BYTES_MAX;
use autopilot_node::internals::support::wait_until;
use autopilot_operator::http::Call;
use autopilot_operator::internals::NOT_APPLIED;
use axum::http::{Method, StatusCode};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::fixtures::{Cluster, call, get, request, send, write};

async fn reserved_for_requests(agent: &Agent) -> usize {
    let metrics = get(agent, "/v1/agent/metrics?format=prometheus").await;
    let value = metrics
        .text()
        .lines()
        .find_map(|line| line.strip_prefix("autopilot_memory_bytes{holder=\"requests\"} "));
    value.expect("the metric").parse().expect("a number")
}

/// Sends all but the last byte of as many values as one address has room for.
async fn stall_uploads(agent: &Agent) -> Vec<TcpStream> {
    const UPLOADS: usize = 43;
    let head =
        format!("PUT /v1/kv/slow HTTP/1.1\r\nHost: localhost\r\nContent-Length: {VALUE_BYTES_MAX}\r\n\r\n");
    let start = head + &"v".repeat(VALUE_BYTES_MAX - 1);
    let mut stalled = Vec::new();
    for _ in 0..UPLOADS {
        let mut stream = TcpStream::connect(agent.addresses().http).await.expect("the server listens");
        stream.write_all(start.as_bytes()).await.expect("the connection is open");
        stalled.push(stream);
    }
    wait_until("the reservations", async || reserved_for_requests(agent).await == UPLOADS * VALUE_BYTES_MAX)
        .await;
    stalled
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_uploads_continue_if_nothing_waits() {
    let cluster = Cluster::start(1).await;
    let stalled = stall_uploads(&cluster[0]).await;
    write(&cluster[0], "small").await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    for mut stream in stalled.into_iter().take(2) {
        let mut status = [0; 12];
        stream.write_all(b"v").await.expect("the connection is open");
        stream.read_exact(&mut status).await.expect("a response");
        assert_eq!(&status, b"HTTP/1.1 200");
    }
    wait_until("the end of the reservations", async || reserved_for_requests(&cluster[0]).await == 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_uploads_yield_to_waiting_requests() {
    let cluster = Cluster::start(1).await;
    let agent = &cluster[0];
    let _stalled = stall_uploads(agent).await;
    let written = send(request(agent, "PUT", "/v1/kv/large"), vec![b'v'; VALUE_BYTES_MAX]).await;
    written.assert_status(StatusCode::OK);
    get(agent, "/v1/kv/slow").await.assert_status(StatusCode::NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_with_large_results_is_refused_before_it_is_applied() {
    let cluster = Cluster::start(1).await;
    let agent = &cluster[0];
    call(agent, "PUT", "/v1/kv/large", vec![b'v'; 100_000]).await.assert_status(StatusCode::OK);
    let take = |key| {
        let ops = json!([{"KV": {"Verb": "get-tree", "Key": key}}, {"KV": {"Verb": "delete", "Key": key}}]);
        send(request(agent, "PUT", "/v1/txn"), ops.to_string())
    };
    let other = Call::new(Method::PUT, "/v1/txn", "").expect("valid");
    let all = agent.node().reserve_memory(&other, 64 << 20).await.expect("an unused budget");
    take("small").await.assert_status(StatusCode::OK);
    let refused = take("large").await;
    assert!(refused.headers.contains_key(NOT_APPLIED) && refused.headers.contains_key("retry-after"));
    drop(all);
    assert_eq!(take("large").await.json()["Results"][0]["KV"]["Key"], "large");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upload_that_is_no_archive_is_refused_before_its_end() {
    const MIB: usize = 512;
    let cluster = Cluster::start(3).await;
    for agent in &cluster.agents[..2] {
        let mut stream = TcpStream::connect(agent.addresses().http).await.expect("the server listens");
        let (mut from, mut to) = stream.split();
        let upload = async {
            let head = format!(
                "PUT /v1/snapshot HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n",
                MIB << 20
            );
            to.write_all(head.as_bytes()).await.expect("the connection is open");
            let piece = vec![b'x'; 1 << 20];
            for _ in 1..MIB {
                to.write_all(&piece).await.expect("the connection is open");
            }
        };
        let mut status = [0; 12];
        tokio::select! {
            biased;
            _ = from.read_exact(&mut status) => assert_eq!(&status, b"HTTP/1.1 400"),
            () = upload => panic!("no response before the last piece"),
        }
    }
}
