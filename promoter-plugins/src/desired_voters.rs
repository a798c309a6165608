//! Computes the desired set of voters under all policies together.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use autopilot::{ServerId, ServerState};

use crate::migration::{Migration, migrate};
use crate::selection::{Candidate, Candidates, DomainIds, Rule, Size, VOTERS_MIN, VersionClass};
use crate::standbys::Standbys;
use crate::upgrade::{UpgradeMode, Versions};
use crate::view::{View, is_barred_by_policy};
use crate::zones::tag;
use crate::{Policies, ReadReplicas};

/// The number of voters when they are spread over failure domains and no target is set: two may fail, and more would
/// slow every write.
pub(crate) const SPREAD_VOTERS: usize = 5;

#[derive(Debug)]
pub(crate) struct DesiredVoters<'a> {
    pub(crate) candidates: Candidates<'a>,
    /// The chosen voters, as indices into `candidates.eligible`.
    chosen: Vec<usize>,
    /// The chosen voters, and the failed voters that keep their vote for lack of a standby.
    votes: BTreeSet<&'a ServerId>,
    /// The desired number of voters.
    pub(crate) target_count: usize,
    /// The blue/green upgrade in progress, if any.
    pub(crate) migration: Option<Migration<'a>>,
}

impl<'a> DesiredVoters<'a> {
    pub(crate) fn new(policies: &'a Policies, view: &View<'a>, versions: Option<&Versions<'a>>) -> Self {
        let versions =
            versions.filter(|versions| versions.upgrade.mode == UpgradeMode::BlueGreen && versions.differ());
        let candidates = collect_candidates(policies, view, versions);
        let migrated = versions
            .and_then(|versions| Some(migrate(policies, versions, versions.target()?, &candidates, view)));
        let (chosen, target_count, migration) = match migrated {
            Some((chosen, target_count, migration)) => (chosen, target_count, Some(migration)),
            None => {
                let target_count = candidates.target_count(|_| true);
                (candidates.choose(target_count, |_| true), target_count, None)
            }
        };
        let kept = candidates.failed.iter().take(target_count.saturating_sub(chosen.len()));
        let votes = chosen
            .iter()
            .map(|at| &candidates.eligible[*at])
            .chain(kept)
            .map(|candidate| &candidate.server.id);
        let votes = votes.collect();
        Self { candidates, chosen, votes, target_count, migration }
    }

    pub(crate) fn chosen(&self) -> impl Iterator<Item = &Candidate<'a>> {
        self.chosen.iter().map(|at| &self.candidates.eligible[*at])
    }

    /// Whether the server should vote, or keep a vote that no other server can take.
    pub(crate) fn contains(&self, id: &ServerId) -> bool {
        self.votes.contains(id)
    }
}

/// Whether these policies, or a policy that wraps them, keep this server from ever voting.
pub(crate) fn never_votes(policies: &Policies, server: &ServerState) -> bool {
    is_barred_by_policy(server) || is_read_replica(policies, server)
}

/// Whether the server is a read replica, and the policy that keeps read replicas from voting is enabled.
pub(crate) fn is_read_replica(policies: &Policies, server: &ServerState) -> bool {
    policies.read_replicas && ReadReplicas::is_read_replica(server)
}

