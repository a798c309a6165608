//! Somebody without certificate and token, who tries everything.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use live_tests::http::{Access, request, request_with};

use super::{Keys, paths};

const METHODS: [&str; 4] = ["GET", "PUT", "POST", "DELETE"];

#[test]
#[ignore = "slow"]
fn a_stranger_gets_no_data_and_changes_nothing_at_any_port() {
    let keys = Keys::new(&["n1", "n2", "n3"]);
    let cluster = keys.cluster(3);
    cluster.write(0, "secret", "treasure").expect("with a token");
    let members = cluster.members(0);
    let nothing = |text: &str| {
        for word in ["treasure", "secret\"", "127.0.0.1:", "n1", "n2", "n3"] {
            assert!(!text.contains(word), "{word:?} is told: {text}");
        }
    };
    let (paths, trusting) = (paths(), Access { token: None, ..keys.access("ops") });
    assert!(paths.len() > 30, "{paths:?}");
    for agent in &cluster.agents {
        for (path, method) in paths.iter().flat_map(|path| METHODS.map(|method| (path, method))) {
            let body = br#"[{"KV": {"Verb": "get-tree", "Key": ""}}]"#;
            let query = "?recurse&stale&id=n2&server=n2&token=guessed";
            let plain = request(method, &format!("http://{}{path}", agent.http), body).expect("an answer");
            assert_eq!(plain.status, 400, "{method} {path}: {}", plain.body);
            assert!(plain.body.contains("https://"), "{}", plain.body);
            // Public, as in Consul.
            if path == "/v1/status/leader" && ["GET", "HEAD"].contains(&method) {
                continue;
            }
            for url in [agent.url(path), agent.url(&format!("{path}{query}"))] {
                let answer = request_with(&trusting, method, &url, body).expect("an answer");
                let harmless = [403, 405, 501].contains(&answer.status);
                assert!(harmless, "{method} {url}: {} {}", answer.status, answer.body);
                nothing(&answer.body);
            }
        }
        nothing(&raft(&agent.raft));
    }
    assert_eq!(cluster.members(0), members);
    assert_eq!(cluster.read_local(0, "secret").as_deref(), Ok("treasure"));
    cluster.serves("after the strangers");
}

/// What Raft answers to a vote that somebody asks for without TLS.
fn raft(address: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("it listens");
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("a limit");
    // RequestVote, and an empty map.
    stream.write_all(&[1, 0x80]).expect("sent");
    let mut answer = Vec::new();
    // It may be closed in any way.
    let _ = stream.read_to_end(&mut answer);
    assert!(answer.len() < 16, "more than an alert: {answer:x?}");
    String::from_utf8_lossy(&answer).into_owned()
}
