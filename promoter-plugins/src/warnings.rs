//! Warnings about policy settings that do not fit the cluster. They never cause a membership change.

use std::collections::{BTreeMap, BTreeSet};

use autopilot::{ServerState, State};

use crate::desired_voters::{SPREAD_VOTERS, is_read_replica, never_votes};
use crate::leader::Selector;
use crate::progress::info;
use crate::selection::{VOTERS_MIN, VersionClass};
use crate::size::odd_at_most;
use crate::upgrade::Versions;
use crate::view::View;
use crate::zones::{self, Count, tag};
use crate::{
    LeaderPreference, Policies, ReadReplicas, Upgrade, UpgradeInfo, UpgradeMode, UpgradeStatus, Zones, notes,
};

/// A policy problem that needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Warning {
    /// A stable name in kebab case.
    pub code: &'static str,
    /// The description, without a final full stop.
    pub text: String,
}

/// How many servers a warning names.
const NAMED_MAX: usize = 5;
/// No warning recommends more voters than this.
const VOTERS_USEFUL_MAX: usize = 7;

impl Policies {
    /// Returns the warnings about these settings for this cluster.
    #[must_use]
    pub fn warnings(&self, state: &State) -> Vec<Warning> {
        all(self, state, &Summary::new(self, state))
    }
}

/// A summary of the cluster. The warnings and the policies' status report share it, so that thousands of servers are
/// scanned only once.
#[derive(Debug)]
pub(crate) struct Summary<'a> {
    /// The servers that are eligible to vote.
    servers: Vec<&'a ServerState>,
    pub(crate) zones: BTreeMap<&'a str, Count>,
    pub(crate) versions: Option<Versions<'a>>,
    /// `None` while the upgrade is idle.
    pub(crate) upgrade: Option<UpgradeInfo>,
}

impl<'a> Summary<'a> {
    pub(crate) fn new(policies: &'a Policies, state: &'a State) -> Self {
        let servers: Vec<_> =
            state.servers.values().filter(|server| !never_votes(policies, server)).collect();
        let zones = policies.zones.as_ref().map(|by| zones::counts(by, &servers)).unwrap_or_default();
        let versions = policies.upgrade.as_ref().map(|upgrade| upgrade.versions(state));
        let active = |it: &&Versions<'_>| {
            it.upgrade.mode == UpgradeMode::Disabled || it.differ() || it.halted_without_servers().is_some()
        };
        let upgrade = versions.as_ref().filter(active).map(|versions| info(policies, state, versions));
        Self { servers, zones, versions, upgrade }
    }
}

pub(crate) fn all(policies: &Policies, state: &State, summary: &Summary<'_>) -> Vec<Warning> {
    let mut warnings = Warnings { state, summary, list: Vec::new() };
    if summary.servers.is_empty() && !state.is_empty() {
        warnings.add(
            notes::NO_VOTERS,
            "no server is eligible to vote, so the current voters are kept".to_owned(),
        );
    }
    policies.target.into_iter().for_each(|target| warnings.target(target));
    policies.zones.iter().for_each(|zones| warnings.zones(zones));
    let levels = policies.spread.iter().flat_map(|spread| &spread.levels);
    let unknown = levels.filter(|level| !warnings.is_tag_used(level)).map(String::as_str);
    let unknown: Vec<&str> = unknown.collect();
    if !unknown.is_empty() {
        warnings.add(notes::SPREAD_UNKNOWN, format!("no server has the metadata key {}", unknown.join(", ")));
    }
    policies.upgrade.iter().for_each(|upgrade| warnings.upgrade(upgrade));
    policies.leader.iter().for_each(|leader| warnings.leader(leader));
    policies.leader.iter().for_each(|leader| warnings.leader_ignored(leader));
    warnings.similar_names(policies);
    warnings.replicas(policies);
    warnings.tolerance(policies);
    warnings.list
}

/// Collects warnings. Most methods check one policy, and add a warning for each problem that they find.
struct Warnings<'a> {
    state: &'a State,
    summary: &'a Summary<'a>,
    list: Vec<Warning>,
}

