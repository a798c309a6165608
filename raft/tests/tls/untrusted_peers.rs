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

use super::ca::Authority;
use crate::logged;
use crate::transport_support::{Node, PATIENCE, converse, until_closed};

/// An incomplete ClientHello: the header of a 512-byte record and its first bytes.
const HALF_A_HELLO: &[u8] = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03 and so on";

/// A server and one of its peers.
async fn two(authority: &Authority, options: TcpOptions) -> (Node, Node) {
    let server = authority.issue(&["127.0.0.1"]).transport(options).await;
    let peer = authority.issue(&["127.0.0.1"]).transport(TcpOptions::default()).await;
    (Node::start("server", server), Node::start("peer", peer))
}

/// Asserts that the client gets `client_error`, and that the server logs `server_log`, receives no request, and keeps serving
/// its peers.
async fn is_refused(stranger: TcpTransport, told: &str, logged_here: &str, authority: &Authority) {
    let lines = logged::start_here();
    let (mut server, mut peer) = two(authority, TcpOptions::default()).await;
    converse(&mut peer, &mut server).await;
    let mut stranger = Node::start("stranger", stranger);
    for _ in 0..3 {
        let asked = stranger.ask(&server.peer);
        let reason = stranger.failed(asked).await.to_string();
        assert!(reason.contains(told), "unexpected error: {reason}");
    }
    converse(&mut peer, &mut server).await;
    assert!(server.inbox.try_recv().is_err(), "a rejected request reached the server");
    let logged = async {
        while !lines.say(&["raft::transport", "closing a connection", logged_here]) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let logged = timeout(PATIENCE, logged).await;
    assert!(logged.is_ok(), "nothing says {logged_here:?}: {:#?}", lines.taken());
}

/// Nothing in a test ends because of it.
const NEVER: Duration = Duration::from_secs(3600);

#[tokio::test]
async fn client_without_certificate_is_rejected() {
    let authority = Authority::new();
    let files = authority.issue(&["127.0.0.1"]);
    let below = TcpLayer::bind("127.0.0.1:0").await.unwrap();
    let layer = TlsLayer::new(below, files.load().server, files.without_certificate());
    let stranger = TcpTransport::over(layer, TcpOptions::default()).unwrap();
    is_refused(stranger, "CertificateRequired", "peer sent no certificates", &authority).await;
}

#[tokio::test]
async fn client_from_other_ca_is_rejected() {
    let (authority, other) = (Authority::new(), Authority::new());
    let (ours, theirs) = (authority.issue(&["127.0.0.1"]), other.issue(&["127.0.0.1"]));
    let below = TcpLayer::bind("127.0.0.1:0").await.unwrap();
    // The client trusts the server's CA, so that only the server can refuse.
    let mut client = (*ours.without_certificate()).clone();
    client.client_auth_cert_resolver = theirs.load().client.client_auth_cert_resolver.clone();
    let layer = TlsLayer::new(below, theirs.load().server, client.into());
    let stranger = TcpTransport::over(layer, TcpOptions::default()).unwrap();
    is_refused(stranger, "fatal alert: UnknownCA", "UnknownIssuer", &authority).await;
}

#[tokio::test]
async fn expired_certificate_is_rejected() {
    let authority = Authority::new();
    let stranger = authority.issue_expired(&["127.0.0.1"]).transport(TcpOptions::default()).await;
    is_refused(stranger, "CertificateExpired", "expired", &authority).await;
}

#[tokio::test]
async fn revoked_certificate_is_rejected_with_crl() {
    let authority = Authority::new();
    let (stolen, list) = authority.issue_revoked(&["127.0.0.1"]);
    let files = authority.issue(&["127.0.0.1"]);
    let provider = raft::transport::tls::crypto_provider();
    let verifier = WebPkiClientVerifier::builder_with_provider(files.roots().into(), Arc::clone(&provider));
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier.with_crls([list]).build().unwrap())
        .with_cert_resolver(Arc::clone(&files.load().server.cert_resolver));
    let below = TcpLayer::bind("127.0.0.1:0").await.unwrap();
    let layer = TlsLayer::new(below, config.into(), files.load().client);
    let server = TcpTransport::over(layer, TcpOptions::default()).unwrap();
    let mut server = Node::start("server", server);
    let mut thief = Node::start("thief", stolen.transport(TcpOptions::default()).await);
    let asked = thief.ask(&server.peer);
    let reason = thief.failed(asked).await.to_string();
    assert!(reason.contains("CertificateRevoked"), "unexpected error: {reason}");
    assert!(server.inbox.try_recv().is_err(), "a rejected request reached the server");
    let mut peer = Node::start("peer", files.transport(TcpOptions::default()).await);
    converse(&mut peer, &mut server).await;
}

#[tokio::test]
async fn client_only_certificate_is_rejected() {
    let authority = Authority::new();
    let stranger = authority.issue_to_client(&["127.0.0.1"]).transport(TcpOptions::default()).await;
    is_refused(stranger, "UnsupportedCertificate", "extended key usage", &authority).await;
}

#[tokio::test]
async fn plaintext_client_on_tls_port_is_rejected() {
    let authority = Authority::new();
    let stranger = TcpTransport::bind("127.0.0.1:0", TcpOptions::default()).await.unwrap();
    is_refused(stranger, "its port takes only TLS", "the other side does not seem to speak TLS", &authority)
        .await;
}

