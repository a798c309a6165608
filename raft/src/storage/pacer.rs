//! Makes background work on the disk yield to the log.

#![allow(clippy::disallowed_methods, reason = "only the length of a pause depends on the clock")]

use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_micros(200);

/// Shared by all servers of the process, which usually share a disk too.
pub(super) static LOG_WRITES: LogWrites = LogWrites::new();

/// Counts the writes to the log.
#[derive(Debug)]
pub(super) struct LogWrites {
    started: AtomicU64,
    finished: AtomicU64,
}

impl LogWrites {
    const fn new() -> Self {
        Self { started: AtomicU64::new(0), finished: AtomicU64::new(0) }
    }

    /// The write lasts until the result is dropped.
    pub(super) fn begin(&self) -> impl Drop {
        struct Running<'a>(&'a AtomicU64);
        impl Drop for Running<'_> {
            fn drop(&mut self) {
                self.0.fetch_add(1, Relaxed);
            }
        }
        self.started.fetch_add(1, Relaxed);
        Running(&self.finished)
    }

    /// Waits for the writes that are running now, for as long as `pause` returns true.
    fn wait(&self, mut pause: impl FnMut() -> bool) {
        let started = self.started.load(Relaxed);
        while self.finished.load(Relaxed) < started {
            if !pause() {
                return;
            }
        }
    }
}

/// Runs one step of background work, then lets the log finish the write that the step may have delayed. It waits no
/// longer than the step took, so a slow or hung log at most halves the rate.
pub(super) fn step(work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let started = Instant::now();
    work()?;
    let limit = 2 * started.elapsed();
    LOG_WRITES.wait(|| {
        let left = limit.saturating_sub(started.elapsed());
        std::thread::sleep(left.min(POLL_INTERVAL));
        left > POLL_INTERVAL
    });
    Ok(())
}

/// Paces the writing of a large file on the disk of a [`FileLog`](super::FileLog).
///
/// A sync of the log waits for the data that other files have queued. So the file is synced in small steps, between
/// which the log takes its turn.
#[derive(Debug, Default)]
pub struct Pacer {
    unsynced: usize,
}

impl Pacer {
    /// The size of a step. Write no more than this between two calls of [`Pacer::wrote`].
    pub const STEP_BYTES: usize = 1 << 20;

    /// Counts written bytes. Once they fill a step, it calls `sync`, and may then block for as long as that took. The
    /// caller syncs the end of the file itself.
    ///
    /// # Errors
    /// The error of `sync`.
    pub fn wrote(&mut self, bytes: usize, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.unsynced = self.unsynced.saturating_add(bytes);
        if self.unsynced < Self::STEP_BYTES {
            return Ok(());
        }
        self.unsynced = 0;
        step(sync)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_full_step_is_synced_even_while_the_log_hangs() {
        let _hung = LOG_WRITES.begin();
        let (mut pacer, mut synced) = (Pacer::default(), Vec::new());
        for quarter in 1..=9 {
            let sync = || {
                synced.push(quarter);
                Ok(())
            };
            pacer.wrote(Pacer::STEP_BYTES / 4, sync).unwrap();
        }
        assert_eq!(synced, [4, 8]);
        assert!(pacer.wrote(Pacer::STEP_BYTES, || Err(io::Error::other("failed"))).is_err());
    }

    #[test]
    fn background_work_waits_for_the_running_write_but_not_for_the_next() {
        let writes = LogWrites::new();
        writes.wait(|| panic!("the log is idle"));
        let (mut running, mut pauses) = (writes.begin(), 0);
        writes.wait(|| {
            pauses += 1;
            if pauses == 3 {
                running = writes.begin();
            }
            pauses < 10
        });
        assert_eq!(pauses, 3);
    }
}
