//! Tests of the TCP transport's requests and connections, and the fixtures that the submodules share.

mod bad_clients;
mod repeats;
mod snapshots;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_types::{Configuration, EntryId, Incarnation, LogIndex, Term};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::*;
use crate::core::{Entry, EntryKind, ExpectedPeer, Features, Response, SnapshotMeta};
use crate::transport::{Responder, ResumeOffset};

/// A timeout that no passing test reaches.
const TIMEOUT: Duration = Duration::from_secs(60);

struct Node {
    transport: TcpTransport,
    peer: Peer,
    inbox: mpsc::Receiver<Incoming>,
    /// The sequence number of the last request sent.
    next: u64,
}

/// A non-default incarnation, to check that it is transmitted.
const INCARNATION: Incarnation = Incarnation(0xfeed_0000_0000_0007);

impl Node {
    async fn start(id: &str, options: TcpOptions) -> Self {
        Self::start_at(id, "127.0.0.1:0", options).await
    }

    async fn start_at(id: &str, address: &str, options: TcpOptions) -> Self {
        let transport = TcpTransport::bind(address, options).await.expect("bind");
        let peer = Peer { id: id.into(), address: transport.local_address() };
        let (sender, inbox) = mpsc::channel(1024);
        transport.start(peer.clone(), sender);
        Self { transport, peer, inbox, next: 0 }
    }

    fn send(&mut self, to: &Peer, request: Request) -> Sequence {
        self.next += 1;
        self.transport.send(to, Sequence(self.next), request, ExpectedPeer::default());
        Sequence(self.next)
    }

    fn send_snapshot(&mut self, to: &Peer, size: u64, state: Vec<u8>) -> Sequence {
        self.send_resumable_snapshot(to, size, state, None)
    }

    fn send_resumable_snapshot(
        &mut self,
        to: &Peer,
        size: u64,
        state: Vec<u8>,
        checksum: Option<u64>,
    ) -> Sequence {
        self.next += 1;
        let meta = SnapshotMeta { size, ..snapshot_meta() };
        let request = Request::InstallSnapshot { term: Term(3), meta };
        let state = Box::new(io::Cursor::new(state));
        self.transport.send_snapshot(
            to,
            Sequence(self.next),
            request,
            ExpectedPeer::default(),
            state,
            checksum,
        );
        Sequence(self.next)
    }

    async fn next(&mut self) -> Incoming {
        timeout(TIMEOUT, self.inbox.recv())
            .await
            .expect("timed out waiting for an event")
            .expect("the inbox should be open")
    }

    async fn request(&mut self) -> (Peer, Request, Responder) {
        match self.next().await {
            Incoming::Request { from, request, responder, .. } => (from, request, responder),
            other => panic!("expected a request, got {other:?}"),
        }
    }

    async fn snapshot(&mut self) -> (SnapshotMeta, mpsc::Receiver<io::Result<Bytes>>, Responder) {
        match self.next().await {
            Incoming::Snapshot { meta, state, responder, .. } => (meta, state, responder),
            other => panic!("expected a snapshot, got {other:?}"),
        }
    }

    async fn resumable_snapshot(&mut self) -> (ResumeOffset, mpsc::Receiver<io::Result<Bytes>>, Responder) {
        match self.next().await {
            Incoming::Snapshot { state, wanted: Some(resume), responder, .. } => (resume, state, responder),
            other => panic!("expected a resumable snapshot, got {other:?}"),
        }
    }

    async fn response(&mut self) -> (Sequence, Response) {
        match self.next().await {
            Incoming::Response { sequence, response, .. } => (sequence, response),
            other => panic!("expected a response, got {other:?}"),
        }
    }

    async fn failure(&mut self) -> (Sequence, SendError) {
        match self.next().await {
            Incoming::SendFailed { sequence, reason, .. } => (sequence, reason),
            other => panic!("expected a failure, got {other:?}"),
        }
    }
}

async fn start_two_nodes() -> (Node, Node) {
    (Node::start("a", long_timeouts()).await, Node::start("b", long_timeouts()).await)
}

