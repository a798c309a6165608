//! Operator workflows: auto-scaling, backups, deployment, packaging, dry runs, rolling restarts and the routines of the manual.

mod auto_scaling;
mod backups;
mod deployment;
mod helm;
mod memory;
mod package;
mod preview;
mod rolling_restart;
mod routines;

use std::process::Output;

use live_tests::process::printed;

pub(crate) use rolling_restart::with_concurrent_writes;

/// Asserts that a command succeeded, and returns its standard output.
fn expect_success(output: &Output) -> String {
    assert!(output.status.success(), "{}", printed(output));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Asserts that a command exited with 1, and returns its standard error.
pub(crate) fn expect_failure(output: &Output) -> String {
    assert_eq!(output.status.code(), Some(1), "{}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8_lossy(&output.stderr).into_owned()
}
