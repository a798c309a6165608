//! A client that asks too much hears when to come back, and the servers go on.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use live_tests::wait;

use super::{Keys, without_tls};

/// Sends many requests at once on one connection, and gives what was answered so far.
fn pour(server: &str) -> String {
    let mut stream = TcpStream::connect(server).expect("it listens");
    stream.set_read_timeout(Some(Duration::from_secs(20))).expect("a limit");
    stream.write_all("GET / HTTP/1.1\r\nHost: x\r\n\r\n".repeat(300).as_bytes()).expect("it is open");
    let (mut answers, mut buffer) = (Vec::new(), [0; 1 << 16]);
    while String::from_utf8_lossy(&answers).matches("HTTP/1.1 ").count() < 300 {
        match stream.read(&mut buffer) {
            Ok(0) => break,
            Ok(read) => answers.extend_from_slice(&buffer[..read]),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => panic!("{error}"),
        }
    }
    String::from_utf8_lossy(&answers).into_owned()
}

#[test]
fn a_client_that_asks_too_much_hears_when_to_come_back_and_the_servers_go_on() {
    let keys = Keys::new(&["n1"]);
    keys.grant(&["servers", "--servers"]);
    keys.tell("[limits]\nrequests_per_second = 100");
    let cluster = without_tls(&keys);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let answers = wait("a refusal", || {
        let answers = pour(&cluster.agents[leader].http);
        if answers.contains("HTTP/1.1 429") { Ok(answers) } else { Err(answers) }
    });
    let refusal = answers.split("HTTP/1.1 ").find(|answer| answer.starts_with("429")).expect("it is there");
    assert!(
        refusal.to_lowercase().contains("retry-after: 1") && refusal.contains("exceeded the rate limit"),
        "{refusal}"
    );

    // From the same address, other servers hand on what the leader has to do.
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !done.load(Ordering::Relaxed) {
                pour(&cluster.agents[leader].http);
            }
        });
        let written = (0..20).map(|number| cluster.write(follower, &format!("through/{number}"), "v"));
        let written: Result<Vec<()>, String> = written.collect();
        done.store(true, Ordering::Relaxed);
        written.expect("the follower is no client");
    });
}