/// The default options, but with timeouts that no passing test reaches.
fn long_timeouts() -> TcpOptions {
    TcpOptions {
        connect_timeout: 2 * TIMEOUT,
        control_timeout: 2 * TIMEOUT,
        append_timeout: 2 * TIMEOUT,
        io_timeout: 2 * TIMEOUT,
        snapshot_timeout: 2 * TIMEOUT,
        ..TcpOptions::default()
    }
}

/// Short timeouts, for tests that expect them to fire.
fn short_timeouts() -> TcpOptions {
    TcpOptions {
        io_timeout: Duration::from_millis(200),
        rate_min: 64 << 20,
        append_timeout: Duration::from_millis(200),
        control_timeout: Duration::from_millis(200),
        snapshot_timeout: Duration::from_millis(200),
        ..long_timeouts()
    }
}

fn configuration() -> Configuration {
    Configuration::new(vec![raft_types::Server::voter("a", "a:1"), raft_types::Server::nonvoter("b", "b:1")])
}

fn snapshot_meta() -> SnapshotMeta {
    SnapshotMeta {
        last: EntryId::new(2, 9),
        configuration: configuration(),
        configuration_index: LogIndex(4),
        size: 0,
        annex: Default::default(),
    }
}

fn append(prev: u64) -> Request {
    let kinds =
        [EntryKind::Command, EntryKind::Noop, EntryKind::Barrier, EntryKind::Configuration(configuration())];
    let mut entries: Vec<Entry> = (prev + 1..)
        .zip(kinds)
        .map(|(index, kind)| Entry::new(EntryId::new(1, index), kind, Bytes::new()))
        .collect();
    entries[0].data = Bytes::from(vec![prev as u8; 256]);
    entries[0].extensions = Bytes::from_static(b"opaque");
    Request::Append { term: Term(1), prev: EntryId::new(1, prev), entries, commit: LogIndex(prev) }
}

const fn vote_response(term: u64, granted: bool) -> Response {
    Response::Vote { term: Term(term), granted, incarnation: INCARNATION }
}

const fn snapshot_response(term: u64, success: bool) -> Response {
    Response::InstallSnapshot { term: Term(term), success, incarnation: INCARNATION }
}

const fn append_response(last_log: u64) -> Response {
    Response::Append {
        term: Term(1),
        success: true,
        last_log: LogIndex(last_log),
        features: Features::OURS,
        incarnation: INCARNATION,
    }
}

async fn dial(node: &Node) -> TcpStream {
    TcpStream::connect(node.transport.bound_address()).await.expect("connect")
}

/// Reads until the connection is closed, and returns the received bytes.
async fn read_until_closed(mut stream: TcpStream) -> Vec<u8> {
    let mut received = Vec::new();
    // Closing with unread data causes a reset, which also counts as closed.
    let _ =
        timeout(TIMEOUT, stream.read_to_end(&mut received)).await.expect("the connection should be closed");
    received
}

async fn assert_still_serving(node: &mut Node) {
    let mut other = Node::start("client", long_timeouts()).await;
    let sequence = other.send(&node.peer, Request::Heartbeat { term: Term(5), features: Features(0) });
    node.request().await.2.respond(append_response(0));
    assert_eq!(other.response().await, (sequence, append_response(0)));
}

/// Snapshot data of this length.
fn state(len: usize) -> Vec<u8> {
    let period: Vec<u8> = (0..251).map(|n| (n * 31 % 251) as u8).collect();
    let mut state = period.repeat(len.div_ceil(period.len()));
    state.truncate(len);
    state
}

