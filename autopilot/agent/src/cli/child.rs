//! Runs a user's command in a process group of its own, so that all of its processes can be stopped.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, kill_process_group, test_kill_process_group, waitid,
};

/// How often to check whether the command has exited.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Child(std::process::Child);

impl Child {
    pub(super) fn spawn(command: &mut Command) -> io::Result<Self> {
        command.process_group(0).spawn().map(Self)
    }

    /// Returns whether the command is suspended because it has used the terminal, which its group does not own.
    pub(super) fn wants_terminal(&self) -> bool {
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG;
        let status = waitid(WaitId::Pid(Pid::from_child(&self.0)), options).ok().flatten();
        let signal = status.and_then(|status| status.stopping_signal());
        signal.is_some_and(|signal| [Signal::TTIN.as_raw(), Signal::TTOU.as_raw()].contains(&signal))
    }

    /// Returns the exit status, or `None` while the command runs.
    pub(super) fn exited(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().ok().flatten()
    }

    /// Sends SIGTERM to the group, and SIGKILL to what is left of it after `grace`.
    pub(super) fn stop(&mut self, grace: Duration) {
        let group = Pid::from_child(&self.0);
        let deadline = Instant::now() + grace;
        let _ = kill_process_group(group, Signal::TERM);
        let _ = kill_process_group(group, Signal::CONT);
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
