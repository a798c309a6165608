//! Verification of the server name in a certificate.

use raft::core::Peer;
use raft::transport::tls::rustls::pki_types::ServerName;
use raft::transport::{SendError, StreamLayer, TcpOptions, TcpTransport};
use std::io;

use super::ca::{Authority, by_name};
use crate::transport_support::{Node, converse};

fn name(text: &str) -> ServerName<'static> {
    ServerName::try_from(text.to_owned()).unwrap()
}

fn over(id: &str, layer: impl StreamLayer) -> Node {
    Node::start(id, TcpTransport::over(layer, TcpOptions::default()).unwrap())
}

async fn is_not_dialled(client: &mut Node, to: &Peer, why: &str) {
    let asked = client.ask(to);
    let error = client.failed(asked).await;
    assert!(matches!(error, SendError::Unreachable { .. }), "{error}");
    assert!(error.to_string().contains(why), "{error}");
}

#[tokio::test]
async fn certificate_must_match_dialled_host() {
    let authority = Authority::new();
    let mut client = over("client", authority.issue(&["127.0.0.1"]).layer("127.0.0.1:0").await);
    let mut server = over("server", authority.issue(&["localhost"]).layer("127.0.0.1:0").await);
    is_not_dialled(&mut client, &server.peer, "not valid for name").await;
    let mut client = over("client", authority.issue(&["127.0.0.1"]).layer("127.0.0.1:0").await);
    server.peer.address = by_name(server.transport.bound_address()).into();
    converse(&mut client, &mut server).await;
    client.hand_over(&mut server, &vec![7; 1 << 20]).await;
    // Uses another id, because an existing connection to the same id would be closed first.
    let nameless = Peer { id: "nameless".into(), address: "no name:1".into() };
    is_not_dialled(&mut client, &nameless, "not a valid TLS server name").await;
}

#[tokio::test]
async fn address_provider_cannot_redirect_to_wrong_certificate() {
    let authority = Authority::new();
    let stranger = over("server", authority.issue(&["stranger.example"]).layer("127.0.0.1:0").await);
    let there = stranger.peer.address.clone();
    let layer = authority.issue(&["127.0.0.1"]).layer("127.0.0.1:0").await;
    let transport = TcpTransport::over(layer, TcpOptions::default()).unwrap();
    let mut client = Node::start("client", transport.with_address_provider(move |_: &_| Some(there.clone())));
    let meant = Peer { id: "server".into(), address: "server.example:8300".into() };
    is_not_dialled(&mut client, &meant, "not valid for name").await;
}

#[tokio::test]
async fn fixed_name_is_required_of_both_sides() {
    let authority = Authority::new();
    let layer = async |names: &[&str]| authority.issue(names).layer("127.0.0.1:0").await;
    let fixed = "raft.example";
    let mut client = over("client", layer(&[fixed]).await.with_name(name(fixed)));
    let mut server = over("server", layer(&[fixed, "beside.example"]).await.with_name(name(fixed)));
    converse(&mut client, &mut server).await;
    let nobody = over("other", layer(&["other.example", "127.0.0.1"]).await);
    is_not_dialled(&mut client, &nobody.peer, "not valid for name").await;
    // A client of the same CA without the fixed name. It accepts the server's other name, so only the server can refuse.
    let names = |_: &Peer| ServerName::try_from("beside.example".to_owned()).map_err(io::Error::other);
    let mut stranger = over("stranger", layer(&["web.example"]).await.with_names(names));
    let asked = stranger.ask(&server.peer);
    let error = stranger.failed(asked).await;
    assert!(matches!(error, SendError::Broken(_)), "{error}");
    assert!(server.inbox.try_recv().is_err(), "a rejected request reached the server");
    converse(&mut client, &mut server).await;
}

#[tokio::test]
async fn expected_name_may_depend_on_peer() {
    let authority = Authority::new();
    let by_id =
        |peer: &Peer| ServerName::try_from(format!("{}.raft.example", peer.id)).map_err(io::Error::other);
    let mut client =
        over("a", authority.issue(&["a.raft.example"]).layer("127.0.0.1:0").await.with_names(by_id));
    let mut server = over("b", authority.issue(&["b.raft.example"]).layer("127.0.0.1:0").await);
    converse(&mut client, &mut server).await;
    let mistaken = Peer { id: "c".into(), address: server.peer.address.clone() };
    is_not_dialled(&mut client, &mistaken, "not valid for name").await;
}