#[tokio::test]
async fn every_request_type_round_trips() {
    let (mut a, mut b) = start_two_nodes().await;
    let last = EntryId::new(2, 8);
    let term = Term(3);
    let calls = [
        (
            Request::PreVote { term, last },
            Response::PreVote { term, granted: true, incarnation: INCARNATION, is_empty: false },
        ),
        (
            Request::Vote { term, last, transfer: true },
            Response::Vote { term, granted: false, incarnation: INCARNATION },
        ),
        (append(7), append_response(11)),
        (
            Request::Append { term, prev: last, entries: Vec::new(), commit: LogIndex(8) },
            Response::Append {
                term,
                success: false,
                last_log: LogIndex(2),
                features: Features(0),
                incarnation: INCARNATION,
            },
        ),
        (Request::Heartbeat { term, features: Features(0) }, append_response(3)),
        (Request::TimeoutNow { term: None }, Response::TimeoutNow),
        (Request::TimeoutNow { term: Some(term) }, Response::TimeoutNow),
        (Request::Heartbeat { term, features: Features::OURS }, append_response(3)),
        (Request::ReadIndex, Response::ReadIndex { term, index: Some(LogIndex(9)) }),
        (Request::ReadIndex, Response::ReadIndex { term, index: None }),
    ];
    for (request, response) in calls {
        let sequence = a.send(&b.peer, request.clone());
        let (from, received, responder) = b.request().await;
        assert_eq!((from, received), (a.peer.clone(), request));
        responder.respond(response);
        assert_eq!(a.response().await, (sequence, response));
    }
}

/// Timeouts are disabled, and the queue lengths are zero or unlimited.
#[tokio::test]
async fn extreme_timeouts_and_queue_lengths_work() {
    for queue in [0, usize::MAX] {
        let options = TcpOptions {
            connect_timeout: Duration::MAX,
            control_timeout: Duration::MAX,
            append_timeout: Duration::MAX,
            io_timeout: Duration::MAX,
            rate_min: 0,
            snapshot_timeout: Duration::MAX,
            idle_timeout: Duration::MAX,
            queue_max: queue,
            pipeline_max: queue,
            ..long_timeouts()
        };
        let mut a = Node::start("a", options.clone()).await;
        let mut b = Node::start("b", options).await;
        for request in [append(7), Request::Heartbeat { term: Term(3), features: Features(0) }] {
            let sequence = a.send(&b.peer, request);
            b.request().await.2.respond(append_response(11));
            assert_eq!(a.response().await, (sequence, append_response(11)));
        }
        let sequence = a.send_snapshot(&b.peer, 9, state(9));
        let (_, mut chunks, responder) = b.snapshot().await;
        while timeout(TIMEOUT, chunks.recv()).await.expect("timed out").is_some() {}
        let response = snapshot_response(3, true);
        responder.respond(response);
        assert_eq!(a.response().await, (sequence, response));
    }
}

#[tokio::test]
async fn pipelined_requests_get_responses_in_order() {
    let (mut a, mut b) = start_two_nodes().await;
    let sent: Vec<_> = (0..40).map(|n| a.send(&b.peer, append(n * 4))).collect();
    let mut responders = Vec::new();
    for n in 0..40 {
        let (_, request, responder) = b.request().await;
        assert_eq!(request, append(n * 4));
        responders.push((n, responder));
    }
    for (n, responder) in responders.into_iter().rev() {
        responder.respond(append_response(n));
    }
    for (n, sequence) in (0..).zip(sent) {
        assert_eq!(a.response().await, (sequence, append_response(n)));
    }
}

#[tokio::test]
async fn votes_are_not_blocked_by_read_index() {
    let (mut a, mut b) = start_two_nodes().await;
    let read = a.send(&b.peer, Request::ReadIndex);
    let (_, _, unconfirmed) = b.request().await;
    let (term, last) = (Term(3), EntryId::new(2, 8));
    let vote = a.send(&b.peer, Request::PreVote { term, last });
    let (_, _, responder) = b.request().await;
    responder.respond(Response::PreVote { term, granted: true, incarnation: INCARNATION, is_empty: false });
    assert_eq!(
        a.response().await,
        (vote, Response::PreVote { term, granted: true, incarnation: INCARNATION, is_empty: false })
    );
    unconfirmed.respond(Response::ReadIndex { term, index: None });
    assert_eq!(a.response().await, (read, Response::ReadIndex { term, index: None }));
}

#[tokio::test]
async fn heartbeats_are_not_blocked_by_entries() {
    let (mut a, mut b) = start_two_nodes().await;
    a.send(&b.peer, append(0));
    let (_, _, entries) = b.request().await;
    let heartbeat = a.send(&b.peer, Request::Heartbeat { term: Term(1), features: Features(0) });
    let (_, request, responder) = b.request().await;
    assert_eq!(request, Request::Heartbeat { term: Term(1), features: Features(0) });
    responder.respond(append_response(0));
    assert_eq!(a.response().await.0, heartbeat);
    entries.respond(append_response(4));
    a.response().await;
}

