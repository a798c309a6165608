//! The settings of a Raft server, their bounds, and the subset that can be changed at runtime.

use std::time::Duration;

use thiserror::Error;

/// Keeps every append request, including the wire overhead per entry, below the receivers' limit of 64 MiB.
const COMMAND_BYTES_LIMIT: usize = 48 << 20;
const APPEND_BYTES_LIMIT: usize = 16 << 20;
/// The receivers' default limit of entries per append request: `Limits::items_max` of the wire format.
const APPEND_ENTRIES_LIMIT: usize = 65_536;
/// No deadline is further away than this, so that arithmetic with times never overflows.
pub(crate) const DURATION_LIMIT: Duration = Duration::from_secs(365 * 24 * 3600);
/// A longer queue only hides an overload. Memory is allocated as it fills.
const PROPOSAL_QUEUE_LIMIT: usize = 1 << 20;
/// The default of [`Config::snapshot_threshold`].
pub(crate) const SNAPSHOT_THRESHOLD: u64 = 16_384;
/// The default of [`Config::snapshot_threshold_bytes`].
pub(crate) const SNAPSHOT_THRESHOLD_BYTES: usize = 64 << 20;

/// How the snapshot thresholds of a [`Config`] apply. Unless one is chosen, each threshold is adaptive at its default
/// value, and exact at any other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SnapshotSchedule {
    /// Both thresholds grow with the state, and servers stagger their snapshots. A durable state machine stores
    /// checkpoints, and takes snapshots only on demand.
    Adaptive,
    /// Reaching either threshold causes a full snapshot.
    Exact,
    /// Like `Exact`, but the threshold in bytes grows with the state.
    ExactEntries,
    /// Like `Exact`, but the threshold in entries grows with the state, and is staggered.
    ExactBytes,
}

