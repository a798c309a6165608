//! Derives which machines to start and to terminate.
//!
//! A machine is wanted for each slot that is vacant or whose server is missing. Each server without a slot that runs, joins or
//! is expected back cancels one such request. A joining server counts for five minutes, and beyond that while it makes progress.
//!
//! Only a non-voter without a slot is listed for termination. Under a promoter that makes every server a voter, a surplus server
//! therefore stays, and the next failure needs no new machine.

use std::time::Duration;

use super::tracked::Tracked;
use crate::core::safety::voter_count::VoterCount;
use crate::model::{
    Capacity, MissingServer, Phase, Reason, Roster, RosterEntry, Slot, TerminableServer, TerminationCause,
};

/// How long a removed server is listed for termination. The cluster never learns that its machine is gone.
const TERMINABLE_FOR: Duration = Duration::from_secs(3_600);

impl Roster {
    pub(crate) fn capacity(&self, round: &Tracked<'_>) -> Capacity {
        let vacancies = round.servers_min().saturating_sub(self.voter_slots());
        // During a change, a server that has no vote in the new configuration may still be needed.
        let is_settled = round.state.configuration_committed && !round.inputs.view.configuration.is_joint();
        let is_at_rest = self.is_at_rest(round);
        let mut terminable = Vec::new();
        for entry in self.0.values().filter(|it| is_settled && it.may_be_listed(round)) {
            let cause = if entry.is_dead(round) {
                TerminationCause::Replaced
            } else if is_at_rest && entry.is_spare(round) {
                TerminationCause::Surplus
            } else {
                continue;
            };
            if !self.is_ambiguous(entry, round) {
                terminable.push(TerminableServer { machine: entry.machine.clone(), cause });
            }
        }
        Capacity {
            wanted: self.assigned().count() + vacancies,
            missing: self.missing(round, vacancies),
            terminable,
            removed: self.removed().map(|it| it.machine.clone()).collect(),
        }
    }

    /// Returns the slots for which no server runs, joins or is expected back.
    fn missing(&self, round: &Tracked<'_>, mut vacancies: usize) -> Vec<MissingServer> {
        let mut lost: Vec<_> = self.assigned().filter(|it| round.is_missing(it)).collect();
        lost.sort_by_key(|entry| entry.absent_since);
        for entry in self.0.values().filter(|it| it.slot != Slot::Assigned && it.is_expected()) {
            let replaceable = (0..lost.len()).filter(|at| entry.can_replace(lost[*at]));
            match replaceable.min_by_key(|at| lost[*at].tags != entry.tags) {
                Some(at) => _ = lost.remove(at),
                None if entry.never_votes => {}
                None => vacancies = vacancies.saturating_sub(1),
            }
        }
        let lost =
            lost.iter().map(|it| MissingServer { tags: it.tags.clone(), replaces: Some(it.machine.clone()) });
        lost.chain(std::iter::repeat_n(MissingServer::default(), vacancies)).collect()
    }

    /// Returns whether no failure, upgrade or refresh can be waiting for a standby.
    fn is_at_rest(&self, round: &Tracked<'_>) -> bool {
        let Tracked { inputs, state, .. } = *round;
        let serves = |it: &RosterEntry| {
            it.phase == Phase::Serving
                && round.member(it).is_some_and(|it| it.health.healthy && it.health.doubts.is_empty())
                && !inputs.overrides.drained.contains_key(&it.machine.id)
        };
        let mut counted = self.0.values().filter(|it| !it.never_votes);
        !matches!(round.voter_count(), VoterCount::Migrating(_))
            && state.healthy_voters_count() == state.voters.len()
            && counted.all(|it| match it.slot {
                Slot::Assigned => serves(it) || round.is_undecided(it),
                Slot::Pending => !it.is_expected(),
                Slot::Surplus => true,
            })
    }
}

impl RosterEntry {
    /// Returns whether it runs, joins or is expected back.
    pub(super) fn is_expected(&self) -> bool {
        !self.is_overdue && self.phase != Phase::Leaving
    }

    fn may_be_listed(&self, round: &Tracked<'_>) -> bool {
        let (Tracked { inputs, state, .. }, id) = (*round, &self.machine.id);
        self.slot != Slot::Assigned
            && self.unique_writes.is_none()
            && !round.inputs.evidence.is_last_with_state(id, state)
            && !round.votes(self)
            && !inputs.overrides.is_blocked(id, inputs.now)
    }

    fn is_dead(&self, round: &Tracked<'_>) -> bool {
        let is_current = match self.phase {
            Phase::Silent => self.slot == Slot::Surplus,
            Phase::Removed => {
                round.inputs.now.since(self.since) < TERMINABLE_FOR.saturating_add(round.config.missing_after)
            }
            _ => false,
        };
        is_current && round.is_missing(self) && !round.inputs.known.is_alive(&self.machine.id)
    }

    /// Returns whether it is a running server that the cluster has no use for.
    fn is_spare(&self, round: &Tracked<'_>) -> bool {
        let Some(server) = round.member(self) else { return false };
        let is_unwanted =
            server.blocked_by.as_ref().is_some_and(|it| matches!(it.reason, Reason::NotWanted { .. }));
        let mut voters = round.state.servers.values().filter(|it| it.is_voter());
        (self.slot, self.phase) == (Slot::Surplus, Phase::Serving)
            && (self.was_missing || round.is_stated_for(self))
            && server.is_stable(round.inputs.now)
            // Otherwise a listing would renew itself, although the promoter wants the server.
            && (server.never_votes() || is_unwanted)
            // The machines that are listed may all be terminated at once, and so be the last with their state.
            && round.inputs.evidence.distinct_states().all(|holders| !holders.contains(&server.id))
            // A promoter need not announce its upgrade.
            && voters.all(|it| it.version == server.version)
            && round.inputs.evidence.report(&server.id).is_none_or(|report| report.findings.is_empty())
    }
}
