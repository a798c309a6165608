//! The disk thread: writes batches, with one sync each. On a full disk a batch waits for space; the core treats that as
//! a stalled disk, and gives up leadership until the stall ends.
//!
//! A store that never blocks needs no thread: the actor writes to it directly.
//!
//! Any other failure is fatal: the server stops participating until a restart rereads the disk. A retry would be unsafe,
//! because after a failed sync the kernel may drop the data and report success the next time. So a write that runs out of
//! space is rolled back and retried, but running out of space during a sync is fatal.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::mpsc;
use tracing::{info, warn};

use super::executor::{Jobs, Operation, catch_panic};
use super::queues::Report;
use crate::core::{Write, WriteId};
use crate::storage::{LogStore, Recovered, StorageError};
use crate::telemetry;

/// The retry interval on a full disk.
const DISK_FULL_RETRY: Duration = Duration::from_millis(250);

pub(super) type SharedLog = Arc<Mutex<Box<dyn LogStore>>>;

/// The lock is uncontended, because the store does one job at a time.
pub(super) fn lock(store: &SharedLog) -> MutexGuard<'_, Box<dyn LogStore>> {
    store.lock().unwrap_or_else(PoisonError::into_inner)
}

enum Job {
    Write(Vec<Write>),
    Rewrite(Box<Recovered>),
}

/// Writes one batch at a time. The thread exits when this is dropped.
pub(super) struct Disk {
    pub(super) store: SharedLog,
    thread: Option<mpsc::Sender<Job>>,
    /// While the thread syncs one batch, the next gathers here: that is the group commit.
    queued: Vec<Write>,
    is_busy: bool,
}

impl Disk {
    pub(super) fn start(
        store: Box<dyn LogStore>,
        reports: mpsc::Sender<Report>,
        jobs: &Jobs,
    ) -> Result<Self, StorageError> {
        // Write inline if the store never blocks, except in tests, which may inject a write delay.
        let is_inline = store.never_waits() && !jobs.run_as_test_tasks();
        let store = Arc::new(Mutex::new(store));
        let mut thread = None;
        if !is_inline {
            let (sender, receiver) = mpsc::channel(2);
            jobs.start("raft-disk", serve(Arc::clone(&store), receiver, reports, jobs.clone()))?;
            thread = Some(sender);
        }
        Ok(Self { store, thread, queued: Vec::new(), is_busy: false })
    }

    pub(super) fn push(&mut self, write: Write) {
        self.queued.push(write);
    }

    pub(super) const fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    pub(super) const fn is_idle(&self) -> bool {
        !self.is_busy && !self.has_queued()
    }

    pub(super) const fn batch_persisted(&mut self) {
        self.is_busy = false;
    }

    /// Writes the next batch if the last is persisted, or passes it to the thread, which reports later. At most one
    /// batch and one rewrite are outstanding, so the channel is never full.
    pub(super) fn submit(&mut self) -> Option<Report> {
        if self.is_busy || !self.has_queued() {
            return None;
        }
        self.is_busy = true;
        let batch = std::mem::take(&mut self.queued);
        if let Some(thread) = &self.thread {
            let _ = thread.try_send(Job::Write(batch));
            return None;
        }
        let through = record_batch(&batch);
        let since = std::time::Instant::now();
        let result = catch_panic("write to", "the log", || lock(&self.store).take(batch)).flatten();
        telemetry::record_elapsed(telemetry::DISPATCH_LOG, since);
        Some(write_report(through, result))
    }

    /// Like [`Disk::submit`], but rewrites the log files from `state`, which must include all submitted batches.
    pub(super) fn submit_rewrite(&self, state: Recovered) -> Option<Report> {
        let Some(thread) = &self.thread else { return Some(rewrite(&self.store, &state)) };
        let _ = thread.try_send(Job::Rewrite(Box::new(state)));
        None
    }
}

/// The loop of the disk thread.
async fn serve(store: SharedLog, mut queue: mpsc::Receiver<Job>, reports: mpsc::Sender<Report>, jobs: Jobs) {
    while let Some(job) = queue.recv().await {
        let report = match job {
            Job::Write(batch) => write(&store, &batch, &queue, &jobs).await,
            Job::Rewrite(state) => rewrite(&store, &state),
        };
        let failed = matches!(report, Report::StorageFailed { .. });
        if reports.send(report).await.is_err() || failed {
            break;
        }
    }
}

async fn write(store: &SharedLog, batch: &[Write], queue: &mpsc::Receiver<Job>, jobs: &Jobs) -> Report {
    let through = record_batch(batch);
    jobs.inject_delay(Operation::Write).await;
    let since = std::time::Instant::now();
    let mut was_full = false;
    let result = loop {
        let result = catch_panic("write to", "the log", || lock(store).write(batch)).flatten();
        let may_try_again = result.is_err() && lock(store).may_try_again() && !queue.is_closed();
        let Some(error) = result.as_ref().err().filter(|_| may_try_again) else { break result };
        if !std::mem::replace(&mut was_full, true) {
            warn!(%error, "the disk is full: retrying the write until space is available");
        }
        jobs.sleep(DISK_FULL_RETRY).await;
    };
    if was_full && result.is_ok() {
        info!("disk space is available again");
    }
    telemetry::record_elapsed(telemetry::DISPATCH_LOG, since);
    jobs.inject_delay(Operation::Written).await;
    write_report(through, result)
}

fn rewrite(store: &SharedLog, state: &Recovered) -> Report {
    match catch_panic("rewrite", "the log", || lock(store).rewrite(state)) {
        Ok(result) => Report::LogRewritten { result },
        Err(error) => Report::StorageFailed { error },
    }
}

/// Records the batch size and returns the id of its last write.
fn record_batch(batch: &[Write]) -> WriteId {
    let entries = batch.iter().map(|write| write.entries.len()).sum();
    telemetry::record_batch_size(telemetry::DISPATCH_BATCH, entries);
    batch.last().map(|write| write.id).unwrap_or_default()
}

fn write_report(through: WriteId, result: Result<(), StorageError>) -> Report {
    match result {
        Ok(()) => Report::Persisted { through },
        Err(error) => Report::StorageFailed { error },
    }
}
