//! Catch-up before promotion (Raft dissertation, section 4.2.1). A lagging or unresponsive voter could delay
//! every commit.
//!
//! For example, two servers and a third voter that does not exist lose their quorum at the next failure. The leader keeps
//! the pending promotion in memory and not in the configuration, so that other changes can proceed.
//!
//! A new server is first added as a non-voter. Replication is then measured in rounds, each up to the last
//! index at the start of the round. The server is promoted after a round shorter than an election timeout
//! plus its response time for two requests, so that a slow disk or link is not mistaken for a backlog.
//! Promotion fails after ten rounds, or after ten election timeouts without progress, and the server remains
//! a non-voter.
//!
//! An unchecked promotion allows the server to lag. It still waits for a first response, because the configuration
//! must record the server's incarnation.

use raft_types::{ConfigurationChange, LogIndex, ServerAddress, ServerId, Suffrage};

use super::io::{Refusal, RequestId, Sequence};
use super::progress::{Mode, Progress};
use super::role::{CatchUp, RoleState};
use super::state::RaftCore;

/// Rounds before a server counts as too slow; the dissertation's number.
const ROUNDS_MAX: u32 = 10;
/// Election timeouts without progress before the promotion fails.
const STALL_TIMEOUTS_MAX: u32 = 10;

impl RaftCore {
    pub(super) fn on_add_voter(
        &mut self,
        request: RequestId,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) {
        if self.configuration().is_voter(&id) {
            self.on_change(request, &ConfigurationChange::AddVoter { id, address }, expected);
        } else {
            self.begin_catch_up(request, id, address, expected, true);
        }
    }

    /// Adds the server as a non-voter if necessary, and starts tracking it for promotion.
    pub(super) fn begin_catch_up(
        &mut self,
        request: RequestId,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
        checked: bool,
    ) {
        let server = id.clone();
        let add_nonvoter = ConfigurationChange::AddNonvoter { id, address };
        let with_nonvoter = self
            .check_change(expected)
            .and_then(|current| current.apply(&add_nonvoter).map_err(Refusal::Invalid));
        let with_nonvoter = match with_nonvoter {
            Ok(with_nonvoter) => with_nonvoter,
            Err(refusal) => return self.refuse(request, refusal),
        };
        let index = self.configuration_index();
        if matches!(&self.role, RoleState::Leader(leader) if leader.catch_up.is_some()) {
            return self.refuse(request, Refusal::ChangeInProgress { index });
        }
        if with_nonvoter != *self.configuration() {
            self.start_change(with_nonvoter);
        }
        let expected = expected.map(|_| self.configuration_index());
        let now = self.now;
        let round_end = self.log.last().index;
        let Some(leader) = self.leader_mut() else { return };
        leader.catch_up = Some(CatchUp {
            request,
            server,
            expected,
            checked,
            rounds: 1,
            round_end,
            round_start: now,
            done: false,
            matched: LogIndex::ZERO,
            last_progress: now,
            snapshots: 0,
            receiving_snapshot: false,
        });
        self.continue_catch_up();
    }

    /// Checks the progress of the pending promotion.
    pub(super) fn continue_catch_up(&mut self) {
        let now = self.now;
        let last = self.log.last().index;
        let timeout = self.config.election_timeout;
        let configuration_index = self.configuration_index();
        let Some(leader) = self.leader_mut() else { return };
        let Some(catch_up) = &mut leader.catch_up else { return };
        let request = catch_up.request;
        let Some(progress) = leader.followers.get(&catch_up.server) else {
            leader.catch_up = None;
            return self.refuse(request, Refusal::ConfigurationMoved { index: configuration_index });
        };
        let receiving_snapshot = progress.mode == Mode::Snapshot;
        catch_up.snapshots += u32::from(receiving_snapshot && !catch_up.receiving_snapshot);
        catch_up.receiving_snapshot = receiving_snapshot;
        // An interrupted snapshot resumes, so it counts as progress, up to a limit.
        let snapshot_progressing = receiving_snapshot && catch_up.snapshots <= ROUNDS_MAX;
        if progress.matched > catch_up.matched || snapshot_progressing {
            catch_up.matched = progress.matched;
            catch_up.last_progress = now;
        }
        let is_responsive =
            progress.incarnation.is_some() && now.since(progress.adjusted_contact(timeout)) <= timeout;
        catch_up.done |= is_responsive && !catch_up.checked;
        while !catch_up.done && has_responded(progress) && progress.matched >= catch_up.round_end {
            catch_up.done = now.since(catch_up.round_start) <= timeout + progress.replication_time();
            if !catch_up.done && catch_up.rounds >= ROUNDS_MAX {
                return self.abort_catch_up();
            }
            catch_up.rounds += 1;
            catch_up.round_end = last;
            catch_up.round_start = now;
        }
        // A snapshot transfer has no time limit as long as its receiver responds to heartbeats.
        let unresponsive =
            now.since(progress.last_contact.max(catch_up.round_start)) > timeout * STALL_TIMEOUTS_MAX;
        let stalled = now.since(catch_up.last_progress) > timeout * STALL_TIMEOUTS_MAX;
        if unresponsive || (stalled && !receiving_snapshot && !catch_up.done) {
            return self.abort_catch_up();
        }
        if catch_up.done {
            self.promote();
        }
    }

