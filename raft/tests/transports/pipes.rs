//! A stream layer of in-memory pipes, whose other ends the test holds.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;

use bytes::BytesMut;
use raft::core::Peer;
use raft::internals::wire::ResponseFrame;
use raft::transport::{Accepted, ByteStream, Handshake, StreamLayer, TcpOptions, TcpTransport};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::Node;
use crate::support::with_timeout;

/// A pipe that takes every write at once.
pub(super) const WIDE: usize = 1 << 30;

struct Layer {
    accepted: Mutex<UnboundedReceiver<Handshake>>,
    dialled: UnboundedSender<DuplexStream>,
    pipe_bytes: usize,
}

impl StreamLayer for Layer {
    fn bound_address(&self) -> SocketAddr {
        ([127, 0, 0, 1], 1).into()
    }

    fn accept(&self) -> Pin<Box<dyn Future<Output = io::Result<Accepted>> + Send + '_>> {
        Box::pin(async {
            let opening = self.accepted.lock().await.recv().await.ok_or(io::ErrorKind::NotConnected)?;
            Ok(Accepted { from: self.bound_address(), opening })
        })
    }

    fn dial(&self, _: &Peer) -> Handshake {
        let (near, far) = duplex(self.pipe_bytes);
        let sent = self.dialled.send(far).map_err(|_| io::ErrorKind::ConnectionRefused.into());
        Box::pin(async { sent.map(|()| ByteStream::new(near)) })
    }

    fn close(&self) {}
}

pub(super) struct Remote {
    pub(super) accepted: UnboundedSender<Handshake>,
    /// Closing it refuses connections.
    pub(super) dialled: UnboundedReceiver<DuplexStream>,
}

impl Remote {
    pub(super) fn open(&self, stream: ByteStream) {
        self.accepted.send(Box::pin(async { Ok(stream) })).unwrap();
    }

    pub(super) async fn connect(&self, bytes: &[u8]) -> DuplexStream {
        let (near, mut far) = duplex(WIDE);
        self.open(ByteStream::new(near));
        far.write_all(bytes).await.unwrap();
        far
    }

    pub(super) async fn accept(&mut self) -> DuplexStream {
        with_timeout("a connection", self.dialled.recv()).await.unwrap()
    }
}

pub(super) fn transport(options: TcpOptions, pipe_bytes: usize) -> (TcpTransport, Remote) {
    let (accepted, dialled) = (unbounded_channel(), unbounded_channel());
    let layer = Layer { accepted: Mutex::new(accepted.1), dialled: dialled.0, pipe_bytes };
    let transport =
        TcpTransport::over(layer, options).unwrap().with_sender_filter(|it| it.id.as_str() == "b");
    (transport, Remote { accepted: accepted.0, dialled: dialled.1 })
}

/// Starts the server `a`, which accepts requests only from `b`.
pub(super) fn start(options: TcpOptions, pipe_bytes: usize) -> (Node, Remote) {
    let (transport, remote) = transport(options, pipe_bytes);
    (Node::start("a", Box::new(transport), 16), remote)
}

/// Waits for a request, and responds.
pub(super) async fn reply(stream: &mut DuplexStream, response: &ResponseFrame) {
    assert_ne!(stream.read(&mut [0; 1024]).await.unwrap(), 0, "the connection should be open");
    let mut bytes = BytesMut::new();
    response.encode(&mut bytes);
    stream.write_all(&bytes).await.unwrap();
}
