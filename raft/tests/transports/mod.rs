//! The timeouts, limits and error handling of the transports, on virtual time and without sockets.

mod inbound;
mod memory;
mod outbound;
mod pipes;
mod wire;

use std::time::Duration;

use raft::Term;
use raft::core::{ExpectedPeer, Peer, Request, Response, Sequence, SnapshotMeta};
use raft::transport::{Incoming, Responder, SnapshotState, Transport};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use crate::support::with_timeout;

const SMALL: Request = Request::TimeoutNow { term: None };

fn peer(id: &str) -> Peer {
    Peer { id: id.into(), address: id.into() }
}

fn snapshot(size: u64) -> Request {
    Request::InstallSnapshot { term: Term(1), meta: SnapshotMeta { size, ..SnapshotMeta::default() } }
}

/// Lets all tasks run until they wait.
async fn settle() {
    sleep(Duration::from_millis(1)).await;
}

/// A started transport, which sends to the server `b`.
struct Node {
    transport: Box<dyn Transport>,
    inbox: mpsc::Receiver<Incoming>,
}

impl Node {
    fn start(id: &str, transport: Box<dyn Transport>, capacity: usize) -> Self {
        let (sender, inbox) = mpsc::channel(capacity);
        transport.start(peer(id), sender);
        Self { transport, inbox }
    }

    fn send(&self, request: Request) {
        self.transport.send(&peer("b"), Sequence(1), request, ExpectedPeer::default());
    }

    fn send_snapshot(&self, request: Request, state: SnapshotState, checksum: Option<u64>) {
        self.transport.send_snapshot(
            &peer("b"),
            Sequence(1),
            request,
            ExpectedPeer::default(),
            state,
            checksum,
        );
    }

    async fn next(&mut self) -> Incoming {
        with_timeout("an event", self.inbox.recv()).await.unwrap()
    }

    async fn responder(&mut self) -> Responder {
        let Incoming::Request { responder, .. } = self.next().await else { panic!("expected a request") };
        responder
    }

    /// The next response or error, and the milliseconds until it came.
    async fn outcome(&mut self) -> (Result<Response, String>, u128) {
        let since = Instant::now();
        let result = match self.next().await {
            Incoming::Response { response, .. } => Ok(response),
            Incoming::SendFailed { reason, .. } => Err(reason.to_string()),
            other => panic!("{other:?}"),
        };
        (result, since.elapsed().as_millis())
    }

    async fn expect_failure(&mut self, text: &str, after_ms: u128) {
        let (result, waited) = self.outcome().await;
        let is_expected = result.as_ref().is_err_and(|error| error.contains(text)) && waited == after_ms;
        assert!(is_expected, "expected {text:?} after {after_ms} ms, got {result:?} after {waited} ms");
    }
}
