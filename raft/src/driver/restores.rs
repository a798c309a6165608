//! Restores an external snapshot, such as a backup, into the whole cluster.

use std::io::Read;
use std::sync::Arc;
use std::time::Instant;

use raft_types::{EntryId, LogIndex, Term, Time};
use tokio::sync::oneshot::{self, error::TryRecvError};
use tracing::{info, warn};

use super::apply::Work;
use super::executor::{Operation, catch_panic};
use super::handle::Raft;
use super::queues::{Command, DiscardedFrom, Report};
use super::requests::restore::ExternalSnapshot;
use super::requests::waiters::Waiter;
use super::staged_restore::{self, Decision, Loaded, Staged};
use super::state::Actor;
use super::state::restore::{Contents, FailedRestore, PendingRestore, Stage};
use crate::core::{Input, RequestId, Role, SnapshotMeta};
use crate::error::{RestoreError, SnapshotError};
use crate::storage::StorageError;
use crate::telemetry;

/// The highest index accepted, so that the log can continue after it.
const INDEX_MAX: LogIndex = LogIndex(1 << 62);

/// # Restore a backup
impl Raft {
    /// Replaces the state of the whole cluster with an external snapshot, such as a backup. Only on the
    /// leader.
    ///
    /// `meta` comes from [`Raft::open_snapshot`], in this cluster or another. Its size is checked. The snapshot gets the
    /// current term and an index above both that of `meta` and the log, so indexes never decrease. The membership and any
    /// [`SnapshotHeader`](crate::SnapshotHeader) are unchanged.
    ///
    /// The leader writes the state to its disk, takes a snapshot of its present one, and has its state machine load the new
    /// one. If that fails, or leadership is lost, or the process crashes, it returns to that snapshot, and the log is unchanged.
    /// Otherwise the followers receive the state as a snapshot, and the call resolves with its new id once a later entry is
    /// committed. Proposals are refused meanwhile. Reads on the leader wait from one heartbeat interval before the load on, so
    /// a caller has that long to finish a read that was confirmed before.
    ///
    /// If the leader fails before a quorum has the snapshot, its state may differ from the others'. It then serves no read
    /// until it has installed the next leader's state, which is automatic.
    ///
    /// # Errors
    /// See [`RestoreError`]. Dropping the future before the state is loaded cancels the restore; afterwards it does not undo
    /// the call.
    pub async fn restore(
        &self,
        meta: SnapshotMeta,
        state: impl Read + Send + 'static,
    ) -> Result<EntryId, RestoreError> {
        if meta.last.index > INDEX_MAX {
            return Err(RestoreError::Invalid);
        }
        let command =
            |reply| Command::Restore(Box::new(ExternalSnapshot { meta, state: Box::new(state), reply }));
        match self.request(command).await {
            Ok(done) => done,
            Err(no_reply) => Err(no_reply.into_error(RestoreError::Stopped, RestoreError::OutcomeUnknown)),
        }
    }
}

impl Actor {
    pub(super) fn begin_restore(&mut self, external: Box<ExternalSnapshot>) {
        metrics::counter!(telemetry::RESTORE).increment(1);
        // The snapshot gets an index above the one that it had in its source cluster.
        let above = external.meta.last.index;
        let request = self.add_waiter(Waiter::BeginRestore(external));
        self.step(Input::BeginRestore { request, above });
    }

    /// Continues under the id that the core has assigned.
    pub(super) fn store_restore(&mut self, meta: SnapshotMeta, external: ExternalSnapshot) {
        info!(last = %meta.last, bytes = external.meta.size, "restoring an external snapshot");
        let ExternalSnapshot { meta: source, state, reply } = external;
        let (request, last) = (self.add_waiter(Waiter::Restore(reply)), meta.last);
        let stage = Stage::Applying(SnapshotMeta { annex: source.annex, ..meta }, source.size, state);
        self.pending_restore = Some(PendingRestore { request, last, decision: Decision::default(), stage });
        self.advance_stage();
    }

    pub(super) fn advance_restore(&mut self) {
        self.cancel_abandoned_restore();
        self.advance_stage();
    }

