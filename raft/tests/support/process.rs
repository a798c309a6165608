//! Running a test in a process of its own.
//!
//! A test needs one if it measures the process, installs a global hook, or reopens a data directory on the real disk: a
//! child that another test is spawning shares the directory's lock until it calls `exec`.

use std::process::Command;

const MARKER: &str = "RAFT_TEST_OWN_PROCESS";

/// The first statement of a test that must not share its process. If it does, the test runs in a child instead.
macro_rules! run_in_own_process {
    () => {
        if $crate::support::process::is_shared() {
            return $crate::support::process::run_in_child();
        }
    };
}
pub(crate) use run_in_own_process;

pub(crate) fn is_shared() -> bool {
    let is_nextest = std::env::var("NEXTEST_EXECUTION_MODE").is_ok_and(|mode| mode == "process-per-test");
    !is_nextest && std::env::var_os(MARKER).is_none()
}

/// A command that runs only the current test, whose name is that of its thread.
pub(crate) fn this_test() -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.arg(std::thread::current().name().unwrap());
    command.args(["--exact", "--include-ignored", "--nocapture"]).env(MARKER, "1");
    command
}

pub(crate) fn run_in_child() {
    let output = this_test().output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    // Indented, so that the child's summary is not mistaken for that of this process.
    stdout.lines().for_each(|line| println!("    {line}"));
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "the test failed in its own process: {}", output.status);
    assert!(stdout.contains(" 1 passed;"), "the child did not run the test");
}