/// The settings of one server. They should be the same on every member. No duration may exceed 365 days.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// How often the leader sends heartbeats. Default 50 ms; at least 1 ms. Lower values cost messages;
    /// higher values delay failure detection. Keep it well below `election_timeout`.
    pub heartbeat_interval: Duration,
    /// A follower starts an election after this long without contact, times a random factor of 1 to 2 (up to 8
    /// after failed elections); a leader steps down after this long without contact to a quorum. Default 400 ms;
    /// at least three heartbeat intervals. Lower values speed up failover but mistake pauses for failures. It must
    /// exceed the round trip between voters, and need not allow for slow disks.
    pub election_timeout: Duration,
    /// A leader steps down after this long without contact to a quorum; `None`, the default, means the
    /// election timeout plus the measured round trip. At least two heartbeat intervals, at most the election
    /// timeout. Leases do not depend on it. (`LeaderLeaseTimeout` of hashicorp/raft.)
    pub leader_lease_timeout: Option<Duration>,
    /// Run a pre-vote before starting an election (Raft dissertation, section 9.6). Default true.
    /// A server with only the first entry always does.
    pub pre_vote: bool,
    /// Maximum entries per append request. Default 1,024; at least 1, at most 65,536, because receivers
    /// reject larger messages, which would stop replication permanently.
    pub append_entries_max: usize,
    /// Maximum bytes per append request, excluding its first entry. Default 1 MiB; at most 16 MiB.
    pub append_bytes_max: usize,
    /// Maximum append requests in flight per follower. Default 16; at least 1, which disables pipelining.
    pub inflight_max: usize,
    /// Maximum bytes of entries in flight per follower, excluding the first request. Default 16 MiB.
    pub inflight_bytes_max: usize,
    /// The size of the log at which a leader refuses proposals as overloaded: the state machine or the snapshots do not
    /// keep up. Applied entries by which the log on disk grows with a large state do not count. Default 512 MiB; at least 1,
    /// and at least twice `snapshot_threshold_bytes`.
    pub log_bytes_max: usize,
    /// Serve [`RaftCore`](crate::core::RaftCore) lease reads without a quorum round trip. Default false; `autopilot-node`
    /// turns it on. A server with this setting promises its leader not to vote for about an election timeout. A leader
    /// without the promises of a quorum reads through a quorum.
    pub lease_reads: bool,
    /// Maximum clock drift between two servers, in thousandths; shortens the lease. Default 50; below 500.
    /// With more drift, lease reads may be stale without being detected. A hypervisor that freezes a guest
    /// together with its clocks exceeds any bound: leave `lease_reads` off there.
    pub clock_drift_permille: u32,
    /// Bytes of entries that may wait to be committed, or for the leader's own disk; beyond it proposals are refused as
    /// overloaded. Default 64 MiB.
    pub uncommitted_bytes_max: usize,
    /// Maximum command size in bytes. Default 8 MiB; at most 48 MiB, because receivers reject messages above
    /// 64 MiB, so a larger entry would stop replication permanently.
    pub command_bytes_max: usize,
    /// Take a snapshot once this many entries were applied since the last. At least 1.
    ///
    /// Default 16,384. If it is [adaptive](SnapshotSchedule), a large state is not written again until the new entries
    /// are as large as the last snapshot, and each server may take one somewhat earlier or later.
    pub snapshot_threshold: u64,
    /// How long after a snapshot `snapshot_threshold` is checked again, times a random factor of 1 to 2, so
    /// that servers do not take snapshots at the same time. Default 500 ms; zero checks continuously.
    pub snapshot_interval: Duration,
    /// Take a snapshot immediately when the entries applied since the last one reach this many bytes. At most
    /// half as many bytes of trailing log are kept, or up to half of `log_bytes_max` for followers that still
    /// need them.
    ///
    /// Default 64 MiB. If it is [adaptive](SnapshotSchedule), a log that the server can
    /// [read](crate::storage::LogReader) grows on disk to the size of a larger state.
    pub snapshot_threshold_bytes: usize,
    /// Entries kept after compaction for followers that lag slightly. Default 10,240.
    pub trailing_logs: u64,
    /// Snapshots kept on disk. For the code that opens the snapshot store; the server does not apply it.
    /// Default 2; at least 1, which still keeps 2 because a restore of an external snapshot may be rolled
    /// back.
    pub snapshots_retained: usize,
    /// Proposals that may wait in the queue before the core; beyond it they are refused as overloaded.
    /// Default 8,192; at least 1, at most 1,048,576.
    pub proposal_queue: usize,
    /// Restore the state machine from the newest snapshot at start. Default true. With false, a state machine
    /// that keeps its own state gets only the entries after the snapshot. It is still restored unless the
    /// snapshot store [records](crate::storage::SnapshotStore::is_applied) that it holds that snapshot, and
    /// always if it [needs it](crate::StateMachine::needs_restore). A state machine that
    /// [reports a checkpoint](crate::StateMachine::load_checkpoint) does not need this setting; any other must skip
    /// the entries that it already has. A custom snapshot store needs `mark_applied`, `clear_applied` and
    /// `is_applied`, or every start restores.
    pub restore_on_start: bool,
    /// Stop the server once its removal from the cluster is committed, and no leader has sent it anything for an
    /// election timeout. Default false: it keeps running as a passive follower that can be added again.
    pub shutdown_on_remove: bool,
    /// A leader steps down if a write or read of its log takes longer than this, so that a server with a working disk can
    /// take over. It also steps down if it commits nothing for twice as long, while a quorum of the other voters responds
    /// and has nothing to write. Default 5 s.
    pub disk_stall_limit: Duration,
    /// If the leader has not applied entries committed this long ago, it transfers leadership, at most once
    /// per term, to a voter that has; without such a voter it remains the leader. Default 30 s; values below
    /// the election timeout are raised to it; `None` disables the limit. Lower values restore service sooner
    /// when an application hangs, but also move leadership for commands that are slow on only one server. A
    /// state machine that is slower on the leader needs a higher limit or `None`, or leadership moves each
    /// time. For a new leader that has not applied its first entry, `disk_stall_limit` applies if it is shorter.
    ///
    /// On every server, a command that exceeds this limit and those behind it fail with an unknown outcome.
    /// Otherwise a state machine that waits for its own server would deadlock.
    pub apply_stall_limit: Option<Duration>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            heartbeat_interval: Duration::from_millis(50),
            election_timeout: Duration::from_millis(400),
            leader_lease_timeout: None,
            pre_vote: true,
            append_entries_max: 1024,
            append_bytes_max: 1 << 20,
            inflight_max: 16,
            inflight_bytes_max: 16 << 20,
            log_bytes_max: 512 << 20,
            lease_reads: false,
            clock_drift_permille: 50,
            uncommitted_bytes_max: 64 << 20,
            command_bytes_max: 8 << 20,
            snapshot_threshold: SNAPSHOT_THRESHOLD,
            snapshot_interval: Duration::from_millis(500),
            snapshot_threshold_bytes: SNAPSHOT_THRESHOLD_BYTES,
            trailing_logs: 10_240,
            snapshots_retained: 2,
            proposal_queue: 8_192,
            restore_on_start: true,
            shutdown_on_remove: false,
            disk_stall_limit: Duration::from_secs(5),
            apply_stall_limit: Some(Duration::from_secs(30)),
        }
    }
}

