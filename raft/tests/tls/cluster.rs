//! Complete servers that communicate over TLS.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use raft::Config;
use raft::core::Peer;
use raft::transport::tls::TlsLayer;
use raft::transport::{Accepted, ByteStream, Handshake, StreamLayer, TcpLayer, TcpOptions, TcpTransport};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::ca::TestCa;
use crate::support::{
    Stores, TestServer, all_applied, bootstrap_all, propose_concurrently, restartable_address, retry,
    wait_for_leader, wait_until,
};

/// The bytes written to the wire.
type Capture = Arc<Mutex<Vec<u8>>>;

/// A TCP layer that captures everything written to it.
struct CapturingLayer(TcpLayer, Capture);

struct CapturingStream(ByteStream, Capture);

impl AsyncRead for CapturingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, into)
    }
}

impl AsyncWrite for CapturingStream {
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

impl CapturingLayer {
    fn wrap(&self, handshake: Handshake) -> Handshake {
        let captured = Arc::clone(&self.1);
        Box::pin(async move { Ok(ByteStream::new(CapturingStream(handshake.await?, captured))) })
    }
}

impl StreamLayer for CapturingLayer {
    fn bound_address(&self) -> SocketAddr {
        self.0.bound_address()
    }

    fn accept(&self) -> Pin<Box<dyn Future<Output = io::Result<Accepted>> + Send + '_>> {
        Box::pin(async {
            let Accepted { from, opening: handshake } = self.0.accept().await?;
            Ok(Accepted { from, opening: self.wrap(handshake) })
        })
    }

    fn dial(&self, to: &Peer) -> Handshake {
        self.wrap(self.0.dial(to))
    }

    fn close(&self) {
        self.0.close();
    }
}

async fn start(
    id: &'static str,
    address: &str,
    stores: Stores,
    ca: &TestCa,
    captured: &Capture,
) -> TestServer {
    let config = Config {
        // A long timeout, so that late heartbeats on a busy machine cause no election.
        election_timeout: Duration::from_secs(3),
        // Keeps few entries before a snapshot, so that a restarted server needs the snapshot.
        snapshot_threshold: 300,
        trailing_logs: 10,
        ..Config::default()
    };
    let capturing = CapturingLayer(TcpLayer::bind(address).await.unwrap(), Arc::clone(captured));
    let tls = ca.issue(&["127.0.0.1"]).load();
    let layer = TlsLayer::new(capturing, tls.server, tls.client);
    let transport = TcpTransport::over(layer, TcpOptions::default()).unwrap();
    TestServer::start(id, stores, |builder| builder.config(config).transport(transport)).await
}

async fn propose(servers: &[TestServer], from: usize, to: usize) {
    propose_concurrently(servers, (from..to).map(|number| format!("a secret command, number {number}")))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_cluster_replicates_and_catches_up_restarted_server() {
    let (ca, captured) = (TestCa::new(), Capture::default());
    let mut servers = Vec::new();
    for id in ["a", "b", "c"] {
        servers.push(start(id, &restartable_address(), Stores::default(), &ca, &captured).await);
    }
    bootstrap_all(&servers).await;
    propose(&servers, 0, 200).await;
    wait_until("replication", || all_applied(&servers, 200)).await;

    // While one server is down, the others write enough that it will need a snapshot.
    let stopped = servers.remove((wait_for_leader(&servers).await + 1) % 3);
    stopped.raft.shutdown().await;
    propose(&servers, 200, 1200).await;
    servers.push(
        start(stopped.id, stopped.raft.address().as_str(), stopped.stores.clone(), &ca, &captured).await,
    );
    propose(&servers, 1200, 1250).await;
    wait_until("catching up", || all_applied(&servers, 1250)).await;

    // The leader stops, and the others elect a new one.
    let old = servers.remove(wait_for_leader(&servers).await);
    old.raft.shutdown().await;
    propose(&servers, 1250, 1300).await;
    wait_until("replication by the new leader", || all_applied(&servers, 1300)).await;
    for server in &servers {
        server.raft.shutdown().await;
    }
    let captured = captured.lock().unwrap();
    assert!(captured.len() > 100_000, "{} bytes", captured.len());
    assert!(
        !captured.windows(16).any(|bytes| bytes == b"a secret command"),
        "a command was sent in plaintext"
    );
}

#[tokio::test]
async fn removed_server_is_identified_only_with_a_trusted_certificate() {
    let (ca, captured) = (TestCa::new(), Capture::default());
    let mut servers = Vec::new();
    for id in ["a", "b"] {
        servers.push(start(id, "127.0.0.1:0", Stores::default(), &ca, &captured).await);
    }
    bootstrap_all(&servers).await;
    let (leader, removed) = (&servers[0].raft, &servers[1]);
    leader.remove_server("b".into(), None).await.unwrap();
    let identify = async |server: &TestServer| {
        retry("a response", async || leader.identify("b".into(), server.raft.address().clone()).await).await
    };
    assert!(identify(removed).await);

    removed.raft.shutdown().await;
    let untrusted = start("b", "127.0.0.1:0", removed.stores.clone(), &TestCa::new(), &captured).await;
    assert!(!identify(&untrusted).await);
}