impl<'a> Warnings<'a> {
    fn add(&mut self, code: &'static str, text: String) {
        self.list.push(Warning { code, text });
    }

    fn is_tag_used(&self, key: &str) -> bool {
        self.summary.servers.iter().any(|server| tag(server, key).is_some())
    }

    fn target(&mut self, target: usize) {
        let servers = self.summary.servers.len();
        if target == 0 {
            self.add(
                notes::TARGET_ZERO,
                "a voter target of 0 is ignored, so the number of voters is unchanged".to_owned(),
            );
        } else if target > servers {
            let text =
                format!("the voter target is {target}, but only {servers} servers are eligible to vote");
            self.add(notes::TARGET_ABOVE_SERVERS, text);
        } else if target.is_multiple_of(2) {
            let text = format!("{target} voters tolerate no more failures than {}", target - 1);
            self.add(notes::TARGET_EVEN, format!("{text}, so the target is rounded up to {}", target + 1));
        }
    }

    fn zones(&mut self, zones: &Zones) {
        let key = &zones.tag;
        if !self.is_tag_used(key) {
            self.add(
                notes::ZONE_UNKNOWN,
                format!("no server has the metadata key {key}, so there are no zones"),
            );
            return;
        }
        let zoned: usize = self.summary.zones.values().map(|count| count.servers).sum();
        let mut without_zone = Vec::new();
        if zoned < self.summary.servers.len() {
            let servers = self.summary.servers.iter().copied();
            without_zone.extend(servers.filter(|server| zones.zone(server).is_none()));
        }
        if !without_zone.is_empty() {
            let text = format!(
                "{} missing a zone; each such server counts as its own zone",
                list_servers(&without_zone)
            );
            self.add(notes::ZONE_MISSING, text);
        }
        match (self.summary.zones.len() + without_zone.len(), self.summary.zones.keys().next()) {
            (1, Some(zone)) => {
                self.add(
                    notes::ZONE_SINGLE,
                    format!("all servers are in zone {zone}, so a zone outage stops the cluster"),
                );
            }
            (2, _) => {
                let text = "with two zones, an outage of the zone with more voters loses quorum";
                self.add(notes::ZONE_EVEN, text.to_owned());
            }
            (count, _) if count.is_multiple_of(2) => {
                self.add(
                    notes::ZONE_EVEN,
                    format!("the number of zones is even ({count}), so one zone has two voters"),
                );
            }
            _ => {}
        }
    }

    fn upgrade(&mut self, upgrade: &Upgrade) {
        let versions = self.summary.versions.as_ref().filter(|_| upgrade.mode != UpgradeMode::Disabled);
        let Some(versions) = versions else { return };
        let halted = self.summary.upgrade.as_ref().filter(|info| info.status == UpgradeStatus::Halted);
        if let Some(needs) = halted.and_then(|info| info.needs.clone()) {
            self.add(notes::UPGRADE_HALTED, needs);
        }
        if let Some(key) = upgrade.tag.as_ref().filter(|key| !self.is_tag_used(key)) {
            self.add(
                notes::VERSION_UNKNOWN,
                format!("no server has the metadata key {key}, so no version is known"),
            );
            return;
        }
        let invalid = versions.unparsable();
        if let Some(target) = upgrade.configured_target() {
            self.target_version(versions, target);
        } else if !invalid.is_empty() {
            let examples: Vec<&str> = invalid.into_iter().take(NAMED_MAX).collect();
            self.add(
                notes::VERSION_INVALID,
                format!(
                    "cannot order {} (expected a version such as 1.4.0); set the target version to upgrade",
                    examples.join(", ")
                ),
            );
        }
        let mut unversioned = Vec::new();
        if versions.any_missing() {
            let servers = self.summary.servers.iter().copied();
            unversioned.extend(servers.filter(|server| versions.text(server).is_empty()));
        }
        if !unversioned.is_empty() {
            self.add(notes::VERSION_MISSING, format!("{} missing a version", list_servers(&unversioned)));
        }
    }

