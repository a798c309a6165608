//! One machine: its disk, and the server that runs on it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use raft::core::SnapshotMeta;
use raft::repair::plan::Report;
use raft::repair::{Effect, MemberCondition, Record, Repair};
use raft::storage::{DataDirectory, LogOptions};
use raft::testing::MemoryFileSystem;
use raft::transport::{MemoryNetwork, SnapshotState};
use raft::{ClusterId, Config, EntryId, Executor, Raft, ServerId, StartError};

use crate::driver_simulation::server::Values;

/// The side of a network partition. Hosts on different sides cannot reach each other.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Left,
    Right,
}

/// How a server's process ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Crash {
    /// Unsynced data survives.
    Kill,
    PowerFailure,
}

pub(super) struct Host {
    pub(super) id: ServerId,
    pub(super) fs: MemoryFileSystem,
    pub(super) record: Record,
    /// The cluster in which it last ran.
    pub(super) cluster: Option<ClusterId>,
    pub(super) side: Side,
    pub(super) server: Option<Server>,
}

pub(super) struct Server {
    pub(super) raft: Raft,
    pub(super) values: Values,
    pub(super) repair: Repair,
    /// Effects wait here for a while, so that other events fall in between.
    pub(super) effects: VecDeque<Effect>,
    seed: u64,
}

impl Host {
    pub(super) fn new(id: &str) -> Self {
        Self {
            id: id.into(),
            fs: MemoryFileSystem::new(),
            record: Record::default(),
            cluster: None,
            side: Side::Left,
            server: None,
        }
    }

    pub(super) fn directory(&self) -> DataDirectory {
        DataDirectory::open_on(Arc::new(self.fs.clone()), "data").unwrap()
    }

    pub(super) async fn start(&mut self, network: &MemoryNetwork, seed: u64) -> Result<(), StartError> {
        let (mut directory, mut options, values) =
            (self.directory(), LogOptions::default(), Values::default());
        options.segment_bytes = 2000;
        let config = Config {
            heartbeat_interval: Duration::from_millis(30),
            election_timeout: Duration::from_millis(120),
            snapshot_threshold: 25,
            trailing_logs: 5,
            ..Config::default()
        };
        let mut builder = Raft::builder(self.id.clone(), values.clone())
            .config(config)
            .log_store(directory.log(options)?)
            .snapshots(directory.snapshots(2)?.with_clock(|| 0))
            .transport(network.transport(self.id.as_str()))
            .executor(Executor::tasks(move |_| Duration::from_millis(seed % 3)))
            .seed(seed);
        if let Some((cluster, successor)) = self.record.superseded {
            builder = builder.superseded(cluster, successor);
        }
        let raft = builder.start().await?;
        raft.set_quarantined(self.record.diverged.is_some()).await;
        let repair = Repair::new(Duration::from_millis(600), self.record.clone(), newest_snapshot(&raft));
        self.server = Some(Server { raft, values, repair, effects: VecDeque::new(), seed });
        Ok(())
    }
}

impl Server {
    pub(super) fn condition(&self) -> MemberCondition {
        let metrics = self.raft.current_metrics();
        MemberCondition {
            process: self.seed,
            is_quarantined: metrics.quarantined,
            is_copy: self.repair.is_copy(metrics.restored_index),
        }
    }
}

pub(super) fn report(raft: &Raft) -> Report {
    let metrics = raft.current_metrics();
    Report {
        id: raft.id().clone(),
        address: raft.address().clone(),
        last: metrics.last,
        configuration: metrics.configuration.clone(),
        incarnation: metrics.incarnation,
        leader: metrics.leader.as_ref().map(|leader| leader.id.clone()),
        is_quarantined: metrics.quarantined,
        is_superseded: metrics.superseded_by.is_some(),
        records_ancestor: true,
        names: BTreeMap::new(),
    }
}

pub(super) fn newest_snapshot(raft: &Raft) -> EntryId {
    let metrics = raft.current_metrics();
    EntryId { term: metrics.snapshot_term, index: metrics.snapshot_index }
}

/// Returns a server's state. With `is_current`, a leader with a quorum must confirm it.
pub(super) async fn fetch(raft: &Raft, is_current: bool) -> Option<(SnapshotMeta, SnapshotState)> {
    if is_current {
        soon(raft.linearizable_read()).await?;
    }
    soon(raft.snapshot()).await;
    soon(raft.open_snapshot(newest_snapshot(raft))).await.filter(|_| !raft.current_metrics().quarantined)
}

/// Returns the result of a call that succeeds without a long wait.
pub(super) async fn soon<T, E>(call: impl Future<Output = Result<T, E>>) -> Option<T> {
    tokio::time::timeout(Duration::from_millis(200), call).await.ok()?.ok()
}
