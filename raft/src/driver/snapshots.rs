//! Takes, sends and receives snapshots, and starts checkpoints.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft_types::{EntryId, LogIndex};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::apply::Work;
use super::executor::{Operation, catch_panic_async};
use super::observe::observers::Observation;
use super::queues::{DiscardedFrom, ReceivedSnapshot, Report};
use super::snapshot_schedule::CompactionKind;
use super::state::Actor;
use super::state::repair::NO_CHECKPOINTS;
use super::state::snapshots::{InboundTransfer, IncomingSnapshot, SnapshotReply, SnapshotWaiter};
use crate::core::{ExpectedPeer, Input, Peer, Request, Sequence, SnapshotMeta};
use crate::error::SnapshotError;
use crate::storage::{SnapshotStore, StorageError};
use crate::transport::{ResumeOffset, SnapshotState};

/// The delay before an automatic snapshot after a failed one, since retrying does not free a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(5);

impl Actor {
    /// Stores a snapshot in the background; the core sees the request once it is durable. One at a time: a
    /// newer leader's snapshot replaces an older leader's, and other senders must retry.
    pub(super) fn receive_snapshot(&mut self, mut incoming: IncomingSnapshot) {
        incoming.mark_cluster_id_unknown();
        let IncomingSnapshot { from, request, expected_peer, meta, .. } = &incoming;
        let term = request.term().unwrap_or_default();
        let stale = term < self.core.term() || !meta.is_valid_in(term);
        // A server that restored a user snapshot that was never committed rolls back to the leader's snapshot.
        let rolls_back = self.core.should_roll_back(meta.last);
        if rolls_back && self.snapshot_tasks.is_taking {
            // The local snapshot in progress belongs to the abandoned history, and would be stored after this
            // one.
            return;
        }
        let is_committed = meta.last.index <= self.core.commit_index() && !rolls_back;
        // In these cases the core can respond without the state. Storing nothing ensures that it is not
        // mistaken for the newest snapshot later.
        let is_accepted = self.core.accepts_peer(from, *expected_peer) && self.core.accepts_snapshot(meta);
        if stale || is_committed || !is_accepted || self.core.ignores_leader(&from.id, term) {
            let IncomingSnapshot { from, request, expected_peer, responder, .. } = incoming;
            self.on_request(from, request, expected_peer, responder);
            return;
        }
        if self.core.storage_failed() {
            return;
        }
        if let Some(receiving) = &self.snapshot_tasks.receiving {
            if term > receiving.term {
                receiving.cancel_token.cancel();
                self.snapshot_tasks.queued = Some(incoming);
            }
            return;
        }
        info!(leader = %from.id, last = %meta.last, bytes = meta.size, "receiving a snapshot");
        let cancel_token = CancellationToken::new();
        self.snapshot_tasks.receiving = Some(InboundTransfer { term, cancel_token: cancel_token.clone() });
        let snapshots = Arc::clone(&self.snapshots);
        let reports = self.report_sender.clone();
        let jobs = self.jobs.clone();
        self.jobs.run(async move {
            jobs.inject_delay(Operation::Store).await;
            let IncomingSnapshot { from, request, expected_peer, meta, state, resume, responder } = incoming;
            let store_future = store_snapshot(&*snapshots, &meta, state, resume);
            let result = tokio::select! {
                biased;
                () = cancel_token.cancelled() => {
                    let source = io::Error::new(io::ErrorKind::Interrupted, "the transfer was cancelled");
                    Err(StorageError::io("receive", "a snapshot", source))
                }
                stored = catch_panic_async("store", "a snapshot", store_future) => stored.flatten(),
            };
            let received =
                ReceivedSnapshot { from, request, expected_peer, last: meta.last, responder, result };
            let _ = reports.send(Report::SnapshotReceived(Box::new(received))).await;
        });
    }

    /// Passes a durable snapshot from the leader to the core. If the core rejects it because a new term has
    /// begun, it is removed: otherwise the next start would use it as the newest and drop entries
    /// acknowledged since.
    pub(super) fn on_snapshot_received(&mut self, received: ReceivedSnapshot) {
        let ReceivedSnapshot { from, request, expected_peer, last, responder, result } = received;
        match result {
            Ok(()) => {
                self.on_request(from, request, expected_peer, responder);
                if !self.matches_state(last) {
                    info!(%last, "discarding an outdated snapshot");
                    self.discard(last, DiscardedFrom::Received);
                    return;
                }
            }
            Err(error) => warn!(%error, leader = %from.id, "could not store the leader's snapshot"),
        }
        self.receive_next();
    }

