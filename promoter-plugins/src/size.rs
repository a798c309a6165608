//! How many servers should vote during a blue/green upgrade: as many as before it.
//!
//! The membership alone does not show that. Three old and two new voters may be a cluster of three halfway through the
//! cutover to the new version, or a cluster of five whose servers are replaced one by one. So the policy remembers the
//! number from the first round of an upgrade to the last, and [`estimate`]s it only if nothing is remembered.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::selection::{Candidates, Size, VOTERS_MIN, VersionClass};
use crate::upgrade::Versions;
use crate::view::View;

/// The key of [`UpgradeSize`] in the promoter's memory. Ledgers store it.
pub(crate) const MEMORY_KEY: &str = "policies.upgrade-size";

/// The number of voters that an upgrade keeps.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UpgradeSize {
    /// The target of that upgrade. A leader of an earlier release passes the entry on without updating it, so it can
    /// outlast its upgrade.
    pub(crate) version: String,
    pub(crate) voters: usize,
}

/// The number of voters to keep, not counting a canary or the extra voters of a cutover.
pub(crate) fn desired_voter_count(
    candidates: &Candidates<'_>,
    view: &View<'_>,
    versions: &Versions<'_>,
    is_rollback: bool,
) -> usize {
    // A published state does not show which voters operators are draining, so the number of its round stands.
    if !view.is_round()
        && let Some(published) = view.state.voters_wanted()
    {
        return published;
    }
    let census = Census::of(candidates, versions);
    // Without the policy's number, as under a wrapper that drops it, the stable size grows with every promotion.
    let is_hidden = view.is_round() && view.state.voters_wanted().is_none();
    let stable_size = view.state.stable_size.filter(|_| !is_hidden);
    let remembered = view.state.promoter_memory().get::<UpgradeSize>(MEMORY_KEY);
    let mut size = match remembered {
        // A larger stable size means that the cluster has grown under a leader that did not update the entry. A smaller
        // one means that an operator has removed servers without replacements.
        Some(it) if versions.target() == Some(&it.version) && stable_size <= Some(it.voters) => {
            it.voters.min(view.state.stable_size.unwrap_or(usize::MAX))
        }
        _ => estimate(&census, view, is_hidden, versions.upgrade.canary.is_some()),
    };
    // A leader without the memory, such as one of release 0.1.4, takes two equal halves for a cutover, and demotes one of
    // them. Around that point an even cluster therefore states one voter more, which demotes no server.
    if census.all_vote && census.voters >= 2 * VOTERS_MIN && census.voters == size - size % 2 {
        size = census.voters + usize::from(census.new_voters.abs_diff(census.old_voters) <= 2);
    }
    // A new leader without a ledger may count the last old voter of a cutover, because the demoted servers are not stable yet.
    let has_cut_over =
        census.new_voters >= VOTERS_MIN && census.new_voters == census.old_voters + census.old_standbys;
    if has_cut_over && size.is_multiple_of(2) {
        size = size.min(census.new_voters);
    }
    // An operator may also grow the cluster, with servers of the version that is in service.
    size = size.max(size_in_service(&census, candidates.size, is_rollback));

    // If each server leaves before its replacement starts, an even size lacks the replacement that is waiting. Two
    // voters tolerate no failure, so they are always taken for what remains of three.
    let is_one_by_one = census.old_voters > 0 && census.new_voters > 0 && census.old_standbys == 0;
    let has_replacement =
        census.voters == size && candidates.eligible.iter().filter(|it| !it.retired).count() > size;
    if size == 2 || (is_one_by_one && has_replacement) {
        size |= 1;
    }
    // The number follows a lowered target only as voters are demoted.
    if let Size::Odd(target) = candidates.size {
        size = size.min(target.max(odd_at_most(census.voters)));
    }
    size.max(1)
}

