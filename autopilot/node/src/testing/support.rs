//! What the tests of this workspace share. It is not part of the API.

use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use raft::{BootstrapError, Configuration, Server};

use crate::config::AgentConfig;
use crate::node::Node;

/// Ends a wait that hangs. Nothing is expected to take that long.
pub const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns port 0 on a random loopback address, or on 127.0.0.1 where the system has no other.
///
/// On a shared address, another test can take the port of a stopped server, and then receives its peers' messages.
#[must_use]
pub fn private_address() -> SocketAddr {
    let octet = || rand::random_range(1..255);
    let address = SocketAddr::from(([127, octet(), octet(), octet()], 0));
    if TcpListener::bind(address).is_ok() { address } else { SocketAddr::from(([127, 0, 0, 1], 0)) }
}

/// Returns a private address at which nothing listens.
#[must_use]
pub fn unused_address() -> SocketAddr {
    TcpListener::bind(private_address()).and_then(|listener| listener.local_addr()).expect("a free port")
}

/// Configures a server for a busy machine: it gets a private address and sends fewer heartbeats, and its autopilot
/// neither takes a slow server for a failed one nor waits after a stall.
pub fn tolerate_load(config: &mut AgentConfig) {
    let address = private_address();
    config.raft_addr = address;
    config.http_addr = address;
    config.gossip_addr = address;
    config.raft.heartbeat_interval = Duration::from_millis(100);
    config.autopilot.last_contact_threshold = Duration::from_secs(3);
    config.autopilot.health.suspension = Duration::ZERO;
    // Zero would also disable the fast promotion of returning servers.
    config.autopilot.health.flap_limit = 1_000;
}

/// Sets the longest election timeout, so that a busy machine does not change the leader. The first election and
/// leadership transfers do not wait for it.
pub const fn keep_leader(config: &mut AgentConfig) {
    config.raft.election_timeout = config.raft.disk_stall_limit;
}

/// Sets an election timeout at which a busy machine causes a few more elections, but lets them succeed.
pub const fn quick_elections(config: &mut AgentConfig) {
    config.raft.election_timeout = Duration::from_secs(1);
}

/// Bootstraps empty nodes as soon as they know each other. By themselves, they would wait up to five seconds for others.
pub async fn bootstrap<S>(nodes: &[&Node<S>]) {
    let knows_all =
        |node: &&Node<S>| nodes.iter().all(|other| node.members().member(other.id().as_str()).is_some());
    wait_until("the nodes know each other", async || nodes.iter().all(knows_all)).await;
    // The node that would bootstrap by itself, so that the two cannot disagree.
    let Some(first) = nodes.iter().min_by_key(|node| node.id()) else { return };
    let voter = |node: &&Node<S>| Server::voter(node.id().clone(), node.addresses().raft.to_string());
    let result = first.raft().bootstrap(Configuration::new(nodes.iter().map(voter).collect())).await;
    assert!(matches!(result, Ok(()) | Err(BootstrapError::AlreadyBootstrapped)), "{result:?}");
}

/// Stops nodes whose data is no longer needed, without the leadership transfers and snapshots of a graceful stop.
pub async fn discard<S>(nodes: &[&Node<S>]) {
    for node in nodes {
        node.raft().shutdown().await;
    }
    for node in nodes {
        node.stop().await;
    }
}

/// Polls a condition until it holds.
pub async fn wait_until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !condition().await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(TIMEOUT, wait).await.unwrap_or_else(|_| panic!("timed out waiting for: {what}"));
}
