//! Custom stream layers and address providers, both as in hashicorp/raft.

use std::collections::BTreeMap;
use std::future::{pending, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use raft::core::Peer;
use raft::transport::{
    Accepted, ByteStream, Handshake, SendError, StreamLayer, TcpLayer, TcpOptions, TcpTransport, Transport,
};
use raft::{ServerAddress, ServerId};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufStream, DuplexStream, duplex};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::support::{
    ClosedPort, Endpoint, NEVER, TIMEOUT, assert_wrong_server, read_to_end, round_trip, tcp_options,
};

/// The accept queue of each address.
type AcceptQueues = Arc<Mutex<BTreeMap<SocketAddr, mpsc::Sender<DuplexStream>>>>;

/// In-process pipes that need no port. Writes are buffered until flushed.
struct Pipes {
    queues: AcceptQueues,
    address: SocketAddr,
    incoming: Mutex<mpsc::Receiver<DuplexStream>>,
    dial_count: Arc<AtomicUsize>,
}

impl Pipes {
    fn at(queues: &AcceptQueues, address: &str) -> Self {
        let address = address.parse().unwrap();
        let (sender, incoming) = mpsc::channel(16);
        queues.lock().unwrap().insert(address, sender);
        Self {
            queues: Arc::clone(queues),
            address,
            incoming: Mutex::new(incoming),
            dial_count: Arc::default(),
        }
    }
}

impl StreamLayer for Pipes {
    fn bound_address(&self) -> SocketAddr {
        self.address
    }

    fn accept(&self) -> Pin<Box<dyn Future<Output = io::Result<Accepted>> + Send + '_>> {
        Box::pin(async {
            let next = poll_fn(|cx| self.incoming.lock().unwrap().poll_recv(cx)).await;
            let pipe = next.ok_or(io::ErrorKind::NotConnected)?;
            Ok(Accepted {
                from: self.address,
                opening: Box::pin(async { Ok(ByteStream::new(BufStream::new(pipe))) }),
            })
        })
    }

    fn dial(&self, to: &Peer) -> Handshake {
        self.dial_count.fetch_add(1, Ordering::SeqCst);
        let address: SocketAddr = to.address.as_str().parse().unwrap();
        let listener = self.queues.lock().unwrap().get(&address).cloned();
        Box::pin(async move {
            let (local, remote) = duplex(4096);
            let listener = listener.ok_or(io::ErrorKind::ConnectionRefused)?;
            listener.send(remote).await.map_err(|_| io::ErrorKind::ConnectionRefused)?;
            Ok(ByteStream::new(BufStream::new(local)))
        })
    }

    fn close(&self) {
        self.queues.lock().unwrap().remove(&self.address);
    }
}

#[tokio::test(start_paused = true)]
async fn custom_layer_carries_requests_and_snapshots() {
    let queues = AcceptQueues::default();
    let (local, remote) = (Pipes::at(&queues, "192.0.2.1:1"), Pipes::at(&queues, "192.0.2.2:1"));
    let dial_count = Arc::clone(&local.dial_count);
    let (mut a, mut b) = (Endpoint::over("a", local), Endpoint::over("b", remote));
    assert_eq!(b.peer.address.as_str(), "192.0.2.2:1", "expected the layer's address");
    for _ in 0..3 {
        round_trip(&mut a, &mut b).await;
    }
    // Many times the capacity of a pipe.
    a.transfer_snapshot(&mut b, &vec![7; 1 << 20]).await;
    assert_eq!(
        dial_count.load(Ordering::SeqCst),
        2,
        "expected one connection for votes and one for the snapshot"
    );
    b.transport.shutdown();
    a.send_expecting_failure(&b.peer).await;
    assert_eq!(queues.lock().unwrap().len(), 1, "shutdown should close the layer");
}

/// TCP with a one-byte handshake, which hangs unless the client sends `!`. It counts the completed handshakes.
struct HandshakeLayer(TcpLayer, Arc<AtomicUsize>);

impl StreamLayer for HandshakeLayer {
    fn bound_address(&self) -> SocketAddr {
        self.0.bound_address()
    }

    fn accept(&self) -> Pin<Box<dyn Future<Output = io::Result<Accepted>> + Send + '_>> {
        Box::pin(async {
            let Accepted { from, opening: tcp_handshake } = self.0.accept().await?;
            let opened = Arc::clone(&self.1);
            let handshake = Box::pin(async move {
                let mut stream = tcp_handshake.await?;
                if stream.read_u8().await? != b'!' {
                    pending::<()>().await;
                }
                opened.fetch_add(1, Ordering::SeqCst);
                Ok(stream)
            });
            Ok(Accepted { from, opening: handshake })
        })
    }

    fn dial(&self, to: &Peer) -> Handshake {
        let tcp_handshake = self.0.dial(to);
        Box::pin(async move {
            let mut stream = tcp_handshake.await?;
            stream.write_u8(b'!').await?;
            Ok(stream)
        })
    }

    fn close(&self) {
        self.0.close();
    }
}

async fn handshake_endpoint(id: &str, options: TcpOptions) -> (Endpoint, Arc<AtomicUsize>) {
    let opened = Arc::default();
    let layer = HandshakeLayer(TcpLayer::bind("127.0.0.1:0").await.unwrap(), Arc::clone(&opened));
    (Endpoint::start(id, TcpTransport::over(layer, options).unwrap()), opened)
}

