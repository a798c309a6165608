//! The answers of autopilot: health, state, reasons, orders and events.

use std::collections::BTreeMap;

use autopilot::ServerId;
use promoter_plugins::{UpgradeInfo, ZoneState};
use serde::{Deserialize, Serialize};

use super::{Reason, none_is_default};
use crate::duration::GoDuration;

/// Answer of `operator/autopilot/health`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Health {
    pub healthy: bool,
    pub failure_tolerance: usize,
    #[serde(deserialize_with = "none_is_default")]
    pub servers: Vec<ServerHealth>,
    /// Who lives and is no member. Absent when there is nobody.
    #[serde(deserialize_with = "none_is_default", skip_serializing_if = "Vec::is_empty")]
    pub locked_out: Vec<LockedOut>,
    /// What people should know beside the figures. Absent when there is nothing.
    #[serde(deserialize_with = "none_is_default", skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<Reason>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct LockedOut {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    pub reason: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct ServerHealth {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    pub address: String,
    pub serf_status: String,
    pub version: String,
    pub leader: bool,
    pub last_contact: GoDuration,
    pub last_term: u64,
    pub last_index: u64,
    pub healthy: bool,
    pub voter: bool,
    pub stable_since: String,
}

/// Answer of `operator/autopilot/state`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct AutopilotState {
    pub healthy: bool,
    pub failure_tolerance: usize,
    pub optimistic_failure_tolerance: usize,
    pub servers: BTreeMap<String, ServerState>,
    pub leader: String,
    pub voters: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub read_replicas: Vec<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub redundancy_zones: BTreeMap<String, Zone>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<Upgrade>,
    /// Ours: how many failure domains may be lost; absent where no server says in which it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub domain_tolerance: Option<DomainTolerance>,
    /// Ours: how bad it is, members without a vote weighing less.
    pub severity: String,
    /// Ours: how many voters make a quorum.
    pub quorum: usize,
    /// Ours: the policy.
    pub promoter: String,
    /// Ours: where the configuration stands in the log.
    pub configuration_index: u64,
    /// Ours: what the last round decided.
    pub decisions: Vec<Decision>,
    /// Ours: what people should know beside the figures.
    #[serde(deserialize_with = "none_is_default", skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<Reason>,
}

/// How many failure domains may be lost at once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct DomainTolerance {
    pub worst: usize,
    pub best: usize,
    pub domains: BTreeMap<String, Domain>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Domain {
    pub voters: usize,
    pub healthy_voters: usize,
    pub standbys: usize,
    pub expendable: bool,
}

/// A redundancy zone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Zone {
    pub servers: Vec<String>,
    pub voters: Vec<String>,
    pub failure_tolerance: usize,
}

impl From<ZoneState> for Zone {
    fn from(zone: ZoneState) -> Self {
        Self {
            servers: names(&zone.servers),
            voters: names(&zone.voters),
            failure_tolerance: zone.failure_tolerance,
        }
    }
}

/// How far an upgrade is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Upgrade {
    pub status: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub target_version: String,
    #[serde(flatten)]
    pub versions: Versions,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub target_version_read_replicas: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub other_version_read_replicas: Vec<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub redundancy_zones: BTreeMap<String, Versions>,
    /// Ours: what somebody has to do for it to go on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub needs: Option<String>,
    /// Ours: which server may restart on the new version now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// Servers by version and vote.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Versions {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub target_version_voters: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub target_version_non_voters: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub other_version_voters: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub other_version_non_voters: Vec<String>,
}

impl Upgrade {
    pub fn new(info: UpgradeInfo, zone_of: impl Fn(&ServerId) -> Option<String>) -> Self {
        let UpgradeInfo { status, target_version, target, other, needs, next, .. } = info;
        let mut zones: BTreeMap<String, Versions> = BTreeMap::new();
        let mut all = Versions::default();
        for (servers, list) in [
            (&target.voters, (|of| &mut of.target_version_voters) as fn(&mut Versions) -> &mut Vec<String>),
            (&target.nonvoters, |of| &mut of.target_version_non_voters),
            (&other.voters, |of| &mut of.other_version_voters),
            (&other.nonvoters, |of| &mut of.other_version_non_voters),
        ] {
            for id in servers {
                list(&mut all).push(id.to_string());
                if let Some(zone) = zone_of(id) {
                    list(zones.entry(zone).or_default()).push(id.to_string());
                }
            }
        }
        Self {
            status: status.to_string(),
            target_version: target_version.unwrap_or_default(),
            versions: all,
            target_version_read_replicas: names(&target.read_replicas),
            other_version_read_replicas: names(&other.read_replicas),
            redundancy_zones: zones,
            needs,
            next: next.map(|id| id.to_string()),
        }
    }
}

