//! Untrusted peers are rejected with a reason, without disturbing trusted ones.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use raft::core::Peer;
use raft::transport::tls::TlsLayer;
use raft::transport::tls::rustls::ServerConfig;
use raft::transport::tls::rustls::server::WebPkiClientVerifier;
use raft::transport::{SendError, TcpLayer, TcpOptions, TcpTransport};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::ca::TestCa;
use crate::support::{Endpoint, NEVER, TIMEOUT, logs, read_to_end, round_trip, wait_until};

/// An incomplete ClientHello: the header of a 512-byte record and its first bytes.
const PARTIAL_HELLO: &[u8] = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03 and so on";

/// A server and one of its peers.
async fn server_and_peer(ca: &TestCa, options: TcpOptions) -> (Endpoint, Endpoint) {
    let server = ca.issue(&["127.0.0.1"]).transport(options).await;
    let peer = ca.issue(&["127.0.0.1"]).transport(TcpOptions::default()).await;
    (Endpoint::start("server", server), Endpoint::start("peer", peer))
}

/// Asserts that the client gets `client_error`, and that the server logs `server_log`, receives no request, and keeps
/// serving its peers.
async fn assert_rejected(untrusted: TcpTransport, client_error: &str, server_log: &str, ca: &TestCa) {
    let lines = logs::capture_thread();
    let (mut server, mut peer) = server_and_peer(ca, TcpOptions::default()).await;
    round_trip(&mut peer, &mut server).await;
    let mut untrusted = Endpoint::start("untrusted", untrusted);
    for _ in 0..3 {
        let reason = untrusted.send_expecting_failure(&server.peer).await.to_string();
        assert!(reason.contains(client_error), "unexpected error: {reason}");
    }
    round_trip(&mut peer, &mut server).await;
    assert!(server.inbox.try_recv().is_err(), "a rejected request reached the server");
    let is_logged = || lines.contains(&["raft::transport", "closing a connection", server_log]);
    wait_until(&format!("the log line {server_log:?}"), is_logged).await;
}

#[tokio::test]
async fn client_without_certificate_is_rejected() {
    let ca = TestCa::new();
    let files = ca.issue(&["127.0.0.1"]);
    let tcp = TcpLayer::bind("127.0.0.1:0").await.unwrap();
    let layer = TlsLayer::new(tcp, files.load().server, files.without_certificate());
    let untrusted = TcpTransport::over(layer, TcpOptions::default()).unwrap();
    assert_rejected(untrusted, "CertificateRequired", "peer sent no certificates", &ca).await;
}

#[tokio::test]
async fn client_from_other_ca_is_rejected() {
    let (ca, other) = (TestCa::new(), TestCa::new());
    let (trusted_files, foreign_files) = (ca.issue(&["127.0.0.1"]), other.issue(&["127.0.0.1"]));
    let tcp = TcpLayer::bind("127.0.0.1:0").await.unwrap();
    // The client trusts the server's CA, so that only the server can refuse.
    let mut client = (*trusted_files.without_certificate()).clone();
    client.client_auth_cert_resolver = foreign_files.load().client.client_auth_cert_resolver.clone();
    let layer = TlsLayer::new(tcp, foreign_files.load().server, client.into());
    let untrusted = TcpTransport::over(layer, TcpOptions::default()).unwrap();
    assert_rejected(untrusted, "fatal alert: UnknownCA", "UnknownIssuer", &ca).await;
}

#[tokio::test]
async fn expired_certificate_is_rejected() {
    let ca = TestCa::new();
    let untrusted = ca.issue_expired(&["127.0.0.1"]).transport(TcpOptions::default()).await;
    assert_rejected(untrusted, "CertificateExpired", "expired", &ca).await;
}

#[tokio::test]
async fn revoked_certificate_is_rejected_with_crl() {
    let ca = TestCa::new();
    let (revoked_files, list) = ca.issue_revoked(&["127.0.0.1"]);
    let files = ca.issue(&["127.0.0.1"]);
    let provider = raft::transport::tls::crypto_provider();
    let verifier = WebPkiClientVerifier::builder_with_provider(files.roots().into(), Arc::clone(&provider));
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier.with_crls([list]).build().unwrap())
        .with_cert_resolver(Arc::clone(&files.load().server.cert_resolver));
    let tcp = TcpLayer::bind("127.0.0.1:0").await.unwrap();
    let layer = TlsLayer::new(tcp, config.into(), files.load().client);
    let server = TcpTransport::over(layer, TcpOptions::default()).unwrap();
    let mut server = Endpoint::start("server", server);
    let mut revoked_client = Endpoint::start("revoked", revoked_files.transport(TcpOptions::default()).await);
    let reason = revoked_client.send_expecting_failure(&server.peer).await.to_string();
    assert!(reason.contains("CertificateRevoked"), "unexpected error: {reason}");
    assert!(server.inbox.try_recv().is_err(), "a rejected request reached the server");
    let mut peer = Endpoint::start("peer", files.transport(TcpOptions::default()).await);
    round_trip(&mut peer, &mut server).await;
}

