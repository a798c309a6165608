//! The receiving side of the TCP transport.

use std::io;

use bytes::BytesMut;
use raft::core::{Features, Response};
use raft::internals::wire::{
    AppendEntriesRequest, Call, Header, InstallSnapshotRequest, Limits, Log, RequestFrame,
    RequestPreVoteRequest, ResponseBody, ResponseFrame, TimeFormat,
};
use raft::transport::{Accepted, ByteStream, Incoming, Responder, TcpOptions};
use raft::{Incarnation, LogIndex, Term};
use tokio::io::{AsyncWriteExt, BufWriter, DuplexStream, duplex};
use tokio::time::Instant;

use super::pipes::{WIDE, start};
use super::settle;
use crate::support::logs::capture_thread;
use crate::support::read_to_end;

fn header(from: &'static str) -> Header {
    Header { protocol_version: 3, id: Some(from.into()), ..Header::default() }
}

fn encode(frame: &RequestFrame) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    frame.encode(TimeFormat::Legacy, &mut bytes);
    bytes.into()
}

fn append(length: usize) -> Vec<u8> {
    let entries = Some(vec![Log { index: 1, data: Some(vec![0; length].into()), ..Log::default() }]);
    encode(&RequestFrame::AppendEntries(AppendEntriesRequest {
        header: header("b"),
        entries,
        ..Default::default()
    }))
}

fn snapshot(from: &'static str, size: i64, checksum: Option<u64>) -> Vec<u8> {
    encode(&RequestFrame::InstallSnapshot(InstallSnapshotRequest {
        header: header(from),
        size,
        checksum,
        ..Default::default()
    }))
}

/// In term 0, it asks the server to identify itself.
fn pre_vote(from: &'static str, term: u64) -> Vec<u8> {
    encode(&RequestFrame::RequestPreVote(RequestPreVoteRequest {
        header: header(from),
        term,
        last_log_index: 1,
        last_log_term: 0,
    }))
}

async fn seconds_until_closed(stream: DuplexStream) -> u64 {
    let since = Instant::now();
    read_to_end(stream).await;
    since.elapsed().as_secs()
}

#[tokio::test(start_paused = true)]
async fn port_probes_and_identifications_are_logged_apart_from_faults() {
    let logs = capture_thread();
    // Each connection needs the slot of the previous one.
    let (_node, remote) = start(TcpOptions { connections_max: 1, ..TcpOptions::default() }, WIDE);
    for (term, expected) in [(0, "refusing an identification"), (1, "refusing a request")] {
        drop(remote.connect(&pre_vote("c", term)).await);
        settle().await;
        assert!(logs.contains(&[expected, "does not know c"]), "{:?}", logs.take());
    }
    for (bytes, expected) in
        [(&[][..], "closing an idle connection"), (&[0], "timed out waiting for a request")]
    {
        assert_eq!(seconds_until_closed(remote.connect(bytes).await).await, 10);
        assert!(logs.contains(&[expected]), "{:?}", logs.take());
    }
    remote.accepted.send(Box::pin(async { Err(io::ErrorKind::ConnectionReset.into()) })).unwrap();
    settle().await;
    assert!(logs.contains(&["disconnected during connection setup"]));
}

#[tokio::test(start_paused = true)]
async fn large_request_waits_while_four_others_arrive() {
    let request = append(1 << 20);
    for (stalled_at, waits) in [(256 << 10, false), ((256 << 10) + 1, true)] {
        let (node, remote) = start(TcpOptions::default(), WIDE);
        let mut open = Vec::new();
        for length in [stalled_at; 4].into_iter().chain([request.len()]) {
            open.push(remote.connect(&request[..length]).await);
            settle().await;
        }
        assert_eq!(node.inbox.is_empty(), waits);
    }
}

