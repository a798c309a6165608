//! The public API, on nodes in one process.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "these tests wait on a real clock")]

mod cluster;
mod failures;
mod full_disk;
mod jobs;
mod notes;
mod pauses;
mod promoter;
mod repair;
mod services;
mod settings;
mod sqlite;
mod upgrades;

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use autopilot_node::{Builder, Node, Replicated};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

#[derive(Default, Serialize, Deserialize)]
struct Counter(u64);

#[derive(Serialize, Deserialize)]
enum Command {
    Add,
    Note(String),
}

impl Replicated for Counter {
    type Command = Command;
    type Response = u64;

    fn apply(&mut self, command: Command) -> u64 {
        self.0 += u64::from(matches!(command, Command::Add));
        self.0
    }
}

fn counter() -> Builder<Counter> {
    Node::builder("counter", Counter::default())
}

fn with_local_ports<S: Send + Sync + 'static>(builder: Builder<S>, data_dir: &Path) -> Builder<S> {
    let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
    builder.data_dir(data_dir).configure(|config| {
        (config.raft_addr, config.http_addr, config.gossip_addr) = (any_port, any_port, any_port);
    })
}

async fn wait_until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), wait)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting for: {what}"));
}

/// Sends a request such as `GET /readyz`, and returns the status and body.
async fn http(address: SocketAddr, request: &str, body: &[u8]) -> (u16, Vec<u8>) {
    let head = format!("{request} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {}\r\n\r\n", body.len());
    let mut stream = tokio::net::TcpStream::connect(address).await.expect("a connection");
    stream.write_all(&[head.as_bytes(), body].concat()).await.expect("sent");
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await.expect("a response");
    let end = response.windows(4).position(|window| window == b"\r\n\r\n").expect("headers");
    (text(&response[9..12]).parse().expect("a status"), response.split_off(end + 4))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[track_caller]
fn assert_error<T: std::fmt::Debug>(result: Result<T, impl ToString>, part: &str) {
    let error = result.map_err(|error| error.to_string()).expect_err("an error");
    assert!(error.contains(part), "{error}");
}

/// Waits until the health report has a note with this code and text.
async fn wait_for_note<S>(node: &Node<S>, code: &str, part: &str) {
    let has_note = async || {
        let health = node.health().await;
        health
            .is_ok_and(|health| health.notes.iter().any(|note| note.code == code && note.text.contains(part)))
    };
    wait_until(code, has_note).await;
}
