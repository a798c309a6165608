//! How many servers should vote during a blue/green upgrade.
//!
//! The membership alone does not show that. Three old and two new voters may be a cluster of three halfway through the
//! cutover to the new version, or a cluster of five whose servers are replaced one by one. So the policy publishes the
//! number under [`State::VOTERS_WANTED`], and autopilot passes it back as `stable_size` in the next round, even under a
//! new leader.

use std::collections::BTreeMap;

use autopilot::State;

use crate::selection::{Candidate, Candidates, Size, VOTERS_MIN, VersionClass};
use crate::upgrade::Versions;
use crate::view::View;

/// The number of voters to keep, not counting a canary or the extra voters of a cutover.
pub(crate) fn desired_voter_count(
    candidates: &Candidates<'_>,
    view: &View<'_>,
    versions: &Versions<'_>,
    is_rollback: bool,
) -> usize {
    // Outside a round, the state does not show which voters operators are draining, so reuse the last round's number.
    let published_size = view.state.details.get(State::VOTERS_WANTED).and_then(|text| text.parse().ok());
    if let Some(size) = published_size.filter(|_| !view.is_round()) {
        return size;
    }
    let has_canary = versions.upgrade.canary.is_some();
    let voters = candidates.voters().count();
    let new_voters = candidates.voters().filter(|voter| voter.is_new()).count();
    let old_voters = voters - new_voters;
    let count_eligible =
        |filter: fn(&Candidate<'_>) -> bool| candidates.eligible.iter().filter(|it| filter(it)).count();
    let new = count_eligible(|it| it.is_new());
    let old = count_eligible(|it| !it.is_new() && !it.retired);
    let old_nonvoters = count_eligible(|it| !it.is_new() && !it.retired && !it.server.is_voter());
    let all_old = old_voters + old_nonvoters;

    let mut size = previous_size(view).unwrap_or(match old_nonvoters {
        0 if has_canary && new_voters == 1 && voters.is_multiple_of(2) => old_voters,
        0 if new < all_old || new == new_voters => voters,
        _ => old_voters.max(new_voters),
    });
    // A cluster of even size that is half upgraded looks like a smaller one in which both the old and the new servers
    // vote (the next case). To tell them apart, its size is rounded up to an odd number around the halfway point.
    let all_vote = voters == candidates.eligible.len() + candidates.failed.len();
    if all_vote && voters >= 2 * VOTERS_MIN && voters.is_multiple_of(2) && size | 1 == voters | 1 {
        match new_voters.abs_diff(old_voters) {
            0 if view.state.stable_size.is_some() => {}
            0 | 2 => size |= 1,
            _ => size = voters,
        }
    }
    // The old and the new servers all became voters, because the policy or the versions were not known in time.
    let both_versions_vote = size.is_multiple_of(2) && new_voters >= VOTERS_MIN && new_voters == all_old;
    if both_versions_vote {
        size = size.min(new_voters);
    }
    let has_target = matches!(candidates.size, Size::Odd(_));
    if !is_rollback && candidates.size != Size::Same && (has_target || new_voters == 0) {
        size = size.max(odd_at_most(old));
    }
    // A cutover replaces every healthy voter of the version in service, even if their number is even.
    size = size.max(match candidates.size {
        _ if is_rollback => 0,
        Size::Odd(desired) => largest_old_group(candidates, versions).min(desired),
        Size::All => largest_old_group(candidates, versions),
        Size::Same => 0,
    });
    if old_voters == 0 {
        size = size.max(odd_at_most(if has_target { new } else { new.min(VOTERS_MIN).max(voters) }));
    }
    // If servers leave before their replacements start, an even size means that one replacement is still missing.
    let one_short =
        old_voters > 0 && all_old < size && old_nonvoters == 0 && voters == size && new + old > size;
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

/// The number from the previous round. There is none under a wrapping policy that drops the state details,
/// because the stable size then grows with every promotion.
fn previous_size(view: &View<'_>) -> Option<usize> {
    let is_carried_over = !view.is_round() || view.state.details.contains_key(State::VOTERS_WANTED);
    view.state.stable_size.filter(|_| is_carried_over)
}

/// The largest odd number up to `count`, and at least one.
pub(crate) const fn odd_at_most(count: usize) -> usize {
    count.saturating_sub(1) | 1
}