fn names(servers: &[ServerId]) -> Vec<String> {
    servers.iter().map(ToString::to_string).collect()
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct ServerState {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    pub address: String,
    pub node_status: String,
    pub version: String,
    pub last_contact: GoDuration,
    pub last_term: u64,
    pub last_index: u64,
    pub healthy: bool,
    pub stable_since: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub redundancy_zone: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub upgrade_version: String,
    pub read_replica: bool,
    pub status: String,
    #[serde(deserialize_with = "none_is_default")]
    pub meta: BTreeMap<String, String>,
    pub node_type: String,
    /// Ours: for how long it has been healthy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stable_for: Option<GoDuration>,
    /// Ours: why it is not healthy.
    #[serde(deserialize_with = "none_is_default", skip_serializing_if = "Vec::is_empty")]
    pub reasons: Vec<Reason>,
    /// Ours: what is wrong with the last measurement that does not make it unhealthy yet.
    #[serde(deserialize_with = "none_is_default", skip_serializing_if = "Vec::is_empty")]
    pub doubts: Vec<Reason>,
    /// Ours: for how long it counts as joining yet, if it does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub joining_for: Option<GoDuration>,
    /// Ours: why it does not vote.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub blocked_by: Option<Reason>,
}

impl ServerState {
    /// Whether it counts for a quorum.
    pub fn is_voter(&self) -> bool {
        self.status == "leader" || self.status == "voter"
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Decision {
    pub server: String,
    pub action: String,
    pub verdict: String,
    pub reason: Reason,
}

/// One entry of `operator/autopilot/explain`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Explained {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    pub facts: Vec<Fact>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Fact {
    pub topic: String,
    pub code: String,
    pub text: String,
    /// Absent where it cannot be told.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub earliest_in: Option<GoDuration>,
}

/// One entry of `agent/autopilot/events`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Event {
    /// Counts the events of the server that was asked.
    pub index: u64,
    pub time_unix_ms: u64,
    pub kind: String,
    #[serde(deserialize_with = "none_is_default")]
    pub server: String,
    /// The code of the reason.
    pub reason: String,
    pub text: String,
    /// Who did it or noticed it.
    pub by: String,
    pub term: u64,
    /// Whether something was changed, tried or ordered; such events are the audit.
    pub change: bool,
    /// The configuration that it was decided on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decided_on: Option<u64>,
    /// Where the resulting configuration stands in the log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub configuration_index: Option<u64>,
    /// Finds the round among `operator/autopilot/inputs`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inputs: Option<String>,
}

/// One entry of `agent/autopilot/rounds`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct RoundsPart {
    pub name: String,
    pub begun_unix_ms: u64,
    pub written_unix_ms: u64,
    pub bytes: u64,
}

/// Answer of `operator/autopilot/orders`, and of every order: what stands now.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Orders {
    pub paused: Option<Paused>,
    pub cordoned: Vec<Ordered>,
    pub drained: Vec<Ordered>,
    pub maintenance: Vec<Maintenance>,
    /// Who was told that it may stop, and counts as gone in answers to others.
    pub leaving: Vec<Leaving>,
}

/// Who gave an order, why and when.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Given {
    pub by: String,
    pub why: String,
    pub since: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Paused {
    pub left: GoDuration,
    #[serde(flatten)]
    pub given: Given,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Ordered {
    pub server: String,
    #[serde(flatten)]
    pub given: Given,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Maintenance {
    /// Absent for the whole cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
    pub starts_in: GoDuration,
    pub left: GoDuration,
    #[serde(flatten)]
    pub given: Given,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Leaving {
    pub server: String,
    pub left: GoDuration,
}

/// Answer of `operator/autopilot/safe-to-stop`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Stop {
    pub server: String,
    pub safe: bool,
    pub failure_tolerance: usize,
    pub reasons: Vec<Reason>,
}

/// One entry of `operator/autopilot/tombstones`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Removed {
    #[serde(rename = "ID")]
    pub id: String,
    pub by: String,
    pub reason: Reason,
    pub since: String,
    pub term: u64,
    /// Where the configuration without it stands in the log.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<u64>,
    /// The life that was removed: a later one, after a new start, is let in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub incarnation: Option<u64>,
}

/// The result of removing dead servers.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Pruned {
    /// The ids of the servers that were removed.
    pub removed: Vec<String>,
    /// The dead servers that stay, by id, each with the reason.
    pub kept: BTreeMap<String, Reason>,
}
