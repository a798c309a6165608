//! One machine: its disk, and the server that runs on it.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use raft::core::SnapshotMeta;
use raft::internals::repair::plan::Report;
use raft::storage::{DataDirectory, FileLog, FileSnapshots, LogOptions, StorageError};
use raft::testing::MemoryFileSystem;
use raft::transport::MemoryNetwork;
use raft::{ClusterId, Config, EntryId, Executor, Raft, ServerId, StartError};

use crate::driver_simulation::checker::lock;
use crate::driver_simulation::server::Values;

/// The side of a network partition. Hosts on different sides cannot reach each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
    pub(super) address: &'static str,
    pub(super) fs: MemoryFileSystem,
    /// An earlier snapshot of its volume.
    pub(super) disk_copy: MemoryFileSystem,
    pub(super) side: Side,
    pub(super) server: Option<Server>,
    /// The commands that it was last seen to have applied.
    pub(super) applied: Vec<u64>,
    /// The state that an operator's request may have stored before a crash.
    pub(super) replacement: Option<Vec<u64>>,
    /// The cluster in which it was last seen, if it was fenced.
    pub(super) fenced_in: Option<ClusterId>,
    /// Its disk has stopped, so what the process still does is not real.
    pub(super) is_losing_power: bool,
}

pub(super) struct Server {
    pub(super) raft: Raft,
    values: Values,
}

impl Host {
    pub(super) fn new(id: ServerId, address: &'static str) -> Self {
        Self {
            id,
            address,
            fs: MemoryFileSystem::new(),
            disk_copy: MemoryFileSystem::new(),
            side: Side::Left,
            server: None,
            applied: Vec::new(),
            replacement: None,
            fenced_in: None,
            is_losing_power: false,
        }
    }

    pub(super) fn as_voter(&self) -> raft::Server {
        raft::Server::voter(self.id.clone(), self.address)
    }

    pub(super) fn copy_disk(&mut self) {
        self.disk_copy = self.fs.image();
    }

    pub(super) fn roll_back(&mut self) {
        self.fs = self.disk_copy.image();
        self.applied = Vec::new();
        self.replacement = None;
        self.fenced_in = None;
    }

    pub(super) fn stores(&self) -> Result<(FileLog, FileSnapshots), StorageError> {
        let mut directory = DataDirectory::open_on(Arc::new(self.fs.clone()), "data")?;
        let mut options = LogOptions::default();
        options.segment_bytes = 2000;
        Ok((directory.log(options)?, directory.snapshots(2)?.with_clock(|| 0)))
    }

    pub(super) async fn start(&mut self, network: &MemoryNetwork, seed: u64) -> Result<(), StartError> {
        let ((log, snapshots), values) = (self.stores()?, Values::default());
        let config = Config {
            heartbeat_interval: Duration::from_millis(30),
            election_timeout: Duration::from_millis(120),
            snapshot_threshold: 25,
            trailing_logs: 5,
            ..Config::default()
        };
        let builder = Raft::builder(self.id.clone(), values.clone())
            .config(config)
            .log_store(log)
            .snapshots(snapshots)
            .transport(network.transport(self.address))
            .executor(Executor::tasks(move |_| Duration::from_millis(seed % 3)))
            .meeting_timeout(Duration::from_millis(seed % 2 * 500))
            .seed(seed);
        self.server = Some(Server { raft: builder.start().await?, values });
        Ok(())
    }

    /// The commands that the running server has applied.
    pub(super) fn state(&self) -> Vec<u64> {
        lock(&self.server.as_ref().unwrap().values.list).clone()
    }

    pub(super) fn describe(&self) -> String {
        let Some(server) = &self.server else { return format!("  {} is down", self.address) };
        let it = server.raft.current_metrics();
        let voters: Vec<_> = it.configuration.voters().map(|voter| voter.id.as_str()).collect();
        let fence =
            it.fence.as_ref().map(|fence| format!(", yields to {} ({:?})", fence.continues, fence.reason));
        let conflict = it.conflict.map(|index| format!(", conflict at {index}"));
        let counts = it.configuration.is_voter_as(&self.id, it.incarnation);
        format!(
            "  {} {:?}: {} of {} in {}, log to {}, commit {}, snapshot {}, voters {}{}{}{}",
            self.address,
            self.side,
            it.role,
            ClusterId(it.configuration.raw_cluster_id()),
            it.term,
            it.last,
            it.commit_index,
            it.snapshot_index,
            voters.concat(),
            if counts { "" } else { ", not counted" },
            fence.unwrap_or_default(),
            conflict.unwrap_or_default()
        )
    }
}

pub(super) fn cluster(raft: &Raft) -> Option<ClusterId> {
    raft.current_metrics().configuration.cluster()
}

pub(super) async fn report(raft: &Raft) -> Report {
    let side = soon(raft.side()).await;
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
        has_conflict: metrics.conflict.is_some(),
        records_ancestor: true,
        names: BTreeMap::new(),
        side,
    }
}

fn newest_snapshot(raft: &Raft) -> EntryId {
    let metrics = raft.current_metrics();
    EntryId { term: metrics.snapshot_term, index: metrics.snapshot_index }
}

/// Returns a server's state. With `is_current`, a leader with a quorum must confirm it.
pub(super) async fn fetch(raft: &Raft, is_current: bool) -> Option<(SnapshotMeta, Vec<u8>)> {
    if is_current {
        soon(raft.linearizable_read()).await?;
    }
    soon(raft.snapshot()).await;
    let (meta, mut reader) = soon(raft.open_snapshot(newest_snapshot(raft))).await?;
    let mut state = Vec::new();
    reader.read_to_end(&mut state).ok()?;
    Some((meta, state))
}

/// Returns the result of a call that succeeds without a long wait.
pub(super) async fn soon<T, E>(call: impl Future<Output = Result<T, E>>) -> Option<T> {
    tokio::time::timeout(Duration::from_millis(200), call).await.ok()?.ok()
}
