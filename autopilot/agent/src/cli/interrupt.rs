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
    /// Listens for SIGINT and SIGTERM, and for SIGHUP unless `nohup` has disabled it.
    ///
    /// The first signal requests a graceful shutdown, and the second cuts it short. The third exits immediately with
    /// 130: child servers then stop when their standard input closes, and their data is kept.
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
        let listener = interrupt.clone();
        std::thread::Builder::new().name("signals".to_owned()).spawn(move || {
            runtime.block_on(async move {
                loop {
                    tokio::select! {
                        _ = interrupts.recv() => {}
                        _ = terminations.recv() => {}
                        Some(()) = async { hangups.as_mut()?.recv().await } => {}
                    }
                    if listener.raise() > 2 {
                        std::process::exit(130);
                    }
                }
            });
        })?;
        Ok(interrupt)
    }

    /// Records a signal and returns the count so far.
    fn raise(&self) -> u32 {
        let mut count = self.state.0.lock().expect("the mutex is not poisoned");
        *count = count.saturating_add(1);
        self.state.1.notify_all();
        *count
    }

    /// Whether a second signal has arrived.
    pub(crate) fn is_repeated(&self) -> bool {
        *self.state.0.lock().expect("the mutex is not poisoned") > 1
    }

    /// Waits for a signal for up to `timeout`, and returns whether one has arrived.
    pub(crate) fn wait(&self, timeout: Duration) -> bool {
        let guard = self.state.0.lock().expect("the mutex is not poisoned");
        let result = self.state.1.wait_timeout_while(guard, timeout, |count| *count == 0);
        *result.expect("the mutex is not poisoned").0 > 0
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
    fn wait_returns_on_interrupt() {
        let interrupt = Interrupt::default();
        assert!(!interrupt.wait(Duration::from_millis(1)));
        let other = interrupt.clone();
        let raising = std::thread::spawn(move || other.raise());
        assert!(interrupt.wait(Duration::from_secs(60)));
        raising.join().expect("the thread does not panic");
        assert!(!interrupt.is_repeated());
        interrupt.raise();
        assert!(interrupt.is_repeated());
    }
}
