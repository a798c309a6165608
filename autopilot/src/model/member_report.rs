//! What a member reports about itself.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_types::ServerId;
use serde::{Deserialize, Serialize};

use super::Finding;

/// What a member knows about itself and Raft cannot show. The application collects these on the leader, and returns
/// them from [`ApplicationIntegration::member_reports`](crate::ApplicationIntegration::member_reports).
///
/// The default reports nothing wrong. A report is recorded with each round, and can be sent as JSON: missing fields
/// have their default, and unknown ones are ignored.
///
/// ```
/// use autopilot::health::MemberReport;
/// use autopilot::testing::Situation;
///
/// let hung = MemberReport::not_ready("the state machine applies no commands");
/// let cluster = Situation::new("n1").voter("n2").voter("n3").report("n3", hung);
/// assert_eq!(cluster.state(&autopilot::StablePromoter).failure_tolerance, 0);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct MemberReport {
    /// Why it cannot serve requests, if it cannot. That makes it unhealthy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_ready: Option<String>,
    /// Whether it has begun to stop. It may still vote, but it no longer counts for another server's stop or removal.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_stopping: bool,
    /// How much disk space is left, as text, if that is too little to take writes. That makes it unhealthy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub low_disk_space: Option<String>,
    /// Its latest round trips to other members. `None` means that the member did not respond. They show broken links and
    /// outliers, and serve as witnesses of a failure.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub round_trips: BTreeMap<ServerId, Option<Duration>>,
    /// How strictly it enforces each security feature, by a name for operators such as `TLS`. A member that is less
    /// strict than another gets the finding `less-secured`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub security: BTreeMap<String, Enforcement>,
    /// Its other problems. Autopilot publishes them among its findings.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<Finding>,
    /// The servers that it knows to hold writes which the cluster may lack, such as itself after a log conflict. Autopilot
    /// never lists them for termination, until each is healthy and reports a set without itself. `None` changes nothing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unique_writes: Option<BTreeSet<ServerId>>,
    /// While the replicas differ: for each state that must be kept, the members that have it. The last running one of each
    /// set is removed only by force, and no running one is listed for termination. Autopilot does not remember this, so
    /// every leader needs it from its first round on, in any member's report.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub distinct_states: Vec<BTreeSet<ServerId>>,
    /// Identifies its executable. Autopilot only records it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub build: Option<u32>,
    /// The highest version of the application's commands that it supports. Autopilot only records it.
    pub format: u32,
    /// When the latest backup that it knows of was taken, in Unix milliseconds. Autopilot only records it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_backup_unix_ms: Option<u64>,
}

impl MemberReport {
    /// The report of a member that cannot serve requests.
    #[must_use]
    pub fn not_ready(cause: impl Into<String>) -> Self {
        Self { not_ready: Some(cause.into()), ..Self::default() }
    }

    /// The report of a member that has only measured its round trips.
    #[must_use]
    pub fn with_round_trips(round_trips: impl IntoIterator<Item = (ServerId, Option<Duration>)>) -> Self {
        Self { round_trips: round_trips.into_iter().collect(), ..Self::default() }
    }
}

/// How strictly a server enforces a security feature, from least to most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Enforcement {
    /// Disabled.
    Off,
    /// Enabled, but not required of peers or clients.
    Optional,
    /// Required.
    Required,
}

impl Enforcement {
    /// Returns the serialized name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Optional => "optional",
            Self::Required => "required",
        }
    }
}
