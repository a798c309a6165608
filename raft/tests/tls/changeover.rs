//! Servers that take on TLS, and other certificates, while they run.

use std::sync::{Arc, Mutex};

use raft::transport::{TcpLayer, TcpOptions, TcpTransport};

use super::authority::Authority;
use crate::transport_support::{Node, converse};

fn over(id: &str, layer: impl raft::transport::StreamLayer) -> Node {
    Node::start(id, TcpTransport::over(layer, TcpOptions::default()).expect("no wildcard"))
}

#[tokio::test]
async fn while_a_cluster_changes_over_both_kinds_reach_each_other() {
    let authority = Authority::new();
    let secured =
        async |id: &str| authority.issue(&["127.0.0.1", id]).layer("127.0.0.1:0").await.with_server_ids();
    let mut plain = over("plain", TcpLayer::bind("127.0.0.1:0").await.expect("a free port"));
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
    assert!(locked.inbox.try_recv().is_err(), "something of it reached the server");
}

#[tokio::test]
async fn certificates_are_those_that_are_in_force_when_somebody_connects() {
    let (old, new) = (Authority::new(), Authority::new());
    let current = Arc::new(Mutex::new(old.issue(&["127.0.0.1"]).load()));
    let shown = Arc::clone(&current);
    let layer = old.issue(&["127.0.0.1"]).layer("127.0.0.1:0").await;
    let mut server = over("server", layer.with_reload(move || shown.lock().expect("not poisoned").clone()));
    let client = async |authority: &Authority| {
        over("client", authority.issue(&["127.0.0.1"]).layer("127.0.0.1:0").await)
    };
    let mut before = client(&old).await;
    converse(&mut before, &mut server).await;
    *current.lock().expect("not poisoned") = new.issue(&["127.0.0.1"]).load();
    // Those who are connected stay so.
    converse(&mut before, &mut server).await;
    let mut late = client(&old).await;
    let asked = late.ask(&server.peer);
    let refused = late.failed(asked).await;
    assert!(refused.to_string().contains("certificate"), "{refused}");
    converse(&mut client(&new).await, &mut server).await;
}
