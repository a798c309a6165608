//! The JSON responses of the autopilot endpoints: health, state, reasons, events, and operator overrides.
//!
//! Fields marked "Extension" are not in Consul's schema.

use std::collections::BTreeMap;

use autopilot::ServerId;
use promoter_plugins::{UpgradeInfo, ZoneState};
use serde::{Deserialize, Serialize};

use super::capacity::Capacity;
use super::{Reason, none_is_default};
use crate::duration::GoDuration;

/// The response of `operator/autopilot/health`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Health {
    pub healthy: bool,
    pub failure_tolerance: usize,
    #[serde(deserialize_with = "none_is_default")]
    pub servers: Vec<ServerHealth>,
    /// Running servers that are not members. Omitted if empty.
    #[serde(deserialize_with = "none_is_default", skip_serializing_if = "Vec::is_empty")]
    pub locked_out: Vec<LockedOut>,
    /// Findings, with autopilot's first and then `out-of-space`. Omitted if empty. A text calls a server by its name if
    /// that is known, while fields such as `ID` and `Server` have its id.
    #[serde(deserialize_with = "none_is_default", skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<Reason>,
    /// The machines to start and to terminate. Omitted unless it lists one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capacity: Option<Capacity>,
    /// The oldest release that can read the cluster's data, and so the limit of a rollback. Omitted if unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oldest_release: Option<String>,
}

/// A running server that was refused membership.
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
    /// The server's gossip status, named after Consul's gossip library: `alive`, `failed`, `left` or `none`.
    pub serf_status: String,
    pub version: String,
    pub leader: bool,
    /// If the leader has never heard from an unhealthy server, this counts from `stable_since`.
    pub last_contact: GoDuration,
    pub last_term: u64,
    pub last_index: u64,
    pub healthy: bool,
    pub voter: bool,
    /// When `healthy` last changed.
    pub stable_since: String,
    /// Extension: why the server is unhealthy. Omitted if empty.
    #[serde(deserialize_with = "none_is_default", skip_serializing_if = "Vec::is_empty")]
    pub reasons: Vec<Reason>,
}

/// The response of `operator/autopilot/state`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct AutopilotState {
    pub healthy: bool,
    pub failure_tolerance: usize,
    /// How many servers can fail one after another without loss of quorum, given time to replace each.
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
    /// Extension: how many failure domains may be lost. Omitted if no server names its domain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub domain_tolerance: Option<DomainTolerance>,
    /// Extension: how serious the cluster's condition is. An unhealthy non-voter is less serious than a voter.
    pub severity: String,
    /// Extension: the quorum size.
    pub quorum: usize,
    /// Extension: the name of the promoter.
    pub promoter: String,
    /// Extension: the log index of the configuration.
    pub configuration_index: u64,
    /// Extension: the decisions of the last round.
    pub decisions: Vec<Decision>,
    /// Extension: notes for operators.
    #[serde(deserialize_with = "none_is_default", skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<Reason>,
    /// Extension: the machines to start and to terminate. Omitted unless it lists one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capacity: Option<Capacity>,
    /// Extension: the latest scheduled backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_backup: Option<super::repair::Backup>,
}

/// How many failure domains may be lost at once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct DomainTolerance {
    /// The number if the least favourable domains fail.
    pub worst: usize,
    /// The number if the most favourable domains fail.
    pub best: usize,
    pub domains: BTreeMap<String, Domain>,
}

/// A failure domain, such as a zone or rack.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Domain {
    pub voters: usize,
    pub healthy_voters: usize,
    pub standbys: usize,
    /// Whether the cluster tolerates the loss of this domain.
    pub expendable: bool,
}

/// A redundancy zone, as in Consul: a zone with one voter, and non-voters that can replace it.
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
            servers: id_strings(&zone.servers),
            voters: id_strings(&zone.voters),
            failure_tolerance: zone.failure_tolerance,
        }
    }
}

/// The progress of an upgrade.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Upgrade {
    /// As in Consul Enterprise, or `halted` after a failed canary.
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
    /// Extension: the operator action needed to continue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub needs: Option<String>,
    /// Extension: the server that may be upgraded next.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// Servers by version and suffrage.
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
            (
                &target.voters,
                (|group| &mut group.target_version_voters) as fn(&mut Versions) -> &mut Vec<String>,
            ),
            (&target.nonvoters, |group| &mut group.target_version_non_voters),
            (&other.voters, |group| &mut group.other_version_voters),
            (&other.nonvoters, |group| &mut group.other_version_non_voters),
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
            target_version_read_replicas: id_strings(&target.read_replicas),
            other_version_read_replicas: id_strings(&other.read_replicas),
            redundancy_zones: zones,
            needs,
            next: next.map(|id| id.to_string()),
        }
    }
}