    /// When [`Actor::advance_restore`] has work, other than after a report.
    pub(super) fn restore_wake(&self) -> Time {
        match &self.pending_restore {
            Some(PendingRestore { stage: Stage::Draining(_, until), .. }) if *until > self.now() => *until,
            _ => Time::NEVER,
        }
    }

    /// Whether the state machine has, or is about to get, a state that no read may see.
    pub(super) const fn holds_reads_back(&self) -> bool {
        !matches!(self.contents, Contents::Replicated)
            || matches!(self.pending_restore, Some(PendingRestore { stage: Stage::Draining(..), .. }))
    }

    fn advance_stage(&mut self) {
        let Some(mut pending) = self.pending_restore.take() else { return };
        let is_idle = !self.feed.is_busy() && !self.feed.has_restore();
        pending.stage = match pending.stage {
            Stage::Applying(..) if self.repair.is_blocked => {
                let error = RestoreError::NotSaved(SnapshotError::StateMachineBusy);
                return self.fail_restore(pending.request, pending.last, error);
            }
            // The header and the saved state must include every acknowledged command. The log does not grow meanwhile.
            Stage::Applying(meta, size, state)
                if is_idle && self.core.applied_index() >= self.core.last().index =>
            {
                self.stage_backup(pending.request, meta, (size, state), pending.decision.clone());
                Stage::Job
            }
            Stage::Saving(staged, mut saved) => match saved.try_recv() {
                Err(TryRecvError::Empty) => Stage::Saving(staged, saved),
                Ok(Ok(_) | Err(SnapshotError::NothingNew)) => {
                    Stage::Draining(staged, self.now() + self.config.heartbeat_interval)
                }
                failed => {
                    let error = failed.ok().and_then(Result::err).unwrap_or(SnapshotError::Stopped);
                    self.drop_in_background(staged);
                    return self.fail_restore(pending.request, pending.last, RestoreError::NotSaved(error));
                }
            },
            Stage::Draining(staged, until)
                if self.now() >= until && is_idle && !self.snapshot_tasks.is_taking =>
            {
                let previous = self.core.snapshot().map(|meta| meta.last).unwrap_or_default();
                let (request, last, decision) = (pending.request, pending.last, pending.decision.clone());
                self.contents = Contents::Loading;
                self.submit_work(Work::Load { staged, previous, request, last, decision });
                Stage::Job
            }
            waiting => waiting,
        };
        self.pending_restore = Some(pending);
    }

    fn stage_backup(
        &self,
        request: RequestId,
        meta: SnapshotMeta,
        state: (u64, Box<dyn Read + Send>),
        decision: Decision,
    ) {
        let (snapshots, header) = (Arc::clone(&self.snapshots), self.snapshot_header.clone());
        let (reports, jobs) = (self.report_sender.clone(), self.jobs.clone());
        self.jobs.run(async move {
            jobs.inject_delay(Operation::Store).await;
            let since = Instant::now();
            let stage = || staged_restore::stage(&*snapshots, &meta, state, header.as_deref(), &decision);
            let staged =
                catch_panic("store", "an external snapshot", stage).unwrap_or_else(|panic| Err(panic.into()));
            telemetry::record_elapsed(telemetry::USER_RESTORE, since);
            let _ = reports.send(Report::RestoreStaged { request, staged }).await;
        });
    }

    /// Deleting a large file blocks.
    fn drop_in_background(&self, staged: Staged) {
        self.jobs.run(async move { drop(staged) });
    }

    pub(super) fn on_restore_staged(&mut self, request: RequestId, staged: Result<Staged, RestoreError>) {
        match (self.pending_restore.take_if(|pending| pending.request == request), staged) {
            (Some(pending), Ok(staged)) => {
                let (reply, saved) = oneshot::channel();
                self.request_snapshot(reply);
                self.pending_restore =
                    Some(PendingRestore { stage: Stage::Saving(staged, saved), ..pending });
            }
            (Some(pending), Err(error)) => self.fail_restore(request, pending.last, error),
            (None, Ok(cancelled)) => self.drop_in_background(cancelled),
            (None, Err(_)) => {}
        }
    }

