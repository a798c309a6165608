//! Narrows a large set of standbys to the few that could be chosen.

use std::collections::BTreeMap;

use autopilot::ServerState;

use crate::selection::preference;

/// Promotable non-voters, grouped by the properties that affect selection, such as version and zone. Only the
/// best few of each group matter, so the rest need no sorting.
#[derive(Debug, Default)]
pub(crate) struct Standbys<'a> {
    groups: BTreeMap<Vec<Option<&'a str>>, Vec<&'a ServerState>>,
    /// A buffer that is reused for each server.
    properties: Vec<Option<&'a str>>,
}

impl<'a> Standbys<'a> {
    /// Adds a server to its group. The lookup is faster if the most selective properties come first.
    pub(crate) fn add(&mut self, server: &'a ServerState, properties: impl Iterator<Item = Option<&'a str>>) {
        self.properties.clear();
        self.properties.extend(properties);
        match self.groups.get_mut(&self.properties) {
            Some(group) => group.push(server),
            None => _ = self.groups.insert(self.properties.clone(), vec![server]),
        }
    }

    /// Returns the best `target_count + 1` servers of each group. Selecting up to `target_count` voters from these
    /// gives the same result as from the full set.
    pub(crate) fn first(self, target_count: usize) -> impl Iterator<Item = &'a ServerState> {
        self.groups.into_values().flat_map(move |mut group| {
            if group.len() > target_count {
                group.select_nth_unstable_by(target_count, |a, b| preference(a, b));
                group.truncate(target_count + 1);
            }
            group
        })
    }
}
