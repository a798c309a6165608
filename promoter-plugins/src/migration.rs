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
use crate::selection::{Candidate, Candidates, Size, VersionClass};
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
    /// The desired number of voters, which the next round starts from.
    pub(crate) size: usize,
}

/// Returns the chosen voters as indices into `candidates.eligible`, their desired number and the upgrade's state.
pub(crate) fn migrate<'a>(
    policies: &Policies,
    versions: &Versions<'_>,
    to: &'a str,
    candidates: &Candidates<'a>,
    view: &View<'a>,
) -> (Vec<usize>, usize, Migration<'a>) {
    let is_rollback = candidates.voters().any(|voter| versions.is_above_target(voter.server));
    let size = desired_voter_count(candidates, view, versions, is_rollback);
    let voters_max = match candidates.size {
        // The settings give no number of voters, so any number is allowed.
        Size::Same => candidates.eligible.len() + candidates.failed.len(),
        Size::All | Size::Odd(_) => candidates.target_count(|_| true),
    };
    let needed = size.max(view.min_quorum).min(voters_max);
    let predecessors = candidates.choose(needed, |candidate| !candidate.is_new());
    let successors = candidates.choose_successors(needed, &predecessors);
    let canary = Canary::new(versions, candidates, view, is_rollback);
    let ready = match canary.blocking_reason(versions, to).or_else(|| unknown_version(candidates)) {
        Some(blocking_reason) => Err(blocking_reason),
        None => check_successors(policies, to, candidates, needed, [&predecessors, &successors]),
    };
    let (chosen, target_count) = match ready {
        Ok(()) => {
            // A new server that votes already keeps its vote.
            let voting = candidates.eligible.iter().filter(|it| it.is_new() && it.server.is_voter()).count();
            let target_count = needed.max(voting.min(voters_max));
            (candidates.choose_successors(target_count, &predecessors), target_count)
        }
        Err(_) => interim_voters(candidates, canary, needed, voters_max),
    };
    (chosen, target_count, Migration { to, ready, canary, size })
}

/// Returns the voters and their number for the time before the new servers take over.
fn interim_voters(
    candidates: &Candidates<'_>,
    canary: Canary<'_>,
    needed: usize,
    voters_max: usize,
) -> (Vec<usize>, usize) {
    let voters = candidates.eligible.iter().filter(|candidate| candidate.server.is_voter());
    let (voters, new) = (voters.clone().count(), voters.filter(|voter| voter.is_new()).count());
    let needed = needed.max((voters - new).min(voters_max));
    if !matches!(canary, Canary::Off) && new <= 1 {
        let halted = matches!(canary, Canary::Failed(_));
        let mut chosen = candidates.choose(needed, |it| !it.is_new() && (halted || new == 0 || !it.retired));
        if chosen.len() == needed {
            if !halted && !matches!(canary, Canary::Suspect(_)) {
                chosen.extend(candidates.eligible.iter().position(Candidate::is_new));
            }
            let target_count = chosen.len();
            return (chosen, target_count);
        }
    }
    // The servers that an interrupted cutover promoted stay voters. With `rules` that spread voters over zones, a
    // single surplus voter is no sign of a cutover: it comes from moving a vote between zones.
    let interrupted = new > 0 && (candidates.rules.is_empty() || voters != voters_max + 1);
    let target_count = if interrupted { needed.max(voters) } else { needed.max(voters.min(voters_max)) };
    if matches!(canary, Canary::Off | Canary::Passed) {
        // One more voter than an even number tolerates one more failure.
        let odd = (needed | 1).min(voters_max).min(candidates.eligible.len());
        let target_count = target_count.max(odd);
        return (candidates.choose(target_count, |_| true), target_count);
    }
    // An untried version fills only the vacancies that no other can.
    let target_count = if new > 1 { target_count.max(voters) } else { target_count };
    let chosen =
        candidates.choose(target_count, |candidate| !candidate.is_new() || candidate.server.is_voter());
    let is_short = chosen.len() < target_count && chosen.len() == voters;
    (if is_short { candidates.choose(target_count, |_| true) } else { chosen }, target_count)
}

fn unknown_version(candidates: &Candidates<'_>) -> Option<String> {
    let unknown = candidates.voters().find(|candidate| candidate.version_class == VersionClass::Unknown)?;
    Some(format!("the version of {} must be known", unknown.server.id))
}

/// Whether the successors are as many as needed and as well spread as the predecessors, or what is missing.
fn check_successors(
    policies: &Policies,
    to: &str,
    candidates: &Candidates<'_>,
    needed: usize,
    [predecessors, successors]: [&[usize]; 2],
) -> Result<(), String> {
    let missing = needed.saturating_sub(successors.len());
    if missing == 0 && candidates.is_as_spread(successors, predecessors) {
        return Ok(());
    }
    let mut by_zone: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    let zone = |at: &usize| policies.zones.as_ref()?.zone(candidates.eligible[*at].server);
    predecessors.iter().filter_map(zone).for_each(|zone| by_zone.entry(zone).or_default().0 += 1);
    successors.iter().filter_map(zone).for_each(|zone| by_zone.entry(zone).or_default().1 += 1);
    let lacking = by_zone.into_iter().filter(|(_, (old, new))| old > new);
    let lacking: Vec<String> =
        lacking.map(|(zone, (old, new))| format!("{} in zone {zone}", servers(old - new, to))).collect();
    Err(match (lacking.is_empty(), missing) {
        (false, _) => lacking.join(" and "),
        (true, 0) => format!("servers on version {to} in as many failure domains as the current voters"),
        (true, missing) => servers(missing, to),
    })
}

fn servers(count: usize, version: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{count} more healthy server{plural} on version {version}")
}
