//! The states that a cluster cannot leave by itself, as the manual says, and the operator who ends them.
//!
//! The operator acts only once a deadline of the liveness checks has passed. Any other state fails the run.

use std::time::Duration;

use raft::{ClusterId, LogIndex, ServerId};

use super::World;
use crate::check::liveness;

impl World {
    /// Like [`World::run_until`], but waits once more if the operator has ended a dead end.
    pub(super) fn run_with_operator(
        &mut self,
        limit: Duration,
        mut condition: impl FnMut(&Self) -> bool,
    ) -> bool {
        self.run_until(limit, &mut condition) || (self.end_dead_end() && self.run_until(limit, condition))
    }

    /// Returns whether there was one.
    pub(super) fn end_dead_end(&mut self) -> bool {
        let mut has_acted = false;
        for node in 0..self.servers.len() {
            if !self.servers[node].is_up() || self.left_broken.contains(&node) {
                continue;
            }
            if self.is_stranded_leader(node) {
                // This stands for a recovery from that server, which needs the real driver.
                self.record_coverage("quarantines ended by the operator");
                self.drive_repair(node, |repair, effects| repair.recovered(effects));
                has_acted = true;
            } else if self.has_missed_cluster_id(node) || self.has_abandoned_cluster_id(node) {
                self.record_coverage("servers emptied for a missed cluster id");
                self.wipe_disk(node);
                self.start(node);
                has_acted = true;
            }
        }
        has_acted
    }

    /// Whether a diverged leader can be neither rebuilt nor succeeded, because each server that could help needs its
    /// snapshot first. Sending that would spread the wrong state.
    fn is_stranded_leader(&self, node: usize) -> bool {
        let (server, core) = (&self.servers[node], self.core(node));
        let Some(verdict) = &server.repair_record.diverged else { return false };
        // The restore of a backup has replaced the wrong state.
        if !server.leads() || verdict.index <= core.restored_index() {
            return false;
        }
        let can_catch_up = |id: &ServerId| {
            let is_broken = self.node_of(id).is_none_or(|other| self.left_broken.contains(&other));
            !is_broken && core.follower(id).is_some_and(|follower| follower.next >= core.first_index())
        };
        // A voter that has lost its data cannot be elected.
        let can_succeed = |id: &ServerId| can_catch_up(id) && core.follower(id).is_some_and(|it| it.counted);
        !verdict.sources.iter().any(can_catch_up)
            && !core.configuration().voters().any(|voter| can_succeed(&voter.id))
    }

    /// Whether a server has missed the entry that assigned the id, and does not know the leader. It cannot tell that
    /// leader from one of another cluster, and only a candidate would learn the id from the members that it knows.
    fn has_missed_cluster_id(&self, node: usize) -> bool {
        let Some(leader) = liveness::established_leader(&self.servers) else { return false };
        let (core, leader) = (self.core(node), self.core(leader));
        let (own, known) = (&core.me().id, core.configuration());
        let mut indexes = core.first_index().0.saturating_sub(1)..=core.last().index.0;
        known.cluster().is_none()
            && leader.cluster().is_some()
            && leader.configuration().server(own).is_some()
            && known.server(&leader.me().id).is_none()
            && !known.is_voter_as(own, core.incarnation())
            && indexes.any(|index| core.configuration_at(LogIndex(index)).1.server(own).is_some())
    }

    /// Whether a server has stored an assigned id that never committed, and was no member when the next was assigned.
    fn has_abandoned_cluster_id(&self, node: usize) -> bool {
        let Some(first) = self.checks.committed_log.first_with_id() else { return false };
        let core = self.core(node);
        first.server(&core.me().id).is_none()
            && first.cluster().is_some_and(ClusterId::is_assigned)
            && core.cluster().is_some_and(ClusterId::is_assigned)
            && core.cluster() != first.cluster()
            && core.configuration_at(core.commit_index()).1.cluster().is_none()
    }
}
