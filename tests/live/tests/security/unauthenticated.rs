//! A client without a certificate or token tries every endpoint.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use live_tests::http::{Access, request, request_with};

use super::Credentials;

const METHODS: [&str; 4] = ["GET", "PUT", "POST", "DELETE"];
/// The routes that the agent lacks, because only an application has them.
const APPLICATION_ROUTES: [&str; 2] = ["/v1/agent/check", "/v1/agent/propose"];

#[test]
fn unauthenticated_client_can_neither_read_nor_write() {
    let credentials = Credentials::new(&["n1", "n2", "n3"]);
    let cluster = credentials.start_cluster(3);
    cluster.write(0, "secret", "confidential").expect("a write with a token");
    let members = cluster.members(0);
    let assert_no_leak = |text: &str| {
        for word in ["confidential", "secret\"", "127.0.0.1:", "n1", "n2", "n3"] {
            assert!(!text.contains(word), "{word:?} was leaked: {text}");
        }
    };
    let (paths, no_token) = (paths(), Access { token: None, ..credentials.access("ops") });
    assert!(paths.len() > 50, "{paths:?}");
    for agent in &cluster.agents {
        for (path, method) in paths.iter().flat_map(|path| METHODS.map(|method| (path, method))) {
            let body = br#"[{"KV": {"Verb": "get-tree", "Key": ""}}]"#;
            let query = "?recurse&stale&id=n2&server=n2&token=guessed";
            let plain = request(method, &format!("http://{}{path}", agent.http), body).expect("a response");
            assert_eq!(plain.status, 400, "{method} {path}: {}", plain.body);
            assert!(plain.body.contains("https://"), "{}", plain.body);
            // Public, as in Consul.
            if path == "/v1/status/leader" && ["GET", "HEAD"].contains(&method) {
                continue;
            }
            for url in [agent.url(path), agent.url(&format!("{path}{query}"))] {
                let response = request_with(&no_token, method, &url, body).expect("a response");
                let rejected = [403, 405, 501].contains(&response.status);
                assert!(rejected, "{method} {url}: {} {}", response.status, response.body);
                assert_no_leak(&response.body);
            }
        }
        assert_no_leak(&plaintext_vote(&agent.raft));
    }
    assert_eq!(cluster.members(0), members);
    assert_eq!(cluster.read_local(0, "secret").as_deref(), Ok("confidential"));
    cluster.assert_writes_replicate("after unauthenticated requests");
}

/// Returns all HTTP paths of a server, extracted from its source.
fn paths() -> BTreeSet<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../autopilot");
    let mut pending = ["agent/src/http", "node/src", "operator/src"].map(|folder| root.join(folder)).to_vec();
    let mut source = String::new();
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(path.read_dir().expect("a folder").map(|entry| entry.expect("an entry").path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            source += &std::fs::read_to_string(path).expect("a source file");
        }
    }
    // A string that ends with a slash is only the prefix of a route, except for the root of the keys.
    let is_route = |text: &&str| {
        text.starts_with("/v1/")
            && !text.contains('?')
            && (!text.ends_with('/') || *text == "/v1/kv/")
            && !APPLICATION_ROUTES.contains(text)
    };
    let filled = |path: &str| path.replace("{*key}", "secret").replace(['{', '}'], "");
    source.split('"').filter(is_route).map(filled).collect()
}

/// Sends a plaintext vote request to the Raft port, and returns the response.
fn plaintext_vote(address: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("failed to connect");
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("failed to set the timeout");
    // RequestVote, and an empty map.
    stream.write_all(&[1, 0x80]).expect("failed to send");
    let mut response = Vec::new();
    // A reset is as acceptable as a clean close.
    let _ = stream.read_to_end(&mut response);
    assert!(response.len() < 16, "expected at most a TLS alert: {response:x?}");
    String::from_utf8_lossy(&response).into_owned()
}