    pub(super) fn on_restore_loaded(&mut self, request: RequestId, last: EntryId, loaded: Loaded) {
        self.feed.finish();
        // A cancelled restore never becomes durable. A snapshot with the same id belongs to the next attempt.
        let is_pending = self.pending_restore.take_if(|pending| pending.request == request).is_some();
        let error = match loaded {
            Loaded::NotBegun(error) => {
                self.contents = Contents::Replicated;
                self.serve_reads();
                if is_pending {
                    // The next attempt takes another snapshot.
                    self.snapshot_tasks.is_latest_unusable = true;
                    self.fail_restore(request, last, error);
                }
                return;
            }
            Loaded::Durable(meta) => {
                if self.leads_in(last.term) {
                    self.step(Input::RestoreStored { request, last, size: Some(meta.size) });
                }
                if self.core.snapshot().is_some_and(|installed| installed.last == last) {
                    self.contents = Contents::Loaded(last);
                    return self.drain_effects();
                }
                // The next start would use it as the newest snapshot, so it goes at once.
                self.discard(last, DiscardedFrom::Restore(request, None));
                None
            }
            Loaded::Failed(error) => Some(error),
        };
        warn!("the backup was not restored; returning to the previous state");
        let failed = error.filter(|_| is_pending).map(|error| FailedRestore { request, last, error });
        self.contents = Contents::Destroyed(failed);
        self.drain_effects();
        // A later leader's snapshot may be queued already.
        if let Some(previous) = self.core.snapshot().filter(|_| !self.feed.has_restore()) {
            self.feed.queue_restore(previous.clone());
        }
    }

    /// Called once a snapshot has replaced the state, or when none ever will.
    pub(super) fn end_load(&mut self) {
        if let Contents::Destroyed(Some(failed)) = std::mem::take(&mut self.contents) {
            self.fail_restore(failed.request, failed.last, failed.error);
        }
    }

    /// The caller gets the error only after any snapshot with this id is removed.
    fn fail_restore(&mut self, request: RequestId, last: EntryId, error: RestoreError) {
        warn!(%error, "failed to restore the snapshot");
        self.discard(last, DiscardedFrom::Restore(request, Some(error)));
        self.serve_reads();
    }

    fn leads_in(&self, term: Term) -> bool {
        self.core.role() == Role::Leader && self.core.term() == term
    }

    /// Cancels the restore if leadership was lost, or if the caller is gone and the state may never arrive,
    /// so that proposals or the next leader need not wait. Does nothing if the snapshot is about to be
    /// durable, since the result follows shortly.
    fn cancel_abandoned_restore(&mut self) {
        let Some(storing) = &self.pending_restore else { return };
        let (request, last) = (storing.request, storing.last);
        let is_awaited =
            matches!(self.waiters.get(&request), Some(Waiter::Restore(reply)) if !reply.is_closed());
        if !(is_awaited && self.leads_in(last.term)) && storing.decision.take() {
            if let Some(Stage::Saving(staged, _) | Stage::Draining(staged, _)) =
                self.pending_restore.take().map(|it| it.stage)
            {
                self.drop_in_background(staged);
            }
            self.serve_reads();
            self.step(Input::RestoreStored { request, last, size: None });
        }
    }

    /// Handles the removal of a discarded snapshot, which came from a leader (`Received`) or from a failed restore.
    /// Only after it is removed may the core acknowledge entries again, and the caller learn that nothing was changed.
    pub(super) fn on_discarded(
        &mut self,
        last: EntryId,
        origin: DiscardedFrom,
        removed: &Result<(), StorageError>,
    ) {
        if let Err(error) = removed {
            warn!(%last, "failed to remove a discarded snapshot");
            self.on_storage_failed(error);
        }
        match origin {
            DiscardedFrom::Received => self.receive_next(),
            DiscardedFrom::Restore(request, failure) => {
                let failure = if removed.is_ok() { failure } else { Some(RestoreError::OutcomeUnknown) };
                if let Some(error) = failure
                    && let Some(Waiter::Restore(reply)) = self.waiters.remove(&request)
                {
                    let _ = reply.send(Err(error));
                }
                if removed.is_ok() {
                    self.step(Input::RestoreStored { request, last, size: None });
                }
            }
        }
    }
}
