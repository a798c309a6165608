//! Complete servers that communicate over TLS.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use raft::core::{Peer, Role};
use raft::storage::{MemoryLog, MemorySnapshots};
use raft::transport::tls::TlsLayer;
use raft::transport::{Accepted, ByteStream, Handshake, StreamLayer, TcpLayer, TcpOptions, TcpTransport};
use raft::{Config, Configuration, Raft, Server};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::ca::{Authority, Files};
use crate::cluster_support::{Commands, Journal, KEPT_PORT};

/// The bytes written to the wire.
type Heard = Arc<Mutex<Vec<u8>>>;

/// A TCP layer that captures everything written to it.
struct Tapped(TcpLayer, Heard);

struct Tap(ByteStream, Heard);

impl AsyncRead for Tap {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, into)
    }
}

impl AsyncWrite for Tap {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.0).poll_write(cx, bytes);
        if let Poll::Ready(Ok(count)) = written {
            self.1.lock().unwrap().extend_from_slice(&bytes[..count]);
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

impl Tapped {
    fn tap(&self, opening: Handshake) -> Handshake {
        let heard = Arc::clone(&self.1);
        Box::pin(async move { Ok(ByteStream::new(Tap(opening.await?, heard))) })
    }
}

impl StreamLayer for Tapped {
    fn bound_address(&self) -> SocketAddr {
        self.0.bound_address()
    }

    fn accept(&self) -> Pin<Box<dyn Future<Output = io::Result<Accepted>> + Send + '_>> {
        Box::pin(async {
            let Accepted { from, opening } = self.0.accept().await?;
            Ok(Accepted { from, opening: self.tap(opening) })
        })
    }

    fn dial(&self, to: &Peer) -> Handshake {
        self.tap(self.0.dial(to))
    }

    fn close(&self) {
        self.0.close();
    }
}

struct Node {
    raft: Raft,
    commands: Commands,
    log: MemoryLog,
    snapshots: MemorySnapshots,
    files: Files,
}

impl Node {
    async fn start(id: &str, address: &str, files: Files, heard: &Heard) -> Self {
        Self::restart(id, address, files, heard, (MemoryLog::new(), MemorySnapshots::default())).await
    }

    async fn restart(
        id: &str,
        address: &str,
        files: Files,
        heard: &Heard,
        (log, snapshots): (MemoryLog, MemorySnapshots),
    ) -> Self {
        let journal = Journal::default();
        let commands = Arc::clone(&journal.0);
        let config = Config {
            // A long timeout, so that late heartbeats on a busy machine cause no election.
            election_timeout: Duration::from_secs(3),
            // Keeps few entries before a snapshot, so that a restarted server needs the snapshot.
            snapshot_threshold: 300,
            trailing_logs: 10,
            ..Config::default()
        };
        let tapped = Tapped(TcpLayer::bind(address).await.unwrap(), Arc::clone(heard));
        let tls = files.load();
        let layer = TlsLayer::new(tapped, tls.server, tls.client);
        let raft = Raft::builder(id, journal)
            .config(config)
            .log_store(log.clone())
            .snapshots(snapshots.clone())
            .transport(TcpTransport::over(layer, TcpOptions::default()).unwrap())
            .start()
            .await
            .unwrap();
        Self { raft, commands, log, snapshots, files }
    }
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    for _ in 0..6000 {
        if holds() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    panic!("{what} did not come about");
}

fn leader(nodes: &[Node]) -> Option<usize> {
    nodes.iter().position(|node| {
        let metrics = node.raft.metrics().borrow().clone();
        metrics.role == Role::Leader && metrics.ready
    })
}

async fn propose(nodes: &[Node], from: usize, to: usize) {
    let leader = &nodes[leader(nodes).unwrap()].raft;
    let mut proposals = tokio::task::JoinSet::new();
    for number in from..to {
        let raft = leader.clone();
        proposals.spawn(async move { raft.propose(format!("a secret command, number {number}")).await });
    }
    while let Some(done) = proposals.join_next().await {
        done.unwrap().unwrap();
    }
}

fn all_have(nodes: &[Node], count: usize) -> bool {
    let lists: Vec<Vec<Bytes>> = nodes.iter().map(|node| node.commands.lock().unwrap().clone()).collect();
    lists.iter().all(|list| list.len() == count && *list == lists[0])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_cluster_replicates_and_catches_up_restarted_server() {
    let (authority, heard) = (Authority::new(), Heard::default());
    let mut nodes = Vec::new();
    for id in ["a", "b", "c"] {
        let files = authority.issue(&["127.0.0.1", "127.0.0.2"]);
        nodes.push(Node::start(id, KEPT_PORT, files, &heard).await);
    }
    let servers =
        nodes.iter().map(|n| Server::voter(n.raft.id().clone(), n.raft.address().clone())).collect();
    nodes[0].raft.bootstrap(Configuration::new(servers)).await.unwrap();
    until("a leader", || leader(&nodes).is_some()).await;
    propose(&nodes, 0, 200).await;
    until("replication", || all_have(&nodes, 200)).await;

    // While one is away, so much is written that it needs a snapshot.
    let away = nodes.remove((leader(&nodes).unwrap() + 1) % 3);
    away.raft.shutdown().await;
    until("a leader", || leader(&nodes).is_some()).await;
    propose(&nodes, 200, 1200).await;
    let (id, address) = (away.raft.id().to_string(), away.raft.address().to_string());
    let disk = (away.log.clone(), away.snapshots.clone());
    nodes.push(Node::restart(&id, &address, away.files.clone(), &heard, disk).await);
    until("a leader again", || leader(&nodes).is_some()).await;
    propose(&nodes, 1200, 1250).await;
    until("catching up", || all_have(&nodes, 1250)).await;

    // The leader goes; the others elect another one.
    let old = nodes.remove(leader(&nodes).unwrap());
    old.raft.shutdown().await;
    until("a new leader", || leader(&nodes).is_some()).await;
    propose(&nodes, 1250, 1300).await;
    until("replication by the new leader", || all_have(&nodes, 1300)).await;
    for node in &nodes {
        node.raft.shutdown().await;
    }
    let heard = heard.lock().unwrap();
    assert!(heard.len() > 100_000, "{} bytes", heard.len());
    assert!(!heard.windows(16).any(|bytes| bytes == b"a secret command"), "a command was sent in plaintext");
}
