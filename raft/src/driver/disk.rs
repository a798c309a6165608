//! The disk thread: writes batches, with one sync each. On a full disk a batch waits for space; the core
//! treats that as a stalled disk and gives up leadership until it ends.
//!
//! A store that never blocks needs no thread: the actor writes to it directly.

use std::time::Duration;

use tokio::sync::mpsc;
use tracing::{info, warn};

use super::executor::{Jobs, Operation, catch_panic, catch_panic_async};
use super::queues::Report;
use crate::core::{Write, WriteId};
use crate::storage::{LogStore, StorageError};
use crate::telemetry;

/// The retry interval on a full disk.
const FULL_PAUSE: Duration = Duration::from_millis(250);

/// Writes one batch at a time. The thread exits when this is dropped.
pub(super) enum Disk {
    /// While the thread syncs one batch, the actor gathers the next: that is the group commit.
    Thread(mpsc::Sender<Vec<Write>>),
    Here(Box<dyn LogStore>),
}

impl Disk {
    pub(super) fn start(
        mut store: Box<dyn LogStore>,
        reports: mpsc::Sender<Report>,
        jobs: &Jobs,
    ) -> Result<Self, StorageError> {
        // A test may inject a write delay.
        if store.never_waits() && !jobs.are_tasks() {
            return Ok(Self::Here(store));
        }
        let (batches, mut receiver) = mpsc::channel::<Vec<Write>>(1);
        let pace = jobs.clone();
        jobs.start("raft-disk", async move {
            while let Some(batch) = receiver.recv().await {
                let through = last_of(&batch);
                pace.pause(Operation::Write).await;
                let since = std::time::Instant::now();
                let mut full = false;
                let result = loop {
                    let written = async { store.write(&batch) };
                    let result = catch_panic_async("write to", "the log", written).await.flatten();
                    match &result {
                        Err(error) if store.may_try_again() && !receiver.is_closed() => {
                            if !std::mem::replace(&mut full, true) {
                                warn!(%error, "the disk is full: retrying the write until space is available");
                            }
                            pace.wait(FULL_PAUSE).await;
                        }
                        _ => break result,
                    }
                };
                if full && result.is_ok() {
                    info!("disk space is available again");
                }
                telemetry::took(telemetry::DISPATCH_LOG, since);
                pace.pause(Operation::Written).await;
                let failed = result.is_err();
                if reports.send(written(through, result)).await.is_err() || failed {
                    break;
                }
            }
        })?;
        Ok(Self::Thread(batches))
    }

    /// Writes a batch, or passes it to the thread, which reports later. The actor sends the next only after
    /// that report, so the channel is never full.
    pub(super) fn submit(&mut self, batch: Vec<Write>) -> Option<Report> {
        match self {
            Self::Thread(batches) => {
                let _ = batches.try_send(batch);
                None
            }
            Self::Here(store) => {
                let through = last_of(&batch);
                let since = std::time::Instant::now();
                let result = catch_panic("write to", "the log", || store.take(batch)).flatten();
                telemetry::took(telemetry::DISPATCH_LOG, since);
                Some(written(through, result))
            }
        }
    }
}

/// Records the batch size and returns the id of its last write.
fn last_of(batch: &[Write]) -> WriteId {
    let entries = batch.iter().map(|write| write.entries.len()).sum();
    telemetry::batch_size(telemetry::DISPATCH_BATCH, entries);
    batch.last().map(|write| write.id).unwrap_or_default()
}

fn written(through: WriteId, result: Result<(), StorageError>) -> Report {
    match result {
        Ok(()) => Report::Persisted { through },
        Err(error) => Report::StorageFailed { error },
    }
}
