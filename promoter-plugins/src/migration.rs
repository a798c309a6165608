//! Blue/green upgrades: servers of the new version take over from the old ones, all together.
//!
//! They do so once they could carry as many votes as the old ones, in as many zones and other domains. Until
//! then the cluster keeps its number of voters: any eligible server fills a vacancy, whatever its version.

use std::collections::BTreeMap;

use crate::Policies;
use crate::canary::Canary;
use crate::selection::{Candidate, Field, Generation, Size};
use crate::size::voters_wanted;
use crate::upgrade::Versions;
use crate::view::View;

/// The state of a blue/green upgrade.
#[derive(Debug)]
pub(crate) struct Migration<'a> {
    /// The new version.
    pub(crate) to: &'a str,
    /// Whether the new servers take over, or what they wait for.
    pub(crate) ready: Result<(), String>,
    pub(crate) canary: Canary<'a>,
    /// The number of voters to remember for the next round.
    pub(crate) size: usize,
}

/// Returns the chosen voters as indices into `field.fit`, the desired number of voters and the upgrade's state.
pub(crate) fn migrate<'a>(
    policies: &Policies,
    versions: &Versions<'_>,
    to: &'a str,
    field: &Field<'a>,
    view: &View<'a>,
) -> (Vec<usize>, usize, Migration<'a>) {
    let is_rollback = field.voters().any(|voter| versions.is_above_target(voter.server));
    let size = voters_wanted(field, view, versions, is_rollback);
    let most = match field.size {
        Size::Same => field.fit.len() + field.failed.len(),
        Size::All | Size::Odd(_) => field.seats(|_| true),
    };
    let needed = size.max(view.min_quorum).min(most);
    let predecessors = field.choose(needed, |candidate| !candidate.is_new());
    let successors = field.choose_successors(needed, &predecessors);
    let canary = Canary::new(versions, field, view, is_rollback);
    let ready = match canary.obstacle(versions, to).or_else(|| unknown_version(field)) {
        Some(obstacle) => Err(obstacle),
        None => enough(policies, to, field, needed, [&predecessors, &successors]),
    };
    let (chosen, seats) = match ready {
        Ok(()) => {
            // A new server that votes already keeps its vote.
            let voting = field.fit.iter().filter(|it| it.is_new() && it.server.is_voter()).count();
            let seats = needed.max(voting.min(most));
            (field.choose_successors(seats, &predecessors), seats)
        }
        Err(_) => meanwhile(field, canary, needed, most),
    };
    (chosen, seats, Migration { to, ready, canary, size })
}

/// Returns the voters and their number for the time before the new servers take over.
fn meanwhile(field: &Field<'_>, canary: Canary<'_>, needed: usize, most: usize) -> (Vec<usize>, usize) {
    let voters = field.fit.iter().filter(|candidate| candidate.server.is_voter());
    let (voters, new) = (voters.clone().count(), voters.filter(|voter| voter.is_new()).count());
    let needed = needed.max((voters - new).min(most));
    if !matches!(canary, Canary::Off) && new <= 1 {
        let halted = matches!(canary, Canary::Failed(_));
        let mut chosen = field.choose(needed, |it| !it.is_new() && (halted || new == 0 || !it.retired));
        if chosen.len() == needed {
            if !halted && !matches!(canary, Canary::Suspect(_)) {
                chosen.extend(field.fit.iter().position(Candidate::is_new));
            }
            let seats = chosen.len();
            return (chosen, seats);
        }
    }
    // An interrupted takeover keeps the votes that it gave. A single surplus vote comes from a move between zones.
    let interrupted = new > 0 && (field.rules.is_empty() || voters != most + 1);
    let seats = if interrupted { needed.max(voters) } else { needed.max(voters.min(most)) };
    if matches!(canary, Canary::Off | Canary::Passed) {
        // One more voter than an even number tolerates one more failure.
        let odd = (needed | 1).min(most).min(field.fit.len());
        let seats = seats.max(odd);
        return (field.choose(seats, |_| true), seats);
    }
    // An untried version fills only the vacancies that no other can.
    let seats = if new > 1 { seats.max(voters) } else { seats };
    let chosen = field.choose(seats, |candidate| !candidate.is_new() || candidate.server.is_voter());
    let is_short = chosen.len() < seats && chosen.len() == voters;
    (if is_short { field.choose(seats, |_| true) } else { chosen }, seats)
}

fn unknown_version(field: &Field<'_>) -> Option<String> {
    let unknown = field.voters().find(|candidate| candidate.generation == Generation::Unknown)?;
    Some(format!("the version of {} must be known", unknown.server.id))
}

/// Whether the successors are as many as needed and as well spread as the predecessors, or what is missing.
fn enough(
    policies: &Policies,
    to: &str,
    field: &Field<'_>,
    needed: usize,
    [predecessors, successors]: [&[usize]; 2],
) -> Result<(), String> {
    let missing = needed.saturating_sub(successors.len());
    if missing == 0 && field.is_as_spread(successors, predecessors) {
        return Ok(());
    }
    let mut by_zone: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    let zone = |at: &usize| policies.zones.as_ref()?.zone(field.fit[*at].server);
    predecessors.iter().filter_map(zone).for_each(|zone| by_zone.entry(zone).or_default().0 += 1);
    successors.iter().filter_map(zone).for_each(|zone| by_zone.entry(zone).or_default().1 += 1);
    let fewer = by_zone.into_iter().filter(|(_, (old, new))| old > new);
    let fewer: Vec<String> =
        fewer.map(|(zone, (old, new))| format!("{} in zone {zone}", servers(old - new, to))).collect();
    Err(match (fewer.is_empty(), missing) {
        (false, _) => fewer.join(" and "),
        (true, 0) => format!("servers on version {to} in as many failure domains as the current voters"),
        (true, missing) => servers(missing, to),
    })
}

fn servers(count: usize, version: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{count} more healthy server{plural} on version {version}")
}