#[tokio::test]
async fn reconnects_to_peer_restarted_on_same_port() {
    let (mut a, mut b) = start_two_nodes().await;
    a.send(&b.peer, append(0));
    b.request().await.2.respond(append_response(4));
    a.response().await;
    let address = b.peer.address.clone();
    b.transport.shutdown();
    TcpTransport::bind(address.as_str(), long_timeouts())
        .await
        .expect("shutdown should release the port immediately");
    timeout(TIMEOUT, b.transport.stopped()).await.expect("all tasks should exit");
    assert!(timeout(TIMEOUT, b.inbox.recv()).await.expect("the inbox should be closed").is_none());
    let lost = a.send(&b.peer, append(4));
    assert_eq!(a.failure().await.0, lost);

    let mut b = Node::start_at("b", address.as_str(), long_timeouts()).await;
    let sequence = a.send(&b.peer, append(4));
    b.request().await.2.respond(append_response(8));
    assert_eq!(a.response().await, (sequence, append_response(8)));
}

#[tokio::test]
async fn in_flight_requests_fail_once_when_peer_stops() {
    let (mut a, mut b) = start_two_nodes().await;
    let sent: Vec<_> = (0..10).map(|n| a.send(&b.peer, append(n))).collect();
    let mut unanswered = Vec::new();
    for _ in 0..10 {
        unanswered.push(b.request().await.2);
    }
    b.transport.shutdown();
    for sequence in sent {
        assert_eq!(a.failure().await.0, sequence);
    }
    assert!(a.inbox.try_recv().is_err());
}

#[tokio::test]
async fn reconnects_when_peer_address_changes() {
    let (mut a, mut old) = start_two_nodes().await;
    a.send(&old.peer, append(0));
    old.request().await.2.respond(append_response(4));
    a.response().await;
    let mut new = Node::start("b", long_timeouts()).await;
    let sequence = a.send(&new.peer, append(4));
    // The request may have been on the old connection already.
    let sequence = tokio::select! {
        (_, _, responder) = new.request() => { responder.respond(append_response(8)); sequence }
        _ = a.failure() => {
            let retry = a.send(&new.peer, append(4));
            new.request().await.2.respond(append_response(8));
            retry
        }
    };
    assert_eq!(a.response().await, (sequence, append_response(8)));
}

#[tokio::test]
async fn request_for_another_server_id_is_rejected() {
    let (mut a, mut b) = start_two_nodes().await;
    let misaddressed = Peer { id: "c".into(), address: b.peer.address.clone() };
    // The wire format carries only this text.
    let is_misaddressed =
        |error: &SendError| matches!(error, SendError::Refused(text) if text == "this is server b, not c");
    for request in [append(0), Request::TimeoutNow { term: Some(Term(1)) }] {
        let sequence = a.send(&misaddressed, request);
        let (failed, reason) = a.failure().await;
        assert_eq!(failed, sequence);
        assert!(is_misaddressed(&reason), "{reason}");
    }
    a.next += 1;
    let meta = SnapshotMeta { size: 3, ..snapshot_meta() };
    let request = Request::InstallSnapshot { term: Term(3), meta };
    let state = Box::new(io::Cursor::new(vec![1, 2, 3]));
    a.transport.send_snapshot(&misaddressed, Sequence(a.next), request, ExpectedPeer::default(), state, None);
    assert!(is_misaddressed(&a.failure().await.1));
    assert!(b.inbox.try_recv().is_err(), "no misaddressed request should be delivered");
    let sequence = a.send(&b.peer, append(0));
    b.request().await.2.respond(append_response(4));
    assert_eq!(
        a.response().await,
        (sequence, append_response(4)),
        "a correctly addressed request should succeed"
    );
}

#[tokio::test]
async fn retain_drops_removed_peers() {
    let (mut a, mut b) = start_two_nodes().await;
    let sequence = a.send(&b.peer, append(0));
    let (_, _, _unanswered) = b.request().await;
    a.transport.retain(&["other".into()]);
    assert_eq!(a.failure().await.0, sequence);
    assert!(a.transport.state().peers.is_empty());
}

