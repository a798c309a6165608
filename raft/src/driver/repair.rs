//! Repairs a running server: rewrites its files from memory, and replaces a state that has diverged.
//!
//! The log stays intact throughout, so the server keeps voting and acknowledging entries.

use std::io::{self, Read};
use std::sync::Arc;

use raft_types::{EntryId, LogIndex};
use tokio::sync::oneshot;

use super::executor::catch_panic;
use super::handle::Raft;
use super::observe::observers::Observation;
use super::queues::{Command, Report};
use super::requests::repair::{Action, RepairCommand, RepairReply};
use super::state::Actor;
use super::state::repair::{NO_CHECKPOINTS, Rewrite, STALE_SNAPSHOT};
use crate::core::{Input, SnapshotMeta};
use crate::error::{ProposeError, RepairError, SnapshotError};
use crate::storage::{Recovered, SnapshotSink, SnapshotStore, StorageError};

/// A rebuild in progress, which replaces a diverged state with another server's snapshot. The server applies no entries
/// and takes no snapshots while it waits for an intact state. Dropping this value resumes both.
#[derive(Debug)]
pub struct Rebuild {
    raft: Raft,
    _pause: oneshot::Receiver<()>,
}

impl Rebuild {
    /// Replaces the state with another server's snapshot at `last`, which was taken after `Repairs::begin_rebuild`
    /// returned. It first waits until that entry is committed here, so use a timeout. It does not end a quarantine.
    ///
    /// If the snapshot's data is incomplete, reading `state` must return an error instead of an early end of file.
    ///
    /// # Errors
    /// See [`RepairError`]. A snapshot is refused unless it is newer than this server's own.
    pub async fn finish(self, last: EntryId, state: impl Read + Send + 'static) -> Result<(), RepairError> {
        let mut metrics = self.raft.metrics();
        let is_committed = metrics.wait_for(|metrics| metrics.commit_index >= last.index).await.is_ok();
        if !is_committed {
            return Err(RepairError::Stopped);
        }
        self.raft.repair(Action::Replace { last, state: Box::new(state) }).await
    }
}

impl Raft {
    pub(super) async fn repair(&self, action: Action) -> Result<(), RepairError> {
        let command = |reply| Command::Repair(Box::new(RepairCommand { action, reply }));
        self.request(command).await.unwrap_or(Err(RepairError::Stopped))
    }
}

/// The calls with which a node repairs its server, or recovers its cluster.
#[derive(Clone, Copy, Debug)]
pub struct Repairs<'a>(pub &'a Raft);

impl Repairs<'_> {
    /// Sets whether the local state is known to be wrong, until the process exits. A quarantined server serves no
    /// reads, accepts no commands and sends no snapshots. It still votes and may be elected, because it may be the
    /// only server with the latest entries; transfer its leadership then.
    pub async fn set_quarantined(self, quarantined: bool) {
        let _ = self.0.repair(Action::Quarantine(quarantined)).await;
    }

    /// Pauses the state machine, so that another server's snapshot can replace its state.
    ///
    /// # Errors
    /// [`RepairError::Busy`] while a snapshot is written or another rebuild runs.
    pub async fn begin_rebuild(self) -> Result<Rebuild, RepairError> {
        let (pause, receiver) = oneshot::channel();
        self.0.repair(Action::Pause(pause)).await.map(|()| Rebuild { raft: self.0.clone(), _pause: receiver })
    }

    /// Writes term, vote and log to new files from memory, which repairs damage to the old ones. Other writes wait. If
    /// part of the log is only on disk, a snapshot or a checkpoint replaces it first.
    ///
    /// # Errors
    /// See [`RepairError`] and [`LogStore::rewrite`](crate::storage::LogStore::rewrite).
    pub async fn rewrite_log(self) -> Result<(), RepairError> {
        self.0.repair(Action::RewriteLog).await
    }

    /// Stores a new checkpoint of a [durable state machine](crate::StateMachine), and deletes the log and the snapshots
    /// before it. This frees disk space, and repairs a damaged checkpoint.
    ///
    /// # Errors
    /// See [`RepairError`]. It is refused if this server needs snapshots; call [`Raft::snapshot`] then.
    pub async fn compact_to_checkpoint(self) -> Result<(), RepairError> {
        self.0.repair(Action::Checkpoint).await
    }

    /// Like [`Raft::snapshot`], even if nothing was applied since the newest snapshot. Use it if that one is damaged.
    ///
    /// # Errors
    /// See [`SnapshotError`].
    pub async fn retake_snapshot(self) -> Result<SnapshotMeta, SnapshotError> {
        self.0.repair(Action::InvalidateSnapshot).await.map_err(|_| SnapshotError::Stopped)?;
        match self.0.snapshot().await {
            // The server took one in between.
            Err(SnapshotError::NothingNew) => {
                let metrics = self.0.current_metrics();
                let last = EntryId { term: metrics.snapshot_term, index: metrics.snapshot_index };
                Ok(self.0.open_snapshot(last).await?.0)
            }
            taken => taken,
        }
    }
}