#[tokio::test]
async fn stalled_handshake_times_out_without_blocking_peers() {
    for limit in [NEVER, Duration::from_millis(100)] {
        let (mut b, opened) =
            handshake_endpoint("b", TcpOptions { io_timeout: limit, ..tcp_options() }).await;
        let mut stalled = Vec::new();
        for greeting in [&b""[..], b"?", b"?and more"] {
            let mut stream = TcpStream::connect(b.transport.bound_address()).await.unwrap();
            // The short timeout may already have closed the connection.
            let _ = stream.write_all(greeting).await;
            stalled.push(stream);
        }
        if limit == NEVER {
            let (mut a, _) = handshake_endpoint("a", tcp_options()).await;
            round_trip(&mut a, &mut b).await;
            assert_eq!(opened.load(Ordering::SeqCst), 1);
            continue;
        }
        for stream in stalled {
            assert_eq!(read_to_end(stream).await, b"");
        }
        assert_eq!(opened.load(Ordering::SeqCst), 0);
    }
}

#[tokio::test]
async fn pending_handshakes_count_toward_limit_and_are_evicted() {
    let options = TcpOptions { connections_max: 3, io_timeout: NEVER, ..tcp_options() };
    let (mut b, _) = handshake_endpoint("b", options).await;
    let mut stalled = Vec::new();
    for _ in 0..20 {
        let stream = TcpStream::connect(b.transport.bound_address()).await.unwrap();
        stalled.push(stream);
    }
    // All but three are evicted, oldest first. The timeout plays no part.
    for stream in stalled.drain(..17) {
        assert_eq!(read_to_end(stream).await, b"");
    }
    let (mut a, _) = handshake_endpoint("a", tcp_options()).await;
    round_trip(&mut a, &mut b).await;
}

#[tokio::test]
async fn address_provider_overrides_configured_address() {
    let addresses: Arc<Mutex<BTreeMap<ServerId, ServerAddress>>> = Arc::default();
    let lookups = Arc::new(AtomicUsize::new(0));
    let provider = {
        let (addresses, lookups) = (Arc::clone(&addresses), Arc::clone(&lookups));
        move |id: &ServerId| {
            lookups.fetch_add(1, Ordering::SeqCst);
            addresses.lock().unwrap().get(id).cloned()
        }
    };
    let transport = TcpTransport::bind("127.0.0.1:0", tcp_options()).await.unwrap();
    let mut a = Endpoint::start("a", transport.with_address_provider(provider));
    let mut b = Endpoint::plain("b").await;
    let closed = ClosedPort::new();
    let real = std::mem::replace(&mut b.peer.address, closed.address());

    // Nothing listens at the configured address, and the provider knows no other.
    let SendError::Unreachable { address, .. } = a.send_expecting_failure(&b.peer).await else {
        panic!("expected an unreachable error")
    };
    assert_eq!(address, closed.address(), "expected the configured address");

    addresses.lock().unwrap().insert("b".into(), real.clone());
    round_trip(&mut a, &mut b).await;
    a.transfer_snapshot(&mut b, b"over a connection of its own").await;
    let lookups_before = lookups.load(Ordering::SeqCst);
    round_trip(&mut a, &mut b).await;
    assert_eq!(lookups.load(Ordering::SeqCst), lookups_before, "a working connection should be reused");

    // The server moves, and another one may take over its old address.
    b.transport.shutdown();
    timeout(TIMEOUT, b.transport.stopped()).await.unwrap();
    let mut moved = Endpoint::plain("b").await;
    addresses.lock().unwrap().insert("b".into(), moved.peer.address.clone());
    moved.peer.address = closed.address();
    let retried = async {
        loop {
            let sequence = a.send_request(&moved.peer);
            tokio::select! {
                () = moved.respond() => break a.expect_response(sequence).await,
                _ = a.expect_failure(sequence) => {}
            }
        }
    };
    timeout(TIMEOUT, retried).await.expect("the new address should be dialled");

    // A server that the provider does not know is dialled at its configured address.
    let mut c = Endpoint::plain("c").await;
    round_trip(&mut a, &mut c).await;

    // A wrong server at the provider's address is detected too.
    addresses.lock().unwrap().insert("d".into(), c.peer.address.clone());
    let refused = a.send_expecting_failure(&Peer { id: "d".into(), address: real }).await;
    assert_wrong_server(&refused, "c", "d");
}

#[tokio::test]
async fn refused_connection_follows_the_address_provider() {
    let addresses: Arc<Mutex<Option<ServerAddress>>> = Arc::default();
    let provider = {
        let addresses = Arc::clone(&addresses);
        move |_: &ServerId| addresses.lock().unwrap().clone()
    };
    let transport = TcpTransport::bind("127.0.0.1:0", tcp_options()).await.unwrap();
    let mut a = Endpoint::start("a", transport.with_address_provider(provider));
    let (mut b, c) = (Endpoint::plain("b").await, Endpoint::plain("c").await);

    // c has taken over the configured address of b, and the provider does not know that yet.
    let real = std::mem::replace(&mut b.peer.address, c.peer.address.clone());
    assert_wrong_server(&a.send_expecting_failure(&b.peer).await, "c", "b");

    // At most the next request still goes to c.
    *addresses.lock().unwrap() = Some(real);
    for _ in 0..2 {
        let sequence = a.send_request(&b.peer);
        tokio::select! {
            () = b.respond() => return a.expect_response(sequence).await,
            _ = a.expect_failure(sequence) => {}
        }
    }
    panic!("the connection to c is still in use");
}
