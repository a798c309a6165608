//! The disk: carries out batches of writes, each with one sync, on a thread of its own. A batch for which
//! there is no room waits for some: the core takes that for a disk that hangs, and gives up leadership until
//! it is over.
//!
//! A store that never waits needs no thread: the actor writes by itself.

use std::time::Duration;

use tokio::sync::mpsc;
use tracing::{info, warn};

use super::executor::{Jobs, Operation, caught, unless_it_panics};
use super::queues::Report;
use crate::core::{Write, WriteId};
use crate::storage::{LogStore, StorageError};
use crate::telemetry;

/// How often a full disk is tried.
const FULL_PAUSE: Duration = Duration::from_millis(250);

/// Takes one batch at a time, and ends with this handle.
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
        // A test may want to have a write take its time.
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
                    let result = unless_it_panics("write to", "the log", written).await.flatten();
                    match &result {
                        Err(error) if store.may_try_again() && !receiver.is_closed() => {
                            if !std::mem::replace(&mut full, true) {
                                warn!(%error, "the disk is full: this server goes on once there is room");
                            }
                            pace.wait(FULL_PAUSE).await;
                        }
                        _ => break result,
                    }
                };
                if full && result.is_ok() {
                    info!("there is room on the disk again");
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

    /// Carries out a batch, or hands it to the thread, which reports it later. The actor sends the next only
    /// after the report on this one, so there is always room.
    pub(super) fn submit(&mut self, batch: Vec<Write>) -> Option<Report> {
        match self {
            Self::Thread(batches) => {
                let _ = batches.try_send(batch);
                None
            }
            Self::Here(store) => {
                let through = last_of(&batch);
                let since = std::time::Instant::now();
                let result = caught("write to", "the log", || store.take(batch)).flatten();
                telemetry::took(telemetry::DISPATCH_LOG, since);
                Some(written(through, result))
            }
        }
    }
}

/// The last write of a batch, which says how large it is.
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
