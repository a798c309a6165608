//! Runs `autopilot watch etcd` and follows its output.

use std::process::{Command, Stdio};

use live_tests::agent::{binary, run};
use live_tests::process::{Process, printed};
use live_tests::wait_for;
use tempfile::NamedTempFile;

use super::members::Etcd;

/// Builds the command in etcd's directory, with a clean environment so that no variable names another cluster.
pub(super) fn command(etcd: &Etcd, flags: &str) -> Command {
    let mut command = Command::new(binary());
    command.env_clear().env("ETCDCTL_ENDPOINTS", &etcd.members[0].client).current_dir(etcd.dir.path());
    command.args(["watch", "etcd"]).args(flags.split_whitespace());
    command
}

/// Repeats `--once` until it exits with `code` and prints `text`. Returns the output.
pub(super) fn run_once(etcd: &Etcd, flags: &str, code: i32, text: &str) -> String {
    wait_for(text, || {
        let output = run(command(etcd, flags).arg("--once"));
        let printed = printed(&output);
        if output.status.code() == Some(code) && printed.contains(text) { Ok(printed) } else { Err(printed) }
    })
}

pub(super) struct Watcher {
    pub(super) process: Process,
    output: NamedTempFile,
    /// The offset up to which the output has been consumed.
    offset: usize,
}

impl Watcher {
    pub(super) fn start(etcd: &Etcd, flags: &str) -> Self {
        let output = NamedTempFile::new().unwrap();
        let mut command = command(etcd, flags);
        command.args(["--autopilot-reconcile-interval=1s", "--autopilot-server-stabilization-time=1s"]);
        let child = command.stdin(Stdio::null()).stdout(output.reopen().unwrap()).spawn().unwrap();
        Self { process: Process(child), output, offset: 0 }
    }

    pub(super) fn output(&self) -> String {
        std::fs::read_to_string(self.output.path()).unwrap()
    }

    /// Waits for `text` to appear after the previous match.
    pub(super) fn wait_for_output(&mut self, text: &str) {
        self.offset +=
            wait_for(text, || self.output()[self.offset..].find(text).ok_or_else(String::new)) + text.len();
    }

    /// Waits until a watcher with `--format json` has polled four more times, so that any unexpected change would show.
    pub(super) fn wait_for_polls(&mut self) {
        self.offset = self.output().len();
        (0..4).for_each(|_| self.wait_for_output("\n"));
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        // The test harness shows this only on failure.
        println!("{}", self.output());
    }
}
