//! The part of a run that records the outcome of changes, and approvals.

use raft_types::{LogIndex, ServerId, Time};

use super::Run;
use crate::core::safety::gate::Permit;
use crate::model::{Actor, Change, ClusterError, EventKind, Overrides, Performed, PlannedStep, Reason, Step};

impl Run {
    /// Records the engine's response to a change, and returns the kind of its event.
    pub fn record_outcome(
        &mut self,
        permit: &Permit,
        by: &Actor,
        outcome: &Result<Option<LogIndex>, ClusterError>,
        overrides: &mut Overrides,
        now: Time,
    ) -> EventKind {
        let change = permit.change();
        let index = match (outcome, change) {
            (Ok(index), _) => *index,
            (Err(error), Change::Step(step)) => {
                self.failed(now, step, error);
                return EventKind::Failed;
            }
            (Err(_), _) => return EventKind::Failed,
        };
        let details =
            Performed { index, ..self.details(change.demoted_or_removed(), by, permit.reason(), now) };
        match change {
            Change::Step(step) => {
                self.performed(step, &details);
                match step {
                    Step::Promote { .. } => EventKind::Promoted,
                    Step::Demote { .. } => EventKind::Demoted,
                    Step::Remove { .. } => EventKind::Removed,
                    Step::Swap { .. } => EventKind::Swapped,
                    Step::Transfer { .. } => EventKind::Transferred,
                }
            }
            Change::Remove { id, was_voter } => {
                self.removed(id, *was_voter, &details);
                EventKind::Removed
            }
            Change::Add { id, is_member, .. } => {
                // It has restarted at another address, or the hold dates from its leave. Any other stop is still to come.
                let has_restarted = *is_member && !self.stop_holds.lasts_until_expiry(id);
                if has_restarted || self.history.tombstones.get(id).is_some_and(|it| !it.is_reversible()) {
                    overrides.release_stop_hold(id);
                }
                match self.history.readmitted(id) && !is_member {
                    true => EventKind::Readmitted,
                    false => EventKind::Added,
                }
            }
            Change::Transfer(_) => EventKind::Transferred,
        }
    }

    /// Records an applied step.
    pub fn performed(&mut self, step: &Step, details: &Performed<'_>) {
        self.transfers.performed();
        // The reason for a swap is about the incoming server, and the tombstone about the outgoing one.
        let cause = match step {
            Step::Swap { out, .. } => &self
                .known()
                .servers
                .get(out)
                .map_or(Reason::Stale, |it| Reason::Failed { status: it.node_status }),
            _ => details.why,
        };
        self.history.performed(step, &Performed { why: cause, ..*details });
        if let Step::Remove { id, .. } = step {
            self.give_up_vote_of(id);
        }
    }

    /// Records a requested removal, and whether the server was a voter.
    pub fn removed(&mut self, id: &ServerId, was_voter: bool, details: &Performed<'_>) {
        self.history.removed(id, was_voter, details);
        self.give_up_vote_of(id);
    }

    /// A voter's demotion for silence leaves the stable size, because it may return. Its removal on request lowers it.
    fn give_up_vote_of(&mut self, id: &ServerId) {
        if self.roster().0.get(id).is_some_and(|it| it.is_demoted) && !self.history.was_unresponsive(id) {
            self.history.lower_stable_size(1);
        }
    }

    /// Records a failed step and starts its cool-down, unless the error only reports a leadership or configuration
    /// state that the next round will see.
    ///
    /// The cool-down is two intervals, plus one for each other step in cool-down. However many steps keep failing,
    /// there is then a round in which all of them wait and another step gets its turn.
    pub fn failed(&mut self, now: Time, step: &Step, error: &ClusterError) {
        self.transfers.failed();
        // The same replacement is made in two steps instead. A retry shows that it cannot be.
        let is_refused_swap = matches!((step, error), (Step::Swap { .. }, ClusterError::Unsupported { .. }));
        if is_refused_swap && !self.cool_downs.contains(step, now) {
            self.reconcile_soon(now);
        }
        self.cool_downs.failed(now, step, error, self.schedule.reconcile_interval);
    }

    /// Records that the step would have removed a server that still replicates, so that rounds choose other steps.
    pub(crate) fn record_found_alive(&mut self, step: &Step) {
        self.cool_downs.found_alive(step);
    }

    /// Forgets which servers were found alive, so that each is checked again.
    pub fn recheck_dead_servers(&mut self) {
        self.cool_downs.forget_found_alive();
    }

    /// Counts a step that is about to be taken towards the limit on transfers, if it is an optional one.
    pub(crate) fn count_optional_transfer(&mut self, planned: &PlannedStep, now: Time) {
        self.transfers.count(planned, now);
    }

    /// Keeps a restart from ending the hold that was just placed.
    pub(crate) fn hold_unheard(&mut self, id: &ServerId, own_incarnation: Option<u64>) {
        self.stop_holds.mark_unheard(id, own_incarnation);
    }

    pub(crate) fn details<'a>(
        &self,
        outgoing: Option<&ServerId>,
        by: &'a Actor,
        why: &'a Reason,
        at: Time,
    ) -> Performed<'a> {
        let incarnation = outgoing.and_then(|id| self.known().servers.get(id)?.incarnation);
        Performed { at, term: self.term, by, why, index: None, incarnation }
    }
}
