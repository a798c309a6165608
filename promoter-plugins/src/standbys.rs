//! Narrows a large set of standbys to the few that could be promoted.

use std::collections::BTreeMap;

use autopilot::ServerState;

use crate::selection::preference;

/// Promotable non-voters, grouped by the properties that affect selection, such as version and zone. Only the
/// best few of each group matter, so the rest need no sorting.
#[derive(Debug, Default)]
pub(crate) struct Standbys<'a> {
    alike: BTreeMap<Vec<Option<&'a str>>, Vec<&'a ServerState>>,
    /// A buffer that is reused for each server.
    properties: Vec<Option<&'a str>>,
}

impl<'a> Standbys<'a> {
    /// Adds a server to its group. The lookup is faster if the most selective properties come first.
    pub(crate) fn add(&mut self, server: &'a ServerState, properties: impl Iterator<Item = Option<&'a str>>) {
        self.properties.clear();
        self.properties.extend(properties);
        match self.alike.get_mut(&self.properties) {
            Some(alike) => alike.push(server),
            None => _ = self.alike.insert(self.properties.clone(), vec![server]),
        }
    }

    /// Returns the best `seats + 1` servers of each group, which gives the same selection as the full set.
    pub(crate) fn first(self, seats: usize) -> impl Iterator<Item = &'a ServerState> {
        self.alike.into_values().flat_map(move |mut alike| {
            if alike.len() > seats {
                alike.select_nth_unstable_by(seats, |a, b| preference(a, b));
                alike.truncate(seats + 1);
            }
            alike
        })
    }
}
