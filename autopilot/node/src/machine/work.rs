//! Counts the rows that long operations on a database have handled. A wait for such an operation has a deadline
//! for its progress, and none for its total time.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::system::disk::volume;

pub(crate) const PATH: &str = "/v1/agent/progress";
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Work {
    rows: AtomicU64,
    peer_rows: AtomicU64,
    running: Mutex<BTreeMap<String, u64>>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Status {
    /// The rows that this server has handled since it started.
    pub(crate) rows: u64,
    /// The rows that other servers have handled while this one waited for them.
    pub(crate) peer_rows: u64,
    /// The rows so far of each running operation.
    running: BTreeMap<String, u64>,
}

impl Work {
    pub(crate) fn status(&self) -> Status {
        Status {
            rows: self.rows.load(Ordering::Relaxed),
            peer_rows: self.peer_rows.load(Ordering::Relaxed),
            running: self.running.lock().clone(),
        }
    }

    pub(crate) fn add_peer_rows(&self, rows: u64) {
        self.peer_rows.fetch_add(rows, Ordering::Relaxed);
    }

    pub(crate) fn begin<'a>(&'a self, name: &'static str, data_dir: &'a Path) -> Operation<'a> {
        let now = Instant::now();
        let free = volume::free(data_dir).unwrap_or(0);
        Operation { work: self, name, data_dir, free, rows: 0, checked_at: now, logged_at: now }
    }
}

pub(crate) struct Operation<'a> {
    work: &'a Work,
    name: &'static str,
    data_dir: &'a Path,
    /// The free disk space at its start.
    free: u64,
    rows: u64,
    checked_at: Instant,
    logged_at: Instant,
}

impl Operation<'_> {
    /// Counts a row. Fails before the operation fills the disk: even an open view makes a database grow.
    pub(crate) fn step(&mut self) -> io::Result<()> {
        self.rows += 1;
        self.work.rows.fetch_add(1, Ordering::Relaxed);
        let now = Instant::now();
        if now - self.checked_at < CHECK_INTERVAL {
            return Ok(());
        }
        self.checked_at = now;
        self.work.running.lock().insert(self.name.to_owned(), self.rows);
        if now - self.logged_at >= LOG_INTERVAL {
            self.logged_at = now;
            tracing::info!(rows = self.rows, "{} in progress", self.name);
        }
        volume::check_room_for_database(self.data_dir, self.free)
    }
}

impl Drop for Operation<'_> {
    fn drop(&mut self) {
        self.work.running.lock().remove(self.name);
    }
}

/// Waits for `work`, and returns `None` once `count` has not changed for `patience`.
pub(crate) async fn while_advancing<T, F: Future<Output = Option<u64>>>(
    patience: Duration,
    count: impl Fn() -> F,
    work: impl Future<Output = T>,
) -> Option<T> {
    let stalled = async {
        let mut last = None;
        loop {
            let change = async {
                loop {
                    tokio::time::sleep(POLL_INTERVAL).await;
                    if let Some(count) = count().await
                        && last.replace(count).is_some_and(|last| last != count)
                    {
                        return;
                    }
                }
            };
            if tokio::time::timeout(patience, change).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        result = work => Some(result),
        () = stalled => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn deadline_is_for_progress() {
        for (advances_for, expected) in [(3600, Some(())), (100, None)] {
            let started = tokio::time::Instant::now();
            let count = || async { Some(started.elapsed().as_secs().min(advances_for) / 5) };
            let work = tokio::time::sleep(Duration::from_secs(3600));
            assert_eq!(while_advancing(Duration::from_secs(10), count, work).await, expected);
        }
    }
}
