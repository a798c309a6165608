//! Snapshot transfers: complete, resumed, declined and truncated.

use tokio::net::TcpListener;

use super::*;
use crate::transport::codec::RequestFrame;
use crate::transport::convert;

#[tokio::test]
async fn resumable_snapshot_is_sent_from_requested_offset() {
    let size = (5 << 20) + 123;
    let sent = state(size);
    for offset in [0, 1, 4 << 20, size] {
        let (mut a, mut b) = start_two_nodes().await;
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
        let response = snapshot_response(3, true);
        responder.respond(response);
        assert_eq!(a.response().await, (sequence, response));
        assert_still_serving(&mut b).await;
    }
}

#[tokio::test]
async fn declined_resumable_snapshot_sends_no_state() {
    let (mut a, mut b) = start_two_nodes().await;
    let size = 64 << 20;
    let sequence = a.send_resumable_snapshot(&b.peer, size as u64, vec![0; size], Some(7));
    let (resume, chunks, responder) = b.resumable_snapshot().await;
    let response = snapshot_response(9, false);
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
    let mut a = Node::start("a", long_timeouts()).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let receiver =
        Peer { id: "o".into(), address: listener.local_addr().expect("local address").to_string().into() };
    let decode_request = |bytes: Vec<u8>| RequestFrame::decode(&bytes.into(), &Limits::default());
    let sequence = a.send_resumable_snapshot(&receiver, 10, state(10), Some(7));
    let received = respond_with(listener, convert::resume_response(11)).await;
    let (failed, reason) = a.failure().await;
    assert_eq!(failed, sequence);
    let expected = convert::InvalidMessage::Offset { offset: 11, size: 10 }.to_string();
    assert!(matches!(&reason, SendError::Refused(text) if *text == expected), "{reason}");
    decode_request(received).expect("only the request should be sent, without state");
}

/// As hashicorp/raft sends it: the request without a checksum, followed by the whole state.
#[tokio::test]
async fn snapshot_without_checksum_is_one_stream() {
    let mut a = Node::start("a", long_timeouts()).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let hashicorp_peer =
        Peer { id: "go".into(), address: listener.local_addr().expect("local address").to_string().into() };
    let meta = SnapshotMeta { size: 1000, ..snapshot_meta() };
    let request = Request::InstallSnapshot { term: Term(3), meta };
    let mut expected = BytesMut::new();
    let (local, expected_peer) = (Local::new(&a.peer), ExpectedPeer::default());
    local.encode_request_to(&hashicorp_peer.id, &request, expected_peer, TimeFormat::Legacy, &mut expected);
    expected.extend_from_slice(&state(1000));
    a.send_snapshot(&hashicorp_peer, 1000, state(1000));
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
async fn truncated_snapshot_fails_on_both_sides() {
    let (mut a, mut b) = start_two_nodes().await;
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
    let (mut a, mut b) = start_two_nodes().await;
    let first = a.send_snapshot(&b.peer, 10, state(10));
    let second = a.send_snapshot(&b.peer, 10, state(10));
    assert_eq!(a.failure().await.0, second);
    let (_, chunks, responder) = b.snapshot().await;
    drop(chunks);
    responder.respond(snapshot_response(3, true));
    assert_eq!(a.response().await.0, first);
}
