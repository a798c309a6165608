//! Server health, failed health checks and cluster severity.

use std::fmt;
use std::time::Duration;

use raft_types::{Term, Time};
use serde::{Deserialize, Serialize};

use super::{NodeStatus, duration_text};

/// The health of one server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerHealth {
    /// Whether all health checks pass, which is the same as `reasons` being empty.
    pub healthy: bool,
    /// When `healthy` last changed, in either direction, or when this autopilot first saw the server.
    pub stable_since: Time,
    /// The failed checks, in a fixed order.
    pub reasons: Vec<HealthReason>,
    /// Why the server is in doubt, or suspect: the checks that its latest sample failed, while too few recent samples
    /// have failed to make it unhealthy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub doubts: Vec<HealthReason>,
}

impl ServerHealth {
    /// Whether the server counts as unhealthy only because its health could not be evaluated.
    #[must_use]
    pub fn is_unknown(&self) -> bool {
        !self.reasons.is_empty() && self.reasons.iter().all(HealthReason::is_unknown)
    }

    /// Whether the server is healthy although its latest sample failed a check.
    pub(crate) const fn is_suspect(&self) -> bool {
        !self.doubts.is_empty()
    }

    /// Returns all failed checks, whether they make the server unhealthy or only suspect.
    pub(crate) fn failed_checks(&self) -> impl Iterator<Item = &HealthReason> {
        self.reasons.iter().chain(&self.doubts)
    }

    /// Whether the server has been healthy for at least `min` at `now`.
    #[must_use]
    pub fn is_stable(&self, min: Duration, now: Time) -> bool {
        self.healthy && now >= self.stable_since && now.since(self.stable_since) >= min
    }
}

/// A failed health check, with the measured value and the limit.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(tag = "code", rename_all = "kebab-case", rename_all_fields = "snake_case")]
#[non_exhaustive]
pub enum HealthReason {
    /// There is no leader's log to compare with, so no server counts as healthy.
    NoLeader,
    /// The application does not report the server as alive.
    NotAlive {
        /// The reported status.
        status: NodeStatus,
    },
    /// The server has no statistics, or none from the last three update intervals.
    NoStats {
        /// How old the last measurement is; `None` when there never was one.
        #[serde(with = "duration_text::optional", default)]
        age: Option<Duration>,
        /// The maximum age.
        #[serde(with = "duration_text")]
        limit: Duration,
    },
    /// The leader has never had contact with the server.
    NoContact,
    /// The leader has had no contact with the server for longer than its limit.
    LastContact {
        /// The time since the last contact.
        #[serde(with = "duration_text")]
        last_contact: Duration,
        /// The threshold that applies to this server.
        #[serde(with = "duration_text")]
        limit: Duration,
    },
    /// The server's last log term differs from the leader's.
    LastTerm {
        /// The server's last log term.
        term: Term,
        /// The leader's last log term.
        leader: Term,
    },
    /// The server's log is further behind the leader's than its limit.
    TrailingLogs {
        /// By how many entries.
        behind: u64,
        /// How many are allowed.
        limit: u64,
    },
    /// The latest health check passed, but `health.bad_samples` of the last `health.samples` failed.
    RecentMisses {
        /// The number of failed samples.
        bad: u32,
        /// The number of samples considered.
        of: u32,
        /// The number of failed samples that makes a server unhealthy.
        limit: u32,
    },
    /// The server is behind and has persisted nothing for the stall timeout, as with a hung disk.
    Stalled {
        /// How many entries it has yet to persist.
        behind: u64,
        /// How long it has made no progress, at least.
        #[serde(with = "duration_text")]
        stalled_for: Duration,
        /// The stall timeout.
        #[serde(with = "duration_text")]
        limit: Duration,
    },
    /// Most of the other servers that tried cannot connect to it.
    Unreachable {
        /// How many failed to connect.
        failed: usize,
        /// How many tried.
        of: usize,
    },
    /// Health is unknown, because only the leader measures it and this server follows.
    OnFollower,
    /// Health is unknown, because the application has not listed its servers for three update intervals.
    ApplicationFailing,
    /// The server reports that it cannot serve requests.
    NotReady {
        /// The cause that it reports.
        cause: String,
    },
    /// The server reports too little disk space to take writes.
    LowDiskSpace {
        /// What it reports.
        text: String,
    },
    /// The server reports that it has begun to stop. By itself, that only makes it suspect.
    Stopping,
}

