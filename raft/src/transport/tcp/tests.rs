use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use raft_types::{Configuration, EntryId, Incarnation, LogIndex, Term};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::super::wire::RequestFrame;
use super::*;
use crate::core::{Entry, EntryKind, ExpectedPeer, Features, Response, SnapshotMeta};
use crate::transport::{Responder, ResumeOffset, convert};

/// A timeout that no passing test reaches.
const TIMEOUT: Duration = Duration::from_secs(20);

struct Node {
    transport: TcpTransport,
    peer: Peer,
    inbox: mpsc::Receiver<Incoming>,
    next: u64,
}

/// A distinct incarnation, to check that it is transmitted.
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

async fn pair() -> (Node, Node) {
    (Node::start("a", TcpOptions::default()).await, Node::start("b", TcpOptions::default()).await)
}

/// Short timeouts, for tests that expect them to fire.
fn short_timeouts() -> TcpOptions {
    TcpOptions {
        io_timeout: Duration::from_millis(200),
        rate_min: 64 << 20,
        append_timeout: Duration::from_millis(200),
        control_timeout: Duration::from_millis(200),
        snapshot_timeout: Duration::from_millis(200),
        ..TcpOptions::default()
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
    entries[0].extensions = Bytes::from_static(b"beside");
    Request::Append { term: Term(1), prev: EntryId::new(1, prev), entries, commit: LogIndex(prev) }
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
    let mut other = Node::start("probe", TcpOptions::default()).await;
    let sequence = other.send(&node.peer, Request::Heartbeat { term: Term(5), features: Features(0) });
    node.request().await.2.respond(append_response(0));
    assert_eq!(other.response().await, (sequence, append_response(0)));
}

#[tokio::test]
async fn every_request_type_round_trips() {
    let (mut a, mut b) = pair().await;
    let last = EntryId::new(2, 8);
    let term = Term(3);
    let calls = [
        (
            Request::PreVote { term, last },
            Response::PreVote { term, granted: true, incarnation: INCARNATION },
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
            ..TcpOptions::default()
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
        let response = Response::InstallSnapshot { term: Term(3), success: true, incarnation: INCARNATION };
        responder.respond(response);
        assert_eq!(a.response().await, (sequence, response));
    }
}

#[tokio::test]
async fn pipelined_requests_get_responses_in_order() {
    let (mut a, mut b) = pair().await;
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
    let (mut a, mut b) = pair().await;
    let read = a.send(&b.peer, Request::ReadIndex);
    let (_, _, unconfirmed) = b.request().await;
    let (term, last) = (Term(3), EntryId::new(2, 8));
    let vote = a.send(&b.peer, Request::PreVote { term, last });
    let (_, _, responder) = b.request().await;
    responder.respond(Response::PreVote { term, granted: true, incarnation: INCARNATION });
    assert_eq!(
        a.response().await,
        (vote, Response::PreVote { term, granted: true, incarnation: INCARNATION })
    );
    unconfirmed.respond(Response::ReadIndex { term, index: None });
    assert_eq!(a.response().await, (read, Response::ReadIndex { term, index: None }));
}

#[tokio::test]
async fn heartbeats_are_not_blocked_by_entries() {
    let (mut a, mut b) = pair().await;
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
    let (mut a, mut b) = pair().await;
    a.send(&b.peer, append(0));
    b.request().await.2.respond(append_response(4));
    a.response().await;
    let address = b.peer.address.clone();
    b.transport.shutdown();
    TcpTransport::bind(address.as_str(), TcpOptions::default())
        .await
        .expect("shutdown should release the port immediately");
    timeout(TIMEOUT, b.transport.stopped()).await.expect("all tasks should exit");
    assert!(timeout(TIMEOUT, b.inbox.recv()).await.expect("the inbox should be closed").is_none());
    let lost = a.send(&b.peer, append(4));
    assert_eq!(a.failure().await.0, lost);

    let mut b = Node::start_at("b", address.as_str(), TcpOptions::default()).await;
    let sequence = a.send(&b.peer, append(4));
    b.request().await.2.respond(append_response(8));
    assert_eq!(a.response().await, (sequence, append_response(8)));
}

#[tokio::test]
async fn in_flight_requests_fail_once_when_peer_stops() {
    let (mut a, mut b) = pair().await;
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
async fn unreachable_peer_fails_each_request_once() {
    let mut a = Node::start("a", TcpOptions::default()).await;
    let free = std::net::TcpListener::bind("127.0.0.1:0").and_then(|l| l.local_addr()).expect("bind");
    let unreachable = Peer { id: "x".into(), address: free.to_string().into() };
    for _ in 0..5 {
        let sequence = a.send(&unreachable, Request::Heartbeat { term: Term(1), features: Features(0) });
        let (failed, reason) = a.failure().await;
        assert_eq!(failed, sequence);
        assert!(matches!(reason, SendError::Unreachable { .. }), "{reason}");
    }
}

#[tokio::test]
async fn reconnects_when_peer_address_changes() {
    let (mut a, mut old) = pair().await;
    a.send(&old.peer, append(0));
    old.request().await.2.respond(append_response(4));
    a.response().await;
    let mut new = Node::start("b", TcpOptions::default()).await;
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
    let (mut a, mut b) = pair().await;
    let misaddressed = Peer { id: "c".into(), address: b.peer.address.clone() };
    for request in [append(0), Request::TimeoutNow { term: Some(Term(1)) }] {
        let sequence = a.send(&misaddressed, request);
        let (failed, reason) = a.failure().await;
        assert_eq!(failed, sequence);
        assert!(reason.to_string().contains("this is server b, not c"), "{reason}");
    }
    a.next += 1;
    let meta = SnapshotMeta { size: 3, ..snapshot_meta() };
    let request = Request::InstallSnapshot { term: Term(3), meta };
    let state = Box::new(io::Cursor::new(vec![1, 2, 3]));
    a.transport.send_snapshot(&misaddressed, Sequence(a.next), request, ExpectedPeer::default(), state, None);
    assert!(a.failure().await.1.to_string().contains("this is server b, not c"));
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
async fn dropped_responder_closes_the_connection() {
    let (mut a, mut b) = pair().await;
    let sequence = a.send(&b.peer, append(0));
    drop(b.request().await);
    let (failed, reason) = a.failure().await;
    assert_eq!(failed, sequence);
    assert!(matches!(reason, SendError::Broken(_)), "{reason}");
}

#[tokio::test]
async fn retain_drops_removed_peers() {
    let (mut a, mut b) = pair().await;
    let sequence = a.send(&b.peer, append(0));
    let (_, _, _unanswered) = b.request().await;
    a.transport.retain(&["other".into()]);
    assert_eq!(a.failure().await.0, sequence);
    assert!(a.transport.state().peers.is_empty());
}

#[tokio::test]
async fn request_without_response_times_out() {
    let mut a = Node::start("a", short_timeouts()).await;
    let mut b = Node::start("b", TcpOptions::default()).await;
    for request in [append(0), Request::Vote { term: Term(2), last: EntryId::new(1, 1), transfer: false }] {
        let sequence = a.send(&b.peer, request);
        let (_, _, _unanswered) = b.request().await;
        let (failed, reason) = a.failure().await;
        assert_eq!(failed, sequence);
        assert!(matches!(reason, SendError::TimedOut), "{reason}");
    }
}

#[tokio::test]
async fn heartbeat_timeout_reconnects_the_entries_lane() {
    let options = TcpOptions { control_timeout: Duration::from_millis(200), ..TcpOptions::default() };
    let mut a = Node::start("a", TcpOptions { append_timeout: 2 * TIMEOUT, ..options }).await;
    let mut b = Node::start("b", TcpOptions::default()).await;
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
    let mut b = Node::start("b", TcpOptions::default()).await;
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
    let transport = TcpTransport::bind("127.0.0.1:0", TcpOptions::default()).await.expect("bind");
    let peer = Peer { id: "a".into(), address: transport.local_address() };
    let (sender, mut inbox) = mpsc::channel(1);
    transport.start(peer, sender);
    let mut b = Node::start("b", TcpOptions::default()).await;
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

fn state(len: usize) -> Vec<u8> {
    (0..len).map(|n| (n * 31 % 251) as u8).collect()
}

#[tokio::test]
async fn large_snapshot_arrives_intact() {
    let (mut a, mut b) = pair().await;
    let sent = state((5 << 20) + 123);
    let sequence = a.send_snapshot(&b.peer, sent.len() as u64, sent.clone());
    let (meta, mut chunks, responder) = b.snapshot().await;
    assert_eq!(meta, SnapshotMeta { size: sent.len() as u64, ..snapshot_meta() });
    let mut received = Vec::new();
    while let Some(chunk) = timeout(TIMEOUT, chunks.recv()).await.expect("timed out") {
        received.extend_from_slice(&chunk.expect("read chunk"));
    }
    assert!(received == sent, "the state differs: received {} of {} bytes", received.len(), sent.len());
    let response = Response::InstallSnapshot { term: Term(3), success: true, incarnation: INCARNATION };
    responder.respond(response);
    assert_eq!(a.response().await, (sequence, response));
}

#[tokio::test]
async fn resumable_snapshot_is_sent_from_requested_offset() {
    let size = (5 << 20) + 123;
    let sent = state(size);
    for offset in [0, 1, 4 << 20, size] {
        let (mut a, mut b) = pair().await;
        let sequence = a.send_resumable_snapshot(&b.peer, size as u64, sent.clone(), Some(u64::MAX));
        let (resume, mut chunks, responder) = b.resumable_snapshot().await;
        assert_eq!(resume.checksum, u64::MAX);
        resume.from.send(offset as u64).expect("the sender should wait for the offset");
        let mut received = Vec::new();
        while let Some(chunk) = timeout(TIMEOUT, chunks.recv()).await.expect("timed out") {
            received.extend_from_slice(&chunk.expect("read chunk"));
        }
        assert!(
            received == sent[offset..],
            "the state from offset {offset} differs: received {} bytes",
            received.len()
        );
        let response = Response::InstallSnapshot { term: Term(3), success: true, incarnation: INCARNATION };
        responder.respond(response);
        assert_eq!(a.response().await, (sequence, response));
        assert_still_serving(&mut b).await;
    }
}

#[tokio::test]
async fn declined_resumable_snapshot_sends_no_state() {
    let (mut a, mut b) = pair().await;
    let size = 64 << 20;
    let sequence = a.send_resumable_snapshot(&b.peer, size as u64, state(size), Some(7));
    let (resume, chunks, responder) = b.resumable_snapshot().await;
    let response = Response::InstallSnapshot { term: Term(9), success: false, incarnation: INCARNATION };
    responder.respond(response);
    drop((resume, chunks));
    assert_eq!(a.response().await, (sequence, response));
    assert_still_serving(&mut b).await;
    // If the receiver sends no offset, as while another snapshot is arriving, the sender is notified.
    let sequence = a.send_resumable_snapshot(&b.peer, 10, state(10), Some(7));
    drop(b.resumable_snapshot().await);
    assert_eq!(a.failure().await.0, sequence);
}

/// Sends one response frame regardless of the request, and returns all bytes received.
async fn respond_with(listener: TcpListener, response: ResponseFrame) -> Vec<u8> {
    let (mut stream, _) = listener.accept().await.expect("accept");
    let mut out = BytesMut::new();
    response.encode(&mut out);
    stream.write_all(&out).await.expect("write");
    read_until_closed(stream).await
}

#[tokio::test]
async fn resume_offset_beyond_the_end_is_rejected() {
    let mut a = Node::start("a", TcpOptions::default()).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let receiver =
        Peer { id: "o".into(), address: listener.local_addr().expect("local address").to_string().into() };
    let decode_request = |bytes: Vec<u8>| RequestFrame::decode(&bytes.into(), &Limits::default());
    let sequence = a.send_resumable_snapshot(&receiver, 10, state(10), Some(7));
    let received = respond_with(listener, convert::resume_response(11)).await;
    let (failed, reason) = a.failure().await;
    assert_eq!(failed, sequence);
    assert!(reason.to_string().contains("byte 11 of a snapshot of 10 bytes"), "{reason}");
    decode_request(received).expect("only the request should be sent, without state");
}

/// As hashicorp/raft sends it: the request without a checksum, followed by the whole state.
#[tokio::test]
async fn snapshot_without_checksum_is_one_stream() {
    let mut a = Node::start("a", TcpOptions::default()).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let go =
        Peer { id: "go".into(), address: listener.local_addr().expect("local address").to_string().into() };
    let meta = SnapshotMeta { size: 1000, ..snapshot_meta() };
    let request = Request::InstallSnapshot { term: Term(3), meta };
    let mut expected = BytesMut::new();
    let (local, expected_peer) = (Local::new(&a.peer), ExpectedPeer::default());
    local.encode_request_to(&go.id, &request, expected_peer, TimeFormat::Legacy, &mut expected);
    expected.extend_from_slice(&state(1000));
    a.send_snapshot(&go, 1000, state(1000));
    let (mut stream, _) = listener.accept().await.expect("accept");
    let mut received = vec![0; expected.len()];
    timeout(TIMEOUT, stream.read_exact(&mut received))
        .await
        .expect("timed out")
        .expect("read request and state");
    assert!(received == expected, "the {} received bytes differ from the expected ones", received.len());
    assert!(!received.windows(8).any(|key| key == b"Checksum"));
}

#[tokio::test]
async fn declined_snapshot_gets_response_and_server_keeps_serving() {
    for size in [0, 100, 10 << 20] {
        let (mut a, mut b) = pair().await;
        let sequence = a.send_snapshot(&b.peer, size as u64, state(size));
        let (_, chunks, responder) = b.snapshot().await;
        let response = Response::InstallSnapshot { term: Term(9), success: false, incarnation: INCARNATION };
        responder.respond(response);
        drop(chunks);
        assert_eq!(a.response().await, (sequence, response));
        assert_still_serving(&mut b).await;
    }
}

#[tokio::test]
async fn truncated_snapshot_fails_on_both_sides() {
    let (mut a, mut b) = pair().await;
    let sequence = a.send_snapshot(&b.peer, 1 << 20, state(200_000));
    let (_, mut chunks, _responder) = b.snapshot().await;
    let (failed, reason) = a.failure().await;
    assert_eq!(failed, sequence);
    assert!(matches!(reason, SendError::Broken(_)), "{reason}");
    let mut end = None;
    while let Some(chunk) = timeout(TIMEOUT, chunks.recv()).await.expect("timed out") {
        end = Some(chunk);
    }
    assert!(end.expect("at least one chunk").is_err(), "the receiver should see the truncation");
    assert_still_serving(&mut b).await;
}

#[tokio::test]
async fn concurrent_snapshot_to_same_peer_fails_immediately() {
    let (mut a, mut b) = pair().await;
    let first = a.send_snapshot(&b.peer, 10, state(10));
    let second = a.send_snapshot(&b.peer, 10, state(10));
    assert_eq!(a.failure().await.0, second);
    let (_, chunks, responder) = b.snapshot().await;
    drop(chunks);
    responder.respond(Response::InstallSnapshot { term: Term(3), success: true, incarnation: INCARNATION });
    assert_eq!(a.response().await.0, first);
}

#[tokio::test]
async fn garbage_closes_the_connection_without_response() {
    let mut b = Node::start("b", TcpOptions::default()).await;
    let garbage: [&[u8]; 6] = [
        b"GET / HTTP/1.1\r\nHost: b\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
        b"\x05\x80",
        b"\x01\x05",
        b"\x01\x81\xa4Term\xc1",
        // A request that announces 4 GiB.
        b"\x00\x81\xa7Entries\xdd\xff\xff\xff\xff",
    ];
    for bytes in garbage {
        let mut stream = dial(&b).await;
        stream.write_all(bytes).await.expect("write");
        assert_eq!(read_until_closed(stream).await, b"", "{bytes:x?} should get no response");
    }
    assert_still_serving(&mut b).await;
}

#[tokio::test]
async fn stalled_clients_are_disconnected() {
    let mut b = Node::start("b", short_timeouts()).await;
    let silent = dial(&b).await;
    let mut partial_request = dial(&b).await;
    partial_request.write_all(b"\x00\x89\xa4Addr").await.expect("write");
    let mut body = dial(&b).await;
    let mut head = BytesMut::new();
    let meta = SnapshotMeta { size: 1 << 40, ..snapshot_meta() };
    let leader = Peer { id: "l".into(), address: "l:1".into() };
    let request = Request::InstallSnapshot { term: Term(1), meta };
    let expected_peer = ExpectedPeer::default();
    Local::new(&leader).encode_request_to(
        &"b".into(),
        &request,
        expected_peer,
        TimeFormat::Legacy,
        &mut head,
    );
    body.write_all(&head).await.expect("write");
    let (_, mut chunks, _responder) = b.snapshot().await;
    for stream in [silent, partial_request, body] {
        assert_eq!(read_until_closed(stream).await, b"");
    }
    let end = timeout(TIMEOUT, chunks.recv()).await.expect("timed out");
    assert!(matches!(end, Some(Err(_))), "{end:?}");
    // Trickling bytes does not keep a connection alive either.
    let mut trickle = dial(&b).await;
    trickle.write_all(b"\x00\x81\xa2ID\xdb\x00\x10\x00\x00").await.expect("write");
    let trickling = async {
        while trickle.write_all(b"x").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, trickling).await.expect("the trickling connection should be closed");
    assert_still_serving(&mut b).await;
}

#[tokio::test]
async fn large_request_succeeds_after_stalled_large_requests() {
    let mut a = Node::start("a", TcpOptions::default()).await;
    // The large request is sent only once, and must arrive within this timeout.
    let mut b = Node::start("b", TcpOptions { io_timeout: Duration::from_secs(2), ..short_timeouts() }).await;
    // More large messages than are allowed at once; each sends 1 MiB of 32 MiB and then stalls.
    let head = b"\x00\x81\xa2ID\xdb\x02\x00\x00\x00";
    let mut stalled = tokio::task::JoinSet::new();
    for _ in 0..8 {
        let mut stream = dial(&b).await;
        stalled.spawn(async move {
            // The server closes the connection during this write, without reading everything.
            let _ = stream.write_all(&[&head[..], &vec![b'x'; 1 << 20]].concat()).await;
            read_until_closed(stream).await
        });
    }
    while let Some(response) = stalled.join_next().await {
        assert_eq!(response.expect("the client task should not panic"), b"");
    }
    let Request::Append { term, prev, mut entries, commit } = append(0) else { unreachable!() };
    entries[0].data = Bytes::from(state(8 << 20));
    let large = Request::Append { term, prev, entries, commit };
    let sequence = a.send(&b.peer, large.clone());
    let (_, request, responder) = b.request().await;
    assert!(request == large, "the large request should arrive intact");
    responder.respond(append_response(4));
    assert_eq!(a.response().await.0, sequence);
}

#[tokio::test]
async fn silent_connections_are_evicted_for_peers() {
    let options = TcpOptions { connections_max: 3, ..TcpOptions::default() };
    let mut b = Node::start("b", options).await;
    let mut silent = Vec::new();
    for _ in 0..20 {
        silent.push(dial(&b).await);
    }
    assert_still_serving(&mut b).await;
}

#[tokio::test]
async fn invalid_requests_get_an_error_response() {
    let mut b = Node::start("b", TcpOptions::default()).await;
    let mut stream = dial(&b).await;
    let vote =
        |version: &[u8]| [b"\x01\x83\xa4Addr\xa3a:1\xafProtocolVersion", version, b"\xa4Term\x05"].concat();
    // Version 1, then a log entry of type 2, then a proper request on the same connection.
    stream.write_all(&vote(b"\x01")).await.expect("write");
    let entry = b"\x00\x84\xa4Addr\xa3a:1\xafProtocolVersion\x03\xa4Term\x05\xa7Entries\x91\x83\xa5Index\x01\xa4Term\x05\xa4Type\x02";
    stream.write_all(entry).await.expect("write");
    stream.write_all(&vote(b"\x03")).await.expect("write");
    let (from, request, responder) = b.request().await;
    assert_eq!((from.id.as_str(), request.term()), ("a:1", Some(Term(5))));
    responder.respond(Response::Vote { term: Term(5), granted: true, incarnation: INCARNATION });
    let mut frames = FrameBuffer::new(Limits::default());
    let mut errors = Vec::new();
    for call in [Call::RequestVote, Call::AppendEntries, Call::RequestVote] {
        let response = timeout(TIMEOUT, read_response_frame(&mut stream, &mut frames, call)).await;
        let response = response.expect("timed out").expect("read response");
        assert_eq!(response.body.is_none(), !response.error.is_empty());
        errors.push(String::from_utf8(response.error.to_vec()).expect("the error should be UTF-8"));
    }
    assert_eq!(
        errors,
        [
            "operation not supported with current protocol version",
            "log entry type 2 at index 1 is not supported",
            "",
        ],
    );
}

#[tokio::test]
async fn wildcard_bind_requires_advertise_address() {
    let refused = TcpTransport::bind("0.0.0.0:0", TcpOptions::default()).await;
    assert_eq!(
        refused.expect_err("a wildcard address should be rejected").kind(),
        io::ErrorKind::InvalidInput
    );
    let advertise = Some("node.example:8300".into());
    let bound = TcpTransport::bind("0.0.0.0:0", TcpOptions { advertise, ..TcpOptions::default() }).await;
    assert_eq!(bound.expect("bind").local_address().as_str(), "node.example:8300");
}
