//! Apply progress: staleness of the state machine, and leadership transfer when it stalls.
//!
//! A leader with a stalled state machine keeps committing but serves no clients. After
//! [`Config::apply_stall_limit`] it transfers leadership to a voter that has applied everything. If the other
//! voters are busy with the same slow command, none qualifies and the leader stays.
//!
//! Stepping down unconditionally would rotate leadership endlessly, because the next leader faces the same command.
//! Doubling the limit each time would bound how often leadership moves, without checking whether moving helps.
//!
//! A new leader that has applied none of its own entries transfers after `disk_stall_limit` already, because autopilot
//! cannot start there.
//!
//! [`Config::apply_stall_limit`]: crate::Config::apply_stall_limit

use std::time::Duration;

use raft_types::{LogIndex, ServerId, Suffrage, Time};

use super::io::{Effect, Event};
use super::message::Features;
use super::role::RoleState;
use super::state::{ApplyTarget, RaftCore};

impl RaftCore {
    /// Sets the next target once the state machine has reached the last one, or the commit index if that fell
    /// below it.
    pub(super) fn advance_apply_target(&mut self) {
        if self.applied >= self.apply_target.through.min(self.commit) {
            self.apply_target = ApplyTarget::new(self.commit, self.now);
        }
    }

    /// Reports to leaders that the state machine has no snapshot header.
    #[cfg(feature = "tokio")]
    pub(crate) const fn report_missing_snapshot_header(&mut self) {
        self.lacks_snapshot_header = true;
    }

    /// The flags that this server advertises: the protocol extensions that it supports, and its condition.
    pub(super) fn features(&self) -> Features {
        let applied = if self.applied >= self.commit { Features::APPLIED.0 } else { 0 };
        let is_synced = self.writes.oldest().is_none() && self.writes.durable() >= self.log.last().index;
        let header = if self.lacks_snapshot_header { Features::NO_HEADER.0 } else { 0 };
        Features(Features::OURS.0 | applied | header | if is_synced { Features::SYNCED.0 } else { 0 })
            .with_start_index(self.start_index)
            .with_promise(self.lease.promise)
    }

    /// How long the state machine has been behind its target index, if that exceeds the limit. A leader that has not
    /// applied `first_index`, its own first entry, has served nobody yet, so its limit is shorter.
    fn apply_stalled(&self, first_index: LogIndex) -> Option<Duration> {
        let elapsed = self.now.since(self.apply_target.since);
        let limit = self.config.apply_stall_limit?.max(self.config.election_timeout);
        let limit = if self.applied < first_index { limit.min(self.config.disk_stall_limit) } else { limit };
        (self.applied < self.apply_target.through && elapsed > limit).then_some(elapsed)
    }

    /// Transfers leadership, at most once per term, if the state machine is stalled and another voter's is
    /// not.
    pub(super) fn transfer_if_apply_stalls(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        if leader.transferred_for_apply_stall
            || !leader.committed_in_term
            || leader.transfer.is_some()
            || self.is_restoring()
        {
            return;
        }
        let Some(stalled) = self.apply_stalled(leader.first_index) else { return };
        let Some(to) = self.most_up_to_date_applied_voter() else { return };
        if let Some(leader) = self.leader_mut() {
            leader.transferred_for_apply_stall = true;
        }
        self.begin_transfer(None, &to);
        self.out.push(Effect::Notify(Event::ApplyStalled { stalled, to }));
    }

    /// The other voter with the longest log among those that are responsive and fully applied.
    fn most_up_to_date_applied_voter(&self) -> Option<ServerId> {
        self.most_up_to_date_voter(|progress| {
            progress.features.contains(Features::APPLIED)
                && progress.matched >= self.apply_target.through
                && self.now.since(progress.last_contact) < self.config.election_timeout
        })
    }

    /// Records that a leader, possibly this server, had commit index `commit` at time `at`.
    pub(super) fn record_committed(&mut self, at: Time, commit: LogIndex) {
        self.freshness.record(at, commit, self.applied);
        self.set_state_index(commit);
    }

    /// Only the first commit index counts, so that a server which falls behind later still has a state.
    pub(super) fn set_state_index(&mut self, commit: LogIndex) {
        if self.state_index.is_none() && commit > LogIndex::ZERO {
            self.state_index = Some(commit.max(self.commit));
        }
    }

    /// At the start, a log that does not reach the admission of this incarnation is only the beginning of a copy.
    pub(super) fn recall_state_index(&mut self) {
        let listed = self.configurations.latest_listing(&self.me.id);
        let was_admitted =
            listed.is_some_and(|it| it.suffrage != Suffrage::Voter || it.incarnation == self.incarnation());
        // These follow no leader, and keep their data for an operator to read.
        if was_admitted || self.fence().is_some() || self.conflict().is_some() {
            self.set_state_index(self.commit);
        }
    }

    /// Whether the state machine holds a state of the cluster, however old. A restarted member has one once it has applied
    /// what it knew to be committed, and a new or wiped server once it has caught up with a leader.
    #[must_use]
    pub(crate) fn has_cluster_state(&self) -> bool {
        self.state_index.is_some_and(|index| self.applied >= index)
    }

    /// The latest time for which the state machine has applied everything that the leader had committed by
    /// then; `None` if there is no such time yet. Use it to measure staleness.
    #[must_use]
    pub(crate) fn fresh_as_of(&self) -> Option<Time> {
        self.freshness.as_of(self.applied)
    }
}
