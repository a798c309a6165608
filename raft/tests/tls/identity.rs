//! Binding server ids to certificates.

use std::io;

use raft::core::{Entry, EntryKind, ExpectedPeer, Features, Request, Sequence, SnapshotMeta};
use raft::transport::tls::TlsLayer;
use raft::transport::tls::rustls::pki_types::ServerName;
use raft::transport::{SendError, TcpOptions, TcpTransport, Transport as _};
use raft::{Configuration, EntryId, LogIndex, Server, Term};

use super::ca::{Authority, Files};
use crate::transport_support::{Node, converse};

/// The DNS name that every certificate carries.
const NAME: &str = "raft.example";

async fn layer(files: &Files) -> TlsLayer {
    let name = ServerName::try_from(NAME).unwrap();
    files.layer("127.0.0.1:0").await.with_name(name).with_server_ids()
}

fn over(id: &str, layer: TlsLayer) -> Node {
    Node::start(id, TcpTransport::over(layer, TcpOptions::default()).unwrap())
}

/// A server whose certificate has its id.
async fn honest(authority: &Authority, id: &str) -> Node {
    over(id, layer(&authority.issue(&[NAME, id])).await)
}

/// One request of every kind except InstallSnapshot.
fn requests() -> Vec<Request> {
    let (term, last) = (Term(3), EntryId::new(2, 9));
    let entry = Entry::new(EntryId::new(3, 10), EntryKind::Command, "forged".into());
    vec![
        Request::PreVote { term, last },
        Request::Vote { term, last, transfer: true },
        Request::Append { term, prev: last, entries: vec![entry], commit: LogIndex(10) },
        Request::Heartbeat { term, features: Features::OURS },
        Request::TimeoutNow { term: Some(term) },
        Request::ReadIndex,
    ]
}

#[tokio::test]
async fn certificate_cannot_impersonate_another_server() {
    let authority = Authority::new();
    let mut a = honest(&authority, "a").await;
    let mut forger = over("b", layer(&authority.issue(&[NAME, "c"])).await);
    let is_refused = |error: SendError| {
        let text = error.to_string();
        assert!(matches!(error, SendError::Refused(_)), "{text}");
        assert!(text.contains("claims to be b but is authenticated as raft.example, c"), "{text}");
    };
    for (number, request) in (100..).zip(requests()) {
        forger.transport.send(&a.peer, Sequence(number), request, ExpectedPeer::default());
        is_refused(forger.failed(Sequence(number)).await);
    }
    let state = vec![7; 100_000];
    let meta = SnapshotMeta {
        last: EntryId::new(2, 9),
        configuration: Configuration::new(vec![Server::voter("b", "b:1")]),
        configuration_index: LogIndex(4),
        size: state.len() as u64,
    };
    for (number, checksum) in [(200, None), (201, Some(7))] {
        let request = Request::InstallSnapshot { term: Term(3), meta: meta.clone() };
        let (sequence, state) = (Sequence(number), Box::new(io::Cursor::new(state.clone())));
        forger.transport.send_snapshot(&a.peer, sequence, request, ExpectedPeer::default(), state, checksum);
        is_refused(forger.failed(sequence).await);
    }
    assert!(a.inbox.try_recv().is_err(), "a rejected request reached the server");

    let mut b = honest(&authority, "b").await;
    converse(&mut b, &mut a).await;
    b.hand_over(&mut a, &state).await;
}

#[tokio::test]
async fn dialled_server_must_have_expected_id() {
    let authority = Authority::new();
    let mut a = honest(&authority, "a").await;
    // It claims to be b, but has the certificate of c.
    let mut impostor = over("b", layer(&authority.issue(&[NAME, "c"])).await);
    let asked = a.ask(&impostor.peer);
    let error = a.failed(asked).await;
    assert!(matches!(error, SendError::Unreachable { .. }), "{error}");
    let reason = "expected b, but the certificate is for raft.example, c";
    assert!(error.to_string().contains(reason), "{error}");
    assert!(impostor.inbox.try_recv().is_err(), "the impostor received a request");
}

#[tokio::test]
async fn server_keeps_id_at_new_address() {
    let authority = Authority::new();
    let mut a = honest(&authority, "a").await;
    // An id that is not a valid DNS name.
    let id = "10.0.0.1:8300";
    let files = authority.issue_uri(&[NAME], &format!("raft:{id}"));
    let mut before = over(id, layer(&files).await);
    converse(&mut a, &mut before).await;
    converse(&mut before, &mut a).await;
    // Bound while the old port is still in use, so the port differs.
    let mut after = over(id, layer(&files).await);
    before.transport.shutdown();
    before.transport.stopped().await;
    converse(&mut after, &mut a).await;
    converse(&mut a, &mut after).await;
}

/// Servers with and without `with_server_ids` interoperate, so it can be enabled one server at a time.
#[tokio::test]
async fn id_check_applies_to_peers_without_it() {
    let authority = Authority::new();
    let mut a = honest(&authority, "a").await;
    let name = ServerName::try_from(NAME).unwrap();
    let lax = async |files: Files| files.layer("127.0.0.1:0").await.with_name(name.clone());
    let mut b = over("b", lax(authority.issue(&[NAME, "b"])).await);
    converse(&mut b, &mut a).await;
    converse(&mut a, &mut b).await;
    let mut nameless = over("c", lax(authority.issue(&[NAME])).await);
    let asked = nameless.ask(&a.peer);
    assert!(matches!(nameless.failed(asked).await, SendError::Refused(_)));
    let asked = a.ask(&nameless.peer);
    assert!(matches!(a.failed(asked).await, SendError::Unreachable { .. }));
}
