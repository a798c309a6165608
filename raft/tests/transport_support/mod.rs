//! A transport without a server behind it. The test sends the requests and the responses.

use std::io;
use std::time::Duration;

use raft::core::{ExpectedPeer, Peer, Request, Response, Sequence, SnapshotMeta};
use raft::transport::{Incoming, SendError, TcpTransport, Transport};
use raft::{Configuration, EntryId, Incarnation, LogIndex, Server, Term};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::mpsc;
use tokio::time::timeout;

/// Nothing here takes this long; a test that waits for it fails.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);

pub(crate) struct Node {
    pub(crate) transport: TcpTransport,
    pub(crate) peer: Peer,
    pub(crate) inbox: mpsc::Receiver<Incoming>,
    next: u64,
}

impl Node {
    pub(crate) fn start(id: &str, transport: TcpTransport) -> Self {
        let peer = Peer { id: id.into(), address: transport.local_address() };
        let (sender, inbox) = mpsc::channel(1024);
        transport.start(peer.clone(), sender);
        Self { transport, peer, inbox, next: 0 }
    }

    /// Sends something small.
    pub(crate) fn ask(&mut self, to: &Peer) -> Sequence {
        self.next += 1;
        let request = Request::TimeoutNow { term: None };
        self.transport.send(to, Sequence(self.next), request, ExpectedPeer::default());
        Sequence(self.next)
    }

    async fn next(&mut self) -> Incoming {
        timeout(PATIENCE, self.inbox.recv()).await.unwrap().unwrap()
    }

    /// Answers the request that comes next.
    pub(crate) async fn answer(&mut self) {
        match self.next().await {
            Incoming::Request { request: Request::TimeoutNow { .. }, responder, .. } => {
                responder.respond(Response::TimeoutNow);
            }
            other => panic!("expected a request: {other:?}"),
        }
    }

    pub(crate) async fn answered(&mut self, asked: Sequence) {
        match self.next().await {
            Incoming::Response { sequence, response: Response::TimeoutNow, .. } if sequence == asked => {}
            other => panic!("expected the response to {asked:?}: {other:?}"),
        }
    }

    pub(crate) async fn failed(&mut self, asked: Sequence) -> SendError {
        match self.next().await {
            Incoming::SendFailed { sequence, reason, .. } if sequence == asked => reason,
            other => panic!("expected {asked:?} to fail: {other:?}"),
        }
    }

    /// Sends a snapshot with this state, and asserts that `to` receives it intact.
    pub(crate) async fn hand_over(&mut self, to: &mut Self, state: &[u8]) {
        self.next += 1;
        let meta = SnapshotMeta {
            last: EntryId::new(2, 9),
            configuration: Configuration::new(vec![Server::voter("a", "a:1")]),
            configuration_index: LogIndex(4),
            size: state.len() as u64,
        };
        let request = Request::InstallSnapshot { term: Term(3), meta };
        let (sequence, read) = (Sequence(self.next), Box::new(io::Cursor::new(state.to_vec())));
        self.transport.send_snapshot(&to.peer, sequence, request, ExpectedPeer::default(), read, None);
        let Incoming::Snapshot { state: mut chunks, responder, .. } = to.next().await else {
            panic!("expected a snapshot")
        };
        let mut came = Vec::new();
        while let Some(chunk) = timeout(PATIENCE, chunks.recv()).await.unwrap() {
            came.extend_from_slice(&chunk.unwrap());
        }
        assert!(came == state, "the received state differs: {} of {} bytes", came.len(), state.len());
        let response =
            Response::InstallSnapshot { term: Term(3), success: true, incarnation: Incarnation(7) };
        responder.respond(response);
        let answer = self.next().await;
        assert!(matches!(answer, Incoming::Response { sequence: s, .. } if s == sequence), "{answer:?}");
    }
}

/// One asks, the other answers.
pub(crate) async fn converse(asking: &mut Node, answering: &mut Node) {
    let asked = asking.ask(&answering.peer);
    answering.answer().await;
    asking.answered(asked).await;
}

/// Reads until the peer closes the connection.
pub(crate) async fn until_closed(mut stream: impl AsyncRead + Unpin) -> Vec<u8> {
    let mut came = Vec::new();
    // Closing a connection with unread bytes resets it, so an error also counts as closed.
    let _ = timeout(PATIENCE, stream.read_to_end(&mut came)).await.expect("the connection should be closed");
    came
}
