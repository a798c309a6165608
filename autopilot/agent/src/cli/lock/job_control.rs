//! Keeps the terminal from suspending `autopilot lock`, which would stop its session renewals.

use std::io::{self, IsTerminal};
use std::task::{Context, Waker};

use rustix::process::Signal;
use tokio::runtime::Runtime;
use tokio::signal::unix::{self, SignalKind};

use super::descendants::{self, Descendants};

pub(super) struct JobControl {
    runtime: Runtime,
    /// SIGTSTP (Ctrl-Z), SIGTTIN and SIGTTOU (a terminal read or write from the background).
    signals: [unix::Signal; 3],
}

impl JobControl {
    /// Catches the signals. Child processes keep their default action.
    pub(super) fn catch() -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        let listen =
            |signal: Signal| runtime.block_on(async { unix::signal(SignalKind::from_raw(signal.as_raw())) });
        let signals = [listen(Signal::TSTP)?, listen(Signal::TTIN)?, listen(Signal::TTOU)?];
        Ok(Self { runtime, signals })
    }

    /// Discards the signals that have arrived so far.
    pub(super) fn clear(&mut self) {
        self.take_pending();
    }

    /// Consumes the pending signals, and after Ctrl-Z resumes the command that runs under the lock. Returns whether
    /// that command is suspended because it used the terminal from the background.
    pub(super) fn handle_terminal_stop(&mut self, processes: &Descendants) -> bool {
        let [suspend, read, write] = self.take_pending();
        if suspend {
            processes.signal(Signal::CONT);
        }
        read || write
    }

    fn take_pending(&mut self) -> [bool; 3] {
        // Yield, so that the runtime delivers the pending signals.
        self.runtime.block_on(tokio::task::yield_now());
        self.signals
            .each_mut()
            .map(|signal| signal.poll_recv(&mut Context::from_waker(Waker::noop())).is_ready())
    }
}

/// Returns whether reading standard input would suspend this process group.
pub(super) fn is_in_background() -> bool {
    let owner = || rustix::termios::tcgetpgrp(io::stdin()).ok().map(|group| group.as_raw_nonzero().get());
    io::stdin().is_terminal() && owner() != Some(descendants::group_of(rustix::process::getpid()))
}