impl HealthReason {
    /// Returns whether the reason is a lack of responses.
    pub(crate) const fn is_unresponsive(&self) -> bool {
        matches!(self, Self::NoStats { .. } | Self::NoContact | Self::LastContact { .. })
    }

    /// Returns whether the reason says nothing about the server, only that its health could not be evaluated.
    pub(crate) const fn is_unknown(&self) -> bool {
        matches!(self, Self::OnFollower | Self::ApplicationFailing)
    }

    /// Returns whether the reason keeps a server from serving requests, but not from replicating.
    pub(crate) const fn is_unready(&self) -> bool {
        matches!(self, Self::NotReady { .. } | Self::LowDiskSpace { .. } | Self::Unreachable { .. })
    }

    pub(crate) const fn is_stall(&self) -> bool {
        matches!(self, Self::Stalled { .. })
    }
}

impl fmt::Display for HealthReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoLeader => f.write_str("no leader is known"),
            Self::OnFollower => f.write_str("health unknown: only the leader measures it"),
            Self::ApplicationFailing => {
                f.write_str("health unknown: the application fails to list its servers")
            }
            Self::NotAlive { status: NodeStatus::Unknown } => f.write_str("liveness unknown"),
            Self::NotAlive { status: NodeStatus::Left } => f.write_str("reported as having left"),
            Self::NotAlive { status } => write!(f, "reported as {status}"),
            Self::NoStats { age: None, .. } => f.write_str("no statistics received yet"),
            Self::NoStats { age: Some(age), limit } => {
                let (age, limit) = (duration_text::short(*age), duration_text::short(*limit));
                write!(f, "statistics are {age} old, limit {limit}")
            }
            Self::NoContact => f.write_str("no contact with the leader yet"),
            Self::LastContact { last_contact, limit } => {
                let (last, limit) = (duration_text::short(*last_contact), duration_text::short(*limit));
                write!(f, "last contact {last} ago, limit {limit}")
            }
            Self::LastTerm { term, .. } if term.0 == 0 => f.write_str("no log entry acknowledged yet"),
            Self::LastTerm { term, leader } => {
                write!(f, "last log term is {term}, the leader's is {leader}")
            }
            Self::TrailingLogs { behind, limit } => write!(f, "trailing {behind} entries, limit {limit}"),
            Self::RecentMisses { bad, of, limit } => {
                write!(f, "{bad} of the last {of} health checks failed, threshold {limit}")
            }
            Self::Stalled { behind, stalled_for, limit } => {
                let (stalled, limit) = (duration_text::short(*stalled_for), duration_text::short(*limit));
                write!(f, "stalled, {behind} behind and nothing written to disk for {stalled}, limit {limit}")
            }
            Self::Unreachable { failed, of } => {
                write!(f, "{failed} of {of} other servers cannot connect to it")
            }
            Self::NotReady { cause } => write!(f, "not ready: {cause}"),
            Self::LowDiskSpace { text } => write!(f, "low on disk space: {text}"),
            Self::Stopping => f.write_str("it is stopping"),
        }
    }
}

/// The overall health of the cluster, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// Every member is healthy.
    Healthy,
    /// Only non-voters are known to be unhealthy. Health may be unknown: see [`ServerHealth::is_unknown`].
    Informational,
    /// A voter is unhealthy, and the cluster survives one more failure.
    Degraded,
    /// A voter is unhealthy and failure tolerance is 0, or quorum is lost, or there is no state.
    #[default]
    QuorumAtRisk,
}

impl Severity {
    /// The name used in text output and JSON.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Informational => "informational",
            Self::Degraded => "degraded",
            Self::QuorumAtRisk => "quorum-at-risk",
        }
    }
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
