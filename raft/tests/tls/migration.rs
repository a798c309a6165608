//! Enabling TLS and rotating certificates on running servers.

use std::sync::{Arc, Mutex};

use raft::transport::TcpLayer;

use super::ca::TestCa;
use crate::support::{Endpoint, round_trip};

#[tokio::test]
async fn plaintext_and_tls_peers_interoperate_during_migration() {
    let ca = TestCa::new();
    let secured = async |id: &str| ca.issue(&["127.0.0.1", id]).layer("127.0.0.1:0").await.with_server_ids();
    let mut plain = Endpoint::over("plain", TcpLayer::bind("127.0.0.1:0").await.unwrap());
    let mut mixed = Endpoint::over("mixed", secured("mixed").await.allow_plaintext());
    let mut tls_only = Endpoint::over("tls-only", secured("tls-only").await);
    round_trip(&mut plain, &mut mixed).await;
    round_trip(&mut mixed, &mut plain).await;
    round_trip(&mut mixed, &mut tls_only).await;
    round_trip(&mut tls_only, &mut mixed).await;
    plain.transfer_snapshot(&mut mixed, &vec![7; 1 << 20]).await;
    let refused = plain.send_expecting_failure(&tls_only.peer).await.to_string();
    assert!(refused.contains("its port takes only TLS"), "{refused}");
    assert!(tls_only.inbox.try_recv().is_err(), "a rejected request reached the server");
}

#[tokio::test]
async fn new_connections_use_reloaded_certificates() {
    let (old, new) = (TestCa::new(), TestCa::new());
    let current = Arc::new(Mutex::new(old.issue(&["127.0.0.1"]).load()));
    let shared = Arc::clone(&current);
    let layer = old.issue(&["127.0.0.1"]).layer("127.0.0.1:0").await;
    let mut server = Endpoint::over("server", layer.with_reload(move || shared.lock().unwrap().clone()));
    let client =
        async |ca: &TestCa| Endpoint::over("client", ca.issue(&["127.0.0.1"]).layer("127.0.0.1:0").await);
    let mut before = client(&old).await;
    round_trip(&mut before, &mut server).await;
    *current.lock().unwrap() = new.issue(&["127.0.0.1"]).load();
    // Existing connections stay open.
    round_trip(&mut before, &mut server).await;
    let mut late = client(&old).await;
    let refused = late.send_expecting_failure(&server.peer).await;
    assert!(refused.to_string().contains("certificate"), "{refused}");
    round_trip(&mut client(&new).await, &mut server).await;
}
