//! The policy. It is JSON in the log, in snapshots, in the journal of autopilot's decisions and
//! over HTTP. The configuration file uses the same names in snake case.
//!
//! A cluster's first policy is rejected while a member may run a version that is too old to read it. Afterwards, such
//! versions cannot join.

use std::time::Duration;

use autopilot::capacity::CapacityConfig;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::duration::GoDuration;

/// The size limit of a policy's JSON: a few hundred names.
pub const POLICY_BYTES_MAX: usize = 16 * 1024;

/// The policy says which servers should vote, and which should lead. It is the `Policy` section of the autopilot
/// configuration, which all servers share. The default is no policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Policy {
    /// Whether servers that were started as read replicas never vote.
    #[serde(alias = "read_replicas")]
    pub read_replicas: bool,
    /// How many servers should vote.
    #[serde(alias = "target")]
    pub target: Option<usize>,
    /// How many servers there should be, without read replicas.
    #[serde(alias = "wanted_servers", skip_serializing_if = "Option::is_none")]
    pub wanted_servers: Option<usize>,
    /// How long a server may be silent before a machine is asked for in its place.
    #[serde(alias = "missing_after", skip_serializing_if = "Option::is_none")]
    pub missing_after: Option<GoDuration>,
    /// The metadata keys of the failure domains over which to spread the voters, the largest domain first.
    #[serde(alias = "spread")]
    pub spread: Vec<String>,
    #[serde(alias = "leader")]
    /// Where the leader should run.
    pub leader: Leader,
    #[serde(alias = "upgrade")]
    /// How new versions replace old ones.
    pub upgrade: Upgrade,
    /// The settings of the program's own promoter, by field. An omitted field keeps the program's value.
    #[serde(alias = "promoter", skip_serializing_if = "Map::is_empty")]
    pub promoter: Map<String, Value>,
}

impl Policy {
    /// Returns whether nothing is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the policy without the settings of the program's own promoter.
    #[must_use]
    pub fn without_promoter(&self) -> Self {
        Self { promoter: Map::new(), ..self.clone() }
    }

    /// Returns only what the built-in promoter reads.
    #[must_use]
    pub fn built_in_rules(&self) -> Self {
        Self { wanted_servers: None, missing_after: None, ..self.without_promoter() }
    }

    /// Returns the settings for the advice about machines.
    pub fn capacity(&self) -> CapacityConfig {
        let mut config = CapacityConfig::default();
        config.wanted_servers = self.wanted_servers;
        config.missing_after = self.missing_after.map_or(config.missing_after, |it| it.0);
        config
    }

    /// # Errors
    /// The policy is too long, or its size out of range. Other problems depend on the servers and are reported in the state.
    pub fn validate(&self) -> Result<(), String> {
        let bytes = self.json().len();
        if bytes > POLICY_BYTES_MAX {
            return Err(format!("Policy has {bytes} bytes, the limit is {POLICY_BYTES_MAX}"));
        }
        self.capacity().validate()
    }
}

/// Leader placement, by `KEY=VALUE` or by server id or name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Leader {
    #[serde(alias = "preferred")]
    /// The preferred leaders, each a server or a `KEY=VALUE` selector on metadata.
    pub preferred: Vec<String>,
    #[serde(alias = "avoided")]
    /// The leaders to avoid, in the same form.
    pub avoided: Vec<String>,
    /// The minimum time that a leader keeps leadership.
    #[serde(alias = "settle")]
    pub settle: GoDuration,
}

impl Default for Leader {
    fn default() -> Self {
        Self { preferred: Vec::new(), avoided: Vec::new(), settle: GoDuration(Duration::from_secs(600)) }
    }
}

/// How a new version is rolled out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Upgrade {
    /// `None` means blue-green if `UpgradeVersionTag` is set; otherwise versions are ignored.
    #[serde(alias = "mode")]
    pub mode: Option<Mode>,
    /// How long the canary must be healthy before others follow.
    #[serde(alias = "canary")]
    pub canary: Option<GoDuration>,
    /// The failure tolerance to keep while a voter restarts.
    #[serde(alias = "tolerance")]
    pub tolerance: usize,
    /// The version to move to instead of the highest one.
    #[serde(alias = "target_version", skip_serializing_if = "Option::is_none")]
    pub target_version: Option<String>,
    /// The version whose canary failed. The leader sets it, and an operator clears it.
    #[serde(alias = "halted_version", skip_serializing_if = "Option::is_none")]
    pub halted_version: Option<String>,
}

/// How an upgrade proceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Mode {
    /// New servers join beside the old ones.
    BlueGreen,
    /// The same servers restart.
    Rolling,
}
