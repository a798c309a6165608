//! The cluster of a run.

use std::collections::BTreeMap;

use anyhow::ensure;
use serde::{Deserialize, Serialize};

use crate::label::label;

/// What a cluster is made of. Everything else has the product's defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Shape {
    pub program: Program,
    pub voters: usize,
    pub nonvoters: usize,
    pub policy: Policy,
    pub min_quorum: usize,
    /// Whether a server that gets SIGTERM waits until it is safe to stop.
    pub shutdown_wait: bool,
    /// Whether the servers are assigned to three zones in turn.
    pub zones: bool,
    /// TLS, with gossip encryption.
    pub tls: bool,
    pub tokens: bool,
    /// Where scheduled backups go, and how many are retained.
    pub backups: Option<(BackupVolume, u32)>,
    /// Whether clients also use sessions and a lock.
    pub locks: bool,
    /// The size of the large values. Every disk has the size that the manual asks for it.
    pub state_mb: u64,
    pub age: Age,
    /// The release on which the cluster starts, if it may change releases at all.
    pub release: Option<Release>,
    /// The time of every sync.
    pub sync_ms: u32,
    /// The round trip between any two servers.
    pub round_trip_ms: u32,
    /// Whether every other server has three times the election timeout, and all read from leases.
    pub mixed_timeouts: bool,
    /// Further flags by server name, for handwritten plans.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub flags: BTreeMap<String, Vec<String>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Program {
    #[default]
    Agent,
    /// An application with a typed state in memory.
    Typed,
    /// An application with its state in redb.
    Durable,
    /// An application on `autopilot-sqlite`.
    Sqlite,
    /// Plain `raft` with `RaftApplication`, without the node.
    Library,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Policy {
    #[default]
    AllVote,
    TargetVoters,
    /// A target, with the voters spread over the zones.
    Spread,
    RedundancyZones,
    ReadReplicas,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BackupVolume {
    Shared,
    DataDisk,
}

/// What has happened to the data before the first step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Age {
    #[default]
    Fresh,
    /// Every server has a snapshot, and still its whole log.
    Snapshotted,
    /// A backup was restored.
    Restored,
    /// Enough was written for the logs to be compacted.
    Compacted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Release {
    Current,
    Previous,
}

impl Shape {
    #[must_use]
    pub const fn servers(&self) -> usize {
        self.voters + self.nonvoters
    }

    pub(crate) const fn has_database(&self) -> bool {
        matches!(self.program, Program::Durable | Program::Sqlite)
    }

    /// Returns the setting `shutdown_wait`: the manual's 30 s, and time for the syncs and round trips of the changes.
    pub(crate) const fn shutdown_wait_s(&self) -> u32 {
        if self.shutdown_wait { 30 + (self.sync_ms + self.round_trip_ms) / 10 } else { 0 }
    }

    pub(crate) fn validate(&self) -> anyhow::Result<()> {
        ensure!(
            self.voters >= 3 && self.servers() <= 9,
            "a cluster has 3 to 9 servers, and at least 3 voters"
        );
        ensure!(self.program == Program::Agent || !self.locks, "only the agent has locks");
        ensure!(
            self.program == Program::Agent || self.release.is_none(),
            "only the agent has a previous release"
        );
        ensure!(
            self.release.is_none() || self.backups.is_none(),
            "a previous release may lack scheduled backups"
        );
        ensure!(self.min_quorum <= self.voters, "min_quorum exceeds the voters");
        let needs_node = self.tls
            || self.tokens
            || self.shutdown_wait
            || self.backups.is_some()
            || self.policy == Policy::ReadReplicas
            || matches!(self.age, Age::Snapshotted | Age::Restored);
        ensure!(
            self.program != Program::Library || !needs_node,
            "the library program has no TLS, tokens, shutdown_wait, backups, requested snapshots or read replicas"
        );
        let fits = match self.policy {
            Policy::AllVote => self.nonvoters == 0,
            Policy::TargetVoters => self.voters % 2 == 1,
            Policy::Spread => self.zones && self.voters % 2 == 1,
            Policy::RedundancyZones => self.zones && self.voters == 3,
            Policy::ReadReplicas => true,
        };
        ensure!(fits, "the policy {} does not fit the voters, non-voters and zones", label(&self.policy));
        Ok(())
    }

    pub(crate) fn labels(&self) -> Vec<String> {
        let mut labels = vec![label(&self.program), label(&self.policy), label(&self.age)];
        labels.extend([format!("{}-servers", self.servers()), format!("{}-mb", self.state_mb)]);
        labels.extend(self.backups.map(|(volume, _)| format!("backups/{}", label(&volume))));
        labels.extend(self.release.map(|release| format!("release/{}", label(&release))));
        let features = [
            (self.nonvoters > 0, "nonvoters"),
            (self.min_quorum > 0, "min-quorum"),
            (self.shutdown_wait, "shutdown-wait"),
            (self.zones, "zones"),
            (self.tls, "tls"),
            (self.tokens, "tokens"),
            (self.locks, "locks"),
            (self.mixed_timeouts, "mixed-timeouts"),
            (self.sync_ms > 0, "slow-disks"),
            (self.round_trip_ms > 0, "distant"),
        ];
        labels.extend(features.iter().filter(|(has, _)| *has).map(|(_, name)| (*name).to_owned()));
        labels.iter().map(|name| format!("cluster/{name}")).collect()
    }
}