/// The size before the upgrade, if nothing is remembered: in its first round, under a new leader without a ledger, or
/// under a wrapper that does not forward the memory.
///
/// It is the stable size if that is reliable. Otherwise every voter counts, unless the membership shows a cutover or a
/// canary. A number that is too high only makes the upgrade wait for more servers.
fn estimate(census: &Census, view: &View<'_>, is_hidden: bool, has_canary: bool) -> usize {
    // Throughout a cutover, one version has the full number of voters.
    let larger = census.old_voters.max(census.new_voters);
    let has_both_in_full = larger >= VOTERS_MIN
        && census.new_servers >= larger
        && census.old_voters + census.old_standbys >= larger;
    let has_successors = census.new_servers >= census.old_voters && census.new_servers > census.new_voters;
    match view.state.stable_size {
        // It counts both versions if they were promoted before the policy was enabled.
        Some(stable_size) if has_both_in_full && (is_hidden || stable_size == 2 * larger) => larger,
        Some(stable_size) if !is_hidden => stable_size,
        // Taken for one server and its successor, what remains of three would never get its third voter back.
        _ if census.voters == 2 => 2,
        _ if census.old_standbys > 0 => larger,
        _ if has_canary && census.new_voters == 1 && census.voters.is_multiple_of(2) => census.old_voters,
        _ if has_successors => larger,
        _ => census.voters,
    }
}

/// The size that the version in service calls for: the old one, until only the new one votes.
fn size_in_service(census: &Census, wanted: Size, is_rollback: bool) -> usize {
    if census.old_voters == 0 {
        return match wanted {
            Size::Odd(_) => odd_at_most(census.new_servers),
            Size::All | Size::Same => odd_at_most(census.new_servers.min(VOTERS_MIN).max(census.voters)),
        };
    }
    // A cutover replaces every healthy voter of the old version, even if their number is even.
    match wanted {
        // A rollback does not grow the cluster to the size of the version that it abandons.
        _ if is_rollback => 0,
        Size::Odd(target) => odd_at_most(census.old_servers).max(census.largest_old_group.min(target)),
        // Until a new server votes, an old standby means growth. Afterwards, it may have been demoted.
        Size::All if census.new_voters == 0 => odd_at_most(census.old_servers).max(census.largest_old_group),
        Size::All => census.largest_old_group,
        Size::Same => 0,
    }
}

/// The servers of an upgrade, by version and vote.
struct Census {
    /// The voters, including failed ones.
    voters: usize,
    new_voters: usize,
    old_voters: usize,
    /// The eligible servers, whether or not they vote. Those of a retired version do not count.
    new_servers: usize,
    old_servers: usize,
    old_standbys: usize,
    all_vote: bool,
    /// The largest number of healthy voters that run the same old version.
    largest_old_group: usize,
}

impl Census {
    fn of(candidates: &Candidates<'_>, versions: &Versions<'_>) -> Self {
        let mut old_groups: BTreeMap<&str, usize> = BTreeMap::new();
        for candidate in &candidates.eligible {
            if candidate.version_class == VersionClass::Old && candidate.server.is_voter() {
                *old_groups.entry(versions.text(candidate.server)).or_default() += 1;
            }
        }
        let old_servers = candidates.eligible.iter().filter(|it| !it.is_new() && !it.retired);
        Self {
            voters: candidates.voters().count(),
            new_voters: candidates.voters().filter(|it| it.is_new()).count(),
            old_voters: candidates.voters().filter(|it| !it.is_new()).count(),
            new_servers: candidates.eligible.iter().filter(|it| it.is_new()).count(),
            old_servers: old_servers.clone().count(),
            old_standbys: old_servers.filter(|it| !it.server.is_voter()).count(),
            all_vote: candidates.eligible.iter().all(|it| it.server.is_voter()),
            largest_old_group: old_groups.into_values().max().unwrap_or(0),
        }
    }
}

/// The largest odd number up to `count`, and at least one.
pub(crate) const fn odd_at_most(count: usize) -> usize {
    count.saturating_sub(1) | 1
}