    /// Starts receiving the queued snapshot, if any.
    pub(super) fn receive_next(&mut self) {
        self.snapshot_tasks.receiving = None;
        if let Some(next) = self.snapshot_tasks.queued.take() {
            self.receive_snapshot(next);
        }
    }

    /// Whether a snapshot matches this server's current or earlier committed state.
    fn matches_state(&self, last: EntryId) -> bool {
        let newest = self.core.snapshot().is_some_and(|meta| meta.last == last);
        newest || (last.index <= self.core.commit_index() && self.core.term_at(last.index) == Some(last.term))
    }

    /// Removes a snapshot that was stored and is not this server's state.
    pub(super) fn discard(&self, last: EntryId, origin: DiscardedFrom) {
        let snapshots = Arc::clone(&self.snapshots);
        let reports = self.report_sender.clone();
        self.jobs.run(async move {
            let remove_future = async { snapshots.remove(last) };
            let removed = catch_panic_async("remove", "a snapshot", remove_future).await.flatten();
            let _ = reports.send(Report::SnapshotDiscarded { last, origin, removed }).await;
        });
    }

    pub(super) fn send_snapshot(
        &self,
        to: &Peer,
        sequence: Sequence,
        request: &Request,
        expected_peer: ExpectedPeer,
    ) {
        let Request::InstallSnapshot { term, meta } = request else { return };
        info!(follower = %to.id, last = %meta.last, "sending a snapshot");
        let term = *term;
        let last = meta.last;
        let can_resume = self.core.resumes_snapshots(&to.id);
        let (snapshots, transport) = (Arc::clone(&self.snapshots), Arc::clone(&self.transport));
        let (to, reports, cancel_token) =
            (to.clone(), self.report_sender.clone(), self.snapshot_tasks.send_cancel_token.clone());
        self.jobs.run(async move {
            let send_future = async {
                let (meta, state) = snapshots.open(last)?;
                // Without a checksum the transfer cannot resume, and the whole snapshot is sent.
                let checksum = if can_resume { snapshots.checksum(last).unwrap_or_default() } else { None };
                let request = Request::InstallSnapshot { term, meta };
                let state = Box::new(CancellableReader { state, cancel_token });
                transport.send_snapshot(&to, sequence, request, expected_peer, state, checksum);
                Ok(())
            };
            if let Err(error) = catch_panic_async("send", "a snapshot", send_future).await.flatten() {
                let _ = reports.send(Report::SnapshotUnsendable { to: to.id, sequence, last, error }).await;
            }
        });
    }

    pub(super) fn on_snapshot_unsendable(&mut self, last: EntryId, error: &StorageError) {
        let is_unusable = matches!(error, StorageError::Corrupt { .. } | StorageError::NoSnapshot { .. });
        if is_unusable && self.core.snapshot().is_some_and(|meta| meta.last == last) {
            self.snapshot_tasks.is_latest_unusable = true;
        }
    }

    pub(super) fn snapshot_index(&self) -> LogIndex {
        self.core.snapshot().map_or(LogIndex::ZERO, |meta| meta.last.index)
    }

    /// Queues a user's request for a snapshot of everything that was passed to the state machine.
    pub(super) fn request_snapshot(&mut self, reply: SnapshotReply) {
        self.apply_now();
        if self.core.storage_failed() {
            let _ = reply.send(Err(SnapshotError::Stopped));
        } else if self.repair.is_blocked {
            let _ = reply.send(Err(SnapshotError::StateMachineBusy));
        } else if self.feed.dispatched() <= self.snapshot_index() && !self.snapshot_tasks.is_latest_unusable {
            let _ = reply.send(Err(SnapshotError::NothingNew));
        } else {
            self.snapshot_tasks.waiters.push(SnapshotWaiter { min_index: self.feed.dispatched(), reply });
        }
    }

    /// Starts a snapshot or a checkpoint, if that is due. Returns whether the state machine got work.
    pub(super) fn begin_compaction(&mut self) -> bool {
        let index = self.core.applied_index();
        let is_blocked =
            self.snapshot_tasks.is_taking || !self.repair.may_apply() || self.core.is_abandoning_restore();
        // The state machine must be idle at exactly the applied index.
        let due = if is_blocked || index != self.feed.dispatched() { None } else { self.compaction_due() };
        let Some(due) = due.filter(|_| self.core.term_at(index).is_some()) else { return false };
        let meta = self.core.snapshot_meta(index);
        let work = match due {
            CompactionKind::Snapshot => Work::Snapshot(meta),
            // A requested checkpoint replaces all snapshots, an automatic one only those that end before the log.
            CompactionKind::Checkpoint if self.snapshot_tasks.checkpoint_reply.is_some() => {
                Work::Checkpoint(meta, index)
            }
            CompactionKind::Checkpoint => Work::Checkpoint(meta, self.core.first_index().previous()),
        };
        self.snapshot_tasks.is_taking = true;
        self.snapshot_tasks.delay_next(self.now(), self.config.snapshot_interval);
        self.submit_work(work);
        true
    }