#[tokio::test]
async fn rejected_client_can_read_alert_while_writing() {
    let authority = Authority::new();
    let (server, _peer) = two(&authority, TcpOptions::default()).await;
    let mut stream = TcpStream::connect(server.transport.bound_address()).await.unwrap();
    for _ in 0..4 {
        stream.write_all(b"GET / HTTP/1.1\r\n").await.expect("the connection should not be reset");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let alert = until_closed(stream).await;
    assert_eq!(alert.first(), Some(&0x15), "{alert:x?}");
}

#[tokio::test]
async fn tls_client_on_plaintext_port_is_rejected() {
    let lines = logged::start_here();
    let plain = async || TcpTransport::bind("127.0.0.1:0", TcpOptions::default()).await.unwrap();
    let (mut server, mut peer) = (Node::start("server", plain().await), Node::start("peer", plain().await));
    let authority = Authority::new();
    let files = authority.issue(&["127.0.0.1"]);
    let mut stranger = Node::start("stranger", files.transport(TcpOptions::default()).await);
    for _ in 0..3 {
        let asked = stranger.ask(&server.peer);
        let error = stranger.failed(asked).await;
        assert!(matches!(error, SendError::Unreachable { .. }), "{error}");
        let reason = error.to_string();
        assert!(reason.contains("no TLS connection") && reason.contains("may not speak TLS"), "{reason}");
    }
    converse(&mut peer, &mut server).await;
    assert!(server.inbox.try_recv().is_err(), "a rejected request reached the server");
    assert!(lines.say(&["closing a connection", "looks like a TLS handshake"]), "{:#?}", lines.taken());
}

#[tokio::test]
async fn server_from_other_ca_receives_no_request() {
    let (ours, theirs) = (Authority::new(), Authority::new());
    let mut server =
        Node::start("server", theirs.issue(&["127.0.0.1"]).transport(TcpOptions::default()).await);
    let mut client = Node::start("client", ours.issue(&["127.0.0.1"]).transport(TcpOptions::default()).await);
    let asked = client.ask(&server.peer);
    let error = client.failed(asked).await;
    assert!(matches!(error, SendError::Unreachable { .. }), "{error}");
    assert!(error.to_string().contains("UnknownIssuer"), "{error}");
    assert!(server.inbox.try_recv().is_err());
}

#[tokio::test]
async fn stalled_tls_handshake_times_out_without_blocking_peers() {
    let authority = Authority::new();
    let begin = async |server: &Node| {
        let mut stuck = Vec::new();
        for hello in [&b""[..], b"\x16\x03\x01", HALF_A_HELLO] {
            let mut stream = TcpStream::connect(server.transport.bound_address()).await.unwrap();
            stream.write_all(hello).await.unwrap();
            stuck.push(stream);
        }
        stuck
    };
    let patient = TcpOptions { io_timeout: NEVER, ..TcpOptions::default() };
    let (mut server, mut peer) = two(&authority, patient).await;
    let unfinished = begin(&server).await;
    converse(&mut peer, &mut server).await;
    drop((unfinished, server, peer));

    let options = TcpOptions { io_timeout: Duration::from_secs(2), ..TcpOptions::default() };
    let (mut server, mut peer) = two(&authority, options).await;
    let mut stuck = begin(&server).await;
    // Sending a byte at a time does not keep a handshake alive either.
    let mut drip = stuck.pop().unwrap();
    let dripping = async {
        while drip.write_all(b"x").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(PATIENCE, dripping).await.expect("the slow connection should be closed");
    for stream in stuck {
        assert_eq!(until_closed(stream).await, b"");
    }
    converse(&mut peer, &mut server).await;
}

#[tokio::test]
async fn pending_tls_handshakes_are_evicted_for_peers() {
    let authority = Authority::new();
    let options = TcpOptions { connections_max: 3, io_timeout: NEVER, ..TcpOptions::default() };
    let (mut server, mut peer) = two(&authority, options).await;
    let mut stuck = Vec::new();
    for _ in 0..20 {
        let mut stream = TcpStream::connect(server.transport.bound_address()).await.unwrap();
        stream.write_all(HALF_A_HELLO).await.unwrap();
        stuck.push(stream);
    }
    for stream in stuck.drain(..17) {
        until_closed(stream).await;
    }
    converse(&mut peer, &mut server).await;
}

#[tokio::test]
async fn unanswered_handshake_fails_request_with_timeout() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string().into();
    let options = TcpOptions { connect_timeout: Duration::from_millis(200), ..TcpOptions::default() };
    let authority = Authority::new();
    let files = authority.issue(&["127.0.0.1"]);
    let mut client = Node::start("client", files.transport(options).await);
    let asked = client.ask(&Peer { id: "silent".into(), address });
    let (mut silent, _) = listener.accept().await.unwrap();
    match client.failed(asked).await {
        SendError::Unreachable { source, .. } => assert_eq!(source.kind(), io::ErrorKind::TimedOut),
        other => panic!("{other}"),
    }
    let mut came = Vec::new();
    let end = timeout(PATIENCE, silent.read_to_end(&mut came)).await;
    end.expect("the connection should be closed").expect("the connection should not be reset");
    assert_eq!(came.first(), Some(&0x16), "expected a ClientHello: {came:x?}");
}
