//! Handles Ctrl-C and other termination signals.

use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};

/// Tracks termination signals. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Interrupt {
    /// The number of signals received.
    state: Arc<(Mutex<u32>, Condvar)>,
}

impl Interrupt {
    /// Listens for SIGINT, SIGTERM and SIGHUP, unless `nohup` has disabled that.
    ///
    /// The first signal requests a shutdown, and the second stops waiting for
    /// the servers. The third exits immediately with 130: the servers then stop when their standard input closes, and
    /// their data is kept.
    ///
    /// # Errors
    ///
    /// Fails if the signal handlers cannot be installed.
    pub(crate) fn listen() -> std::io::Result<Self> {
        let interrupt = Self::default();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        let guard = runtime.enter();
        let mut interrupts = signal(SignalKind::interrupt())?;
        let mut terminations = signal(SignalKind::terminate())?;
        let mut hangups = (!ignores_hangups()).then(|| signal(SignalKind::hangup())).transpose()?;
        drop(guard);
        let told = interrupt.clone();
        std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
            runtime.block_on(async move {
                loop {
                    tokio::select! {
                        _ = interrupts.recv() => {}
                        _ = terminations.recv() => {}
                        Some(()) = async { hangups.as_mut()?.recv().await } => {}
                    }
                    if told.raise() > 2 {
                        std::process::exit(130);
                    }
                }
            });
        })?;
        Ok(interrupt)
    }

    /// Records a signal and returns the count so far.
    fn raise(&self) -> u32 {
        let mut times = self.state.0.lock().expect("nobody panics while holding it");
        *times = times.saturating_add(1);
        self.state.1.notify_all();
        *times
    }

    /// Whether a second signal has arrived.
    pub(crate) fn insists(&self) -> bool {
        *self.state.0.lock().expect("nobody panics while holding it") > 1
    }

    /// Waits for a signal for up to `at_most`, and returns whether one has arrived.
    pub(crate) fn wait(&self, at_most: Duration) -> bool {
        let held = self.state.0.lock().expect("nobody panics while holding it");
        let waited = self.state.1.wait_timeout_while(held, at_most, |times| *times == 0);
        *waited.expect("nobody panics while holding it").0 > 0
    }
}

/// Returns whether this process ignores SIGHUP. Only Linux reveals that without unsafe code.
fn ignores_hangups() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_ends_with_the_interrupt() {
        let interrupt = Interrupt::default();
        assert!(!interrupt.wait(Duration::from_millis(1)));
        let other = interrupt.clone();
        let raising = std::thread::spawn(move || other.raise());
        assert!(interrupt.wait(Duration::from_secs(60)));
        raising.join().expect("raised");
        assert!(!interrupt.insists());
        interrupt.raise();
        assert!(interrupt.insists());
    }
}
