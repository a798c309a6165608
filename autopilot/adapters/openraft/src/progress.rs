//! Infers the last contact on openraft 0.9, which reports none: a server is in contact while it keeps up with
//! the log. In an idle cluster, autopilot appends no-op entries so that there is something to keep up with.

use std::collections::BTreeMap;

use autopilot::{ClusterView, LogIndex, ServerId, Term};
use tokio::time::Instant;

/// The previous observation.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    term: Term,
    last: LogIndex,
    /// Each server's last index and last contact.
    servers: BTreeMap<ServerId, (LogIndex, Option<Instant>)>,
}

impl Progress {
    /// Fills in the last contact of each server in `view`.
    pub(crate) fn measure(&mut self, view: &mut ClusterView, now: Instant) {
        let new = Self { term: view.term, last: view.last.index, servers: BTreeMap::new() };
        let before = std::mem::replace(self, new);
        for (id, stats) in &mut view.stats {
            let contact = match before.servers.get(id).filter(|_| before.term == view.term) {
                Some((previous_index, _))
                    if stats.last_index > *previous_index || stats.last_index >= before.last =>
                {
                    Some(now)
                }
                Some((_, contact)) => *contact,
                None => (stats.last_index >= view.last.index).then_some(now),
            };
            stats.last_contact = contact.map(|at| now - at);
            self.servers.insert(id.clone(), (stats.last_index, contact));
        }
    }
}
