//! Remembers which machines an autoscaler may be terminating. A provider takes minutes, and the cluster never learns when it
//! has finished. `safety::listing` says what follows for their servers.

use raft_types::{Configuration, ServerId, Time};

use crate::core::input::evidence::Evidence;
use crate::model::{Capacity, Listing, Listings, Roster, TerminableServer};

impl Listings {
    /// Records the machines that are listed now. Returns the servers that were not listed before.
    pub(crate) fn record(&mut self, terminable: &[TerminableServer], now: Time) -> Vec<ServerId> {
        for (id, listing) in &mut self.0 {
            if terminable.iter().all(|it| it.machine.id != *id) {
                listing.ended_at.get_or_insert(now);
            }
        }
        self.expire(now);
        let mut added = Vec::new();
        for TerminableServer { machine, .. } in terminable {
            let previous =
                self.0.insert(machine.id.clone(), Listing { machine: machine.clone(), ended_at: None });
            if previous.is_none() {
                added.push(machine.id.clone());
            }
        }
        added
    }

    pub(crate) fn expire(&mut self, now: Time) {
        self.0.retain(|_, it| it.ended_at.is_none_or(|at| now.since(at) < Capacity::LISTING_LASTS));
    }

    /// Tells the next round which members may be terminated, and until when.
    pub(crate) fn inform(
        &self,
        configuration: &Configuration,
        roster: &Roster,
        now: Time,
        evidence: &mut Evidence,
    ) {
        for listing in self.0.values() {
            let until = listing.ended_at.unwrap_or(now) + Capacity::LISTING_LASTS;
            for member in configuration.servers() {
                if now < until && listing.concerns(&member.id, roster) {
                    let latest = evidence.listed.entry(member.id.clone()).or_insert(until);
                    *latest = until.max(*latest);
                }
            }
        }
    }
}

impl Listing {
    /// A new server with the name of a listed one may run on the same machine. Addresses pass from one machine to another.
    fn concerns(&self, id: &ServerId, roster: &Roster) -> bool {
        self.machine.id == *id || roster.0.get(id).is_some_and(|it| it.machine.name == self.machine.name)
    }
}
