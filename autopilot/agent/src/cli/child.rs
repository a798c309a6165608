//! Runs a user's command in a process group of its own, so that all of its processes can be stopped.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};

/// How often to check whether the command has exited.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Child(std::process::Child);

/// Kills a command's process group when it is dropped, or when this process dies in any way.
pub(super) struct Watchdog(std::process::Child);

impl Drop for Watchdog {
    fn drop(&mut self) {
        // Waiting closes its input.
        let _ = self.0.wait();
    }
}

impl Child {
    pub(super) fn spawn(command: &mut Command) -> io::Result<Self> {
        command.process_group(0).spawn().map(Self)
    }

    pub(super) fn watchdog(&self) -> io::Result<Watchdog> {
        let mut command = Command::new("sh");
        command.args(["-c", r#"read -r _; kill -s KILL -- "-$0""#, &self.0.id().to_string()]);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .map(Watchdog)
    }

    /// Returns the exit status, or `None` while the command runs.
    pub(super) fn exited(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().ok().flatten()
    }

    /// Sends SIGTERM to the group, and SIGKILL to what is left of it after `grace`.
    pub(super) fn stop(&mut self, grace: Duration) {
        let (group, deadline) = (Pid::from_child(&self.0), Instant::now() + grace);
        let _ = kill_process_group(group, Signal::TERM);
        while self.exited().is_none() || test_kill_process_group(group).is_ok() {
            if Instant::now() >= deadline {
                let _ = kill_process_group(group, Signal::KILL);
                break;
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        let _ = self.0.wait();
    }
}
