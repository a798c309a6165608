//! [Recovery from quorum loss](crate::recovery) on a running server.
//!
//! The actor stops serving, changes the stores as an offline recovery would, and continues with a new core. Storing the
//! snapshot is the commit point: a server that crashes before it restarts in the old cluster, and one that crashes
//! after it restarts in the new cluster.

use std::io::Read;
use std::sync::Arc;

use raft_types::{Configuration, EntryId, Incarnation, LogIndex};
use tokio::sync::oneshot;
use tracing::warn;

use super::disk::{self, SharedLog};
use super::executor::Jobs;
use super::repair::Repairs;
use super::requests::repair::{Action, Recovery, RepairReply, Source};
use super::state::{Actor, Membership};
use super::{rejoin, repair};
use crate::core::{HardState, Persisted, Refusal, SnapshotMeta, Write};
use crate::error::{RepairError, SnapshotError, format_cluster_id};
use crate::fence::{Record, Side};
use crate::recovery;
use crate::state_machine::StateMachine;
use crate::state_machine::persistence::{Persistence, RestoreFailure};
use crate::storage::{SnapshotStore, StorageError};

/// Blocking work that changes the stores, and returns the state to continue from.
type Work = Box<dyn FnOnce(&mut dyn StateMachine) -> Result<Persisted, StorageError> + Send>;

impl Repairs<'_> {
    /// Forces a configuration on this running server after a quorum was lost permanently, as
    /// [`recover_cluster`](crate::recovery::recover_cluster) does on a stopped one. The other members must then call
    /// `Repairs::join_recovered`.
    ///
    /// It is refused if the server follows a leader, or its log no longer ends at the entry `expected`.
    ///
    /// # Errors
    /// See [`RepairError`]. Dropping the future does not undo the call.
    pub async fn recover(self, expected: EntryId, configuration: Configuration) -> Result<(), RepairError> {
        // A state machine on disk may have only a checkpoint and no current snapshot. The recovery changes that
        // database before it is durable itself, so a crash needs a snapshot to fall back to.
        if self.0.current_metrics().checkpoint_index > LogIndex::ZERO
            && let Err(SnapshotError::Storage(error)) = self.0.snapshot().await
        {
            return Err(error.into());
        }
        self.0
            .repair(Action::Recover(Recovery {
                expected,
                source: Source::OwnLog(configuration.for_bootstrap()),
            }))
            .await
    }

    /// Discards this server's log and state, and continues from a snapshot of the cluster that another survivor has
    /// recovered. `state` must fail instead of ending early.
    ///
    /// An initial voter (one that votes in the recovered configuration) votes at once. Pass `is_initial_voter` only
    /// right after that recovery, when this server cannot have taken part in the new cluster yet. Any other server
    /// starts a new incarnation, and cannot vote until a leader promotes it.
    ///
    /// # Errors
    /// As `Repairs::recover`.
    pub async fn join_recovered(
        self,
        expected: EntryId,
        meta: SnapshotMeta,
        state: impl Read + Send + 'static,
        is_initial_voter: bool,
    ) -> Result<(), RepairError> {
        let source = Source::Snapshot { meta, state: Box::new(state), is_initial_voter };
        self.0.repair(Action::Recover(Recovery { expected, source })).await
    }

    /// Discards the log and the state of a server that has no leader of its own history, for example because it is
    /// [fenced](crate::fence), and continues from a snapshot of the other side, with a new incarnation.
    /// The leader must add the server if it is not a member. `expected` is this server's
    /// [last entry](crate::Metrics::last); `meta` and `state` come from [`Raft::open_snapshot`](crate::Raft::open_snapshot) on the other side.
    ///
    /// **Copy its log and snapshots first**: no other server may have them. A snapshot alone is not enough, because after
    /// a crash the last acknowledged writes may be only in the log.
    ///
    /// # Errors
    /// As `Repairs::recover`. `state` must fail instead of ending early.
    pub async fn rejoin(
        self,
        expected: EntryId,
        meta: SnapshotMeta,
        state: impl Read + Send + 'static,
    ) -> Result<(), RepairError> {
        let source = Source::OtherSide { meta, state: Box::new(state) };
        self.0.repair(Action::Recover(Recovery { expected, source })).await
    }
}