impl Config {
    /// Checks every bound.
    ///
    /// # Errors
    /// The first bound that does not hold.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let require = |name: &'static str, valid: bool, bound: &'static str| {
            if valid { Ok(()) } else { Err(ConfigError { name, bound }) }
        };
        for (name, duration) in [
            ("heartbeat_interval", self.heartbeat_interval),
            ("election_timeout", self.election_timeout),
            ("snapshot_interval", self.snapshot_interval),
            ("disk_stall_limit", self.disk_stall_limit),
            ("apply_stall_limit", self.apply_stall_limit.unwrap_or_default()),
        ] {
            require(name, duration <= DURATION_LIMIT, "at most 365 days")?;
        }
        require("heartbeat_interval", self.heartbeat_interval >= Duration::from_millis(1), "at least 1ms")?;
        require(
            "election_timeout",
            self.election_timeout >= 3 * self.heartbeat_interval,
            "at least three heartbeat intervals",
        )?;
        let lease = self.leader_lease_timeout.unwrap_or(self.election_timeout);
        require(
            "leader_lease_timeout",
            lease >= 2 * self.heartbeat_interval && lease <= self.election_timeout,
            "at least two heartbeat intervals and at most the election timeout",
        )?;
        require("append_entries_max", self.append_entries_max >= 1, "at least 1")?;
        require("append_entries_max", self.append_entries_max <= APPEND_ENTRIES_LIMIT, "at most 65,536")?;
        require("inflight_max", self.inflight_max >= 1, "at least 1")?;
        require("uncommitted_bytes_max", self.uncommitted_bytes_max >= 1, "at least 1")?;
        require("log_bytes_max", self.log_bytes_max >= 1, "at least 1")?;
        require(
            "log_bytes_max",
            self.log_bytes_max / 2 >= self.snapshot_threshold_bytes,
            "at least twice snapshot_threshold_bytes",
        )?;
        require("clock_drift_permille", self.clock_drift_permille < 500, "below 500")?;
        require("command_bytes_max", self.command_bytes_max >= 1, "at least 1")?;
        require("command_bytes_max", self.command_bytes_max <= COMMAND_BYTES_LIMIT, "at most 48 MiB")?;
        require("append_bytes_max", self.append_bytes_max <= APPEND_BYTES_LIMIT, "at most 16 MiB")?;
        require("snapshot_threshold", self.snapshot_threshold >= 1, "at least 1")?;
        require("snapshots_retained", self.snapshots_retained >= 1, "at least 1")?;
        require("proposal_queue", self.proposal_queue >= 1, "at least 1")?;
        require("proposal_queue", self.proposal_queue <= PROPOSAL_QUEUE_LIMIT, "at most 1,048,576")?;
        require(
            "disk_stall_limit",
            self.disk_stall_limit >= self.election_timeout,
            "at least the election timeout",
        )
    }
}

/// A [`Config`] field is out of bounds. Nothing was started.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("{name} must be {bound}")]
pub struct ConfigError {
    /// The name of the field in [`Config`].
    pub name: &'static str,
    /// The constraint that it violates.
    pub bound: &'static str,
}

/// The settings that can be changed at runtime. See [`Config`] for each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReloadableConfig {
    /// As [`Config::heartbeat_interval`].
    pub heartbeat_interval: Duration,
    /// As [`Config::election_timeout`]. A running timer keeps its deadline.
    pub election_timeout: Duration,
    /// As [`Config::snapshot_threshold`].
    pub snapshot_threshold: u64,
    /// As [`Config::snapshot_interval`]; takes effect after the next snapshot.
    pub snapshot_interval: Duration,
    /// As [`Config::snapshot_threshold_bytes`].
    pub snapshot_threshold_bytes: usize,
    /// As [`Config::trailing_logs`]; takes effect at the next snapshot.
    pub trailing_logs: u64,
}

impl From<&Config> for ReloadableConfig {
    fn from(config: &Config) -> Self {
        Self {
            heartbeat_interval: config.heartbeat_interval,
            election_timeout: config.election_timeout,
            snapshot_threshold: config.snapshot_threshold,
            snapshot_interval: config.snapshot_interval,
            snapshot_threshold_bytes: config.snapshot_threshold_bytes,
            trailing_logs: config.trailing_logs,
        }
    }
}

impl ReloadableConfig {
    /// `config` with these values instead of its own.
    #[must_use]
    pub fn applied_to(&self, config: &Config) -> Config {
        Config {
            heartbeat_interval: self.heartbeat_interval,
            election_timeout: self.election_timeout,
            snapshot_threshold: self.snapshot_threshold,
            snapshot_interval: self.snapshot_interval,
            snapshot_threshold_bytes: self.snapshot_threshold_bytes,
            trailing_logs: self.trailing_logs,
            ..config.clone()
        }
    }
}

