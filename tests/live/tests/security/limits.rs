//! A client over the rate limit gets `Retry-After`, and the servers keep working.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use live_tests::wait_for;

use super::{Credentials, start_cluster_without_tls};

/// Pipelines 300 requests on one connection, and returns the responses.
fn send_burst(server: &str) -> String {
    let mut stream = TcpStream::connect(server).expect("failed to connect");
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("failed to set the timeout");
    stream
        .write_all("GET / HTTP/1.1\r\nHost: localhost\r\n\r\n".repeat(300).as_bytes())
        .expect("failed to send the requests");
    let (mut responses, mut buffer) = (Vec::new(), [0; 1 << 16]);
    while String::from_utf8_lossy(&responses).matches("HTTP/1.1 ").count() < 300 {
        match stream.read(&mut buffer) {
            Ok(0) => break,
            Ok(read) => responses.extend_from_slice(&buffer[..read]),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => panic!("{error}"),
        }
    }
    String::from_utf8_lossy(&responses).into_owned()
}

#[test]
fn rate_limit_throttles_clients_but_not_servers() {
    let credentials = Credentials::new(&["n1"]);
    credentials.add_token(&["servers", "--servers"]);
    credentials.append_config("[limits]\nrequests_per_second = 100");
    let cluster = start_cluster_without_tls(&credentials);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let responses = wait_for("a refusal", || {
        let responses = send_burst(&cluster.agents[leader].http);
        if responses.contains("HTTP/1.1 429") { Ok(responses) } else { Err(responses) }
    });
    let refusal =
        responses.split("HTTP/1.1 ").find(|response| response.starts_with("429")).expect("a 429 response");
    assert!(
        refusal.to_lowercase().contains("retry-after: 1") && refusal.contains("exceeded the rate limit"),
        "{refusal}"
    );

    // Requests that other servers forward from the same address are not limited.
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                send_burst(&cluster.agents[leader].http);
            }
        });
        let written = (0..20).map(|number| cluster.write(follower, &format!("through/{number}"), "v"));
        let written: Result<Vec<()>, String> = written.collect();
        done.store(true, Ordering::Relaxed);
        written.expect("forwarded writes must not be rate limited");
    });
}
