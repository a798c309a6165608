//! Every way into a node checks the caller's token.

use autopilot_node::Setup;
use autopilot_node::axum::Router;
use autopilot_node::internals::support::discard;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::settings::HASH;
use crate::{counter, http, text, with_local_ports};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_guard_routes_endpoints_and_large_bodies() {
    let directory = tempfile::tempdir().expect("a directory");
    let tokens =
        json!({ "token": [{ "name": "app", "hash": HASH, "read": ["jobs"], "write": ["jobs/own"] }] });
    let builder =
        with_local_ports(counter(), directory.path()).setup(Setup::from_settings(&tokens).expect("valid"));
    let node =
        builder.routes(|_| Router::new().fallback(async || "served")).start().await.expect("the node starts");
    for (request, status) in [
        ("GET /jobs", 403),
        ("GET /jobs?token=abc", 200),
        ("GET /other?token=abc", 403),
        ("PUT /jobs?token=abc", 403),
        ("PUT /jobs/own?token=abc", 200),
        ("GET /livez", 200),
        ("GET /v1/agent/members", 403),
        ("GET /v1/agent/members?token=abc", 200),
        ("GET /v1/agent/members?token=abc&dc=dc1", 200),
        ("GET /v1/agent/members?token=abc&dc=other", 500),
        ("PUT /v1/agent/reload?token=abc", 403),
    ] {
        assert_eq!(http(&node, request, b"").await.0, status, "{request}");
    }

    // A node that read the body before it checked the token would report that the body is incomplete.
    let mut stream = tokio::net::TcpStream::connect(node.addresses().http).await.expect("a connection");
    let head = "PUT /v1/operator/autopilot/configuration HTTP/1.0\r\nContent-Length: 30000\r\n\r\n";
    stream.write_all(format!("{head}{:20000}", "").as_bytes()).await.expect("sent");
    stream.shutdown().await.expect("closed");
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.expect("a response");
    assert_eq!(text(&status[9..]), "403");
    discard(&[&node]).await;
}