impl Actor {
    pub(super) async fn recover(&mut self, (recovery, reply): (Recovery, RepairReply)) {
        self.repair.is_recovering = true;
        let result = self.try_recover(recovery).await;
        self.repair.is_recovering = false;
        self.perform_effects();
        self.publish_now();
        let _ = reply.send(result);
    }

    async fn try_recover(&mut self, recovery: Recovery) -> Result<(), RepairError> {
        self.check_recovery(&recovery)?;
        let record = match recovery.source {
            Source::OtherSide { .. } => {
                Record { left: self.core.cluster(), ..self.core.fence_record().for_other_side() }
            }
            _ => self.core.fence_record().for_new_data(),
        };
        let work = self.prepare_recovery(recovery.source).await?;
        // After a failure from here on, the state machine may be ahead of the log.
        Ok(self.run_recovery(work, record).await.inspect_err(|error| self.on_storage_failed(error))?)
    }

    fn check_recovery(&self, Recovery { expected, source }: &Recovery) -> Result<(), RepairError> {
        let core = &self.core;
        let (members, is_newer) = match source {
            Source::OwnLog(configuration) => (configuration, expected.index > LogIndex::ZERO),
            Source::Snapshot { meta, .. } => (
                &meta.configuration,
                meta.last.term > core.term() && meta.configuration.cluster() != core.cluster(),
            ),
            Source::OtherSide { meta, .. } => (&meta.configuration, true),
        };
        let is_rejoin = matches!(source, Source::OtherSide { .. });
        let is_own_side = matches!(source, Source::OtherSide { meta, .. }
            if !core.side().is_relative(&Side::new(meta.history(), true)));
        let fences = core.fence_record().for_new_data().fences;
        let is_to_fenced = fences.iter().any(|it| Some(it.fenced) == members.cluster());
        let refusals = [
            (core.leader().is_some() && core.conflict().is_none(), "this server has a leader"),
            (is_own_side && core.fence().is_none() && core.conflict().is_none(), "this server is not fenced"),
            (is_rejoin && is_to_fenced, "the snapshot belongs to a fenced cluster"),
            (core.last() != *expected, "the log of this server has changed"),
            (members.validate().is_err(), "the configuration is invalid"),
            (
                !is_rejoin && members.server(&core.me().id).is_none(),
                "the configuration does not list this server",
            ),
            (
                self.repair.is_blocked && matches!(source, Source::OwnLog(_)),
                "this version cannot apply the log; start the previous one",
            ),
            (!is_newer, "there is no newer data to continue from"),
        ];
        if let Some((_, reason)) = refusals.into_iter().find(|(applies, _)| *applies) {
            return Err(RepairError::Refused(reason));
        }
        let is_writing = !self.disk.is_idle() || self.repair.is_rewriting();
        let is_storing = self.snapshot_tasks.is_storing() || self.pending_restore.is_some();
        let is_applying = self.feed.is_busy() || self.feed.has_restore();
        let is_tail_on_disk = self.feed.dispatched().next() < core.first_cached_index();
        let is_unprepared =
            matches!(source, Source::OwnLog(_)) && (core.checkpoint().is_some() || is_tail_on_disk);
        if is_writing || is_storing || is_applying || is_unprepared || core.storage_failed() {
            return Err(RepairError::Busy);
        }
        Ok(())
    }

    async fn run_recovery(&mut self, work: Work, record: Record) -> Result<(), StorageError> {
        let persisted = run_blocking(&self.jobs, self.apply.exclusive(work)).await?;
        let last = persisted.base;
        self.fail_requests();
        self.core.restart(self.jobs.clock().now(), (persisted, record), &mut self.effects).map_err(failed)?;
        self.feed.set_dispatched(last.index);
        self.membership = Membership::Unknown;
        self.repair.has_diverged = false;
        self.repair.is_blocked = false;
        self.repair.pause = None;
        self.apply.digests.reset(last.index);
        warn!(%last, cluster = %format_cluster_id(self.core.cluster()), "continuing in a recovered cluster");
        Ok(())
    }