    fn abort_catch_up(&mut self) {
        let last = self.log.last().index;
        let Some(leader) = self.leader_mut() else { return };
        let Some(catch_up) = leader.catch_up.take() else { return };
        let server = catch_up.server.clone();
        let behind = last.ahead_of(leader.followers.get(&server).map_or(LogIndex::ZERO, |p| p.matched));
        self.refuse(catch_up.request, Refusal::NotCaughtUp { server, behind });
    }

    fn promote(&mut self) {
        match self.check_change(None) {
            Ok(_) => {}
            // The cause of the rejection is temporary, and this is called again afterwards.
            Err(_) => return,
        }
        let Some(catch_up) = self.leader_mut().and_then(|leader| leader.catch_up.take()) else { return };
        let next = self.check_change(catch_up.expected).and_then(|current| {
            // Use the current address, which may have changed. Promoting it at an unreachable address could
            // need its own vote to undo.
            let address = current.server(&catch_up.server).map(|server| server.address.clone());
            let address = address.ok_or(Refusal::ConfigurationMoved { index: self.configuration_index() })?;
            let change = ConfigurationChange::AddVoter { id: catch_up.server, address };
            current.apply(&change).map_err(Refusal::Invalid)
        });
        self.begin_or_refuse(catch_up.request, next);
    }

    /// Finds a lagging server that these changes would depend on, and returns it with its lag in entries.
    /// That is a server being promoted, or one without which the new voters have no quorum. A server lags if
    /// it misses more entries than fit in one append request; one that has not responded counts as missing
    /// the whole log.
    #[must_use]
    pub fn lagging_voter(&self, changes: &[ConfigurationChange]) -> Option<(ServerId, u64)> {
        let RoleState::Leader(leader) = &self.role else { return None };
        let next = self.configuration().apply_all(changes).ok()?;
        let last = self.log.last().index;
        let lag = |id: &ServerId| {
            let Some(progress) = leader.followers.get(id).filter(|p| has_responded(p)) else { return last.0 };
            last.ahead_of(progress.matched)
        };
        let max_lag = u64::try_from(self.config.append_entries_max).unwrap_or(u64::MAX);
        let voters: Vec<&ServerId> = next
            .servers()
            .iter()
            .filter(|server| server.suffrage == Suffrage::Voter)
            .map(|server| &server.id)
            .collect();
        let lagging: Vec<(&ServerId, u64)> = voters
            .iter()
            .filter(|id| **id != &self.me.id)
            .map(|id| (*id, lag(id)))
            .filter(|(_, behind)| *behind > max_lag)
            .collect();
        let quorum = voters.len() / 2 + 1;
        let lacks_quorum = voters.len() - lagging.len() < quorum;
        let found = lagging.iter().find(|(id, _)| lacks_quorum || !self.configuration().is_voter(id));
        found.map(|(id, behind)| ((*id).clone(), *behind))
    }
}

/// Whether the follower has responded in this term.
fn has_responded(progress: &Progress) -> bool {
    progress.acked_sequence > Sequence(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::tests::scripted::{Scripted, members};

    #[test]
    fn only_a_pending_promotion_is_completed_or_aborted() {
        for mut server in [Scripted::follower(&[], 0), Scripted::leader_of(members(&["a", "b", "c"], &["d"]))]
        {
            server.assert_ignores(RaftCore::promote);
            server.assert_ignores(RaftCore::abort_catch_up);
        }
    }
}