#[tokio::test]
async fn request_without_response_times_out() {
    let mut a = Node::start("a", short_timeouts()).await;
    let mut b = Node::start("b", long_timeouts()).await;
    for request in [append(0), Request::Vote { term: Term(2), last: EntryId::new(1, 1), transfer: false }] {
        let sequence = a.send(&b.peer, request);
        let (_, _, _unanswered) = b.request().await;
        let (failed, reason) = a.failure().await;
        assert_eq!(failed, sequence);
        assert!(matches!(reason, SendError::TimedOut), "{reason}");
    }
}

/// Entries and heartbeats use separate connections, or lanes. A dead network path affects both.
#[tokio::test]
async fn heartbeat_timeout_reconnects_the_entries_lane() {
    let options = TcpOptions { control_timeout: Duration::from_millis(200), ..long_timeouts() };
    let mut a = Node::start("a", options).await;
    let mut b = Node::start("b", long_timeouts()).await;
    let entries = a.send(&b.peer, append(0));
    let _unanswered = b.request().await;
    let heartbeat = a.send(&b.peer, Request::Heartbeat { term: Term(1), features: Features(0) });
    let _unanswered_heartbeat = b.request().await;
    let mut failed = BTreeMap::from([a.failure().await, a.failure().await]);
    assert!(matches!(failed.remove(&heartbeat), Some(SendError::TimedOut)), "{failed:?}");
    assert!(matches!(failed.remove(&entries), Some(SendError::Broken(_))), "{failed:?}");
    let retry = a.send(&b.peer, append(0));
    b.request().await.2.respond(append_response(4));
    assert_eq!(a.response().await, (retry, append_response(4)));
}

#[tokio::test]
async fn full_queue_fails_excess_and_reports_each_request_once() {
    let options = TcpOptions { queue_max: 4, pipeline_max: 2, ..short_timeouts() };
    let mut a = Node::start("a", options).await;
    let mut b = Node::start("b", long_timeouts()).await;
    let mut pending: BTreeMap<Sequence, ()> = (0..100).map(|n| (a.send(&b.peer, append(n)), ())).collect();
    let (mut full, mut other) = (0, 0);
    let mut unanswered = Vec::new();
    while !pending.is_empty() {
        tokio::select! {
            request = b.request() => unanswered.push(request),
            (sequence, reason) = a.failure() => {
                assert!(pending.remove(&sequence).is_some(), "{sequence:?} was reported twice");
                if matches!(reason, SendError::QueueFull { .. }) { full += 1 } else { other += 1 }
            }
        }
    }
    assert!(full >= 90 && other >= 1, "{full} found the queue full, {other} were sent");
}

#[tokio::test]
async fn full_inbox_loses_no_responses() {
    let transport = TcpTransport::bind("127.0.0.1:0", long_timeouts()).await.expect("bind");
    let peer = Peer { id: "a".into(), address: transport.local_address() };
    let (sender, mut inbox) = mpsc::channel(1);
    transport.start(peer, sender);
    let mut b = Node::start("b", long_timeouts()).await;
    for n in 0..20 {
        transport.send(&b.peer, Sequence(n), append(n), ExpectedPeer::default());
    }
    for n in 0..20 {
        b.request().await.2.respond(append_response(n));
    }
    for n in 0..20 {
        let received =
            timeout(TIMEOUT, inbox.recv()).await.expect("timed out").expect("the inbox should be open");
        assert!(
            matches!(received, Incoming::Response { sequence: Sequence(s), .. } if s == n),
            "{received:?}"
        );
    }
}

#[tokio::test]
async fn wildcard_bind_requires_advertise_address() {
    let refused = TcpTransport::bind("0.0.0.0:0", TcpOptions { insecure: true, ..long_timeouts() }).await;
    assert_eq!(
        refused.expect_err("a wildcard address should be rejected").kind(),
        io::ErrorKind::InvalidInput
    );
    let advertise = Some("node.example:8300".into());
    let bound =
        TcpTransport::bind("0.0.0.0:0", TcpOptions { advertise, insecure: true, ..long_timeouts() }).await;
    assert_eq!(bound.expect("bind").local_address().as_str(), "node.example:8300");
}
