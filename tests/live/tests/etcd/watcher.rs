//! Processes of `autopilot watch etcd`.

use std::process::{Command, Stdio};

use live_tests::agent::{binary, run};
use live_tests::wait;
use tempfile::NamedTempFile;

use super::members::{Etcd, Process};

/// In the folder of this etcd, and with no variable that could name another.
pub(super) fn command(etcd: &Etcd, flags: &str) -> Command {
    let mut command = Command::new(binary());
    command.env_clear().env("ETCDCTL_ENDPOINTS", &etcd.members[0].client).current_dir(etcd.folder.path());
    command.args(["watch", "etcd"]).args(flags.split_whitespace());
    command
}

/// Looks with `--once` until that ends with this code and says this.
pub(super) fn once(etcd: &Etcd, flags: &str, code: i32, words: &str) -> String {
    wait(words, || {
        let output = run(command(etcd, flags).arg("--once"));
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.code() == Some(code) && said.contains(words) { Ok(said) } else { Err(said) }
    })
}

pub(super) struct Watcher {
    pub(super) process: Process,
    output: NamedTempFile,
    /// How much of the output was waited for.
    passed: usize,
}

impl Watcher {
    pub(super) fn start(etcd: &Etcd, flags: &str) -> Self {
        let output = NamedTempFile::new().unwrap();
        let mut command = command(etcd, flags);
        command.args(["--autopilot-reconcile-interval=1s", "--autopilot-server-stabilization-time=1s"]);
        let child = command.stdin(Stdio::null()).stdout(output.reopen().unwrap()).spawn().unwrap();
        Self { process: Process(child), output, passed: 0 }
    }

    pub(super) fn output(&self) -> String {
        std::fs::read_to_string(self.output.path()).unwrap()
    }

    /// Waits until it says this, after what was waited for before.
    pub(super) fn says(&mut self, words: &str) {
        self.passed +=
            wait(words, || self.output()[self.passed..].find(words).ok_or_else(String::new)) + words.len();
    }

    /// Waits for some more looks of a watcher with `--format json`: time enough to do what it must not.
    pub(super) fn goes_on(&mut self) {
        self.passed = self.output().len();
        (0..4).for_each(|_| self.says("\n"));
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        // The harness shows it for a test that has failed.
        println!("{}", self.output());
    }
}
