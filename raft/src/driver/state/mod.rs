//! The state of the actor. The modules that handle its inputs add their methods to [`Actor`].

mod feed;
pub(super) mod foreign_peers;
pub(super) mod proposals;
pub(super) mod repair;
pub(super) mod restore;
pub(super) mod snapshots;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use raft_types::{LogIndex, Time};
use tokio::sync::{mpsc, watch};

use self::feed::Feed;
use self::foreign_peers::ForeignPeers;
use self::proposals::{Backlog, Deferred};
use self::repair::Repair;
use self::restore::{Contents, PendingRestore};
use self::snapshots::SnapshotTasks;
use super::apply::{Apply, ReentryGuard};
use super::apply_load::ApplyLoad;
use super::disk::Disk;
use super::executor::Jobs;
use super::metrics::{LeadershipPublisher, collect_metrics};
use super::observe::observers::Observers;
use super::observe::publisher::Publisher;
use super::observe::views::Views;
use super::observe::watchers::MetricsPublisher;
use super::queues::{EntryReply, Report};
use super::reads::Reads;
use super::requests::pending::Pending;
use super::requests::waiters::Waiter;
use super::resume::StorageInfo;
use super::shared_lease::LeasePublisher;
use crate::config::{Config, ReloadableConfig};
use crate::core::{Effect, Input, RaftCore, ReplyToken, RequestId};
use crate::state_machine::persistence::Persistence;
use crate::state_machine::{SnapshotHeader, StateMachine};
use crate::storage::{LogReader, LogStore, SnapshotStore, StorageError};
use crate::transport::{Responder, Transport};

/// Capacity of the queue for completion reports from the background jobs.
pub(super) const REPORTS: usize = 64;

/// The one task that owns the core and runs the server's event loop.
pub(super) struct Actor {
    pub(super) core: RaftCore,
    pub(super) config: Config,
    pub(super) now: Time,
    pub(super) effects: Vec<Effect>,
    /// A reusable buffer for the next effects.
    pub(super) spare_effects: Vec<Effect>,
    pub(super) transport: Arc<dyn Transport>,
    pub(super) snapshots: Arc<dyn SnapshotStore>,
    pub(super) jobs: Jobs,
    pub(super) disk: Disk,
    pub(super) repair: Repair,
    pub(super) stored_promise: std::time::Duration,
    pub(super) apply: Apply,
    pub(super) persistence: Persistence,
    pub(super) snapshot_header: Option<Arc<dyn SnapshotHeader>>,
    pub(super) feed: Feed,
    /// Whether the state machine and the snapshot store support checkpoints, as far as is known.
    pub(super) has_checkpoints: bool,
    pub(super) log_reader: Option<Arc<dyn LogReader>>,
    /// The calls of [`Raft::entry`](crate::Raft::entry) that wait for the disk.
    pub(super) lookups: VecDeque<(LogIndex, EntryReply)>,
    pub(super) snapshot_tasks: SnapshotTasks,
    pub(super) membership: Membership,
    next_id: u64,
    /// The incoming RPCs that await a response from the core.
    pub(super) replies: BTreeMap<ReplyToken, Responder>,
    /// The client requests that await an outcome from the core.
    pub(super) waiters: BTreeMap<RequestId, Waiter>,
    pub(super) foreign_peers: ForeignPeers,
    pub(super) pending_restore: Option<PendingRestore>,
    pub(super) contents: Contents,
    pub(super) load: ApplyLoad,
    /// See [`Metrics::called_by`](crate::Metrics::called_by).
    pub(super) called_by: Option<crate::core::Peer>,
    pub(super) pending: Pending,
    pub(super) deferred: Deferred,
    pub(super) backlog: Backlog,
    pub(super) reads: Reads,
    pub(super) lease: LeasePublisher,
    pub(super) reports: mpsc::Receiver<Report>,
    pub(super) report_sender: mpsc::Sender<Report>,
    pub(super) publisher: Publisher,
    pub(super) reloadable: watch::Sender<ReloadableConfig>,
    pub(super) observers: Observers,
}

