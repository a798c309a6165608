//! How many servers should vote during a blue/green upgrade.
//!
//! The membership alone does not show that. Three old and two new voters may be a cluster of three halfway through the
//! cutover to the new version, or a cluster of five whose servers are replaced one by one. So the policy publishes the
//! number under [`State::VOTERS_WANTED`], and autopilot passes it back as `stable_size` in the next round, even under a
//! new leader.

use std::collections::BTreeMap;

use autopilot::State;

use crate::selection::{Candidates, Size, VOTERS_MIN, VersionClass};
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
    let census = Census::of(candidates);
    let assumed =
        previous_size(view).unwrap_or_else(|| census.first_estimate(versions.upgrade.canary.is_some()));
    let assumed = census.without_doubling(assumed, view.state.stable_size.is_some());
    // A rollback does not grow the cluster to the size of the version that it abandons.
    let old_minimum =
        if is_rollback { 0 } else { census.old_minimum(largest_old_group(candidates, versions)) };
    let size = census.with_pending_replacement(assumed.max(old_minimum).max(census.new_minimum()));
    match candidates.size {
        // The number follows a lowered target only as voters are demoted.
        Size::Odd(target) => size.min(target.max(odd_at_most(census.voters))).max(1),
        Size::All | Size::Same => size.max(1),
    }
}

/// The servers of an upgrade, by version and vote.
struct Census {
    wanted: Size,
    /// The voters, including failed ones.
    voters: usize,
    new_voters: usize,
    old_voters: usize,
    /// The eligible servers, whether or not they vote.
    new: usize,
    old: usize,
    old_standbys: usize,
    all_vote: bool,
}

impl Census {
    fn of(candidates: &Candidates<'_>) -> Self {
        let voters = candidates.voters().count();
        let new_voters = candidates.voters().filter(|voter| voter.is_new()).count();
        let old = || candidates.eligible.iter().filter(|it| !it.is_new() && !it.retired);
        Self {
            wanted: candidates.size,
            voters,
            new_voters,
            old_voters: voters - new_voters,
            new: candidates.eligible.iter().filter(|it| it.is_new()).count(),
            old: old().count(),
            old_standbys: old().filter(|it| !it.server.is_voter()).count(),
            all_vote: voters == candidates.eligible.len() + candidates.failed.len(),
        }
    }

    /// The size that the membership suggests, if no earlier round has published one.
    fn first_estimate(&self, has_canary: bool) -> usize {
        let has_demoted_none = self.old_standbys == 0;
        let is_canary_extra = has_canary && self.new_voters == 1 && self.voters.is_multiple_of(2);
        let could_cut_over = self.new >= self.old_voters && self.new != self.new_voters;
        match has_demoted_none {
            true if is_canary_extra => self.old_voters,
            true if !could_cut_over => self.voters,
            // During a cutover, one of the versions has the full number.
            _ => self.old_voters.max(self.new_voters),
        }
    }

    /// If the policy or the versions were not known in time, three old and three new servers all vote in a cluster of
    /// three. A cluster of six that is half upgraded looks the same, so it publishes seven around that point.
    fn without_doubling(&self, size: usize, is_published: bool) -> usize {
        let is_even_cluster =
            self.all_vote && self.voters >= 2 * VOTERS_MIN && self.voters == size - size % 2;
        let size = match self.new_voters.abs_diff(self.old_voters) {
            _ if !is_even_cluster => size,
            // Only the published number tells the two cases apart now.
            0 if is_published => size,
            0 | 2 => self.voters + 1,
            _ => self.voters,
        };
        let has_equal_halves =
            self.new_voters >= VOTERS_MIN && self.new_voters == self.old_voters + self.old_standbys;
        if size.is_multiple_of(2) && has_equal_halves { size.min(self.new_voters) } else { size }
    }

    /// The size that the old servers call for. A cutover replaces every healthy voter of the version `in_service`, even if
    /// their number is even.
    fn old_minimum(&self, in_service: usize) -> usize {
        match self.wanted {
            Size::Odd(target) => odd_at_most(self.old).max(in_service.min(target)),
            // Until a new server votes, an old standby means growth. Afterwards, it may have been demoted.
            Size::All if self.new_voters == 0 => odd_at_most(self.old).max(in_service),
            Size::All => in_service,
            Size::Same => 0,
        }
    }

    /// The size that the new servers call for, once only they vote.
    fn new_minimum(&self) -> usize {
        match self.wanted {
            _ if self.old_voters > 0 => 0,
            Size::Odd(_) => odd_at_most(self.new),
            Size::All | Size::Same => odd_at_most(self.new.min(VOTERS_MIN).max(self.voters)),
        }
    }

    /// If servers leave before their replacements start, an even size means that one replacement does not vote yet.
    fn with_pending_replacement(&self, size: usize) -> usize {
        let is_one_by_one = self.old_voters > 0 && self.new_voters > 0 && self.old_standbys == 0;
        let has_replacement = self.voters == size && self.new + self.old > size;
        if size.is_multiple_of(2) && (size == 2 || (is_one_by_one && has_replacement)) {
            size + 1
        } else {
            size
        }
    }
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
