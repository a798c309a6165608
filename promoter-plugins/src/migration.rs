//! Blue/green upgrades: in a cutover, the servers of the new version are promoted and the old ones demoted, all
//! together. A canary may have to vote for a soak period before that. The predecessors are the chosen voters of the old
//! version, and the successors are the new servers that replace them.
//!
//! The cutover starts once the new servers could supply as many voters as the old ones, in as many zones and other
//! failure domains. Until then the cluster keeps its number of voters: any eligible server fills a vacancy, whatever
//! its version.

use std::collections::BTreeMap;

use crate::Policies;
use crate::canary::Canary;
use crate::selection::{Candidate, Candidates, Choice, Size, VersionClass};
use crate::size::desired_voter_count;
use crate::upgrade::Versions;
use crate::view::View;

/// The state of a blue/green upgrade.
#[derive(Debug)]
pub(crate) struct Migration<'a> {
    /// The new version.
    pub(crate) to: &'a str,
    /// `Ok` if the cutover can proceed; otherwise a description of what it is waiting for.
    pub(crate) ready: Result<(), String>,
    pub(crate) canary: Canary<'a>,
    /// The desired number of voters, which the policy remembers.
    pub(crate) size: usize,
}

/// Returns the servers that should vote at this point of the upgrade, and its state.
pub(crate) fn migrate<'a>(
    policies: &Policies,
    versions: &Versions<'_>,
    to: &'a str,
    candidates: &Candidates<'a>,
    view: &View<'a>,
) -> (Choice, Migration<'a>) {
    let is_rollback = candidates.voters().any(|voter| versions.is_above_target(voter.server));
    let size = desired_voter_count(candidates, view, versions, is_rollback);
    let voters_max = match candidates.size {
        // The settings give no number of voters, so any number is allowed.
        Size::Same => candidates.eligible.len() + candidates.failed.len(),
        Size::All | Size::Odd(_) => candidates.target_count(),
    };
    let needed = size.max(view.min_quorum).min(voters_max);
    let predecessors = candidates.choose(needed, |candidate| !candidate.is_new());
    let successors = candidates.choose_successors(needed, &predecessors);
    let canary = Canary::new(versions, candidates, view, is_rollback);
    let unknown = candidates.voters().find(|voter| voter.version_class == VersionClass::Unknown);
    let ready = match (canary.blocking_reason(versions, to), unknown) {
        (Some(blocking_reason), _) => Err(blocking_reason),
        (None, Some(unknown)) => Err(format!("the version of {} must be known", unknown.server.label())),
        (None, None) => check_successors(policies, to, candidates, needed, &predecessors, &successors),
    };
    let choice = if ready.is_ok() {
        // A new server that votes already keeps its vote.
        let new_voters = candidates.eligible.iter().filter(|it| it.is_new() && it.server.is_voter()).count();
        let target_count = needed.max(new_voters.min(voters_max));
        Choice { chosen: candidates.choose_successors(target_count, &predecessors), target_count }
    } else {
        interim_voters(candidates, canary, needed, voters_max)
    };
    (choice, Migration { to, ready, canary, size })
}

/// Chooses the voters for the time before the new servers take over.
fn interim_voters(
    candidates: &Candidates<'_>,
    canary: Canary<'_>,
    needed: usize,
    voters_max: usize,
) -> Choice {
    let voters = candidates.eligible.iter().filter(|it| it.server.is_voter()).count();
    let new_voters = candidates.eligible.iter().filter(|it| it.server.is_voter() && it.is_new()).count();
    // No old voter loses its vote for the upgrade yet.
    let needed = needed.max((voters - new_voters).min(voters_max));

    // A canary is an extra voter, beside a full set of old ones. Once it votes, no retired server is brought back to
    // complete that set, unless the upgrade has halted.
    if !matches!(canary, Canary::Off) && new_voters <= 1 {
        let takes_retired = new_voters == 0 || matches!(canary, Canary::Failed(_));
        let mut chosen = candidates.choose(needed, |it| !it.is_new() && (takes_retired || !it.retired));
        if chosen.len() == needed {
            // No other server takes the place of a canary that has failed, or may have.
            if !matches!(canary, Canary::Failed(_) | Canary::Suspect(_)) {
                chosen.extend(candidates.eligible.iter().position(Candidate::is_new));
            }
            return Choice { target_count: chosen.len(), chosen };
        }
    }

    // The servers that an interrupted cutover promoted stay voters. With `rules` that spread voters over zones, a
    // single surplus voter is no sign of a cutover: it comes from moving a vote between zones.
    let is_interrupted = new_voters > 0 && (candidates.rules.is_empty() || voters != voters_max + 1);
    let mut target_count = needed.max(if is_interrupted { voters } else { voters.min(voters_max) });
    // Any version may vote. One more voter than an even number tolerates one more failure.
    if matches!(canary, Canary::Off | Canary::Passed) {
        let odd = (needed | 1).min(voters_max).min(candidates.eligible.len());
        return candidates.choose_any(target_count.max(odd));
    }

    // The new version is untried. Several of its servers that vote already have filled vacancies, and stay.
    if new_voters > 1 {
        target_count = target_count.max(voters);
    }
    // The others fill only the vacancies that remain after every other server has been promoted.
    let chosen = candidates.choose(target_count, |it| !it.is_new() || it.server.is_voter());
    if chosen.len() < target_count && chosen.len() == voters {
        return candidates.choose_any(target_count);
    }
    Choice { chosen, target_count }
}

/// Whether the successors are as many as needed and as well spread as the predecessors, or what is missing.
fn check_successors(
    policies: &Policies,
    to: &str,
    candidates: &Candidates<'_>,
    needed: usize,
    predecessors: &[usize],
    successors: &[usize],
) -> Result<(), String> {
    let missing = needed.saturating_sub(successors.len());
    if missing == 0 && candidates.is_as_spread(successors, predecessors) {
        return Ok(());
    }
    // Name the zones that have more predecessors than successors, if there are any.
    let mut missing_by_zone: BTreeMap<&str, usize> = BTreeMap::new();
    for zone in predecessors.iter().filter_map(|at| policies.zone(candidates.eligible[*at].server)) {
        *missing_by_zone.entry(zone).or_default() += 1;
    }
    for zone in successors.iter().filter_map(|at| policies.zone(candidates.eligible[*at].server)) {
        missing_by_zone.entry(zone).and_modify(|count| *count = count.saturating_sub(1));
    }
    missing_by_zone.retain(|_, count| *count > 0);
    let lacking: Vec<String> = missing_by_zone
        .iter()
        .map(|(zone, count)| format!("{} in zone {zone}", servers(*count, to)))
        .collect();
    Err(match missing {
        _ if !lacking.is_empty() => lacking.join(" and "),
        0 => format!("servers on version {to} in as many failure domains as the current voters"),
        _ => servers(missing, to),
    })
}

fn servers(count: usize, version: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{count} more healthy server{plural} on version {version}")
}