/// Whether a server belongs to the cluster, as far as it knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Membership {
    /// It has never been a member, as far as it knows, and waits to join.
    Unknown,
    Member,
    /// Its removal is committed, and no leader has sent anything since this time.
    Removed {
        since: Time,
    },
}

/// The components of a server.
pub(super) struct Parts {
    pub(super) log_store: Box<dyn LogStore>,
    pub(super) state_machine: Box<dyn StateMachine>,
    pub(super) storage: StorageInfo,
    pub(super) snapshots: Arc<dyn SnapshotStore>,
    pub(super) transport: Arc<dyn Transport>,
    pub(super) jobs: Jobs,
}

impl Actor {
    /// Creates the actor, and the views through which the handle reads its state.
    pub(super) fn new(
        mut core: RaftCore,
        config: Config,
        seed: u64,
        parts: Parts,
    ) -> Result<(Self, Views), StorageError> {
        let reentry_guard = ReentryGuard::new();
        let Parts { log_store, state_machine, storage, snapshots, transport, jobs } = parts;
        let StorageInfo { persistence, promise, reader, header } = storage;
        if promise < core.longest_promise() {
            core.withhold_promises();
        }
        if header.is_none() {
            core.report_missing_snapshot_header();
        }
        let (report_sender, reports) = mpsc::channel(REPORTS);
        let now = jobs.clock().now();
        let (observers, observations) = Observers::new(core.configuration());
        let metrics =
            MetricsPublisher::new(collect_metrics(&core, &observers, None), jobs.run_as_test_tasks());
        let subscribers = metrics.subscribers();
        let (leadership, leadership_receiver) = LeadershipPublisher::new();
        let (reloadable, reloadable_receiver) = watch::channel(ReloadableConfig::from(&config));
        let (store, sender) = (Arc::clone(&snapshots), report_sender.clone());
        let apply = Apply::start(state_machine, persistence, store, sender, &jobs, reentry_guard)?;
        let actor = Self {
            now,
            effects: Vec::new(),
            spare_effects: Vec::new(),
            disk: Disk::start(log_store, report_sender.clone(), &jobs)?,
            repair: Repair::default(),
            stored_promise: promise,
            apply,
            persistence,
            snapshot_header: header,
            feed: Feed::new(core.applied_index()),
            has_checkpoints: persistence == Persistence::Checkpointed,
            log_reader: reader,
            lookups: VecDeque::new(),
            snapshot_tasks: SnapshotTasks::new(now, config.snapshot_interval, seed),
            membership: Membership::Unknown,
            next_id: 0,
            replies: BTreeMap::new(),
            waiters: BTreeMap::new(),
            foreign_peers: ForeignPeers::default(),
            pending_restore: None,
            contents: Contents::default(),
            load: ApplyLoad::default(),
            called_by: None,
            pending: Pending::default(),
            deferred: Deferred::default(),
            backlog: Backlog::default(),
            reads: Reads::default(),
            lease: LeasePublisher::default(),
            reports,
            report_sender,
            publisher: Publisher::new(metrics, leadership),
            reloadable,
            observers,
            core,
            config,
            snapshots,
            transport,
            jobs,
        };
        let views = Views {
            metrics: subscribers,
            leadership: leadership_receiver,
            reloadable: reloadable_receiver,
            observations,
            lease: actor.lease.subscribe(),
            digests: actor.apply.digests.subscribe(),
            reentry_guard,
        };
        Ok((actor, views))
    }

    /// The time at which this event loop iteration began. Every input was sent before it and every output is sent after
    /// it, which is what leases need.
    pub(super) const fn now(&self) -> Time {
        self.now
    }

    pub(super) fn step(&mut self, input: Input) {
        let now = self.now();
        self.core.step(now, input, &mut self.effects);
        self.lease.withdraw_if_stale(&self.core);
    }

    pub(super) fn allocate_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }

    pub(super) fn add_waiter(&mut self, waiter: Waiter) -> RequestId {
        let request = RequestId(self.allocate_id());
        self.waiters.insert(request, waiter);
        request
    }
}
