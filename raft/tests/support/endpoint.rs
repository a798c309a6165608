//! A transport without a server behind it. The test sends the requests and the responses.

use std::io;

use raft::core::{ExpectedPeer, Peer, Request, Response, Sequence, SnapshotMeta};
use raft::transport::{Incoming, SendError, StreamLayer, TcpOptions, TcpTransport, Transport};
use raft::{Configuration, EntryId, Incarnation, LogIndex, Server, ServerAddress, Term};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::TcpSocket;
use tokio::sync::mpsc;

use super::{TIMEOUT, with_timeout};

/// The default options, but with timeouts that only a hang reaches.
pub(crate) fn tcp_options() -> TcpOptions {
    TcpOptions {
        connect_timeout: TIMEOUT,
        control_timeout: TIMEOUT,
        append_timeout: TIMEOUT,
        io_timeout: TIMEOUT,
        snapshot_timeout: TIMEOUT,
        ..TcpOptions::default()
    }
}

/// A loopback port that refuses connections. It is bound, so no other test can listen on it.
pub(crate) struct ClosedPort(TcpSocket);

impl ClosedPort {
    pub(crate) fn new() -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        Self(socket)
    }

    pub(crate) fn address(&self) -> ServerAddress {
        self.0.local_addr().unwrap().to_string().into()
    }
}

/// Asserts that the server `actual` refused a request for `expected`. The wire format carries only this text.
pub(crate) fn assert_wrong_server(error: &SendError, actual: &str, expected: &str) {
    let text = format!("this is server {actual}, not {expected}");
    assert!(matches!(error, SendError::Refused(reason) if *reason == text), "{error:?}");
}

/// A started transport and its inbox.
pub(crate) struct Endpoint {
    pub(crate) transport: TcpTransport,
    pub(crate) peer: Peer,
    pub(crate) inbox: mpsc::Receiver<Incoming>,
    last_sequence: u64,
}

impl Endpoint {
    pub(crate) fn start(id: &str, transport: TcpTransport) -> Self {
        let peer = Peer { id: id.into(), address: transport.local_address() };
        let (sender, inbox) = mpsc::channel(1024);
        transport.start(peer.clone(), sender);
        Self { transport, peer, inbox, last_sequence: 0 }
    }

    pub(crate) fn over(id: &str, layer: impl StreamLayer) -> Self {
        Self::start(id, TcpTransport::over(layer, tcp_options()).unwrap())
    }

    /// A plaintext endpoint on a free loopback port.
    pub(crate) async fn plain(id: &str) -> Self {
        Self::start(id, TcpTransport::bind("127.0.0.1:0", tcp_options()).await.unwrap())
    }

    /// Sends a small request, and returns the error with which it fails.
    pub(crate) async fn send_expecting_failure(&mut self, to: &Peer) -> SendError {
        let sequence = self.send_request(to);
        self.expect_failure(sequence).await
    }

    /// Sends a small request.
    pub(crate) fn send_request(&mut self, to: &Peer) -> Sequence {
        self.last_sequence += 1;
        let request = Request::TimeoutNow { term: None };
        self.transport.send(to, Sequence(self.last_sequence), request, ExpectedPeer::default());
        Sequence(self.last_sequence)
    }

    async fn receive(&mut self) -> Incoming {
        with_timeout("a message", self.inbox.recv()).await.expect("the transport stopped")
    }

    /// Responds to the next request.
    pub(crate) async fn respond(&mut self) {
        match self.receive().await {
            Incoming::Request { request: Request::TimeoutNow { .. }, responder, .. } => {
                responder.respond(Response::TimeoutNow);
            }
            other => panic!("expected a request: {other:?}"),
        }
    }

    pub(crate) async fn expect_response(&mut self, expected: Sequence) {
        match self.receive().await {
            Incoming::Response { sequence, response: Response::TimeoutNow, .. } if sequence == expected => {}
            other => panic!("expected the response to {expected:?}: {other:?}"),
        }
    }

    pub(crate) async fn expect_failure(&mut self, expected: Sequence) -> SendError {
        match self.receive().await {
            Incoming::SendFailed { sequence, reason, .. } if sequence == expected => reason,
            other => panic!("expected {expected:?} to fail: {other:?}"),
        }
    }

    /// Sends a snapshot with this state, and asserts that `to` receives it intact.
    pub(crate) async fn transfer_snapshot(&mut self, to: &mut Self, state: &[u8]) {
        self.last_sequence += 1;
        let meta = SnapshotMeta {
            last: EntryId::new(2, 9),
            configuration: Configuration::new(vec![Server::voter("a", "a:1")]),
            configuration_index: LogIndex(4),
            size: state.len() as u64,
            annex: Default::default(),
        };
        let request = Request::InstallSnapshot { term: Term(3), meta };
        let sequence = Sequence(self.last_sequence);
        let reader = Box::new(io::Cursor::new(state.to_vec()));
        self.transport.send_snapshot(&to.peer, sequence, request, ExpectedPeer::default(), reader, None);
        let Incoming::Snapshot { state: mut chunks, responder, .. } = to.receive().await else {
            panic!("expected a snapshot")
        };
        let mut received = Vec::new();
        while let Some(chunk) = with_timeout("a chunk", chunks.recv()).await {
            received.extend_from_slice(&chunk.unwrap());
        }
        assert!(received == state, "the received state differs: {} of {} bytes", received.len(), state.len());
        // The incarnation is arbitrary.
        let response =
            Response::InstallSnapshot { term: Term(3), success: true, incarnation: Incarnation(7) };
        responder.respond(response);
        let reply = self.receive().await;
        assert!(matches!(reply, Incoming::Response { sequence: s, .. } if s == sequence), "{reply:?}");
    }
}

/// Sends one request from `client` to `server`, and waits for the response.
pub(crate) async fn round_trip(client: &mut Endpoint, server: &mut Endpoint) {
    let sequence = client.send_request(&server.peer);
    server.respond().await;
    client.expect_response(sequence).await;
}

/// Reads until the peer closes the connection.
pub(crate) async fn read_to_end(mut stream: impl AsyncRead + Unpin) -> Vec<u8> {
    let mut received = Vec::new();
    // Closing a connection with unread bytes resets it, so an error also counts as closed.
    let _ = with_timeout("the connection to close", stream.read_to_end(&mut received)).await;
    received
}
