//! Warnings about policy settings that do not fit the cluster. They never cause a membership change.

use std::collections::{BTreeMap, BTreeSet};

use autopilot::{ServerState, State};

use crate::desired_voters::{is_read_replica, potential_voters};
use crate::progress::info;
use crate::selection::{VOTERS_MIN, VersionClass};
use crate::size::odd_at_most;
use crate::upgrade::Versions;
use crate::view::{View, leader};
use crate::zones::{self, Count, is_tag_used, tag};
use crate::{
    LeaderPreference, Policies, ReadReplicas, UpgradeInfo, UpgradeMode, UpgradeStatus, Zones, notes,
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
        let servers = potential_voters(policies, state);
        let zones = policies.zones.as_ref().map(|by| zones::counts(by, &servers)).unwrap_or_default();
        let versions = policies.upgrade.as_ref().map(|upgrade| upgrade.versions(state));
        let upgrade = versions.as_ref().filter(|it| !it.is_idle()).map(|it| info(policies, state, it));
        Self { servers, zones, versions, upgrade }
    }

    /// How many eligible servers name no zone.
    fn without_zone(&self) -> usize {
        self.servers.len() - self.zones.values().map(|count| count.servers).sum::<usize>()
    }
}

pub(crate) fn all(policies: &Policies, state: &State, summary: &Summary<'_>) -> Vec<Warning> {
    let mut warnings = Warnings { state, summary, list: Vec::new() };
    if summary.servers.is_empty() && !state.is_empty() {
        warnings.add(notes::NO_VOTERS, "no server is eligible to vote, so the current voters are kept");
    }
    if let Some(target) = policies.target {
        warnings.target(target);
    }
    if let Some(zones) = &policies.zones {
        warnings.zones(zones);
    }
    let unknown: Vec<&str> = policies.levels().filter(|key| !is_tag_used(&summary.servers, key)).collect();
    if !unknown.is_empty() {
        warnings.add(notes::SPREAD_UNKNOWN, format!("no server has the metadata key {}", unknown.join(", ")));
    }
    if let Some(versions) = &summary.versions
        && versions.upgrade.mode != UpgradeMode::Disabled
    {
        warnings.upgrade(versions);
    }
    if let Some(preference) = &policies.leader {
        warnings.leader(preference);
        warnings.leader_ignored(preference);
    }
    warnings.similar_names(policies);
    if !policies.read_replicas
        && let Some(tagged) = warnings.list_eligible(ReadReplicas::is_read_replica)
    {
        warnings.add(
            notes::READ_REPLICA_IGNORED,
            format!("{tagged} tagged read_replica but can be promoted; enable the read replica policy"),
        );
    }
    warnings.tolerance(policies);
    warnings.list
}

/// Collects warnings. Most methods check one policy, and add a warning for each problem that they find.
struct Warnings<'a> {
    state: &'a State,
    summary: &'a Summary<'a>,
    list: Vec<Warning>,
}

