//! [Recovery from quorum loss](crate::recovery) on a running server.
//!
//! The actor stops serving, changes the stores as an offline recovery would, and continues with a new core. Storing the
//! snapshot is the commit point: a server that crashes before it restarts in the old cluster, and one that crashes
//! after it restarts in the new cluster.

use std::io::Read;
use std::sync::Arc;

use raft_types::{Configuration, EntryId, Incarnation, LogIndex};
use rand::RngExt;
use tokio::sync::oneshot;
use tracing::warn;

use super::disk::{self, SharedLog};
use super::executor::Jobs;
use super::handle::Raft;
use super::repair;
use super::requests::repair::{Action, Recovery, RepairReply, Source};
use super::state::{Actor, Membership};
use crate::core::{HardState, Persisted, Refusal, SnapshotMeta, Write};
use crate::error::{RepairError, SnapshotError, format_cluster_id};
use crate::recovery;
use crate::state_machine::StateMachine;
use crate::state_machine::persistence::RestoreFailure;
use crate::storage::StorageError;

/// Blocking work that returns the snapshot to continue from.
type Work = Box<dyn FnOnce(&mut dyn StateMachine) -> Result<SnapshotMeta, StorageError> + Send>;

impl Raft {
    /// Forces a configuration on this running server after a quorum was lost permanently, as
    /// [`recover_cluster`](crate::recovery::recover_cluster) does on a stopped one. The other members must then call
    /// [`Raft::join_recovered`].
    ///
    /// It is refused if the server has a leader, or its log no longer ends at the entry `expected`.
    ///
    /// # Errors
    /// See [`RepairError`]. Dropping the future does not undo the call.
    pub async fn recover(&self, expected: EntryId, configuration: Configuration) -> Result<(), RepairError> {
        // A state machine on disk may have only a checkpoint and no current snapshot. The recovery changes that
        // database before it is durable itself, so a crash needs a snapshot to fall back to.
        if self.current_metrics().checkpoint_index > LogIndex::ZERO
            && let Err(SnapshotError::Storage(error)) = self.snapshot().await
        {
            return Err(error.into());
        }
        self.repair(Action::Recover(Recovery {
            expected,
            source: Source::OwnLog(configuration.for_bootstrap()),
        }))
        .await
    }

    /// Discards this server's log and state, and continues from a snapshot of the cluster that another survivor has
    /// [recovered](Raft::recover). `state` must fail instead of ending early.
    ///
    /// An initial voter (one that votes in the recovered configuration) votes at once. Pass `is_initial_voter` only
    /// right after that recovery, when this server cannot have taken part in the new cluster yet. Any other server
    /// starts a new incarnation, and cannot vote until a leader promotes it.
    ///
    /// # Errors
    /// As [`Raft::recover`].
    pub async fn join_recovered(
        &self,
        expected: EntryId,
        meta: SnapshotMeta,
        state: impl Read + Send + 'static,
        is_initial_voter: bool,
    ) -> Result<(), RepairError> {
        let source = Source::Snapshot { meta, state: Box::new(state), is_initial_voter };
        self.repair(Action::Recover(Recovery { expected, source })).await
    }
}

impl Actor {
    pub(super) async fn recover(&mut self, (recovery, reply): (Recovery, RepairReply)) {
        let result = self.try_recover(recovery).await;
        self.perform_effects();
        self.publish_now();
        let _ = reply.send(result);
    }

    async fn try_recover(&mut self, recovery: Recovery) -> Result<(), RepairError> {
        self.check_recovery(&recovery)?;
        let incarnation = match recovery.source {
            // The two ends of the range are reserved.
            Source::Snapshot { is_initial_voter: false, .. } => {
                Incarnation(rand::rng().random_range(1..Incarnation::PENDING.0))
            }
            _ => Incarnation::BOOTSTRAP,
        };
        let work = self.prepare_recovery(recovery.source).await?;
        // After a failure from here on, the state machine may be ahead of the log.
        Ok(self.run_recovery(work, incarnation).await.inspect_err(|error| self.on_storage_failed(error))?)
    }

    fn check_recovery(&self, Recovery { expected, source }: &Recovery) -> Result<(), RepairError> {
        let core = &self.core;
        let (members, is_newer) = match source {
            Source::OwnLog(configuration) => (configuration, expected.index > LogIndex::ZERO),
            Source::Snapshot { meta, .. } => (
                &meta.configuration,
                meta.last.term > core.term() && meta.configuration.cluster() != core.cluster(),
            ),
        };
        let refusals = [
            (core.leader().is_some(), "this server has a leader"),
            (core.last() != *expected, "the log of this server has changed"),
            (members.validate().is_err(), "the configuration is invalid"),
            (members.server(&core.me().id).is_none(), "the configuration does not list this server"),
            (!is_newer, "there is no newer data to continue from"),
        ];
        if let Some((_, reason)) = refusals.into_iter().find(|(applies, _)| *applies) {
            return Err(RepairError::Refused(reason));
        }
        let is_writing = !self.disk.is_idle() || self.repair.is_rewriting();
        let is_storing = self.snapshot_tasks.is_storing() || self.pending_restore.is_some();
        let is_applying = self.feed.is_busy() || self.feed.has_restore_or_replay();
        let needs_snapshot_first = matches!(source, Source::OwnLog(_)) && core.checkpoint().is_some();
        if is_writing || is_storing || is_applying || needs_snapshot_first || core.storage_failed() {
            return Err(RepairError::Busy);
        }
        Ok(())
    }