fn id_strings(servers: &[ServerId]) -> Vec<String> {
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
    /// Whether the server is alive, according to the application.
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
    /// Its role in Raft, such as `leader` or `voter`.
    pub status: String,
    #[serde(deserialize_with = "none_is_default")]
    pub meta: BTreeMap<String, String>,
    /// The role that the promoter assigns to the server.
    pub node_type: String,
    /// Extension: how long the server needs to persist an entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sync_time: Option<GoDuration>,
    /// Extension: the round trip from the leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub round_trip: Option<GoDuration>,
    /// Extension: whether it is an outlier.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub outlier: bool,
    /// Extension: how long the server has been healthy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stable_for: Option<GoDuration>,
    /// Extension: why the server is unhealthy.
    #[serde(deserialize_with = "none_is_default", skip_serializing_if = "Vec::is_empty")]
    pub reasons: Vec<Reason>,
    /// Extension: the failed health checks for which the server is in doubt.
    #[serde(deserialize_with = "none_is_default", skip_serializing_if = "Vec::is_empty")]
    pub doubts: Vec<Reason>,
    /// Extension: how much longer it counts as a new server that is still catching up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub joining_for: Option<GoDuration>,
    /// Extension: why it is not a voter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub blocked_by: Option<Reason>,
}

impl ServerState {
    /// Returns whether the server is a voter.
    pub fn is_voter(&self) -> bool {
        self.status == "leader" || self.status == "voter"
    }
}

/// An action that a round chose, deferred or refused for a server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Decision {
    pub server: String,
    pub action: String,
    pub verdict: String,
    pub reason: Reason,
}

/// The explanation of a server's status: one entry of `operator/autopilot/explain`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Explained {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    pub facts: Vec<Fact>,
}

/// One statement of an explanation, about a server's health, suffrage or removal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Fact {
    pub topic: String,
    pub code: String,
    pub text: String,
    /// The minimum time until this may change. Omitted if unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub earliest_in: Option<GoDuration>,
}

/// One entry of `agent/autopilot/events`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Event {
    /// The sequence number on the responding server.
    pub index: u64,
    pub time_unix_ms: u64,
    pub kind: String,
    #[serde(deserialize_with = "none_is_default")]
    pub server: String,
    /// The code of the reason.
    pub reason: String,
    pub text: String,
    /// The actor that caused or observed it.
    pub by: String,
    pub term: u64,
    /// Whether this is an audit event: a change, a failed attempt or an override.
    pub change: bool,
    /// The log index of the Raft configuration on which the decision was based.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decided_on: Option<u64>,
    /// The log index of the resulting configuration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub configuration_index: Option<u64>,
    /// Identifies the round in `operator/autopilot/inputs`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inputs: Option<String>,
}

/// A journal file of recorded rounds: one entry of `agent/autopilot/rounds`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct RoundsPart {
    /// The name by which to fetch it.
    pub name: String,
    /// The creation time.
    pub begun_unix_ms: u64,
    /// The time of the last write.
    pub written_unix_ms: u64,
    /// The file size.
    pub bytes: u64,
}

/// The active overrides, returned by `operator/autopilot/orders` and by each override.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Orders {
    pub paused: Option<Paused>,
    pub cordoned: Vec<Ordered>,
    pub drained: Vec<Ordered>,
    pub maintenance: Vec<Maintenance>,
    /// The servers that were approved to stop.
    pub leaving: Vec<Leaving>,
}

/// The attribution of an override: who set it, why and when.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Given {
    pub by: String,
    pub why: String,
    pub since: String,
}

/// A pause of automatic changes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Paused {
    /// The remaining time.
    pub left: GoDuration,
    #[serde(flatten)]
    pub given: Given,
}

/// An override for one server: a cordon or drain.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Ordered {
    pub server: String,
    #[serde(flatten)]
    pub given: Given,
}

/// A maintenance window.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Maintenance {
    /// Omitted for the whole cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
    pub starts_in: GoDuration,
    /// The remaining time until its end.
    pub left: GoDuration,
    #[serde(flatten)]
    pub given: Given,
}

/// A hold on a server that was approved to stop.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Leaving {
    pub server: String,
    /// The remaining time.
    pub left: GoDuration,
}

/// Whether a server is safe to stop: the response of `operator/autopilot/safe-to-stop`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Stop {
    pub server: String,
    pub safe: bool,
    pub failure_tolerance: usize,
    pub reasons: Vec<Reason>,
}

/// A tombstone: one entry of `operator/autopilot/tombstones`.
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
    /// The log index of the removal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<u64>,
    /// The server's generation at its removal. The server may rejoin with a later one.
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

/// The response of `operator/autopilot/preview`: the effect that a change of settings would have.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
#[non_exhaustive]
pub struct Preview {
    pub changes: Vec<super::configuration::SettingChange>,
    /// The steps that would follow, in the form of `operator/autopilot/plan`.
    pub plan: autopilot::plan::DryRunPlan,
    /// The voters, leader and failure tolerance after those steps.
    pub voters: Vec<String>,
    pub leader: String,
    pub failure_tolerance: usize,
    pub warnings: Vec<Reason>,
    /// The names of the servers, by id.
    pub names: BTreeMap<String, String>,
    /// The machines that would then be asked for and listed.
    #[serde(default)]
    pub capacity: Capacity,
}

/// The response of `GET operator/autopilot/restart`: a fresh observation of one server.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct RestartStatus {
    /// Changes when the server's process restarts. Null if the Raft implementation does not report it.
    pub generation: Option<u64>,
    /// The server's last durable index.
    pub last_index: u64,
    /// The leader's last index.
    pub leader_index: u64,
    /// Why the server is unhealthy or suspect; empty if it is neither.
    pub problems: Vec<Reason>,
    /// The last index that the server has applied, if it reports that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub applied_index: Option<u64>,
}
