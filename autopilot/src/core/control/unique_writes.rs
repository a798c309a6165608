//! Remembers which servers may hold writes that the cluster lacks. Their silence does not change that.
//!
//! The ledger marks each server that a `MemberReport::unique_writes` names. A leader whose cluster id shows a recovery since the
//! ledger was written also marks the servers that are no longer members. A marked server is not listed for termination.
//!
//! The mark ends when the server is a stable member and denies it, or is removed for good while it is down or no member. After a
//! recovery, a server that gives no such report only has to be stable.

use raft_types::Configuration;

use crate::core::autoscaling::tracked::Tracked;
use crate::core::input::inputs::Inputs;
use crate::model::{Phase, Roster, Slot, UniqueWrites};

/// Returns the cluster id, if a recovery from quorum loss has produced it.
pub(crate) fn recovered_as(configuration: &Configuration) -> Option<u64> {
    configuration.cluster().filter(|id| !id.is_bootstrapped() && !id.is_assigned()).map(|id| id.0)
}

impl Roster {
    pub(crate) fn note_unique_writes(&mut self, round: &Tracked<'_>) {
        for id in round.inputs.evidence.reports.values().flat_map(|it| it.unique_writes.iter().flatten()) {
            self.0.entry(id.clone()).and_modify(|it| it.unique_writes = Some(UniqueWrites::Reported));
        }
        for (id, entry) in self.0.iter_mut().filter(|(_, it)| it.unique_writes.is_some()) {
            // After a restart, a server finds its conflict only when it tries to follow the leader.
            let follows = round
                .state
                .server(id)
                .is_some_and(|it| it.is_stable(round.inputs.now) && it.health.doubts.is_empty());
            let denies = match round.inputs.evidence.report(id).and_then(|it| it.unique_writes.as_ref()) {
                Some(servers) => !servers.contains(id),
                // It can only follow a recovered cluster once it has given up its log.
                None => entry.unique_writes == Some(UniqueWrites::Dropped),
            };
            entry.unique_writes.take_if(|_| follows && denies);
        }
    }

    /// Marks the servers that a recovery has dropped. The survivors' ledger may be older than their last writes.
    pub(crate) fn note_recovery(&mut self, inputs: &Inputs) {
        self.0.retain(|id, entry| {
            if inputs.view.configuration.server(id).is_some() {
                return true;
            }
            // A replaced machine was probably terminated long ago. Forgetting it keeps it off the list, without a finding.
            let was_replaced = entry.phase == Phase::Removed && entry.slot != Slot::Assigned;
            if !was_replaced {
                entry.enter(Phase::Removed, inputs.now);
                entry.unique_writes.get_or_insert(UniqueWrites::Dropped);
            }
            entry.unique_writes.is_some()
        });
    }
}