#[tokio::test(start_paused = true)]
async fn pending_requests_are_bounded_by_size_and_answered_up_to_a_dropped_one() {
    let limits = Limits { frame_bytes_max: 2 * append(1).len(), ..Limits::default() };
    let (mut node, remote) = start(TcpOptions { limits, ..TcpOptions::default() }, WIDE);
    let stream = remote.connect(&append(1).repeat(3)).await;
    settle().await;
    assert_eq!(node.inbox.len(), 2);
    let (last_log, incarnation) = (LogIndex(0), Incarnation::BOOTSTRAP);
    let rejection =
        Response::Append { term: Term(1), success: false, last_log, features: Features(0), incarnation };
    node.responder().await.respond(rejection);
    drop(node.responder().await);
    let body =
        ResponseFrame::decode(Call::AppendEntries, read_to_end(stream).await.into(), &limits).unwrap().body;
    assert!(
        matches!(&body, Some(ResponseBody::AppendEntries(it)) if it.no_retry_backoff && it.features == 0),
        "{body:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn connection_closes_as_soon_as_it_cannot_be_served() {
    let (mut node, remote) = start(TcpOptions::default(), WIDE);
    node.inbox.close();
    // A refused snapshot is drained up to 16 MiB.
    for (from, size, seconds) in [("c", 16 << 20, 10), ("c", (16 << 20) + 1, 0), ("b", 1, 0)] {
        assert_eq!(
            seconds_until_closed(remote.connect(&snapshot(from, size, None)).await).await,
            seconds,
            "{size}"
        );
    }
    // The peer is authenticated as another server, and does not read the refusal.
    let (logs, (near, mut far)) = (capture_thread(), duplex(1));
    remote.open(ByteStream::new(near).with_authenticated_ids(vec!["c".into()]));
    far.write_all(&pre_vote("b", 0)).await.unwrap();
    tokio::time::sleep(2 * TcpOptions::default().io_timeout).await;
    assert!(logs.contains(&["refusing a request", "authenticated as c"]));
    assert_eq!(seconds_until_closed(far).await, 0);
    // It can still send, but no longer receive.
    let (near, mut far) = duplex(WIDE);
    remote.open(ByteStream::new(tokio::io::join(near, duplex(1).0)));
    far.write_all(&pre_vote("c", 0)).await.unwrap();
    assert_eq!(seconds_until_closed(far).await, 0);
}

#[tokio::test(start_paused = true)]
async fn snapshot_ends_at_its_size_and_a_resumed_one_gets_time_to_skip() {
    let (mut node, remote) = start(TcpOptions::default(), WIDE);
    let mut stream = remote.connect(&snapshot("b", 3, None)).await;
    for part in [b"ab".to_vec(), [b"c".to_vec(), snapshot("b", 1 << 30, Some(1))].concat()] {
        settle().await;
        stream.write_all(&part).await.unwrap();
    }
    let mut events = [node.next().await, node.next().await];
    let [Incoming::Snapshot { state, .. }, Incoming::Snapshot { wanted, .. }] = &mut events else {
        panic!("{events:?}")
    };
    assert_eq!(state.recv().await.unwrap().unwrap(), "abc");
    // Ten seconds, and one for each 16 MiB.
    wanted.take().unwrap().from.send(48 << 20).unwrap();
    assert_eq!(seconds_until_closed(stream).await, 13);
}

#[tokio::test(start_paused = true)]
async fn byte_stream_forwards_flush_and_shutdown() {
    let mut stream = ByteStream::new(BufWriter::new(duplex(1).0));
    stream.write_all(b"buffered").await.unwrap();
    assert!(stream.flush().await.is_err() && stream.shutdown().await.is_err(), "the other end is closed");
    assert_eq!(format!("{stream:?} {:?}", Responder::new().0), "ByteStream Responder");
    let accepted = Accepted { from: ([127, 0, 0, 1], 1).into(), opening: Box::pin(async { Ok(stream) }) };
    assert!(format!("{accepted:?}").contains("127.0.0.1:1"));
}
