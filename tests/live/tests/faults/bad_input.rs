//! Invalid input gets a one-line error, and the cluster keeps working.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use live_tests::agent::run;
use live_tests::{Agent, Cluster};

/// Asserts that a server fails to start, with all of `words` in the last line of its error.
fn assert_start_fails(command: &mut Command, words: &[&str]) {
    let output = run(command);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{command:?}: {errors}");
    assert!(!String::from_utf8_lossy(&output.stdout).contains("agent ready"));
    let last = errors.trim().lines().last().unwrap_or_default().to_owned();
    for word in words {
        assert!(last.contains(word), "{last:?} lacks {word:?}; full output:\n{errors}");
    }
}

#[test]
fn startup_failures_name_their_cause() {
    let mut cluster = Cluster::start(1);
    let dir = cluster.dir().to_owned();
    let agent = |name: &str| Agent::new(&dir, name);

    let mut port_in_use = agent("taken");
    port_in_use.raft = cluster.agents[0].raft.clone();
    assert_start_fails(&mut port_in_use.command(), &[&port_in_use.raft]);

    let mut second = agent("n1");
    second.data = cluster.agents[0].data.clone();
    assert_start_fails(&mut second.command(), &[&second.data.display().to_string()]);

    assert_start_fails(
        agent("misconfigured").command().args(["--join", "10.0.0.256"]),
        &["join", "10.0.0.256"],
    );

    cluster.agents[0].kill();
    let mut wrong_id = agent("another");
    wrong_id.data = cluster.agents[0].data.clone();
    assert_start_fails(&mut wrong_id.command(), &["n1"]);
    cluster.restart(0);
    cluster.wait_until_stable();
    cluster.assert_writes_replicate("after failed starts");
}

/// Sends bytes, and reads until the server closes the connection or goes quiet.
fn send(address: &str, bytes: &[u8]) {
    let mut stream = TcpStream::connect(address).expect("the port is open");
    stream.set_read_timeout(Some(Duration::from_millis(300))).expect("failed to set the timeout");
    stream.set_write_timeout(Some(Duration::from_secs(5))).expect("failed to set the timeout");
    // The server may close before everything is written.
    let _ = stream.write_all(bytes);
    let mut sink = [0; 4096];
    while stream.read(&mut sink).is_ok_and(|count| count > 0) {}
}

#[test]
fn garbage_on_raft_port_is_harmless() {
    let cluster = Cluster::start(3);
    let mut garbage: Vec<Vec<u8>> = vec![
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec(),
        vec![0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3],
        vec![0xff; 1000],
        vec![0; 1000],
    ];
    for kind in 0..=5_u8 {
        // Msgpack headers that announce a length of four billion.
        for length in [0xdd, 0xdb, 0xc6, 0xdf, 0xc9] {
            garbage.push([kind, length, 0xff, 0xff, 0xff, 0xff].to_vec());
        }
        // Deeply nested arrays.
        garbage.push([vec![kind], vec![0x91; 100_000]].concat());
        // A map that ends early, and one that never ends.
        garbage.push(vec![kind, 0x82, 0xa4, b'T', b'e', b'r', b'm']);
        garbage.push([vec![kind, 0xdf, 0x00, 0xff, 0xff, 0xff], b"\xa1a\x01".repeat(100_000)].concat());
    }
    for agent in &cluster.agents {
        for bytes in &garbage {
            send(&agent.raft, bytes);
        }
        send(&agent.http, b"\x00\x01\x02 nonsense\r\n\r\n");
        send(&agent.http, &[b"GET /".to_vec(), vec![b'a'; 200_000]].concat());
    }
    cluster.wait_until_stable();
    cluster.assert_writes_replicate("after garbage");
}