    fn target_version(&mut self, versions: &Versions<'_>, target: &str) {
        let higher = self.eligible(|server| versions.is_above_target(server));
        if !versions.any(VersionClass::New) {
            let text = format!(
                "no server runs the target version {target}; start some, or change the target version"
            );
            self.add(notes::VERSION_TARGET_UNKNOWN, text);
        } else if !higher.is_empty() {
            let text = format!("{} newer than the target version {target}", list_servers(&higher));
            self.add(notes::VERSION_PINNED, format!("{text}; clear the target version to upgrade"));
        }
    }

    fn eligible(&self, predicate: impl Fn(&ServerState) -> bool) -> Vec<&'a ServerState> {
        self.summary.servers.iter().copied().filter(|server| predicate(server)).collect()
    }

    /// Warns about names of zones or other failure domains that differ only in case or punctuation.
    fn similar_names(&mut self, policies: &Policies) {
        let names =
            |key: &String| self.summary.servers.iter().filter_map(|server| tag(server, key)).collect();
        let levels = policies.spread.iter().flat_map(|spread| &spread.levels).map(names);
        let zones = self.summary.zones.keys().copied().collect();
        if let Some([a, b]) = std::iter::once(zones).chain(levels).find_map(similar) {
            let text = format!(
                "{a} and {b} count as two failure domains; if they are one, spell it the same on all servers"
            );
            self.add(notes::ZONE_SIMILAR, text);
        }
    }

    /// Warns about servers that are tagged as read replicas while that policy is off.
    fn replicas(&mut self, policies: &Policies) {
        let ignored =
            self.eligible(|server| !policies.read_replicas && ReadReplicas::is_read_replica(server));
        if !ignored.is_empty() {
            let text = format!("{} tagged read_replica but can be promoted", list_servers(&ignored));
            self.add(notes::READ_REPLICA_IGNORED, format!("{text}; enable the read replica policy"));
        }
    }

    /// Warns if a policy keeps the failure tolerance below what the healthy servers could give. A server counts if it
    /// is a healthy voter, or has been healthy for the stabilization time and no operator override blocks its
    /// promotion.
    fn tolerance(&mut self, policies: &Policies) {
        let state = self.state;
        let voters = self.state.voters.len();
        let may_vote_now = |server: &&ServerState| {
            server.is_healthy_voter() || (server.is_stable(state.at) && !View::from(state).is_blocked(server))
        };
        let eligible =
            self.summary.servers.iter().copied().filter(may_vote_now).take(VOTERS_USEFUL_MAX).count();
        let mut possible = odd_at_most(eligible);
        let cause = if possible > voters {
            self.limit(policies, possible)
        } else if voters < VOTERS_MIN {
            let replicas = state
                .servers
                .values()
                .filter(may_vote_now)
                .filter(|server| is_read_replica(policies, server));
            possible = odd_at_most((eligible + replicas.count()).min(VOTERS_MIN));
            (possible > voters).then(|| String::from("read replicas never vote; add ordinary servers"))
        } else {
            None
        };
        if let Some(cause) = cause {
            let now = state.failure_tolerance;
            let best = possible / 2;
            let text = format!(
                "the failure tolerance is {now} and could be {best} with {possible} voters, but {cause}"
            );
            self.add(notes::POLICY_LIMITS_TOLERANCE, text);
        }
    }

    /// Why no more servers will vote, and the suggested fix.
    fn limit(&self, policies: &Policies, possible: usize) -> Option<String> {
        let voters = self.state.voters.len();
        let zoned: usize = self.summary.zones.values().map(|count| count.servers).sum();
        let zones = self.summary.zones.len() + self.summary.servers.len() - zoned;
        let spreads =
            policies.spread.iter().flat_map(|spread| &spread.levels).any(|key| self.is_tag_used(key));
        let (limit, cause) = match (policies.target, &policies.zones) {
            (Some(target), _) => (target, "the voter target allows no more"),
            (None, Some(_)) if zoned > 0 => {
                (zones.max(VOTERS_MIN), "the zone policy allows one voter per zone")
            }
            (None, None) if spreads => (SPREAD_VOTERS, "the spread policy defaults to five voters"),
            _ if policies.sets_voter_count() => (VOTERS_MIN, "no server has failure domain metadata"),
            _ => (usize::MAX, ""),
        };
        if voters >= (limit | 1) {
            return Some(format!("{cause}; set the voter target to {possible} for more"));
        }
        let info = self
            .summary
            .upgrade
            .as_ref()
            .filter(|info| info.desired_voter_count.is_some_and(|it| voters >= it))?;
        let needs = info.needs.as_ref()?;
        Some(format!("the number of voters is fixed until all servers run one version ({needs})"))
    }

    /// Explains why a server leads although another one is preferred to it.
    fn leader_ignored(&mut self, preference: &LeaderPreference) {
        let state = self.state;
        let Some(leader) = state.leader.as_ref().and_then(|id| state.server(id)) else { return };
        let rank = preference.rank(leader);
        let better = self.eligible(|server| rank > 0 && preference.rank(server) < rank);
        if better.is_empty() {
            return;
        }
        let upgrades = self.summary.upgrade.as_ref().is_some_and(|it| it.status != UpgradeStatus::Disabled);
        let why = if !better.iter().any(|server| server.is_voter()) {
            String::from(
                "only voters can lead, and the preference promotes no server; drain a voter or prefer another server",
            )
        } else if !better.iter().any(|server| server.is_healthy_voter()) {
            String::from("no preferred voter is healthy")
        } else if state.at.since(state.first_state_at) < preference.settle {
            format!(
                "leadership moves only after the settle time of {}",
                humantime::format_duration(preference.settle)
            )
        } else if upgrades {
            String::from("the upgrade controls leadership until all servers run one version")
        } else {
            String::from(
                "the transfer is pending; check for a pause, a cordon or the rate limit on transfers",
            )
        };
        self.add(
            notes::LEADER_IGNORED,
            format!("{} leads although {} preferred: {why}", leader.id, list_servers(&better)),
        );
    }

    fn leader(&mut self, leader: &LeaderPreference) {
        let contradictory = leader.preferred.iter().find(|selector| leader.avoided.contains(selector));
        if let Some(selector) = contradictory {
            let text = format!(
                "{} is both preferred and avoided, so both settings are ignored for it",
                selector.text()
            );
            self.add(notes::LEADER_CONTRADICTION, text);
        }
        let unmatched =
            |selector: &&Selector| !self.summary.servers.iter().any(|server| selector.matches(server));
        let unmatched_selector =
            leader.preferred.iter().chain(&leader.avoided).find(unmatched).map(Selector::text);
        if let Some(selector) = unmatched_selector {
            self.add(
                notes::LEADER_UNKNOWN,
                format!("the leader preference {selector} matches no server that is eligible to vote"),
            );
        }
    }
}

/// Two of the names that differ only in case or punctuation.
fn similar(names: BTreeSet<&str>) -> Option<[&str; 2]> {
    let mut by_normalized_name = BTreeMap::new();
    names.into_iter().find_map(|name| {
        let normalized: String =
            name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect();
        // Racks 1-11 and 11-1 are different.
        let numbers: Vec<&str> =
            name.split(|c: char| !c.is_ascii_digit()).filter(|it| !it.is_empty()).collect();
        by_normalized_name.insert((normalized, numbers), name).map(|other| [other, name])
    })
}

/// `n1 is`, `n1, n2 are`, `n1, n2, n3, n4, n5 and 3 others are`.
fn list_servers(servers: &[&ServerState]) -> String {
    let names: Vec<&str> = servers.iter().take(NAMED_MAX).map(|server| server.id.as_str()).collect();
    let names = names.join(", ");
    match servers.len() {
        1 => format!("{names} is"),
        count if count > NAMED_MAX => format!("{names} and {} others are", count - NAMED_MAX),
        _ => format!("{names} are"),
    }
}
