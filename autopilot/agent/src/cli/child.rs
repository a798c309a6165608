//! Runs a user's command in a process group of its own, so that all of its processes can be stopped.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};

/// How often to check whether the command has exited.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Child(std::process::Child);

impl Child {
    pub(super) fn spawn(command: &mut Command) -> io::Result<Self> {
        command.process_group(0).spawn().map(Self)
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