impl Actor {
    pub(super) fn on_repair(&mut self, RepairCommand { action, reply }: RepairCommand) {
        let result = match action {
            _ if self.core.storage_failed() => Err(RepairError::Stopped),
            Action::Quarantine(quarantined) => {
                self.repair.has_diverged = quarantined;
                self.update_quarantine();
                Ok(())
            }
            Action::Fence(call) => {
                call(&mut self.core);
                self.step(Input::Tick);
                return self.repair.fence_replies.push(reply);
            }
            Action::Pause(_) if self.repair.is_paused() || self.snapshot_tasks.is_taking => {
                Err(RepairError::Busy)
            }
            Action::Pause(pause) => {
                self.repair.pause = Some(pause);
                Ok(())
            }
            Action::Replace { last, state } => match self.check_replacement(last) {
                Ok(()) => return self.store_replacement(last, state, reply),
                refused => refused,
            },
            Action::InvalidateSnapshot => {
                self.snapshot_tasks.is_latest_unusable = self.core.snapshot().is_some();
                Ok(())
            }
            Action::Checkpoint if !self.uses_checkpoints() || self.feed.dispatched() == LogIndex::ZERO => {
                Err(NO_CHECKPOINTS)
            }
            Action::Checkpoint if self.snapshot_tasks.checkpoint_reply.is_some() => Err(RepairError::Busy),
            Action::Checkpoint => {
                self.snapshot_tasks.checkpoint_reply = Some(reply);
                return;
            }
            Action::RewriteLog if self.repair.is_rewriting() => Err(RepairError::Busy),
            Action::RewriteLog => {
                self.request_rewrite().reply = Some(reply);
                return;
            }
            Action::Recover(_) if self.repair.recovery.is_some() => Err(RepairError::Busy),
            Action::Recover(recovery) => {
                self.repair.recovery = Some(Box::new((recovery, reply)));
                return;
            }
        };
        let _ = reply.send(result);
    }

    pub(super) fn on_blocked(&mut self) {
        self.repair.is_blocked = true;
        self.feed.finish();
        self.feed.set_dispatched(self.feed.dispatched().min(self.core.applied_index()));
        self.pending.abandon_from(LogIndex::ZERO);
        self.snapshot_tasks.fail_stalled_requests();
        self.update_quarantine();
    }

    fn update_quarantine(&mut self) {
        if self.repair.is_quarantined() {
            self.lease.withdraw();
            self.reads.fail_through(self.core.last().index);
            self.snapshot_tasks.stop_sending();
        }
        self.publish_now();
    }

    pub(super) fn request_rewrite(&mut self) -> &mut Rewrite {
        self.core.pin_cache(true);
        self.repair.rewrite.get_or_insert_default()
    }

