//! Verification of the server name in a certificate.

use raft::core::Peer;
use raft::transport::tls::rustls::pki_types::ServerName;
use raft::transport::{SendError, TcpOptions, TcpTransport};
use std::io;

use super::ca::{TestCa, localhost_address};
use crate::support::{Endpoint, round_trip};

fn name(text: &str) -> ServerName<'static> {
    ServerName::try_from(text.to_owned()).unwrap()
}

async fn assert_dial_fails(client: &mut Endpoint, to: &Peer, reason: &str) {
    let error = client.send_expecting_failure(to).await;
    assert!(matches!(error, SendError::Unreachable { .. }), "{error}");
    assert!(error.to_string().contains(reason), "{error}");
}

#[tokio::test]
async fn certificate_must_match_dialled_host() {
    let ca = TestCa::new();
    let mut client = Endpoint::over("client", ca.issue(&["127.0.0.1"]).layer("127.0.0.1:0").await);
    let mut server = Endpoint::over("server", ca.issue(&["localhost"]).layer("127.0.0.1:0").await);
    assert_dial_fails(&mut client, &server.peer, "not valid for name").await;
    let mut client = Endpoint::over("client", ca.issue(&["127.0.0.1"]).layer("127.0.0.1:0").await);
    server.peer.address = localhost_address(server.transport.bound_address()).into();
    round_trip(&mut client, &mut server).await;
    client.transfer_snapshot(&mut server, &vec![7; 1 << 20]).await;
    // Uses another id, because an existing connection to the same id would be closed first.
    let invalid_name = Peer { id: "nameless".into(), address: "no name:1".into() };
    assert_dial_fails(&mut client, &invalid_name, "not a valid TLS server name").await;
}

#[tokio::test]
async fn address_provider_cannot_redirect_to_wrong_certificate() {
    let ca = TestCa::new();
    let untrusted = Endpoint::over("server", ca.issue(&["untrusted.example"]).layer("127.0.0.1:0").await);
    let wrong_address = untrusted.peer.address.clone();
    let layer = ca.issue(&["127.0.0.1"]).layer("127.0.0.1:0").await;
    let transport = TcpTransport::over(layer, TcpOptions::default()).unwrap();
    let mut client =
        Endpoint::start("client", transport.with_address_provider(move |_: &_| Some(wrong_address.clone())));
    let intended = Peer { id: "server".into(), address: "server.example:8300".into() };
    assert_dial_fails(&mut client, &intended, "not valid for name").await;
}

#[tokio::test]
async fn fixed_name_is_required_of_both_sides() {
    let ca = TestCa::new();
    let layer = async |names: &[&str]| ca.issue(names).layer("127.0.0.1:0").await;
    let fixed = "raft.example";
    let mut client = Endpoint::over("client", layer(&[fixed]).await.with_name(name(fixed)));
    let mut server = Endpoint::over("server", layer(&[fixed, "alias.example"]).await.with_name(name(fixed)));
    round_trip(&mut client, &mut server).await;
    let wrong_name = Endpoint::over("other", layer(&["other.example", "127.0.0.1"]).await);
    assert_dial_fails(&mut client, &wrong_name.peer, "not valid for name").await;
    // A client of the same CA without the fixed name. It accepts the server's other name, so only the server can
    // refuse.
    let names = |_: &Peer| ServerName::try_from("alias.example".to_owned()).map_err(io::Error::other);
    let mut untrusted = Endpoint::over("untrusted", layer(&["web.example"]).await.with_names(names));
    let error = untrusted.send_expecting_failure(&server.peer).await;
    assert!(matches!(error, SendError::Broken(_)), "{error}");
    assert!(server.inbox.try_recv().is_err(), "a rejected request reached the server");
    round_trip(&mut client, &mut server).await;
}

#[tokio::test]
async fn expected_name_may_depend_on_peer() {
    let ca = TestCa::new();
    let by_id =
        |peer: &Peer| ServerName::try_from(format!("{}.raft.example", peer.id)).map_err(io::Error::other);
    let mut client =
        Endpoint::over("a", ca.issue(&["a.raft.example"]).layer("127.0.0.1:0").await.with_names(by_id));
    let mut server = Endpoint::over("b", ca.issue(&["b.raft.example"]).layer("127.0.0.1:0").await);
    round_trip(&mut client, &mut server).await;
    let wrong_id = Peer { id: "c".into(), address: server.peer.address.clone() };
    assert_dial_fails(&mut client, &wrong_id, "not valid for name").await;
}