impl SnapshotSchedule {
    /// The schedule that these thresholds select, if none is chosen.
    pub(crate) const fn implied(entries: u64, bytes: usize) -> Self {
        match (entries, bytes) {
            (SNAPSHOT_THRESHOLD, SNAPSHOT_THRESHOLD_BYTES) => Self::Adaptive,
            (SNAPSHOT_THRESHOLD, _) => Self::ExactBytes,
            (_, SNAPSHOT_THRESHOLD_BYTES) => Self::ExactEntries,
            _ => Self::Exact,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bound_has_specific_message() {
        type Mutation = fn(&mut Config);
        let valid = Config::default();
        assert_eq!(valid.validate(), Ok(()));
        let millis = Duration::from_millis;
        let cases: &[(Mutation, &str)] = &[
            (|c| c.heartbeat_interval = Duration::ZERO, "heartbeat_interval must be at least 1ms"),
            (
                |c| c.election_timeout = 2 * c.heartbeat_interval,
                "election_timeout must be at least three heartbeat intervals",
            ),
            (
                |c| c.leader_lease_timeout = Some(c.heartbeat_interval),
                "leader_lease_timeout must be at least two heartbeat intervals and at most the election timeout",
            ),
            (
                |c| c.leader_lease_timeout = Some(2 * c.election_timeout),
                "leader_lease_timeout must be at least two heartbeat intervals and at most the election timeout",
            ),
            (|c| c.append_entries_max = 0, "append_entries_max must be at least 1"),
            (|c| c.append_entries_max = 65_537, "append_entries_max must be at most 65,536"),
            (|c| c.heartbeat_interval = Duration::MAX, "heartbeat_interval must be at most 365 days"),
            (|c| c.election_timeout = Duration::MAX, "election_timeout must be at most 365 days"),
            (|c| c.snapshot_interval = Duration::MAX, "snapshot_interval must be at most 365 days"),
            (|c| c.disk_stall_limit = Duration::MAX, "disk_stall_limit must be at most 365 days"),
            (|c| c.proposal_queue = usize::MAX, "proposal_queue must be at most 1,048,576"),
            (|c| c.inflight_max = 0, "inflight_max must be at least 1"),
            (|c| c.uncommitted_bytes_max = 0, "uncommitted_bytes_max must be at least 1"),
            (
                |c| {
                    c.log_bytes_max = 0;
                    c.snapshot_threshold_bytes = 0;
                },
                "log_bytes_max must be at least 1",
            ),
            (
                |c| c.log_bytes_max = c.snapshot_threshold_bytes,
                "log_bytes_max must be at least twice snapshot_threshold_bytes",
            ),
            (|c| c.clock_drift_permille = 500, "clock_drift_permille must be below 500"),
            (|c| c.command_bytes_max = 0, "command_bytes_max must be at least 1"),
            (|c| c.command_bytes_max = (48 << 20) + 1, "command_bytes_max must be at most 48 MiB"),
            (|c| c.append_bytes_max = (16 << 20) + 1, "append_bytes_max must be at most 16 MiB"),
            (|c| c.snapshot_threshold = 0, "snapshot_threshold must be at least 1"),
            (|c| c.snapshots_retained = 0, "snapshots_retained must be at least 1"),
            (|c| c.proposal_queue = 0, "proposal_queue must be at least 1"),
            (
                |c| c.disk_stall_limit = c.heartbeat_interval,
                "disk_stall_limit must be at least the election timeout",
            ),
            (|c| c.apply_stall_limit = Some(Duration::MAX), "apply_stall_limit must be at most 365 days"),
        ];
        for (mutate, message) in cases {
            let mut config = valid.clone();
            mutate(&mut config);
            assert_eq!(config.validate().map_err(|error| error.to_string()), Err((*message).to_owned()));
        }
        let short = Config { leader_lease_timeout: Some(millis(100)), ..valid.clone() };
        assert_eq!(short.validate(), Ok(()));
        let large = Config { command_bytes_max: 48 << 20, append_bytes_max: 16 << 20, ..valid.clone() };
        assert_eq!(large.validate(), Ok(()));
        let year = Duration::from_secs(365 * 24 * 3600);
        let longest = Config {
            election_timeout: year,
            disk_stall_limit: year,
            apply_stall_limit: None,
            snapshot_interval: year,
            ..valid
        };
        assert_eq!(longest.validate(), Ok(()));
    }
}
