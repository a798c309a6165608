//! Tracks where keys were deleted, so that a deletion advances the blocking-query index only of the affected prefixes.
//!
//! A tombstone records a deleted prefix; for a single key, it is the key followed by a terminator. When there are too
//! many, they are shortened so that neighbours merge. An index can therefore be too high, which wakes a query once, but
//! never too low.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::entries::{Entries, Entry};

const TOMBSTONES_MAX: usize = 4096;
const TERMINATOR: char = '\0';

/// The tombstones. They are not part of a snapshot. Cloning is O(1).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Deletions {
    /// The modify index of each entry is that of its last deletion.
    pub(super) tombstones: Entries,
    /// The lengths of the tombstones that have no terminator.
    lengths: Arc<BTreeSet<usize>>,
}

impl Deletions {
    pub(super) fn add_key(&mut self, key: &str, index: u64) {
        self.add_prefix(&terminated(key), index);
    }

    pub(super) fn add_prefix(&mut self, prefix: &str, index: u64) {
        self.insert(prefix, index);
        if self.tombstones.len() > TOMBSTONES_MAX {
            self.merge();
        }
    }

    /// Returns the index of the last deletion that may have removed this key, or 0.
    pub(super) fn key_index(&self, key: &str) -> u64 {
        self.prefix_index(&terminated(key))
    }

    /// Returns the index of the last deletion that may have removed a key with this prefix, or 0.
    pub(super) fn prefix_index(&self, prefix: &str) -> u64 {
        let terminated = prefix.match_indices(TERMINATOR).map(|(at, _)| at + 1);
        let shorter = self.lengths.range(..prefix.len()).copied().chain(terminated);
        let ancestors = shorter.filter_map(|length| self.tombstones.get(prefix.get(..length)?));
        ancestors.map(|entry| entry.modify_index).fold(self.tombstones.max_index(prefix), u64::max)
    }

    fn insert(&mut self, prefix: &str, index: u64) {
        if !prefix.ends_with(TERMINATOR) && !self.lengths.contains(&prefix.len()) {
            Arc::make_mut(&mut self.lengths).insert(prefix.len());
        }
        self.tombstones.insert(prefix, Entry { modify_index: index, ..Entry::NONE });
    }

    /// Merges the half of the adjacent pairs that share the longest prefixes. Isolated tombstones stay exact.
    fn merge(&mut self) {
        let before = std::mem::take(self);
        let all: Vec<_> = before.tombstones.iter().map(|(key, entry)| (key, entry.modify_index)).collect();
        let mut lengths: Vec<usize> =
            all.windows(2).map(|pair| common_prefix(pair[0].0, pair[1].0).len()).collect();
        let middle = lengths.len() / 2;
        let median = *lengths.select_nth_unstable(middle).1;
        for group in all.chunk_by(|left, right| common_prefix(left.0, right.0).len() >= median) {
            let prefix = common_prefix(group[0].0, group[group.len() - 1].0);
            self.insert(prefix, group.iter().map(|(_, index)| *index).fold(0, u64::max));
        }
    }
}

/// Returns the prefix that stands for one key.
pub(super) fn terminated(key: &str) -> String {
    format!("{key}{TERMINATOR}")
}

pub(super) fn common_prefix<'a>(left: &'a str, right: &str) -> &'a str {
    &left[..left.chars().zip(right.chars()).take_while(|(a, b)| a == b).map(|(a, _)| a.len_utf8()).sum()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletion_affects_only_its_prefixes() {
        let mut deletions = Deletions::default();
        deletions.add_key("web/port", 3);
        deletions.add_prefix("queue/", 5);
        let prefixes = ["", "web/", "web/port", "web/port2", "queue/a/", "other"];
        assert_eq!(prefixes.map(|prefix| deletions.prefix_index(prefix)), [5, 3, 3, 0, 5, 0]);
        assert_eq!(["web/port", "web/", "queue/a"].map(|key| deletions.key_index(key)), [3, 0, 5]);
    }

    #[test]
    fn merging_bounds_memory_and_misses_no_deletion() {
        let mut deletions = Deletions::default();
        deletions.add_key("services/web/old", 1);
        let key = |index: u64| format!("q/é{:x}", index.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let indexes = 2..5 * TOMBSTONES_MAX as u64;
        indexes.clone().for_each(|index| deletions.add_key(&key(index), index));
        assert!(deletions.tombstones.len() <= TOMBSTONES_MAX);
        assert!(indexes.into_iter().all(|index| deletions.key_index(&key(index)) >= index));
        assert_eq!(["services/web/", "services/db/"].map(|prefix| deletions.prefix_index(prefix)), [1, 0]);
    }
}
