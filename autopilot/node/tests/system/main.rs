//! The public API, on nodes in one process.
//!
//! A busy machine can delay a node for longer than the default election timeout. So a test either needs no election
//! after the first, and uses [`start`]; or it uses [`start_with_elections`], and must pass wherever leadership moves.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "these tests wait on a real clock")]

mod access;
mod cluster;
mod databases;
mod deploys;
mod failures;
mod full_disk;
mod jobs;
mod notes;
mod pauses;
mod promoter;
mod repair;
mod services;
mod settings;
mod upgrades;

use std::path::Path;
use std::time::Duration;

use autopilot_node::internals::support::{
    bootstrap, keep_leader, quick_elections, tolerate_load, wait_until,
};
use autopilot_node::testing::TestCluster;
use autopilot_node::{Builder, Error, Node, Replicated, StartError};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// How long a node retries a proposal. On a busy machine, a failover can take longer.
const PROPOSAL_DEADLINE: Duration = Duration::from_secs(15);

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

/// Starts a cluster whose leader changes only by a transfer.
async fn start<S: Send + Sync + 'static>(
    nodes: u32,
    builder: impl Fn() -> Builder<S> + Send + Sync + 'static,
) -> TestCluster<S> {
    TestCluster::start_with(nodes, builder, |config| {
        tolerate_load(config);
        keep_leader(config);
    })
    .await
}

/// Starts a cluster that replaces a lost leader quickly.
async fn start_with_elections<S: Send + Sync + 'static>(
    nodes: u32,
    builder: impl Fn() -> Builder<S> + Send + Sync + 'static,
) -> TestCluster<S> {
    TestCluster::start_with(nodes, builder, move |config| {
        tolerate_load(config);
        if nodes > 1 {
            quick_elections(config);
        }
    })
    .await
}

fn with_local_ports<S: Send + Sync + 'static>(builder: Builder<S>, data_dir: &Path) -> Builder<S> {
    builder.data_dir(data_dir).configure(tolerate_load)
}

/// Starts or restarts a cluster of one node, for tests that also expect a start to fail.
async fn start_alone<S: Send + Sync + 'static>(
    builder: Builder<S>,
    data_dir: &Path,
) -> Result<Node<S>, StartError> {
    let node = with_local_ports(builder, data_dir).start().await?;
    bootstrap(&[&node]).await;
    Ok(node)
}

/// Transfers leadership to a node.
async fn make_leader<S: Send + Sync + 'static>(cluster: &TestCluster<S>, index: usize) {
    wait_until("the transfer", async || {
        let leader = cluster.leader().await;
        let target = cluster.node(index).id().clone();
        leader == index || cluster.node(leader).raft().transfer_leadership(Some(target)).await.is_ok()
    })
    .await;
}

/// Sends a request such as `GET /readyz`, and returns the status and body.
async fn http<S>(node: &Node<S>, request: &str, body: &[u8]) -> (u16, Vec<u8>) {
    let address = node.addresses().http;
    let head = format!("{request} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {}\r\n\r\n", body.len());
    let mut stream = tokio::net::TcpStream::connect(address).await.expect("a connection");
    stream.write_all(&[head.as_bytes(), body].concat()).await.expect("sent");
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await.expect("a response");
    let end = response.windows(4).position(|window| window == b"\r\n\r\n").expect("headers");
    (text(&response[9..12]).parse().expect("a status"), response.split_off(end + 4))
}

/// Waits until `/readyz` has this status, and asserts that the manual gives the advice which the test then follows.
async fn wait_for_status<S>(node: &Node<S>, status: &str, advice: &str) {
    let expected = (503, format!("not ready: {status}\n").into_bytes());
    wait_until(status, async || http(node, "GET /readyz", b"").await == expected).await;
    let mut rows = include_str!("../../../../docs/operations/cluster-down.md").lines();
    assert!(
        rows.any(|row| row.contains(&format!("`{status}`")) && row.contains(advice)),
        "{status}: {advice}"
    );
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[track_caller]
fn assert_error<T: std::fmt::Debug>(result: Result<T, impl ToString>, part: &str) {
    let error = result.map_err(|error| error.to_string()).expect_err("an error");
    assert!(error.contains(part), "{error}");
}

/// Asserts that a proposal was refused, and that a retry would be refused too.
#[track_caller]
fn assert_conflict<T: std::fmt::Debug>(result: &Result<T, Error>) {
    assert!(matches!(result, Err(Error::Conflict(_))), "{result:?}");
}

/// Waits until the health report has a note with this code whose text includes `part`, such as a name.
async fn wait_for_note<S>(node: &Node<S>, code: &str, part: &str) {
    let has_note = async || {
        let health = node.health().await;
        health
            .is_ok_and(|health| health.notes.iter().any(|note| note.code == code && note.text.contains(part)))
    };
    wait_until(code, has_note).await;
}