    /// Changes nothing, so the server continues if the source of a snapshot fails or the disk is full.
    async fn prepare_recovery(&mut self, source: Source) -> Result<Work, StorageError> {
        let stores = Stores {
            log: Arc::clone(&self.disk.store),
            snapshots: Arc::clone(&self.snapshots),
            persistence: self.persistence,
            previous: self.core.hard_state().clone(),
        };
        let core = &self.core;
        let store = Arc::clone(&self.snapshots);
        Ok(match source {
            Source::OwnLog(configuration) => {
                let history = core.history_at(core.last().index).in_cluster(core.cluster());
                let server = (Some(&core.me().id), core.incarnation());
                let meta = recovery::recovered_meta(history, core.configuration(), &configuration, server)
                    .map_err(failed)?;
                let tail = core.entries(self.feed.dispatched().next(), core.last().index, usize::MAX);
                Box::new(move |machine| {
                    recovery::apply_tail(machine, stores.persistence, &tail, meta.last)
                        .map_err(|error| StorageError::io("apply", "the log", error))?;
                    let meta = recovery::store_snapshot(&*store, machine, &meta)?;
                    stores.persistence.mark_applied(&*store, meta.last);
                    stores.reset_log(meta, Incarnation::BOOTSTRAP)
                })
            }
            Source::Snapshot { meta, mut state, is_initial_voter } => {
                let sink =
                    run_blocking(&self.jobs, move || repair::receive(&*store, &meta, &mut state)).await?;
                Box::new(move |machine| {
                    let incarnation =
                        if is_initial_voter { Incarnation::BOOTSTRAP } else { rejoin::new_incarnation() };
                    if !is_initial_voter {
                        // After a crash, the old incarnation must not count in the new cluster.
                        write(&stores.log, HardState { incarnation, ..stores.previous.clone() }, None)?;
                    }
                    let meta = sink.finish()?;
                    stores.restore(machine, &meta)?;
                    stores.reset_log(meta, incarnation)
                })
            }
            Source::OtherSide { meta, mut state } => {
                let (rejoining, left) = (Some(meta.history()), core.cluster());
                let record = Record { rejoining, left, ..core.fence_record().clone() };
                let receive = move || {
                    let sink = repair::receive(&*store, &meta, &mut state)?;
                    let unsupported =
                        StorageError::io("store", "the fence", std::io::ErrorKind::Unsupported.into());
                    store.store_fence(&record)?.then_some((sink, record)).ok_or(unsupported)
                };
                let (sink, record) = run_blocking(&self.jobs, receive).await?;
                Box::new(move |machine| stores.rejoin(machine, sink.finish()?, record))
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

/// What a recovery changes, apart from the state machine. All calls block.
struct Stores {
    log: SharedLog,
    snapshots: Arc<dyn SnapshotStore>,
    persistence: Persistence,
    previous: HardState,
}

impl Stores {
    fn restore(&self, machine: &mut dyn StateMachine, meta: &SnapshotMeta) -> Result<(), StorageError> {
        self.persistence.restore(machine, &*self.snapshots, meta).map_err(|failure| match failure {
            RestoreFailure::Store(error) => error,
            RestoreFailure::Machine(error) => StorageError::io("restore", meta.last, error),
        })?;
        self.persistence.mark_applied(&*self.snapshots, meta.last);
        Ok(())
    }

    fn reset_log(&self, meta: SnapshotMeta, incarnation: Incarnation) -> Result<Persisted, StorageError> {
        let hard_state =
            HardState { term: self.previous.term.max(meta.last.term), voted_for: None, incarnation };
        write(&self.log, hard_state.clone(), Some(meta.last))?;
        Ok(Persisted { hard_state, base: meta.last, snapshot: Some(meta), ..Persisted::default() })
    }

    fn rejoin(
        &self,
        machine: &mut dyn StateMachine,
        meta: SnapshotMeta,
        mut record: Record,
    ) -> Result<Persisted, StorageError> {
        let mut log = disk::lock(&self.log);
        let old = (&mut **log, self.previous.term);
        let new = rejoin::complete(old, &*self.snapshots, (machine, self.persistence), &mut record)?;
        let hard_state = new.ok_or(StorageError::NoSnapshot { last: meta.last })?.hard_state;
        self.restore(machine, &meta)?;
        Ok(Persisted { hard_state, base: meta.last, snapshot: Some(meta), ..Persisted::default() })
    }
}

fn failed(error: impl std::error::Error + Send + Sync + 'static) -> StorageError {
    StorageError::io("recover", "the cluster", std::io::Error::other(error))
}

pub(super) async fn run_blocking<T: Send + 'static>(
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
