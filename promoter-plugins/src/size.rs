//! How many servers should vote during a blue/green upgrade.
//!
//! The members do not show that. Three old and two new voters may be a cluster of three halfway through a
//! takeover, or a cluster of five whose servers are replaced one by one. So the policy has autopilot carry the
//! number from round to round and from leader to leader, through [`State::VOTERS_WANTED`].
//!
//! In a takeover, the servers of the new version are promoted and the old ones demoted. A round is one iteration of the
//! control loop, and a standby a healthy non-voter that may be promoted.

use std::collections::BTreeMap;

use autopilot::State;

use crate::selection::{Candidate, Candidates, Size, VOTERS_MIN, VersionClass};
use crate::upgrade::Versions;
use crate::view::View;

/// The number of voters to keep, not counting a canary or the surplus of a takeover.
pub(crate) fn voters_wanted(
    candidates: &Candidates<'_>,
    view: &View<'_>,
    versions: &Versions<'_>,
    is_rollback: bool,
) -> usize {
    // A finished state no longer shows which voters are drained, so the number that the round computed applies.
    let decided = view.state.details.get(State::VOTERS_WANTED).and_then(|text| text.parse().ok());
    if let Some(size) = decided.filter(|_| !view.is_round()) {
        return size;
    }
    let has_canary = versions.upgrade.canary.is_some();
    let voters = candidates.voters().count();
    let new_voters = candidates.voters().filter(|voter| voter.is_new()).count();
    let old_voters = voters - new_voters;
    let count_eligible =
        |filter: fn(&Candidate<'_>) -> bool| candidates.eligible.iter().filter(|it| filter(it)).count();
    let (new, old) = (count_eligible(|it| it.is_new()), count_eligible(|it| !it.is_new() && !it.retired));
    let old_standbys = count_eligible(|it| !it.is_new() && !it.retired && !it.server.is_voter());
    let all_old = old_voters + old_standbys;

    let mut size = previous_size(view).unwrap_or(match old_standbys {
        0 if has_canary && new_voters == 1 && voters.is_multiple_of(2) => old_voters,
        0 if new < all_old || new == new_voters => voters,
        _ => old_voters.max(new_voters),
    });
    // An even cluster that is half upgraded looks like the two sets below. An odd size marks it around that point.
    let all_vote = voters == candidates.eligible.len() + candidates.failed.len();
    if all_vote && voters >= 2 * VOTERS_MIN && voters.is_multiple_of(2) && size | 1 == voters | 1 {
        match new_voters.abs_diff(old_voters) {
            0 if view.state.stable_size.is_some() => {}
            0 | 2 => size |= 1,
            _ => size = voters,
        }
    }
    // Two whole sets that both voted, because the policy or the versions were not known in time.
    let doubled = size.is_multiple_of(2) && new_voters >= VOTERS_MIN && new_voters == all_old;
    if doubled {
        size = size.min(new_voters);
    }
    let sized = matches!(candidates.size, Size::Odd(_));
    if !is_rollback && candidates.size != Size::Same && (sized || new_voters == 0) {
        size = size.max(odd_at_most(old));
    }
    // A takeover replaces every healthy voter of the version in service, even if their number is even.
    size = size.max(match candidates.size {
        _ if is_rollback => 0,
        Size::Odd(desired) => largest_old_group(candidates, versions).min(desired),
        Size::All => largest_old_group(candidates, versions),
        Size::Same => 0,
    });
    if old_voters == 0 {
        size = size.max(odd_at_most(if sized { new } else { new.min(VOTERS_MIN).max(voters) }));
    }
    // In a cluster whose servers leave before their replacements start, an even size is one short.
    let one_short =
        old_voters > 0 && all_old < size && old_standbys == 0 && voters == size && new + old > size;
    if size == 2 || one_short {
        size |= 1;
    }
    match candidates.size {
        Size::Odd(desired) => size.min(desired.max(odd_at_most(voters))),
        Size::All | Size::Same => size,
    }
    .max(1)
}

/// The largest number of healthy voters that run the same old version.
fn largest_old_group(candidates: &Candidates<'_>, versions: &Versions<'_>) -> usize {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for voter in
        candidates.eligible.iter().filter(|it| it.version_class == VersionClass::Old && it.server.is_voter())
    {
        *counts.entry(versions.text(voter.server)).or_default() += 1;
    }
    counts.into_values().max().unwrap_or(0)
}

/// The number from the previous round. A wrapper that drops the state details has none: there the stable size
/// grows with every promotion.
fn previous_size(view: &View<'_>) -> Option<usize> {
    let is_carried_over = !view.is_round() || view.state.details.contains_key(State::VOTERS_WANTED);
    view.state.stable_size.filter(|_| is_carried_over)
}

/// The largest odd number up to `count`, and at least one.
pub(crate) const fn odd_at_most(count: usize) -> usize {
    count.saturating_sub(1) | 1
}
