//! The tests that need clusters, or injected faults.
#![allow(clippy::disallowed_methods, reason = "tests may start tasks and read the clock")]

#[path = "../sqlite/support.rs"]
#[allow(dead_code, reason = "the fast tier uses the rest")]
mod support;

mod cluster;
mod failed_sync;
mod results;
mod upgrades;

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use autopilot_node::internals::support::{TIMEOUT, quick_elections, tolerate_load, wait_until};
use autopilot_node::testing::TestCluster;
use autopilot_node::{Builder, Node};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Starts a cluster that elects a new leader quickly during an upgrade.
async fn start<S: Send + Sync + 'static>(
    nodes: u32,
    builder: impl Fn() -> Builder<S> + Send + Sync + 'static,
) -> TestCluster<S> {
    let configure = |config: &mut _| {
        tolerate_load(config);
        quick_elections(config);
    };
    TestCluster::start_with(nodes, builder, configure).await
}

async fn wait_for_note<S>(node: &Node<S>, part: &str) {
    let has_note =
        async || node.health().await.is_ok_and(|it| it.notes.iter().any(|it| it.text.contains(part)));
    wait_until(part, has_note).await;
}

/// Like `wait_until`, for a migration that was rejected before. The next trial waits for a hundred times as long as
/// the last one took, so a busy machine can delay it by minutes.
async fn wait_for_migration<S>(node: &Node<S>, mut has_run: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + 15 * TIMEOUT;
    while !has_run().await {
        assert!(Instant::now() < deadline, "no migration: {:?}", node.health().await.map(|it| it.notes));
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Sends a request such as `GET /readyz`, and returns the status and the body.
async fn http(address: SocketAddr, request: &str, body: &[u8]) -> (u16, Vec<u8>) {
    let length = body.len();
    let head = format!(
        "{request} HTTP/1.0\r\nHost: {address}\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n"
    );
    let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
    let mut response = Vec::new();
    stream.write_all(&[head.as_bytes(), body].concat()).await.unwrap();
    stream.read_to_end(&mut response).await.unwrap();
    let body = response.split_off(response.windows(4).position(|it| it == b"\r\n\r\n").unwrap() + 4);
    (String::from_utf8_lossy(&response[9..12]).parse().unwrap(), body)
}

async fn save_backup(address: SocketAddr) -> Vec<u8> {
    let mut response = (0, Vec::new());
    wait_until("a backup", async || {
        response = http(address, "GET /v1/snapshot", b"").await;
        response.0 == 200
    })
    .await;
    response.1
}
