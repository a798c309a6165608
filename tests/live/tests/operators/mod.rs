//! What an operator needs on the first day: backups, and commands that say how things are.

mod backups;
mod deployment;
mod helm;
mod package;
mod preview;
mod rolling_restart;

use std::process::{Command, Output};

use live_tests::Cluster;
use live_tests::agent::{binary, run};

/// Runs a command that asks one server.
fn ask(cluster: &Cluster, asked: usize, line: &[&str]) -> Output {
    run(Command::new(binary()).args(line).args(["--http-addr", &cluster.agents[asked].http]))
}

/// What a command that succeeded has printed.
fn done(output: &Output) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
    text(&output.stdout)
}

/// The complaint of one that failed.
fn complaint(output: &Output) -> String {
    assert_eq!(output.status.code(), Some(1), "{}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8_lossy(&output.stderr).into_owned()
}
