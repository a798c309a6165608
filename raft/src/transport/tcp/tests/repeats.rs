//! The short form of a repeated message, against a peer that sees the bytes.

use tokio::net::TcpListener;

use super::*;
use crate::transport::codec::{AppendEntriesResponse, Header, Limits, ResponseBody};

const HEARTBEAT: Request = Request::Heartbeat { term: Term(3), features: Features::OURS };

/// Returns the bytes of the next request or response.
async fn read_message(stream: &mut TcpStream, frames: &mut FrameBuffer, is_request: bool) -> Vec<u8> {
    let mut bytes = Vec::new();
    loop {
        let byte = timeout(TIMEOUT, stream.read_u8()).await.unwrap().unwrap();
        bytes.push(byte);
        frames.space().extend_from_slice(&[byte]);
        let is_complete = match is_request {
            true => frames.take_request().unwrap().is_some(),
            false => frames.take_response(Call::AppendEntries).unwrap().is_some(),
        };
        if is_complete {
            return bytes;
        }
    }
}

/// Has `node` send three heartbeats to a new listener that responds with these features, and returns their bytes.
async fn sent_heartbeats(node: &mut Node, features: u64) -> Vec<Vec<u8>> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let peer = Peer::new("b", listener.local_addr().unwrap().to_string());
    let header = Header { id: Some("b".into()), protocol_version: 3, ..Header::default() };
    let body = AppendEntriesResponse { header, term: 3, success: true, features, ..Default::default() };
    let mut response = BytesMut::new();
    ResponseFrame::ok(ResponseBody::AppendEntries(body)).encode(&mut response);
    let serve = async {
        let mut stream = listener.accept().await.unwrap().0;
        let (mut frames, mut requests) = (FrameBuffer::new(Limits::default()), Vec::new());
        while requests.len() < 3 {
            requests.push(read_message(&mut stream, &mut frames, true).await);
            stream.write_all(&response).await.unwrap();
        }
        requests
    };
    let send = async {
        let mut responses = 0;
        // One may fail on the previous connection.
        while responses < 3 {
            node.send(&peer, HEARTBEAT);
            responses += usize::from(matches!(node.next().await, Incoming::Response { .. }));
        }
    };
    timeout(TIMEOUT, async { tokio::join!(serve, send).0 }).await.unwrap()
}

#[tokio::test]
async fn requests_are_shortened_only_on_a_connection_that_offers_it() {
    let mut a = Node::start("a", long_timeouts()).await;
    let short = sent_heartbeats(&mut a, Features::OURS.0 | Features::REPEAT.0).await;
    assert_eq!(short[1..], [[0xc1]; 2]);
    assert_eq!(sent_heartbeats(&mut a, Features::OURS.0).await, vec![short[0].clone(); 3]);
}

#[tokio::test]
async fn responses_are_shortened_only_for_a_peer_that_shortens_requests() {
    let (mut a, mut b) = start_two_nodes().await;
    let sent = sent_heartbeats(&mut a, Features::OURS.0 | Features::REPEAT.0).await;
    let (whole, short) = (&sent[0], &sent[1]);
    let mut stream = TcpStream::connect(b.peer.address.as_str()).await.unwrap();
    let mut frames = FrameBuffer::new(Limits::default());
    for (bytes, term, is_short) in [(whole, 3, false), (whole, 3, false), (short, 3, true), (short, 4, false)]
    {
        stream.write_all(bytes).await.unwrap();
        let (_, request, responder) = b.request().await;
        assert_eq!(request, HEARTBEAT);
        responder.respond(Response::Append {
            term: Term(term),
            success: true,
            last_log: LogIndex(1),
            features: Features::OURS,
            incarnation: INCARNATION,
        });
        assert_eq!(read_message(&mut stream, &mut frames, false).await.len() == 1, is_short);
    }
}
