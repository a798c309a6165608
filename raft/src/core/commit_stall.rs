//! Makes a leader step down if its heartbeats arrive but its entries do not, as on a link with a wrong MTU.
//!
//! Such a leader keeps the others from electing one of them, and cannot transfer leadership, because no target can
//! catch up. To the leader, a follower with a hung disk looks the same. [`Features::SYNCED`] tells the two apart, so
//! that it stays if no other leader could commit either.

use raft_types::{LogIndex, Server, Time};

use super::message::Features;
use super::progress::Mode;
use super::quorum;
use super::role::RoleState;
use super::state::RaftCore;

/// The stall is tolerated for this many times `disk_stall_limit`, so that a large batch can cross a slow link.
const STALL_LIMITS: u32 = 2;
/// For this many election timeouts afterwards, the server does not campaign. It has the longest log, and would win.
const ABSTAIN_TIMEOUTS: u32 = 10;

impl RaftCore {
    /// Call this once per heartbeat interval.
    pub(super) fn step_down_if_commit_stalls(&mut self) {
        let current: Option<(LogIndex, Time)> = self.others_could_commit().then_some((self.commit, self.now));
        let Some(leader) = self.leader_mut() else { return };
        let earlier =
            leader.commit_stall.filter(|(index, _)| current.is_some_and(|(commit, _)| commit == *index));
        leader.commit_stall = earlier.or(current);
        if self.commit_stalled() {
            self.successor_deadline = self.now + self.config.election_timeout * ABSTAIN_TIMEOUTS;
            self.become_follower(self.hard_state.term, None);
        }
    }

    pub(super) fn commit_stalled(&self) -> bool {
        let RoleState::Leader(leader) = &self.role else { return false };
        let limit = self.config.disk_stall_limit * STALL_LIMITS;
        leader.commit_stall.is_some_and(|(_, since)| self.now.since(since) > limit)
    }

    /// Whether an entry is uncommitted although the other voters alone are a quorum that responds and has nothing to
    /// write.
    fn others_could_commit(&self) -> bool {
        let RoleState::Leader(leader) = &self.role else { return false };
        let is_idle = |server: &Server| {
            leader.progress_for_quorum(server).is_some_and(|progress| {
                let contact = progress.adjusted_contact(self.config.election_timeout);
                progress.features.contains(Features::SYNCED)
                    && progress.mode != Mode::Snapshot
                    && self.now.since(contact) <= self.config.disk_stall_limit
            })
        };
        self.commit < self.log.last().index
            && !self.is_restoring()
            && quorum::has_quorum(self.configuration(), is_idle)
    }
}
