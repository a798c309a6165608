//! Consul's client library for Go, unmodified. The test of py-consul is in `security/consul_client.rs`.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use live_tests::agent::run;
use live_tests::{Cluster, go};

/// Runs a command that must succeed, and returns its trimmed output.
pub(super) fn expect_success(command: &mut Command) -> String {
    let output = run(command);
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Runs `consul_api/main.go`, whose clients contend for a lock or a semaphore (`kind`) and check that it never has too
/// many holders. Kills the leader while the lock, or every slot of the semaphore, is held.
fn contend(kind: &str) {
    let program = go::build("tests/sessions/consul_api", env!("CARGO_TARGET_TMPDIR"));
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let mut command = Command::new(program);
    command.env_clear().arg(kind).args([1, 2].map(|offset| &cluster.agents[(leader + offset) % 3].http));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    // The program has its own deadline.
    let mut child = command.spawn().expect("failed to spawn the program");
    let line = BufReader::new(child.stdout.take().expect("a pipe")).lines().next().and_then(Result::ok);
    cluster.agents[leader].kill();
    cluster.assert_writes_replicate("after the election");
    // This closes its standard input.
    let output = child.wait_with_output().expect("the output");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(line.as_deref(), Some("holding"));
}

#[test]
#[ignore = "needs Go and its module proxy"]
fn consul_api_lock_has_one_holder_across_an_election() {
    contend("lock");
}

#[test]
#[ignore = "needs Go and its module proxy"]
fn consul_api_semaphore_keeps_its_limit_across_an_election() {
    contend("semaphore");
}
