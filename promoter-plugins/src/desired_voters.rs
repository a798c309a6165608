//! Computes the desired set of voters under all policies together.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use autopilot::{ServerId, ServerState, State};

use crate::migration::{Migration, migrate};
use crate::selection::{
    Candidate, Candidates, Choice, DomainIds, Rule, Size, VOTERS_MIN, VersionClass, preference,
};
use crate::standbys::Standbys;
use crate::upgrade::Versions;
use crate::view::{View, is_barred_by_policy, voters};
use crate::zones::{is_tag_used, tag};
use crate::{Policies, ReadReplicas};

/// The number of voters when they are spread over failure domains and no target is set: two may fail, and more would
/// slow every write.
const SPREAD_VOTERS: usize = 5;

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
        let versions = versions.filter(|versions| versions.is_migrating());
        let candidates = collect_candidates(policies, view, versions);
        let (Choice { chosen, target_count }, migration) = if let Some(versions) = versions
            && let Some(to) = versions.target()
        {
            let (choice, migration) = migrate(policies, versions, to, &candidates, view);
            (choice, Some(migration))
        } else {
            (candidates.choose_any(candidates.target_count()), None)
        };
        let mut votes: BTreeSet<_> = chosen.iter().map(|at| &candidates.eligible[*at].server.id).collect();
        let vacancies = target_count.saturating_sub(chosen.len());
        votes.extend(candidates.failed.iter().take(vacancies).map(|failed| &failed.server.id));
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

/// The servers that vote or ever could.
pub(crate) fn potential_voters<'a>(policies: &Policies, state: &'a State) -> Vec<&'a ServerState> {
    state.servers.values().filter(|server| !never_votes(policies, server)).collect()
}

/// Collects the servers that could vote. Without an upgrade, all are `Old`.
fn collect_candidates<'a>(
    policies: &'a Policies,
    view: &View<'a>,
    versions: Option<&Versions<'a>>,
) -> Candidates<'a> {
    let servers = potential_voters(policies, view.state);
    // Ignore a key that no server has.
    let mut zone =
        policies.zones.as_ref().map(|zones| zones.tag.as_str()).filter(|key| is_tag_used(&servers, key));
    let mut levels: Vec<&str> = policies.levels().filter(|key| is_tag_used(&servers, key)).collect();
    let size = size(policies, view, &servers, zone, &levels);
    // If the settings do not fit the cluster, keep the current voters.
    if size == Size::Same {
        zone = None;
        levels.clear();
    }

    // While a voter is down and another standby is ready, skip standbys that are suspect.
    let skips_suspects = view.state.healthy_voters_count() < view.state.voters.len()
        && servers.iter().any(|server| is_standby(view, server) && server.health.doubts.is_empty());
    let mut shortlist = Vec::new();
    let mut standbys = Standbys::default();
    for server in servers {
        if server.is_voter() && !view.is_drained(server) {
            shortlist.push(server);
        } else if is_standby(view, server) && (server.health.doubts.is_empty() || !skips_suspects) {
            let tags = levels.iter().rev().chain(&zone).map(|key| tag(server, key));
            standbys.add(server, tags.chain(versions.map(|versions| Some(versions.text(server)))));
        }
    }
    shortlist.extend(standbys.first(match size {
        Size::All => usize::MAX,
        Size::Same => VOTERS_MIN.max(view.state.voters.len()),
        Size::Odd(desired) => desired.max(view.state.voters.len()),
    }));
    shortlist.sort_by(|a, b| preference(a, b));

    let mut candidates = Candidates {
        eligible: Vec::new(),
        failed: Vec::new(),
        rules: zone.iter().map(|_| Rule::Even).chain(levels.iter().map(|_| Rule::NoMajority)).collect(),
        size,
        surplus: view.state.stable_size.is_some_and(|size| view.state.voters.len() > size),
        has_barred_voter: voters(view.state).any(|it| {
            (is_barred_by_policy(it) && !is_read_replica(policies, it))
                || (view.is_drained(it) && view.state.voters.len() <= view.min_quorum)
        }),
    };
    let current_voter = versions.and_then(|versions| current_version_voter(view, versions));
    let mut domain_ids = DomainIds::default();
    for server in shortlist {
        let domains = domain_ids.of_server(server, zone, &levels);
        let mut candidate = Candidate { server, version_class: VersionClass::Old, retired: false, domains };
        if let Some(versions) = versions {
            candidate.version_class = versions.version_class(server);
            let is_current =
                current_voter.is_some_and(|it| versions.compare(server, it) == Some(Ordering::Equal));
            candidate.retired = !server.is_voter() && !candidate.is_new() && !is_current;
        }
        // The leader and a server in maintenance keep their votes even if they are unhealthy.
        if server.health.healthy || server.is_leader() || view.is_in_maintenance(server) {
            candidates.eligible.push(candidate);
        } else {
            candidates.failed.push(candidate);
        }
    }
    candidates
}

/// Whether the server is a non-voter that can be promoted now.
fn is_standby(view: &View<'_>, server: &ServerState) -> bool {
    !server.is_voter()
        && server.is_promotable(view.now)
        && !view.is_blocked(server)
        && !view.is_drained(server)
}

/// A voter of the version that an upgrade starts from: the highest one that votes, apart from the target.
fn current_version_voter<'a>(view: &View<'a>, versions: &Versions<'_>) -> Option<&'a ServerState> {
    let old = voters(view.state).rev().filter(|voter| versions.version_class(voter) == VersionClass::Old);
    old.max_by(|a, b| versions.compare(a, b).unwrap_or(Ordering::Equal))
}

/// The number of voters that the settings ask for. `zone` and `levels` are the keys that some server has.
fn size(
    policies: &Policies,
    view: &View<'_>,
    servers: &[&ServerState],
    zone: Option<&str>,
    levels: &[&str],
) -> Size {
    if !policies.sets_voter_count() {
        return Size::All;
    }
    let desired = match (policies.target, zone) {
        (Some(0), _) => return Size::Same,
        (Some(target), _) => target,
        (None, Some(key)) => domains(servers, key).max(VOTERS_MIN),
        (None, None) if policies.zones.is_none() && !levels.is_empty() => SPREAD_VOTERS,
        // No server has the keys of the policy that would set the number.
        (None, None) => return Size::Same,
    };
    Size::Odd(desired.max(view.min_quorum) | 1)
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
