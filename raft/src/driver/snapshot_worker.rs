//! The thread that stores snapshots and checkpoints, while later entries are applied.
//!
//! It lives as long as the server. glibc gives each new thread another arena and retains what was freed there, so a thread
//! per snapshot would keep a writer's temporary copy of the state many times over.

use std::sync::Arc;
use std::time::Instant;

use raft_types::LogIndex;
use tokio::sync::mpsc;

use super::executor::{Jobs, Operation, catch_panic};
use super::queues::Report;
use crate::core::SnapshotMeta;
use crate::state_machine::SnapshotWriter;
use crate::state_machine::persistence::Persistence;
use crate::storage::{SnapshotStore, StorageError, remove_newest_while};
use crate::telemetry;

pub(super) enum SnapshotJob {
    Snapshot { meta: SnapshotMeta, writer: SnapshotWriter, started_at: Instant },
    Checkpoint { meta: SnapshotMeta, removed_before: LogIndex },
}

/// Dropping it ends the thread after its current job.
pub(super) struct SnapshotWorker(mpsc::Sender<SnapshotJob>);

impl SnapshotWorker {
    pub(super) fn start(
        store: Arc<dyn SnapshotStore>,
        persistence: Persistence,
        reports: mpsc::Sender<Report>,
        jobs: &Jobs,
    ) -> Result<Self, StorageError> {
        let (sender, mut queue) = mpsc::channel::<SnapshotJob>(1);
        let delays = jobs.clone();
        jobs.start("raft-snapshot", async move {
            loop {
                // A hung state machine never drops the sender, so the end of the actor ends this thread too.
                let job = tokio::select! {
                    biased;
                    job = queue.recv() => job,
                    () = reports.closed() => None,
                };
                let Some(job) = job else { break };
                delays.inject_delay(Operation::Store).await;
                let _ = reports.send(job.run(&*store, persistence)).await;
            }
        })?;
        Ok(Self(sender))
    }

    /// The actor waits for the report of one job before it asks for the next, so the queue is never full.
    pub(super) fn submit(&self, job: SnapshotJob) {
        let _ = self.0.try_send(job);
    }
}

impl SnapshotJob {
    fn run(self, store: &dyn SnapshotStore, persistence: Persistence) -> Report {
        match self {
            Self::Snapshot { meta, writer, started_at } => {
                let write = || {
                    let since = Instant::now();
                    let mut sink = store.create(&meta)?;
                    telemetry::record_elapsed(telemetry::SNAPSHOT_CREATE, since);
                    let since = Instant::now();
                    writer(&mut *sink).map_err(|error| StorageError::io("write", "the snapshot", error))?;
                    let stored = sink.finish()?;
                    persistence.mark_applied(store, stored.last);
                    telemetry::record_elapsed(telemetry::SNAPSHOT_PERSIST, since);
                    telemetry::record_elapsed(telemetry::SNAPSHOT_TAKE, started_at);
                    Ok(stored)
                };
                Report::SnapshotTaken { result: catch_panic("write", "the snapshot", write).flatten() }
            }
            Self::Checkpoint { meta, removed_before } => {
                let write = || {
                    let stored = store.store_checkpoint(&meta)?;
                    if stored
                        && let Err(error) = remove_newest_while(store, |last| last.index < removed_before)
                    {
                        tracing::warn!(%error, "could not remove an old snapshot");
                    }
                    Ok(stored)
                };
                let stored = catch_panic("write", "the checkpoint", write).flatten();
                Report::CheckpointStored { meta, removed_before, stored }
            }
        }
    }
}
