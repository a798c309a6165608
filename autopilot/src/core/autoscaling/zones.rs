//! Finds out which servers the failure domains can best do without.

use std::collections::BTreeMap;

use super::tracked::Tracked;
use crate::core::safety::tolerance::tolerated_failures;
use crate::model::RosterEntry;

/// How some servers are spread over the failure domains.
pub(super) struct Zones<'a> {
    key: Option<&'a str>,
    /// The number of servers by domain. Each of those under `None` is a domain of its own.
    sizes: BTreeMap<Option<&'a String>, usize>,
    voters: usize,
}

impl<'a> Zones<'a> {
    /// Up to `voters` of the servers will vote.
    pub(super) fn new(
        servers: impl Iterator<Item = &'a RosterEntry>,
        voters: usize,
        round: &'a Tracked<'_>,
    ) -> Self {
        let key = round.domain_key();
        let mut sizes = BTreeMap::new();
        for server in servers {
            *sizes.entry(key.and_then(|key| server.tags.get(key))).or_default() += 1;
        }
        Self { key, sizes, voters }
    }

    /// Returns how many domains may fail once this server is gone, if the votes are spread as evenly as possible.
    pub(super) fn tolerance_without(&self, server: &RosterEntry) -> usize {
        self.tolerance(Some(server))
    }

    pub(super) fn tolerance(&self, without: Option<&RosterEntry>) -> usize {
        let Some(key) = self.key else { return 0 };
        let mut votes = Vec::new();
        for (domain, size) in &self.sizes {
            let size =
                (size - usize::from(without.is_some_and(|it| *domain == it.tags.get(key)))).min(self.voters);
            match domain {
                Some(_) => votes.push(size),
                None => votes.extend(std::iter::repeat_n(1, size)),
            }
        }
        while votes.iter().sum::<usize>() > self.voters
            && let Some(fullest) = votes.iter_mut().max()
        {
            *fullest -= 1;
        }
        votes.sort_unstable();
        let total = votes.iter().sum();
        tolerated_failures(total, total / 2 + 1, votes.iter().rev())
    }
}
