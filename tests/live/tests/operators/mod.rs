//! Operator workflows: backups, deployment, packaging, dry runs and rolling restarts.

mod backups;
mod deployment;
mod helm;
mod package;
mod preview;
mod rolling_restart;

use std::process::{Command, Output};

use live_tests::Cluster;
use live_tests::agent::{binary, run};

/// Runs the CLI against one server.
fn cli(cluster: &Cluster, via: usize, arguments: &[&str]) -> Output {
    run(Command::new(binary()).args(arguments).args(["--http-addr", &cluster.agents[via].http]))
}

/// Asserts that a command succeeded, and returns its standard output.
fn expect_success(output: &Output) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
    text(&output.stdout)
}

/// Asserts that a command exited with 1, and returns its standard error.
fn expect_failure(output: &Output) -> String {
    assert_eq!(output.status.code(), Some(1), "{}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8_lossy(&output.stderr).into_owned()
}