/// Collects the servers that could vote. Without an upgrade, all are `Old`.
fn collect_candidates<'a>(
    policies: &'a Policies,
    view: &View<'a>,
    versions: Option<&Versions<'a>>,
) -> Candidates<'a> {
    let may_vote = |server: &&ServerState| !never_votes(policies, server);
    let servers: Vec<&ServerState> = view.state.servers.values().filter(may_vote).collect();
    let is_tag_used = |key: &&str| servers.iter().any(|server| tag(server, key).is_some());
    // Ignore a key that no server has.
    let mut zone = policies.zones.as_ref().map(|zones| zones.tag.as_str()).filter(is_tag_used);
    let levels = policies.spread.iter().flat_map(|spread| &spread.levels).map(String::as_str);
    let mut levels: Vec<&str> = levels.filter(is_tag_used).collect();
    let size = size(policies, view, || zone.map_or(0, |zone| domains(&servers, zone)), !levels.is_empty());
    if size == Size::Same {
        // If the settings do not fit the cluster, keep the current voters.
        zone = None;
        levels.clear();
    }
    let mut rules: Vec<Rule> = zone.iter().map(|_| Rule::Even).collect();
    rules.extend(levels.iter().map(|_| Rule::NoMajority));

    let surplus = view.state.stable_size.is_some_and(|size| view.state.voters.len() > size);
    let mut voters = view.state.voters.iter().filter_map(|id| view.state.server(id));
    let has_barred_voter = voters.any(|it| is_barred_by_policy(it) && !is_read_replica(policies, it));
    let mut candidates =
        Candidates { eligible: Vec::new(), failed: Vec::new(), rules, size, surplus, has_barred_voter };
    let current_voter = versions.and_then(|versions| current_version_voter(view, versions));
    // While a voter is down and another standby is ready, skip standbys that are in doubt.
    let urgent = view.state.healthy_voters_count() < view.state.voters.len()
        && servers
            .iter()
            .any(|s| !s.is_voter() && s.health.doubts.is_empty() && eligibility(view, s).is_some());
    let mut domain_ids = DomainIds::default();
    let mut candidate = |server: &'a ServerState| {
        let mut domains: Vec<usize> =
            zone.iter().map(|key| domain_ids.of(None, 0, tag(server, key))).collect();
        let mut parent = None;
        for (level, key) in levels.iter().enumerate() {
            parent = Some(domain_ids.of(parent, level + 1, tag(server, key)));
            domains.extend(parent);
        }
        let version_class = versions.map_or(VersionClass::Old, |versions| versions.version_class(server));
        let replaced = |versions: &Versions<'_>| {
            current_voter.and_then(|current_voter| versions.compare(server, current_voter))
                != Some(Ordering::Equal)
        };
        let retired =
            !server.is_voter() && version_class != VersionClass::New && versions.is_some_and(replaced);
        Candidate { server, version_class, retired, domains }
    };
    let mut standbys = Standbys::default();
    for server in servers {
        match eligibility(view, server) {
            Some(_) if !server.is_voter() && urgent && !server.health.doubts.is_empty() => {}
            Some(_) if !server.is_voter() => {
                let tags = levels.iter().rev().chain(&zone).map(|key| tag(server, key));
                standbys.add(server, tags.chain(versions.map(|versions| Some(versions.text(server)))));
            }
            Some(true) => candidates.eligible.push(candidate(server)),
            Some(false) => candidates.failed.push(candidate(server)),
            None => {}
        }
    }
    let voters_max = match size {
        Size::All => usize::MAX,
        Size::Same => VOTERS_MIN.max(view.state.voters.len()),
        Size::Odd(desired) => desired.max(view.state.voters.len()),
    };
    candidates.eligible.extend(standbys.first(voters_max).map(candidate));
    candidates.sort();
    candidates
}

/// A voter of the version that an upgrade starts from: the highest one that votes, apart from the target.
fn current_version_voter<'a>(view: &View<'a>, versions: &Versions<'_>) -> Option<&'a ServerState> {
    let voters = view.state.voters.iter().rev().filter_map(|id| view.state.server(id));
    let old = voters.filter(|voter| versions.version_class(voter) == VersionClass::Old);
    old.max_by(|a, b| versions.compare(a, b).unwrap_or(Ordering::Equal))
}

/// How many failure domains there are. A server without one is a domain of its own.
fn domains(servers: &[&ServerState], key: &str) -> usize {
    let mut named = BTreeSet::new();
    let mut unnamed = 0;
    for server in servers {
        match tag(server, key) {
            Some(name) => _ = named.insert(name),
            None => unnamed += 1,
        }
    }
    named.len() + unnamed
}

/// `Some(true)` if the server is eligible to vote, `Some(false)` for a failed voter, `None` if it is no candidate.
fn eligibility(view: &View<'_>, server: &ServerState) -> Option<bool> {
    if view.is_drained(server) {
        return None;
    }
    if server.is_voter() {
        return Some(server.health.healthy || server.is_leader() || view.is_in_maintenance(server));
    }
    (server.is_promotable(view.now) && !view.is_blocked(server)).then_some(true)
}

fn size(policies: &Policies, view: &View<'_>, zones: impl FnOnce() -> usize, spreads: bool) -> Size {
    let odd = |desired: usize| Size::Odd(desired.max(view.min_quorum) | 1);
    match (policies.target, &policies.zones, &policies.spread) {
        (None, None, None) => Size::All,
        (Some(target), _, _) if target > 0 => odd(target),
        (None, Some(_), _) => match zones() {
            0 => Size::Same,
            zones => odd(zones.max(VOTERS_MIN)),
        },
        (None, None, Some(_)) if spreads => odd(SPREAD_VOTERS),
        _ => Size::Same,
    }
}