#[tokio::test]
async fn client_only_certificate_is_rejected() {
    let ca = TestCa::new();
    let untrusted = ca.issue_client_only(&["127.0.0.1"]).transport(TcpOptions::default()).await;
    assert_rejected(untrusted, "UnsupportedCertificate", "extended key usage", &ca).await;
}

#[tokio::test]
async fn plaintext_client_on_tls_port_is_rejected() {
    let ca = TestCa::new();
    let untrusted = TcpTransport::bind("127.0.0.1:0", TcpOptions::default()).await.unwrap();
    assert_rejected(untrusted, "its port takes only TLS", "the other side does not seem to speak TLS", &ca)
        .await;
}

#[tokio::test]
async fn rejected_client_can_read_alert_while_writing() {
    let ca = TestCa::new();
    let (server, _peer) = server_and_peer(&ca, TcpOptions::default()).await;
    let mut stream = TcpStream::connect(server.transport.bound_address()).await.unwrap();
    for _ in 0..4 {
        stream.write_all(b"GET / HTTP/1.1\r\n").await.expect("the connection should not be reset");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let alert = read_to_end(stream).await;
    assert_eq!(alert.first(), Some(&0x15), "{alert:x?}");
}

#[tokio::test]
async fn tls_client_on_plaintext_port_is_rejected() {
    let lines = logs::capture_thread();
    let (mut server, mut peer) = (Endpoint::plain("server").await, Endpoint::plain("peer").await);
    let ca = TestCa::new();
    let files = ca.issue(&["127.0.0.1"]);
    let mut untrusted = Endpoint::start("untrusted", files.transport(TcpOptions::default()).await);
    for _ in 0..3 {
        let error = untrusted.send_expecting_failure(&server.peer).await;
        assert!(matches!(error, SendError::Unreachable { .. }), "{error}");
        let reason = error.to_string();
        assert!(reason.contains("no TLS connection") && reason.contains("may not speak TLS"), "{reason}");
    }
    round_trip(&mut peer, &mut server).await;
    assert!(server.inbox.try_recv().is_err(), "a rejected request reached the server");
    assert!(lines.contains(&["closing a connection", "looks like a TLS handshake"]), "{:#?}", lines.take());
}

#[tokio::test]
async fn server_from_other_ca_receives_no_request() {
    let (client_ca, server_ca) = (TestCa::new(), TestCa::new());
    let mut server =
        Endpoint::start("server", server_ca.issue(&["127.0.0.1"]).transport(TcpOptions::default()).await);
    let mut client =
        Endpoint::start("client", client_ca.issue(&["127.0.0.1"]).transport(TcpOptions::default()).await);
    let error = client.send_expecting_failure(&server.peer).await;
    assert!(matches!(error, SendError::Unreachable { .. }), "{error}");
    assert!(error.to_string().contains("UnknownIssuer"), "{error}");
    assert!(server.inbox.try_recv().is_err());
}

#[tokio::test]
async fn pending_tls_handshakes_are_evicted_for_peers() {
    let ca = TestCa::new();
    let options = TcpOptions { connections_max: 3, io_timeout: NEVER, ..TcpOptions::default() };
    let (mut server, mut peer) = server_and_peer(&ca, options).await;
    let mut stalled = Vec::new();
    for _ in 0..20 {
        let mut stream = TcpStream::connect(server.transport.bound_address()).await.unwrap();
        stream.write_all(PARTIAL_HELLO).await.unwrap();
        stalled.push(stream);
    }
    for stream in stalled.drain(..17) {
        read_to_end(stream).await;
    }
    round_trip(&mut peer, &mut server).await;
}

#[tokio::test]
async fn unanswered_handshake_fails_request_with_timeout() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string().into();
    let options = TcpOptions { connect_timeout: Duration::from_millis(200), ..TcpOptions::default() };
    let ca = TestCa::new();
    let files = ca.issue(&["127.0.0.1"]);
    let mut client = Endpoint::start("client", files.transport(options).await);
    let sequence = client.send_request(&Peer { id: "silent".into(), address });
    let (mut silent, _) = listener.accept().await.unwrap();
    match client.expect_failure(sequence).await {
        SendError::Unreachable { source, .. } => assert_eq!(source.kind(), io::ErrorKind::TimedOut),
        other => panic!("{other}"),
    }
    let mut received = Vec::new();
    let end = timeout(TIMEOUT, silent.read_to_end(&mut received)).await;
    end.expect("the connection should be closed").expect("the connection should not be reset");
    assert_eq!(received.first(), Some(&0x16), "expected a ClientHello: {received:x?}");
}
