//! Enabling TLS and rotating certificates on running servers.

use std::sync::{Arc, Mutex};

use raft::transport::{TcpLayer, TcpOptions, TcpTransport};

use super::ca::Authority;
use crate::transport_support::{Node, converse};

fn over(id: &str, layer: impl raft::transport::StreamLayer) -> Node {
    Node::start(id, TcpTransport::over(layer, TcpOptions::default()).unwrap())
}

#[tokio::test]
async fn plaintext_and_tls_peers_interoperate_during_migration() {
    let authority = Authority::new();
    let secured =
        async |id: &str| authority.issue(&["127.0.0.1", id]).layer("127.0.0.1:0").await.with_server_ids();
    let mut plain = over("plain", TcpLayer::bind("127.0.0.1:0").await.unwrap());
    let mut half = over("half", secured("half").await.allow_plaintext());
    let mut locked = over("locked", secured("locked").await);
    converse(&mut plain, &mut half).await;
    converse(&mut half, &mut plain).await;
    converse(&mut half, &mut locked).await;
    converse(&mut locked, &mut half).await;
    plain.hand_over(&mut half, &vec![7; 1 << 20]).await;
    let asked = plain.ask(&locked.peer);
    let refused = plain.failed(asked).await.to_string();
    assert!(refused.contains("its port takes only TLS"), "{refused}");
    assert!(locked.inbox.try_recv().is_err(), "a rejected request reached the server");
}

#[tokio::test]
async fn new_connections_use_reloaded_certificates() {
    let (old, new) = (Authority::new(), Authority::new());
    let current = Arc::new(Mutex::new(old.issue(&["127.0.0.1"]).load()));
    let shown = Arc::clone(&current);
    let layer = old.issue(&["127.0.0.1"]).layer("127.0.0.1:0").await;
    let mut server = over("server", layer.with_reload(move || shown.lock().unwrap().clone()));
    let client = async |authority: &Authority| {
        over("client", authority.issue(&["127.0.0.1"]).layer("127.0.0.1:0").await)
    };
    let mut before = client(&old).await;
    converse(&mut before, &mut server).await;
    *current.lock().unwrap() = new.issue(&["127.0.0.1"]).load();
    // Existing connections stay open.
    converse(&mut before, &mut server).await;
    let mut late = client(&old).await;
    let asked = late.ask(&server.peer);
    let refused = late.failed(asked).await;
    assert!(refused.to_string().contains("certificate"), "{refused}");
    converse(&mut client(&new).await, &mut server).await;
}
