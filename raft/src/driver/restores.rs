//! Restores an external snapshot, such as a backup, into the whole cluster.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use raft_types::{EntryId, LogIndex, Term};
use tracing::{info, warn};

use super::executor::{Operation, catch_panic_async};
use super::handle::Raft;
use super::queues::{Command, DiscardedFrom, Report, RestoreOutcome};
use super::requests::restore::ExternalSnapshot;
use super::requests::waiters::Waiter;
use super::state::Actor;
use super::state::snapshots::PendingRestore;
use crate::core::{Input, RequestId, Role, SnapshotMeta};
use crate::error::RestoreError;
use crate::state_machine::SnapshotHeader;
use crate::storage::{SnapshotStore, StorageError};
use crate::telemetry;

const CHUNK_BYTES: usize = 64 << 10;
/// The highest index accepted, so that the log can continue after it.
const INDEX_MAX: LogIndex = LogIndex(1 << 62);

/// # Restore a backup
impl Raft {
    /// Replaces the state of the whole cluster with an external snapshot, such as a backup. Only on the
    /// leader.
    ///
    /// `meta` comes from [`Raft::open_snapshot`], in this cluster or another. Only its size is checked and
    /// only its index is used: the snapshot gets the current term and an index above both that index and the
    /// log, so indexes never decrease. The membership and any [`SnapshotHeader`] are unchanged. Followers receive the
    /// state as a snapshot. Resolves with the snapshot's new id once a later entry is committed. Proposals are refused
    /// while it is stored, and pending ones fail with
    /// [`ProposeError::AbortedByRestore`](crate::ProposeError::AbortedByRestore).
    ///
    /// Meant for disaster recovery: if the leader fails before a quorum has the snapshot, its state may
    /// differ from the others'. It then acknowledges nothing until it has installed the next leader's state,
    /// which is automatic. An application that reads the state machine some time after its read was confirmed
    /// may see the restored state before a quorum has it.
    ///
    /// # Errors
    /// See [`RestoreError`]. Dropping the future while the state is being stored cancels the restore;
    /// afterwards it does not undo the call.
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

    /// Stores the state in the background, under the id that the core assigned.
    pub(super) fn store_restore(&mut self, meta: SnapshotMeta, external: ExternalSnapshot) {
        info!(last = %meta.last, bytes = external.meta.size, "restoring an external snapshot");
        let ExternalSnapshot { meta: source_meta, state, reply } = external;
        let last = meta.last;
        let size = source_meta.size;
        let request = self.add_waiter(Waiter::Restore(reply));
        // The storing job sets this flag to make the snapshot durable, and the actor to cancel it. The first one wins.
        let decided = Arc::new(AtomicBool::new(false));
        self.pending_restore =
            Some(PendingRestore { request, last, decided, waiting: Some((meta, size, state)) });
        self.store_restore_if_ready();
    }

    pub(super) fn advance_restore(&mut self) {
        self.cancel_abandoned_restore();
        self.store_restore_if_ready();
    }

    /// A header must include every command that is acknowledged before the restore, so it waits until the log is
    /// applied. The log does not grow meanwhile.
    fn store_restore_if_ready(&mut self) {
        let Some(pending) = &mut self.pending_restore else { return };
        let header = self.snapshot_header.clone();
        let is_ready = header.is_none() || self.core.applied_index() >= self.core.last().index;
        let Some((meta, size, state)) = pending.waiting.take_if(|_| is_ready) else { return };
        let (request, last) = (pending.request, pending.last);
        let decided = Arc::clone(&pending.decided);
        let snapshots = Arc::clone(&self.snapshots);
        let reports = self.report_sender.clone();
        let jobs = self.jobs.clone();
        self.jobs.run(async move {
            jobs.inject_delay(Operation::Store).await;
            let since = Instant::now();
            let store_future = async { store(&*snapshots, &meta, size, state, header.as_deref(), &decided) };
            let stored = match catch_panic_async("store", "an external snapshot", store_future).await {
                Ok(Ok(stored)) => stored,
                Ok(Err(error)) => RestoreOutcome::Failed(error),
                Err(panic) => RestoreOutcome::Failed(panic.into()),
            };
            telemetry::record_elapsed(telemetry::USER_RESTORE, since);
            let _ = reports.send(Report::RestoreStored { request, last, stored }).await;
        });
    }

    pub(super) fn on_restore_stored(&mut self, request: RequestId, last: EntryId, stored: RestoreOutcome) {
        if self.pending_restore.take_if(|storing| storing.request == request).is_none() {
            // It was cancelled and never becomes durable. A snapshot with the same id belongs to the next
            // attempt.
            return;
        }
        let failure = match stored {
            RestoreOutcome::Cancelled => return,
            RestoreOutcome::Durable(meta) => {
                if self.leads_in(last.term) {
                    self.step(Input::RestoreStored { request, last, size: Some(meta.size) });
                }
                if self.snapshot_index() >= last.index {
                    return;
                }
                None
            }
            RestoreOutcome::Failed(error) => {
                warn!(%error, "failed to restore the snapshot");
                Some(error)
            }
        };
        // The next start would use it as the newest snapshot. The caller gets the error only after it is
        // removed.
        self.discard(last, DiscardedFrom::Restore(request, failure));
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
        if !(is_awaited && self.leads_in(last.term)) && storing.cancel() {
            self.pending_restore = None;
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

fn store(
    snapshots: &dyn SnapshotStore,
    meta: &SnapshotMeta,
    size: u64,
    mut state: Box<dyn Read + Send>,
    header: Option<&dyn SnapshotHeader>,
    decided: &AtomicBool,
) -> Result<RestoreOutcome, RestoreError> {
    let mut sink = snapshots.create(meta)?;
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut read = 0;
    if let Some(header) = header {
        let mut counted = state.by_ref().take(size);
        let replaced = header.replace(&mut counted).map_err(RestoreError::State)?;
        read = size - counted.limit();
        sink.write_all(&replaced).map_err(RestoreError::Write)?;
    }
    loop {
        let count = match state.read(&mut chunk) {
            Ok(0) => break,
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(RestoreError::State(error)),
        };
        read += count as u64;
        if read > size {
            break;
        }
        sink.write_all(&chunk[..count]).map_err(RestoreError::Write)?;
    }
    if read != size {
        return Err(RestoreError::WrongSize { expected: size, read });
    }
    if decided.swap(true, Ordering::AcqRel) {
        return Ok(RestoreOutcome::Cancelled);
    }
    Ok(RestoreOutcome::Durable(sink.finish()?))
}
