//! Whoever does not belong here is told why, and nobody else notices.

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

use super::authority::Authority;
use crate::logged;
use crate::transport_support::{Node, PATIENCE, converse, until_closed};

/// The beginning of a TLS handshake, without its end: the header of a record of 512 bytes and some of them.
const HALF_A_HELLO: &[u8] = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03 and so on";

/// A server and one of its peers.
async fn two(authority: &Authority, options: TcpOptions) -> (Node, Node) {
    let server = authority.issue(&["127.0.0.1"]).transport(options).await;
    let peer = authority.issue(&["127.0.0.1"]).transport(TcpOptions::default()).await;
    (Node::start("server", server), Node::start("peer", peer))
}

/// It is refused, with this reason; the server logs that reason, has heard nothing, and serves its peers.
async fn is_refused(stranger: TcpTransport, told: &str, logged_here: &str, authority: &Authority) {
    let lines = logged::start_here();
    let (mut server, mut peer) = two(authority, TcpOptions::default()).await;
    converse(&mut peer, &mut server).await;
    let mut stranger = Node::start("stranger", stranger);
    for _ in 0..3 {
        let asked = stranger.ask(&server.peer);
        let reason = stranger.failed(asked).await.to_string();
        assert!(reason.contains(told), "it was told: {reason}");
    }
    converse(&mut peer, &mut server).await;
    assert!(server.inbox.try_recv().is_err(), "something of it reached the server");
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
async fn a_client_without_a_certificate_is_refused_with_the_reason() {
    let authority = Authority::new();
    let files = authority.issue(&["127.0.0.1"]);
    let below = TcpLayer::bind("127.0.0.1:0").await.expect("a free port");
    let layer = TlsLayer::new(below, files.load().server, files.without_certificate());
    let stranger = TcpTransport::over(layer, TcpOptions::default()).expect("no wildcard");
    is_refused(stranger, "CertificateRequired", "peer sent no certificates", &authority).await;
}

#[tokio::test]
async fn a_client_of_another_authority_is_refused_with_the_reason() {
    let (authority, other) = (Authority::new(), Authority::new());
    let (ours, theirs) = (authority.issue(&["127.0.0.1"]), other.issue(&["127.0.0.1"]));
    let below = TcpLayer::bind("127.0.0.1:0").await.expect("a free port");
    // It trusts the server's authority, so that it is the server who refuses.
    let mut client = (*ours.without_certificate()).clone();
    client.client_auth_cert_resolver = theirs.load().client.client_auth_cert_resolver.clone();
    let layer = TlsLayer::new(below, theirs.load().server, client.into());
    let stranger = TcpTransport::over(layer, TcpOptions::default()).expect("no wildcard");
    is_refused(stranger, "fatal alert: UnknownCA", "UnknownIssuer", &authority).await;
}

#[tokio::test]
async fn an_expired_certificate_is_refused_with_the_reason() {
    let authority = Authority::new();
    let stranger = authority.issue_expired(&["127.0.0.1"]).transport(TcpOptions::default()).await;
    is_refused(stranger, "CertificateExpired", "expired", &authority).await;
}

#[tokio::test]
async fn a_revoked_certificate_is_refused_where_the_configuration_has_the_list() {
    let authority = Authority::new();
    let (stolen, list) = authority.issue_revoked(&["127.0.0.1"]);
    let files = authority.issue(&["127.0.0.1"]);
    let provider = raft::transport::tls::crypto_provider();
    let verifier = WebPkiClientVerifier::builder_with_provider(files.roots().into(), Arc::clone(&provider));
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("versions of the provider")
        .with_client_cert_verifier(verifier.with_crls([list]).build().expect("a list"))
        .with_cert_resolver(Arc::clone(&files.load().server.cert_resolver));
    let below = TcpLayer::bind("127.0.0.1:0").await.expect("a free port");
    let layer = TlsLayer::new(below, config.into(), files.load().client);
    let server = TcpTransport::over(layer, TcpOptions::default()).expect("no wildcard");
    let mut server = Node::start("server", server);
    let mut thief = Node::start("thief", stolen.transport(TcpOptions::default()).await);
    let asked = thief.ask(&server.peer);
    let reason = thief.failed(asked).await.to_string();
    assert!(reason.contains("CertificateRevoked"), "it was told: {reason}");
    assert!(server.inbox.try_recv().is_err(), "something of it reached the server");
    let mut peer = Node::start("peer", files.transport(TcpOptions::default()).await);
    converse(&mut peer, &mut server).await;
}

#[tokio::test]
async fn a_certificate_for_clients_only_is_refused_with_the_reason() {
    let authority = Authority::new();
    let stranger = authority.issue_to_client(&["127.0.0.1"]).transport(TcpOptions::default()).await;
    is_refused(stranger, "UnsupportedCertificate", "extended key usage", &authority).await;
}

#[tokio::test]
async fn a_plain_client_at_a_tls_port_is_refused_with_the_reason() {
    let authority = Authority::new();
    let stranger = TcpTransport::bind("127.0.0.1:0", TcpOptions::default()).await.expect("a free port");
    is_refused(stranger, "its port takes only TLS", "the other side does not seem to speak TLS", &authority)
        .await;
}

#[tokio::test]
async fn who_still_writes_when_it_is_refused_can_read_why() {
    let authority = Authority::new();
    let (server, _peer) = two(&authority, TcpOptions::default()).await;
    let mut stream = TcpStream::connect(server.transport.bound_address()).await.expect("it listens");
    for _ in 0..4 {
        stream.write_all(b"GET / HTTP/1.1\r\n").await.expect("the connection is not reset");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let alert = until_closed(stream).await;
    assert_eq!(alert.first(), Some(&0x15), "{alert:x?}");
}

#[tokio::test]
async fn a_tls_client_at_a_plain_port_is_refused_with_the_reason() {
    let lines = logged::start_here();
    let plain = async || TcpTransport::bind("127.0.0.1:0", TcpOptions::default()).await.expect("a free port");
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
    assert!(server.inbox.try_recv().is_err(), "something of it reached the server");
    assert!(lines.say(&["closing a connection", "looks like a TLS handshake"]), "{:#?}", lines.taken());
}

#[tokio::test]
async fn a_server_of_another_authority_is_not_sent_anything() {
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
async fn a_handshake_that_never_ends_is_dropped_in_time_and_holds_up_nobody() {
    let authority = Authority::new();
    let begin = async |server: &Node| {
        let mut stuck = Vec::new();
        for hello in [&b""[..], b"\x16\x03\x01", HALF_A_HELLO] {
            let mut stream = TcpStream::connect(server.transport.bound_address()).await.expect("it listens");
            stream.write_all(hello).await.expect("sent");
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
    // A byte now and then does not keep a handshake alive either.
    let mut drip = stuck.pop().expect("three");
    let dripping = async {
        while drip.write_all(b"x").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(PATIENCE, dripping).await.expect("the dripping connection is closed");
    for stream in stuck {
        assert_eq!(until_closed(stream).await, b"");
    }
    converse(&mut peer, &mut server).await;
}

#[tokio::test]
async fn connections_in_a_handshake_count_and_give_way_to_peers() {
    let authority = Authority::new();
    let options = TcpOptions { connections_max: 3, io_timeout: NEVER, ..TcpOptions::default() };
    let (mut server, mut peer) = two(&authority, options).await;
    let mut stuck = Vec::new();
    for _ in 0..20 {
        let mut stream = TcpStream::connect(server.transport.bound_address()).await.expect("it listens");
        stream.write_all(HALF_A_HELLO).await.expect("sent");
        stuck.push(stream);
    }
    for stream in stuck.drain(..17) {
        until_closed(stream).await;
    }
    converse(&mut peer, &mut server).await;
}

#[tokio::test]
async fn a_server_that_never_answers_the_handshake_fails_requests_in_time() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound").to_string().into();
    let options = TcpOptions { connect_timeout: Duration::from_millis(200), ..TcpOptions::default() };
    let authority = Authority::new();
    let files = authority.issue(&["127.0.0.1"]);
    let mut client = Node::start("client", files.transport(options).await);
    let asked = client.ask(&Peer { id: "silent".into(), address });
    let (mut silent, _) = listener.accept().await.expect("dialled");
    match client.failed(asked).await {
        SendError::Unreachable { source, .. } => assert_eq!(source.kind(), io::ErrorKind::TimedOut),
        other => panic!("{other}"),
    }
    let mut came = Vec::new();
    let end = timeout(PATIENCE, silent.read_to_end(&mut came)).await;
    end.expect("the connection is closed").expect("without a reset");
    assert_eq!(came.first(), Some(&0x16), "nothing but a hello was sent: {came:x?}");
}
