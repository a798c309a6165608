//! Binding server ids to certificates.

use std::io;

use raft::core::{Entry, EntryKind, ExpectedPeer, Features, Request, Sequence, SnapshotMeta};
use raft::transport::tls::TlsLayer;
use raft::transport::tls::rustls::pki_types::ServerName;
use raft::transport::{SendError, TcpTransport, Transport as _};
use raft::{CallError, CallOptions, Configuration, EntryId, LogIndex, Server, Service, Term};

use super::ca::{CertFiles, TestCa};
use crate::support::{
    CommandRecorder, Endpoint, memory_builder, no_elections, round_trip, start_single, tcp_options,
};

/// The DNS name that every certificate carries.
const NAME: &str = "raft.example";

async fn layer(files: &CertFiles) -> TlsLayer {
    let name = ServerName::try_from(NAME).unwrap();
    files.layer("127.0.0.1:0").await.with_name(name).with_server_ids()
}

/// A server whose certificate has its id.
async fn endpoint_with_id(ca: &TestCa, id: &str) -> Endpoint {
    Endpoint::over(id, layer(&ca.issue(&[NAME, id])).await)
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
    let ca = TestCa::new();
    let mut a = endpoint_with_id(&ca, "a").await;
    let mut impersonator = Endpoint::over("b", layer(&ca.issue(&[NAME, "c"])).await);
    let assert_refused = |error: SendError| {
        let text = error.to_string();
        assert!(matches!(error, SendError::Refused(_)), "{text}");
        assert!(text.contains("claims to be b but is authenticated as raft.example, c"), "{text}");
    };
    for (number, request) in (100..).zip(requests()) {
        impersonator.transport.send(&a.peer, Sequence(number), request, ExpectedPeer::default());
        assert_refused(impersonator.expect_failure(Sequence(number)).await);
    }
    let state = vec![7; 100_000];
    let meta = SnapshotMeta {
        last: EntryId::new(2, 9),
        configuration: Configuration::new(vec![Server::voter("b", "b:1")]),
        configuration_index: LogIndex(4),
        size: state.len() as u64,
        annex: Default::default(),
    };
    for (number, checksum) in [(200, None), (201, Some(7))] {
        let request = Request::InstallSnapshot { term: Term(3), meta: meta.clone() };
        let (sequence, state) = (Sequence(number), Box::new(io::Cursor::new(state.clone())));
        impersonator.transport.send_snapshot(
            &a.peer,
            sequence,
            request,
            ExpectedPeer::default(),
            state,
            checksum,
        );
        assert_refused(impersonator.expect_failure(sequence).await);
    }
    assert!(a.inbox.try_recv().is_err(), "a rejected request reached the server");

    let mut b = endpoint_with_id(&ca, "b").await;
    round_trip(&mut b, &mut a).await;
    b.transfer_snapshot(&mut a, &state).await;
}

#[tokio::test]
async fn dialled_server_must_have_expected_id() {
    let ca = TestCa::new();
    let mut a = endpoint_with_id(&ca, "a").await;
    // It claims to be b, but has the certificate of c.
    let mut impostor = Endpoint::over("b", layer(&ca.issue(&[NAME, "c"])).await);
    let error = a.send_expecting_failure(&impostor.peer).await;
    assert!(matches!(error, SendError::Unreachable { .. }), "{error}");
    let reason = "expected b, but the certificate is for raft.example, c";
    assert!(error.to_string().contains(reason), "{error}");
    assert!(impostor.inbox.try_recv().is_err(), "the impostor received a request");
}

#[tokio::test]
async fn server_keeps_id_at_new_address() {
    let ca = TestCa::new();
    let mut a = endpoint_with_id(&ca, "a").await;
    // An id that is not a valid DNS name.
    let id = "10.0.0.1:8300";
    let files = ca.issue_uri(&[NAME], &format!("raft:{id}"));
    let mut before = Endpoint::over(id, layer(&files).await);
    round_trip(&mut a, &mut before).await;
    round_trip(&mut before, &mut a).await;
    // Bound while the old port is still in use, so the port differs.
    let mut after = Endpoint::over(id, layer(&files).await);
    before.transport.shutdown();
    before.transport.stopped().await;
    round_trip(&mut after, &mut a).await;
    round_trip(&mut a, &mut after).await;
}

/// Servers with and without `with_server_ids` interoperate, so it can be enabled one server at a time.
#[tokio::test]
async fn id_check_applies_to_peers_without_it() {
    let ca = TestCa::new();
    let mut a = endpoint_with_id(&ca, "a").await;
    let name = ServerName::try_from(NAME).unwrap();
    let without_id_check = async |files: CertFiles| files.layer("127.0.0.1:0").await.with_name(name.clone());
    let mut b = Endpoint::over("b", without_id_check(ca.issue(&[NAME, "b"])).await);
    round_trip(&mut b, &mut a).await;
    round_trip(&mut a, &mut b).await;
    let mut without_id = Endpoint::over("c", without_id_check(ca.issue(&[NAME])).await);
    assert!(matches!(without_id.send_expecting_failure(&a.peer).await, SendError::Refused(_)));
    assert!(matches!(a.send_expecting_failure(&without_id.peer).await, SendError::Unreachable { .. }));
}

#[tokio::test]
async fn calls_need_a_certificate_with_the_callers_id() {
    let ca = TestCa::new();
    let builder = async |id: &str, files: CertFiles| {
        let transport = TcpTransport::over(layer(&files).await, tcp_options()).unwrap();
        memory_builder(id, CommandRecorder::default()).config(no_elections()).transport(transport)
    };
    let (service, mut calls) = Service::new("test");
    let leader = builder("a", ca.issue(&[NAME, "a"])).await.service(service.open_to_new_servers());
    let leader = start_single(leader).await;
    let mut options = CallOptions::default();
    options.addresses = vec![leader.address().clone()];

    for files in [ca.issue(&[NAME, "c"]), TestCa::new().issue(&[NAME, "b"])] {
        let caller = builder("b", files).await.start().await.unwrap();
        let result = caller.call_leader_with("test", "refused", &options).await;
        assert!(matches!(result, Err(CallError::Rejected { .. })), "{result:?}");
    }
    let caller = builder("b", ca.issue(&[NAME, "b"])).await.start().await.unwrap();
    let echo = async {
        let call = calls.next().await.unwrap();
        let request = call.request().clone();
        call.respond(request);
    };
    let (response, ()) = tokio::join!(caller.call_leader_with("test", "accepted", &options), echo);
    assert_eq!(response.unwrap(), "accepted");
}
