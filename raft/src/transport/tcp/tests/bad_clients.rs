//! Clients that send garbage, invalid requests or nothing at all.
//!
//! The byte strings are handwritten requests: one byte for the RPC type, followed by a MessagePack map.

use super::*;

#[tokio::test]
async fn garbage_closes_the_connection_without_response() {
    let mut b = Node::start("b", long_timeouts()).await;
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
    let mut a = Node::start("a", long_timeouts()).await;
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
    // On a busy machine, this request may time out too.
    let deliver = async {
        loop {
            let sequence = a.send(&b.peer, large.clone());
            tokio::select! {
                received = b.request() => return (sequence, received),
                _ = a.failure() => {}
            }
        }
    };
    let (sequence, (_, request, responder)) = timeout(TIMEOUT, deliver).await.expect("timed out");
    assert!(request == large, "the large request should arrive intact");
    responder.respond(append_response(4));
    assert_eq!(a.response().await.0, sequence);
}

#[tokio::test]
async fn invalid_requests_get_an_error_response() {
    let mut b = Node::start("b", long_timeouts()).await;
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
    responder.respond(vote_response(5, true));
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