    /// Compacts the log to a stored checkpoint. The snapshots that end before `removed_before` have been removed.
    /// `stored` is `Ok(false)` if the store does not support checkpoints.
    pub(super) fn on_checkpoint_stored(
        &mut self,
        meta: SnapshotMeta,
        removed_before: LogIndex,
        stored: Result<bool, StorageError>,
    ) {
        let result = match stored {
            Ok(true) => Ok(()),
            Ok(false) => Err(NO_CHECKPOINTS),
            Err(error) => return self.on_snapshot_taken(Err(error)),
        };
        self.snapshot_tasks.is_taking = false;
        self.snapshot_tasks.failure = None;
        self.has_checkpoints = result.is_ok();
        let reply = self
            .snapshot_tasks
            .checkpoint_reply
            .take_if(|_| removed_before == meta.last.index || result.is_err());
        if result.is_ok() {
            self.core.compact_to_checkpoint(meta, removed_before);
            if reply.is_some() {
                self.core.compact_to_snapshot();
            }
            self.step(Input::Tick);
            self.publish_now();
        }
        if let Some(reply) = reply {
            let _ = reply.send(result);
        }
    }

    pub(super) fn on_snapshot_taken(&mut self, result: Result<SnapshotMeta, StorageError>) {
        self.snapshot_tasks.is_taking = false;
        self.snapshot_tasks.failure = result.as_ref().err().map(ToString::to_string);
        match result {
            Ok(meta) => {
                debug!(last = %meta.last, bytes = meta.size, "took a snapshot");
                self.snapshot_tasks.is_latest_unusable = false;
                self.step(Input::SnapshotTaken { meta: meta.clone() });
                self.publish_now();
                self.observers.notify(Observation::SnapshotTaken { last: meta.last });
                // It lacks entries applied while it was written; requests that need those wait for the next
                // snapshot.
                for waiter in
                    self.snapshot_tasks.waiters.extract_if(.., |waiter| waiter.min_index <= meta.last.index)
                {
                    let _ = waiter.reply.send(Ok(meta.clone()));
                }
            }
            Err(error) => {
                warn!(%error, "failed to take a snapshot");
                self.snapshot_tasks.retry_at = self.now() + RETRY_DELAY;
                self.publish_now();
                let failed =
                    || StorageError::io("store", "the snapshot", io::Error::other(error.to_string()));
                for waiter in self.snapshot_tasks.waiters.drain(..) {
                    let _ = waiter.reply.send(Err(failed().into()));
                }
                if let Some(reply) = self.snapshot_tasks.checkpoint_reply.take() {
                    let _ = reply.send(Err(failed().into()));
                }
                if self.repair.is_rewrite_waiting() && self.core.has_evicted() {
                    self.finish_rewrite(Err(failed()));
                }
            }
        }
    }
}

/// A reader of snapshot data that fails once the transfer is cancelled.
struct CancellableReader {
    state: SnapshotState,
    cancel_token: CancellationToken,
}

impl Read for CancellableReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.cancel_token.is_cancelled() {
            return Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "snapshot transfer cancelled by a restore or a leadership change",
            ));
        }
        self.state.read(buffer)
    }
}

async fn store_snapshot(
    snapshots: &dyn SnapshotStore,
    meta: &SnapshotMeta,
    mut state: mpsc::Receiver<io::Result<Bytes>>,
    resume: Option<ResumeOffset>,
) -> Result<(), StorageError> {
    let (mut sink, mut received) = match resume {
        Some(ResumeOffset { checksum, from: offset_sender }) => {
            let (sink, offset) = snapshots.resume(meta, checksum)?;
            if offset_sender.send(offset).is_err() {
                let error = io::Error::from(io::ErrorKind::ConnectionAborted);
                return Err(StorageError::io("receive", "a snapshot", error));
            }
            (sink, offset)
        }
        None => (snapshots.create(meta)?, 0),
    };
    while let Some(chunk) = state.recv().await {
        let chunk = chunk.map_err(|error| StorageError::io("receive", "a snapshot", error))?;
        received += chunk.len() as u64;
        sink.write_all(&chunk).map_err(|error| StorageError::io("write", "a snapshot", error))?;
    }
    if received != meta.size {
        let text = format!("received {received} of {} bytes", meta.size);
        let error = io::Error::new(io::ErrorKind::UnexpectedEof, text);
        return Err(StorageError::io("receive", "a snapshot", error));
    }
    sink.finish().map(drop)
}
