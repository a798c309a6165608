//! The sending side of the TCP transport.

use std::io;
use std::time::Duration;

use raft::core::{Request, Response};
use raft::internals::wire::{
    Header, InstallSnapshotResponse, ResponseBody, ResponseFrame, TimeoutNowResponse,
};
use raft::transport::{Incoming, SendError, TcpOptions, Transport};
use raft::{ClusterId, EntryId, Term};
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;

use super::pipes::{WIDE, reply, start, transport};
use super::{SMALL, peer, settle, snapshot};
use crate::support::logs::capture_thread;
use crate::support::read_to_end;

const IDENTIFY: Request = Request::PreVote { term: Term(0), last: EntryId::new(0, 1) };

fn response_from(id: &'static str) -> ResponseFrame {
    let header = Header { id: Some(id.into()), ..Header::default() };
    ResponseFrame::ok(ResponseBody::TimeoutNow(TimeoutNowResponse { header }))
}

#[tokio::test(start_paused = true)]
async fn dialling_backs_off_after_the_first_retry_and_fails_the_whole_queue() {
    let (mut node, mut remote) = start(TcpOptions::default(), WIDE);
    node.send(SMALL);
    drop(remote.accept().await);
    node.expect_failure("connection lost", 0).await;
    remote.dialled.close();
    for backoff in [0, 20, 40, 80, 100] {
        (0..2).for_each(|_| node.send(SMALL));
        node.expect_failure("cannot reach b", backoff).await;
        node.expect_failure("cannot reach b", 0).await;
    }
}

#[tokio::test(start_paused = true)]
async fn closed_connection_is_an_outage_only_if_it_had_no_response() {
    let logs = capture_thread();
    let (mut node, mut remote) = start(TcpOptions::default(), WIDE);
    node.send(Request::ReadIndex);
    let _entries_lane = remote.accept().await;
    node.send(SMALL);
    drop(remote.accept().await);
    node.expect_failure("connection lost", 0).await;
    assert!(logs.contains(&["the peer is down"]));
    logs.take();
    node.send(SMALL);
    reply(&mut remote.accept().await, &response_from("b")).await;
    assert_eq!(node.outcome().await.0, Ok(Response::TimeoutNow));
    settle().await;
    assert!(logs.contains(&["responds again"]) && !logs.contains(&["the peer is down"]));
    assert!(node.inbox.is_empty(), "the other lane should keep its connection");
}

#[tokio::test(start_paused = true)]
async fn connection_outlives_a_refusal_but_not_a_wrong_server_or_the_inbox() {
    let (mut node, mut remote) = start(TcpOptions::default(), WIDE);
    node.send(SMALL);
    let mut stream = remote.accept().await;
    reply(&mut stream, &ResponseFrame::refused("this server belongs to another cluster: 0000000000000007"))
        .await;
    let Incoming::SendFailed { reason, .. } = node.next().await else { panic!("expected a failure") };
    assert!(matches!(reason, SendError::OtherCluster { cluster: Some(ClusterId(7)) }), "{reason:?}");
    // This is how a hashicorp/raft server without pre-votes responds.
    node.send(Request::PreVote { term: Term(3), last: EntryId::default() });
    reply(&mut stream, &ResponseFrame::refused("unexpected command")).await;
    assert!(matches!(node.outcome().await.0, Ok(Response::PreVote { granted: true, .. })));
    node.send(SMALL);
    reply(&mut stream, &response_from("c")).await;
    node.expect_failure("comes from c", 0).await;
    read_to_end(stream).await;

    node.inbox.close();
    node.send(SMALL);
    let mut stream = remote.accept().await;
    reply(&mut stream, &response_from("b")).await;
    settle().await;
    assert!(stream.write_all(b"x").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn stalled_or_broken_write_fails_its_requests() {
    let options =
        TcpOptions { io_timeout: Duration::from_secs(1), rate_min: u64::MAX, ..TcpOptions::default() };
    let (mut node, mut remote) = start(options, 1);
    node.send(IDENTIFY);
    drop(remote.accept().await);
    node.expect_failure("broken pipe", 0).await;
    // Virtual time stands still until the thread that reads this endless state has stopped.
    node.send_snapshot(snapshot(u64::MAX), Box::new(io::repeat(0)), None);
    drop(remote.accept().await);
    node.expect_failure("connection lost", 0).await;
    // Both go into one write.
    (0..2).for_each(|_| node.send(SMALL));
    node.expect_failure("timed out", 1000).await;
    node.expect_failure("timed out", 0).await;
    for checksum in [None, Some(1)] {
        node.send_snapshot(snapshot(0), Box::new(io::empty()), checksum);
        node.expect_failure("connection lost: timed out", 1000).await;
    }
}

#[tokio::test(start_paused = true)]
async fn each_failure_of_a_snapshot_transfer_is_reported() {
    let (mut node, mut remote) = start(TcpOptions::default(), WIDE);
    node.send_snapshot(SMALL, Box::new(io::empty()), None);
    node.expect_failure("requires an InstallSnapshot request", 0).await;
    let resume = InstallSnapshotResponse { offset: Some(3), ..InstallSnapshotResponse::default() };
    for (error, state, checksum, expected) in [
        ("", "ab", Some(1), "unexpected end of file"),
        ("no space", "abc", Some(1), "no space"),
        ("", "abc", None, "the response is empty"),
    ] {
        node.send_snapshot(snapshot(3), Box::new(state.as_bytes()), checksum);
        let mut stream = remote.accept().await;
        let body = Some(ResponseBody::InstallSnapshot(resume.clone()));
        reply(&mut stream, &ResponseFrame { error: error.into(), body }).await;
        node.expect_failure(expected, 0).await;
    }
    // Ten seconds, and one for each MiB.
    node.send_snapshot(snapshot(3 << 20), Box::new(io::empty()), Some(1));
    node.expect_failure("timed out", 13_000).await;
    node.send_snapshot(snapshot(1), Box::new(&b"a"[..]), None);
    node.expect_failure("timed out waiting", 10_000).await;
    node.send_snapshot(snapshot(3), Box::new(io::empty()), Some(1));
    node.transport.retain(&[]);
    node.expect_failure("aborted", 0).await;
}

#[tokio::test(start_paused = true)]
async fn transport_holds_only_its_first_inbox_until_it_is_stopped_or_dropped() {
    let (tcp, _remote) = transport(TcpOptions::default(), WIDE);
    let text = format!("{tcp:?}");
    assert!(
        text.contains("StreamLayer(127.0.0.1:1), provider: false") && text.contains("SenderFilter"),
        "{text}"
    );
    let [first, second] = [(); 2].map(|()| {
        let (sender, inbox) = mpsc::channel(1);
        tcp.start(peer("a"), sender);
        inbox
    });
    assert_eq!([first.is_closed(), second.is_closed()], [false, true]);
    tcp.shutdown();
    tcp.stopped().await;
    assert!(first.is_closed());

    for is_shut_down in [true, false] {
        let (node, _remote) = start(TcpOptions::default(), WIDE);
        node.send(IDENTIFY);
        if is_shut_down {
            node.transport.shutdown();
            node.send(SMALL);
            node.send_snapshot(snapshot(0), Box::new(io::empty()), None);
        }
        drop(node.transport);
        settle().await;
        assert!(node.inbox.is_closed() && node.inbox.is_empty());
    }
}