    async fn run_recovery(&mut self, work: Work, incarnation: Incarnation) -> Result<(), StorageError> {
        let (log, previous) = (Arc::clone(&self.disk.store), self.core.hard_state().clone());
        let (snapshots, persistence) = (Arc::clone(&self.snapshots), self.persistence);
        let call = self.apply.exclusive(move |machine| {
            if !incarnation.is_bootstrap() {
                // After a crash, the old incarnation must not count in the new cluster.
                write(&log, HardState { incarnation, ..previous.clone() }, None)?;
            }
            let meta = work(machine)?;
            persistence.mark_applied(&*snapshots, meta.last);
            let hard_state =
                HardState { term: previous.term.max(meta.last.term), voted_for: None, incarnation };
            write(&log, hard_state.clone(), Some(meta.last))?;
            Ok(Persisted { hard_state, base: meta.last, snapshot: Some(meta), ..Persisted::default() })
        });
        let persisted = run_blocking(&self.jobs, call).await?;
        let last = persisted.base;
        self.fail_requests();
        self.core.restart(self.jobs.clock().now(), persisted, &mut self.effects).map_err(failed)?;
        self.feed.set_dispatched(last.index);
        self.membership = Membership::Unknown;
        (self.repair.is_quarantined, self.repair.pause) = (false, None);
        self.apply.digests.reset(last.index);
        warn!(%last, cluster = %format_cluster_id(self.core.cluster()), "continuing in a recovered cluster");
        Ok(())
    }

    /// Changes nothing, so the server continues if the source of a snapshot fails or the disk is full.
    async fn prepare_recovery(&mut self, source: Source) -> Result<Work, StorageError> {
        let (core, snapshots, persistence) = (&self.core, Arc::clone(&self.snapshots), self.persistence);
        Ok(match source {
            Source::OwnLog(configuration) => {
                let id = recovery::recovered_entry(core.last()).map_err(failed)?;
                let forced = recovery::forced_configuration(core.cluster(), core.last(), &configuration);
                let tail = core.entries(self.feed.dispatched().next(), core.last().index, usize::MAX);
                Box::new(move |machine| {
                    recovery::apply_tail(machine, persistence, &tail, id)
                        .map_err(|error| StorageError::io("apply", "the log", error))?;
                    recovery::store_snapshot(&*snapshots, machine, id, &forced)
                })
            }
            Source::Snapshot { meta, mut state, .. } => {
                let store = Arc::clone(&snapshots);
                let sink =
                    run_blocking(&self.jobs, move || repair::receive(&*store, &meta, &mut state)).await?;
                Box::new(move |machine| {
                    let meta = sink.finish()?;
                    persistence.restore(machine, &*snapshots, &meta).map_err(|failure| match failure {
                        RestoreFailure::Store(error) => error,
                        RestoreFailure::Machine(error) => StorageError::io("restore", meta.last, error),
                    })?;
                    Ok(meta)
                })
            }
        })
    }

    /// Fails all requests that wait for the old core.
    fn fail_requests(&mut self) {
        self.replies.clear();
        for waiter in std::mem::take(&mut self.waiters).into_values() {
            waiter.refuse(&Refusal::NotLeader { leader: None });
        }
        self.pending.abandon_from(LogIndex::ZERO);
        self.reads.fail_through(LogIndex(u64::MAX - 1));
        self.snapshot_tasks.fail_superseded_requests();
    }
}

fn failed(error: impl std::error::Error + Send + Sync + 'static) -> StorageError {
    StorageError::io("recover", "the cluster", std::io::Error::other(error))
}

async fn run_blocking<T: Send + 'static>(
    jobs: &Jobs,
    work: impl FnOnce() -> Result<T, StorageError> + Send + 'static,
) -> Result<T, StorageError> {
    let (done, result) = oneshot::channel();
    jobs.run(async move { drop(done.send(work())) });
    result.await.map_err(failed)?
}

fn write(log: &SharedLog, hard_state: HardState, reset_to: Option<EntryId>) -> Result<(), StorageError> {
    disk::lock(log).write(&[Write { hard_state: Some(hard_state), reset_to, ..Write::default() }])
}
