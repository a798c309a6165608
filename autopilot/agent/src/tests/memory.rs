//! Clients that hold their whole share of the memory budget.

use autopilot_node::testing::support::wait_until;
use autopilot_operator::http::NOT_APPLIED;
use axum::http::StatusCode;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::fixtures::{Cluster, HEALTH, call, get, request, send, write};
use crate::Agent;
use crate::kv::limits::VALUE_BYTES_MAX;

async fn reserved_for_requests(agent: &Agent) -> usize {
    let metrics = get(agent, "/v1/agent/metrics?format=prometheus").await;
    let value = metrics
        .text()
        .lines()
        .find_map(|line| line.strip_prefix("autopilot_memory_bytes{holder=\"requests\"} "));
    value.expect("the metric").parse().expect("a number")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_uploads_delay_only_large_requests() {
    const UPLOADS: usize = 13;
    let cluster = Cluster::start(1).await;
    let (agent, value) = (&cluster[0], vec![b'v'; VALUE_BYTES_MAX]);
    call(agent, "PUT", "/v1/kv/large", value.clone()).await.assert_status(StatusCode::OK);
    let mut stalled = Vec::new();
    for _ in 0..UPLOADS {
        let mut stream = TcpStream::connect(agent.addresses().http).await.expect("the server listens");
        let head =
            format!("PUT /v1/kv/stalled HTTP/1.1\r\nHost: a\r\nContent-Length: {VALUE_BYTES_MAX}\r\n\r\n");
        stream.write_all(head.as_bytes()).await.expect("the connection is open");
        stalled.push(stream);
    }
    wait_until("the reservations", async || {
        reserved_for_requests(agent).await == UPLOADS * 3 * VALUE_BYTES_MAX
    })
    .await;

    let read_large = || send(request(agent, "GET", "/v1/kv/large"), "");
    let (written, read, (), health) = tokio::join!(
        send(request(agent, "PUT", "/v1/kv/refused"), value),
        read_large(),
        write(agent, "small"),
        get(agent, HEALTH),
    );
    assert!(written.headers.contains_key(NOT_APPLIED), "{}", written.text());
    assert_eq!(read.status, StatusCode::TOO_MANY_REQUESTS);
    assert!(health.json()["Servers"].is_array());
    get(agent, "/v1/kv/refused").await.assert_status(StatusCode::NOT_FOUND);

    drop(stalled);
    wait_until("the end of the reservations", async || reserved_for_requests(agent).await == 0).await;
    read_large().await.assert_status(StatusCode::OK);
}