    pub(super) fn finish_rewrite(&mut self, result: Result<(), StorageError>) {
        self.core.pin_cache(false);
        let Some(Rewrite { reply, damage, .. }) = self.repair.rewrite.take() else { return };
        match (damage, &result) {
            (Some(damage), Ok(())) => self.observers.notify(Observation::LogRepaired { damage }),
            (Some(damage), Err(error)) => tracing::error!(%error, damage, "cannot repair the log"),
            (None, _) => {}
        }
        if let Some(reply) = reply {
            let _ = reply.send(result.map_err(RepairError::from));
        }
    }

    /// Submits a requested rewrite once no write is waiting and the whole log is in memory.
    pub(super) fn begin_rewrite(&mut self) {
        let Some(rewrite) = self.repair.rewrite.as_mut().filter(|rewrite| !rewrite.is_submitted) else {
            return;
        };
        let core = &self.core;
        let first = self.core.first_index();
        if self.disk.has_queued()
            || !self.effects.is_empty()
            || core.has_evicted()
            || first < core.first_cached_index()
        {
            return;
        }
        let state = Recovered {
            hard_state: core.hard_state().clone(),
            base: EntryId {
                term: core.term_at(first.previous()).unwrap_or_default(),
                index: first.previous(),
            },
            entries: core.entries(first, core.last().index, usize::MAX),
            commit: core.commit_index(),
        };
        rewrite.is_submitted = true;
        if let Some(report) = self.disk.submit_rewrite(state) {
            self.on_report(report);
        }
    }

    /// Checks that the snapshot that ends at `last` may replace the state now. It may not while the server stores a
    /// backup, or rolls back one that was never committed.
    fn check_replacement(&self, last: EntryId) -> Result<(), RepairError> {
        if self.snapshot_tasks.is_storing()
            || self.pending_restore.is_some()
            || self.core.is_abandoning_restore()
        {
            Err(RepairError::Busy)
        } else if self.repair.is_paused() {
            self.core.check_replacement(last, self.feed.dispatched()).map_err(RepairError::Refused)
        } else {
            Err(STALE_SNAPSHOT)
        }
    }

    fn store_replacement(&mut self, last: EntryId, mut state: Box<dyn Read + Send>, reply: RepairReply) {
        let meta = self.core.snapshot_meta(last.index);
        self.snapshot_tasks.is_taking = true;
        let (snapshots, reports) = (Arc::clone(&self.snapshots), self.report_sender.clone());
        self.jobs.run(async move {
            let result =
                catch_panic("store", "a snapshot", || receive(&*snapshots, &meta, &mut state)?.finish())
                    .flatten();
            let _ = reports.send(Report::ReplacementStored { result, reply }).await;
        });
    }

    pub(super) fn on_replacement_stored(
        &mut self,
        result: Result<SnapshotMeta, StorageError>,
        reply: RepairReply,
    ) {
        self.snapshot_tasks.is_taking = false;
        match result {
            Ok(meta) if self.core.check_replacement(meta.last, self.feed.dispatched()).is_ok() => {
                self.step(Input::SnapshotTaken { meta: meta.clone() });
                self.core.state_replaced(&meta);
                self.snapshot_tasks.failure = None;
                self.pending.fail_through(
                    meta.last.index,
                    &ProposeError::unknown("the state was replaced by a copy"),
                );
                self.snapshot_tasks.fail_superseded_requests();
                self.repair.restoring = Some((meta.last, reply));
                self.feed.queue_restore(meta);
            }
            Ok(_) => drop(reply.send(Err(STALE_SNAPSHOT))),
            Err(error) => drop(reply.send(Err(error.into()))),
        }
    }
}

/// Writes another server's snapshot, which takes effect once the sink is finished.
pub(super) fn receive(
    snapshots: &dyn SnapshotStore,
    meta: &SnapshotMeta,
    state: &mut dyn Read,
) -> Result<Box<dyn SnapshotSink>, StorageError> {
    let mut sink = snapshots.create(meta)?;
    io::copy(state, &mut sink).map_err(|error| StorageError::io("store", "a snapshot", error))?;
    Ok(sink)
}