impl Warnings<'_> {
    fn add(&mut self, code: &'static str, text: impl Into<String>) {
        self.list.push(Warning { code, text: text.into() });
    }

    /// Names the eligible servers that match, as the subject and verb of a sentence: `n1 is`, `n1, n2 are`, or
    /// `n1, n2, n3, n4, n5 and 3 others are`. `None` if there are none.
    fn list_eligible(&self, matches: impl Fn(&ServerState) -> bool) -> Option<String> {
        let names: Vec<&str> =
            self.summary.servers.iter().filter(|it| matches(it)).map(|it| it.label()).collect();
        match names.len() {
            0 => None,
            1 => Some(format!("{} is", names[0])),
            2..=NAMED_MAX => Some(format!("{} are", names.join(", "))),
            count => Some(format!("{} and {} others are", names[..NAMED_MAX].join(", "), count - NAMED_MAX)),
        }
    }

    fn target(&mut self, target: usize) {
        let servers = self.summary.servers.len();
        match target {
            0 => self.add(
                notes::TARGET_ZERO,
                "a voter target of 0 is ignored, so the number of voters is unchanged",
            ),
            _ if target > servers => self.add(
                notes::TARGET_ABOVE_SERVERS,
                format!("the voter target is {target}, but only {servers} servers are eligible to vote"),
            ),
            _ if target.is_multiple_of(2) => self.add(
                notes::TARGET_EVEN,
                format!(
                    "{target} voters tolerate no more failures than {}, so the target is rounded up to {}",
                    target - 1,
                    target + 1
                ),
            ),
            _ => {}
        }
    }

    fn zones(&mut self, zones: &Zones) {
        let Some(first) = self.summary.zones.keys().next() else {
            return self.add(
                notes::ZONE_UNKNOWN,
                format!("no server has the metadata key {}, so there are no zones", zones.tag),
            );
        };
        if self.summary.without_zone() > 0
            && let Some(servers) = self.list_eligible(|server| zones.zone(server).is_none())
        {
            self.add(
                notes::ZONE_MISSING,
                format!("{servers} missing a zone; each such server counts as its own zone"),
            );
        }
        match self.summary.zones.len() + self.summary.without_zone() {
            1 => self.add(
                notes::ZONE_SINGLE,
                format!("all servers are in zone {first}, so a zone outage stops the cluster"),
            ),
            2 => self
                .add(notes::ZONE_EVEN, "with two zones, an outage of the zone with more voters loses quorum"),
            count if count.is_multiple_of(2) => self.add(
                notes::ZONE_EVEN,
                format!("the number of zones is even ({count}), so one zone has two voters"),
            ),
            _ => {}
        }
    }

    fn upgrade(&mut self, versions: &Versions<'_>) {
        if let Some(UpgradeInfo { status: UpgradeStatus::Halted, needs: Some(needs), .. }) =
            &self.summary.upgrade
        {
            self.add(notes::UPGRADE_HALTED, needs);
        }
        // The other warnings would only repeat this one.
        if let Some(key) = &versions.upgrade.tag
            && !is_tag_used(&self.summary.servers, key)
        {
            return self.add(
                notes::VERSION_UNKNOWN,
                format!("no server has the metadata key {key}, so no version is known"),
            );
        }
        // With a configured target, the versions need no order.
        let invalid: Vec<&str> = versions.unparsable().take(NAMED_MAX).collect();
        if let Some(target) = versions.upgrade.configured_target() {
            self.target_version(versions, target);
        } else if !invalid.is_empty() {
            self.add(
                notes::VERSION_INVALID,
                format!(
                    "cannot order {} (expected a version such as 1.4.0); set the target version to upgrade",
                    invalid.join(", ")
                ),
            );
        }
        if versions.any_missing()
            && let Some(servers) = self.list_eligible(|server| versions.text(server).is_empty())
        {
            self.add(notes::VERSION_MISSING, format!("{servers} missing a version"));
        }
    }

    fn target_version(&mut self, versions: &Versions<'_>, target: &str) {
        if !versions.any(VersionClass::New) {
            self.add(
                notes::VERSION_TARGET_UNKNOWN,
                format!(
                    "no server runs the target version {target}; start some, or change the target version"
                ),
            );
        } else if let Some(servers) = self.list_eligible(|server| versions.is_above_target(server)) {
            self.add(
                notes::VERSION_PINNED,
                format!(
                    "{servers} newer than the target version {target}; clear the target version to upgrade"
                ),
            );
        }
    }

    /// Warns about the first two names of zones or other failure domains that differ only in case or punctuation.
    fn similar_names(&mut self, policies: &Policies) {
        let mut names_by_level = vec![self.summary.zones.keys().copied().collect()];
        for key in policies.levels() {
            names_by_level.push(self.summary.servers.iter().filter_map(|server| tag(server, key)).collect());
        }
        if let Some([a, b]) = names_by_level.into_iter().find_map(similar) {
            self.add(
                notes::ZONE_SIMILAR,
                format!("{a} and {b} count as two failure domains; if they are one, spell it the same on all servers"),
            );
        }
    }

    /// Warns if a policy keeps the failure tolerance below what the healthy servers could give.
    fn tolerance(&mut self, policies: &Policies) {
        let voters = self.state.voters.len();
        let eligible =
            self.summary.servers.iter().filter(|it| self.may_vote_now(it)).take(VOTERS_USEFUL_MAX).count();
        let mut possible = odd_at_most(eligible);
        let mut cause = None;
        if possible > voters {
            cause = self.limit(policies, possible);
        } else if voters < VOTERS_MIN {
            // Read replicas are worth mentioning only to a cluster that tolerates no failure.
            let replicas = self
                .state
                .servers
                .values()
                .filter(|it| is_read_replica(policies, it) && self.may_vote_now(it));
            possible = odd_at_most((eligible + replicas.count()).min(VOTERS_MIN));
            cause =
                (possible > voters).then(|| String::from("read replicas never vote; add ordinary servers"));
        }
        if let Some(cause) = cause {
            self.add(
                notes::POLICY_LIMITS_TOLERANCE,
                format!(
                    "the failure tolerance is {} and could be {} with {possible} voters, but {cause}",
                    self.state.failure_tolerance,
                    possible / 2
                ),
            );
        }
    }

    /// Whether the server is a healthy voter, or is stable and no operator override blocks its promotion.
    fn may_vote_now(&self, server: &ServerState) -> bool {
        server.is_healthy_voter()
            || (server.is_stable(self.state.at) && !View::from(self.state).is_blocked(server))
    }

    /// Why no more servers will vote, and the suggested fix. A limit that tolerates a failure is the operator's choice.
    fn limit(&self, policies: &Policies, possible: usize) -> Option<String> {
        let voters = self.state.voters.len();
        if policies.target == Some(1) {
            return Some(format!(
                "the voter target allows no more; set the voter target to {possible} for more"
            ));
        }
        match &self.summary.upgrade {
            Some(UpgradeInfo { desired_voter_count: Some(size), needs: Some(needs), .. })
                if voters >= *size && !policies.sets_voter_count() =>
            {
                Some(format!("the number of voters is fixed until all servers run one version ({needs})"))
            }
            _ => None,
        }
    }

    /// Explains why a server leads although another one is preferred to it.
    fn leader_ignored(&mut self, preference: &LeaderPreference) {
        let Some(leader) = leader(self.state) else { return };
        let rank = preference.rank(leader);
        let Some(preferred) = self.list_eligible(|server| rank > 0 && preference.rank(server) < rank) else {
            return;
        };
        let preferred_voters: Vec<_> =
            self.summary.servers.iter().filter(|it| it.is_voter() && preference.rank(it) < rank).collect();
        let why = if preferred_voters.is_empty() {
            "only voters can lead, and the preference promotes no server; drain a voter or prefer another server"
        } else if !preferred_voters.iter().any(|voter| voter.is_healthy_voter()) {
            "no preferred voter is healthy"
        } else if self.state.at.since(self.state.first_state_at) < preference.settle {
            // Every election starts this wait, and it needs no attention.
            return;
        } else if self.summary.upgrade.as_ref().is_some_and(|it| it.status != UpgradeStatus::Disabled) {
            "the upgrade controls leadership until all servers run one version"
        } else {
            "the transfer is pending; check for a pause, a cordon or the rate limit on transfers"
        };
        self.add(
            notes::LEADER_IGNORED,
            format!("{} leads although {preferred} preferred: {why}", leader.label()),
        );
    }

    fn leader(&mut self, preference: &LeaderPreference) {
        if let Some(selector) = preference.preferred.iter().find(|it| preference.avoided.contains(it)) {
            self.add(
                notes::LEADER_CONTRADICTION,
                format!(
                    "{} is both preferred and avoided, so both settings are ignored for it",
                    selector.text()
                ),
            );
        }
        for selector in preference.preferred.iter().chain(&preference.avoided) {
            if !self.summary.servers.iter().any(|server| selector.matches(server)) {
                return self.add(
                    notes::LEADER_UNKNOWN,
                    format!(
                        "the leader preference {} matches no server that is eligible to vote",
                        selector.text()
                    ),
                );
            }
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
