//! Removals, leaves and stops.
//!
//! A requested removal is acknowledged once its tombstone is stored, unless it is forced. The tombstone goes first, so that no
//! failover can lose it, and a new leader that still finds the member drops it. If the store fails, a leader is not removed
//! (`not-stored`). For any other server it is repeated after the removal, and a second failure is `NotStored`. If the cluster may be
//! unable to commit before the removal, only that second attempt is made.
//!
//! To leave, a leader must transfer leadership and ask its successor. The last server remains the only member, so that it can
//! restart. While the replicas differ, the last running member with each state is neither removed nor evicted without force
//! (`last-with-state`). It can still stop, and lose its vote.

use raft_types::ServerId;

use super::handler::{Flow, Handler, Interrupt, Leader};
use super::operation::{Operation, Question};
use crate::core::input::contact::Contact;
use crate::core::input::inputs::Mode;
use crate::core::reconcile::departure::{self, Departure};
use crate::core::reconcile::leave;
use crate::core::safety::checklist::Origin;
use crate::core::safety::gate::{Permit, Purpose};
use crate::core::safety::safe_to_stop::safe_to_stop;
use crate::model::{
    Change, EventKind, LeaveResponse, Overrides, Reason, RemoveServerError, RequestError, ServerState, Step,
    StopResponse,
};

impl Handler<'_, '_> {
    pub(super) fn remove_server(&mut self, id: &ServerId) -> Flow<Result<(), RemoveServerError>> {
        self.observe()?;
        let Leader { now, state, .. } = *self.leader;
        self.check(Origin::RemoveServer)?;
        let Some(server) = state.server(id) else {
            return Ok(if self.make_removal_final(id)? {
                Ok(())
            } else {
                Err(RemoveServerError::NotMember { id: id.clone() })
            });
        };
        self.check_committed()?;
        if let Err(reason) = self.check_other_copy(Origin::RemoveServer, server) {
            return Ok(Err(self.refuse_removal(id, reason)));
        }
        // Unlike a leave, this moves no vote for a server that the quorum needs, nor where the application moves them all.
        let (removal, overrides) = (Purpose::Removal(id.clone()), &*self.leader.overrides);
        let is_spare = state.voters.len() > 1
            && removal.check(state, overrides, None, now).is_ok()
            && removal.check_listings(state, overrides, None, now).is_ok();
        if is_spare && self.leader.run.may_write() && !self.caller.is_forced {
            self.make_room(id, Departure::Removal)?;
        }
        match self.removal_permit(server)? {
            Ok(permit) => self.perform(permit),
            Err(refusal) => Ok(Err(refusal)),
        }
    }

    pub(super) fn check_removal(&mut self, id: &ServerId) -> Flow<Result<(), RemoveServerError>> {
        self.observe()?;
        self.check_committed()?;
        let Some(server) = self.leader.state.server(id) else {
            return Ok(Err(RemoveServerError::NotMember { id: id.clone() }));
        };
        self.check(Origin::RemoveServer)?;
        if let Err(reason) = self.check_other_copy(Origin::RemoveServer, server) {
            return Ok(Err(self.refuse_removal(id, reason)));
        }
        Ok(self.removal_permit(server)?.map(drop))
    }

    fn removal_permit(&mut self, server: &ServerState) -> Flow<Result<Permit, RemoveServerError>> {
        let change = Change::Remove { id: server.id.clone(), was_voter: server.is_voter() };
        let permit = self.permit(Origin::RemoveServer, change, self.reason())?;
        Ok(permit.map_err(|reason| self.refuse_removal(&server.id, reason)))
    }

    fn refuse_removal(&mut self, id: &ServerId, reason: Reason) -> RemoveServerError {
        self.report(EventKind::Refused, id, reason.clone());
        RemoveServerError::Refused { id: id.clone(), reason }
    }

    /// Must precede the steps that make room, so that its refusal changes nothing.
    fn check_other_copy(&self, origin: Origin, server: &ServerState) -> Result<(), Reason> {
        let origin = if self.caller.is_forced { Origin::Forced } else { origin };
        self.safety().check_other_copy(origin, server)
    }

    /// Keeps a server out that is no longer a member. Returns false if there was nothing left to do.
    fn make_removal_final(&mut self, id: &ServerId) -> Flow<bool> {
        // An earlier attempt may have timed out, and its removal may yet be lost. A tombstone may be older than that.
        self.check_committed()?;
        let has_tombstone = self.leader.run.history.tombstones.contains_key(id);
        let run = &mut *self.leader.run;
        let could_return = run.dismiss(id, &self.caller.by);
        // The leader that removed it for silence has failed before it could store that.
        if could_return && !has_tombstone {
            let tombstone =
                run.details(Some(id), &self.caller.by, &Reason::Requested, self.leader.now).tombstone(id);
            run.history.add_tombstone(tombstone);
        }
        if could_return {
            self.report(EventKind::Removed, id, Reason::Requested);
            self.progress.queue.push_back(Operation::Round(Mode::Watch));
        }
        if could_return || has_tombstone {
            self.promise(could_return);
        }
        Ok(self.progress.must_store)
    }

    pub(super) fn leave(&mut self, id: &ServerId) -> Flow<LeaveResponse> {
        self.observe()?;
        let Leader { inputs, state, .. } = *self.leader;
        self.check(Origin::Leave)?;
        let Some(server) = state.server(id) else {
            self.make_removal_final(id)?;
            self.check_known(id)?;
            return Ok(LeaveResponse::Left);
        };
        if let Err(reason) = self.check_other_copy(Origin::Leave, server) {
            // The removal of the other server with this state may yet be lost.
            self.check_committed()?;
            return Ok(LeaveResponse::Needed { reason, soon: false });
        }
        self.make_room(id, Departure::Removal)?;
        if let Some(response) = leave::obstacle(inputs, state, &self.safety(), server) {
            if response == LeaveResponse::Last {
                self.check_committed()?;
            }
            return Ok(response);
        }
        let change = Change::Remove { id: id.clone(), was_voter: server.is_voter() };
        match self.permit(Origin::Leave, change, self.reason())? {
            Err(reason) => Ok(LeaveResponse::Needed { reason, soon: true }),
            Ok(_) if server.is_leader() => {
                // The hold keeps the next leader from transferring leadership back.
                self.place_hold(id);
                Ok(LeaveResponse::Leads)
            }
            Ok(permit) => self.perform(permit),
        }
    }

    pub(super) fn prepare_stop(&mut self, id: &ServerId) -> Flow<StopResponse> {
        self.observe()?;
        self.check_ledger(Origin::Stop)?;
        if self.check_pause_and_alarm(Origin::Stop).is_ok() {
            self.make_room(id, Departure::Stop)?;
        }
        self.safe_to_stop(id)
    }

    pub(super) fn safe_to_stop(&mut self, id: &ServerId) -> Flow<StopResponse> {
        self.observe()?;
        self.check_ledger(Origin::Stop)?;
        let Leader { now, inputs, state, .. } = *self.leader;
        self.check_known(id)?;
        let mut response = safe_to_stop(state, self.leader.overrides, id, now);
        let mut is_unheard = false;
        if let Some(member) = state.server(id) {
            is_unheard = member.contact() >= Contact::Late;
            // In a joint configuration, a non-voter may still be one of the outgoing voters.
            let may_vote = member.is_voter() || inputs.view.configuration.is_joint();
            // Only a response to the probe shows that the server has not restarted since it reported its generation.
            if response.safe
                && (may_vote || inputs.known.has_incarnation(id))
                && let Some(probe) = self.probe(&Purpose::Stop(id.clone()))?
                && !probe.is_impossible
            {
                response = probe.safe_to_stop(state, self.leader.overrides, id, now);
                if probe.wrote_noop() {
                    is_unheard = !probe.replicates(id);
                }
            }
            if let Err(reason) = self.check_pause_and_alarm(Origin::Stop) {
                response.reasons.push(reason);
                response.safe = false;
                response.failure_tolerance = 0;
            }
        }
        if response.safe {
            self.place_hold(id);
            if is_unheard {
                self.leader.run.hold_unheard(id, self.caller.incarnation);
            }
        }
        Ok(response)
    }

    /// Refuses an id that may be mistyped, if the caller has asked for that.
    fn check_known(&self, id: &ServerId) -> Flow<()> {
        let Leader { inputs, state, run, .. } = &*self.leader;
        let is_known = state.server(id).is_some()
            || inputs.known.servers.contains_key(id)
            || run.history.tombstones.contains_key(id)
            || run.roster().0.contains_key(id);
        if is_known || !self.caller.refuses_unknown_ids {
            return Ok(());
        }
        // An unfinished change may be removing it.
        self.check_committed()?;
        Err(RequestError::refused(&Reason::NotMember, format!("no server has the id {id}")).into())
    }

    fn place_hold(&mut self, id: &ServerId) {
        self.leader.overrides.leaving.insert(id.clone(), self.leader.now + Overrides::LEAVING);
        // This notes the server's generation, by which its restart is recognized.
        self.leader.run.end_holds(self.leader.overrides, self.leader.state);
        self.report(EventKind::Released, id, Reason::Requested);
        self.promise(true);
    }

    /// Takes the steps that a departure needs, as far as the gate allows.
    pub(super) fn make_room(&mut self, id: &ServerId, departure: Departure) -> Flow<()> {
        let Leader { inputs, state, .. } = *self.leader;
        let is_exhausted =
            self.progress.stopped.is_some() || self.progress.changes.len() >= state.servers.len();
        if is_exhausted || !state.voters.contains(id) {
            return Ok(());
        }
        let standbys = match state.servers.len() > state.voters.len() {
            true => self
                .ask(Question::Standbys { departing: id.clone(), except: self.progress.passed_over.clone() })?
                .unwrap_or_default(),
            false => Vec::new(),
        };
        let Some(planned) = departure::next_step(inputs, state, &self.safety(), id, departure, &standbys)
        else {
            return Ok(());
        };
        let standby = matches!(planned.step, Step::Promote { .. }).then(|| planned.step.id().clone());
        match self.take_step(Origin::MakesRoom, &planned)? {
            // Only this standby has failed the probe, so another may do.
            Reason::Unproven { servers } if standby.is_some() && servers == standby.as_slice() => {
                self.progress.passed_over.extend(servers);
                self.progress.advice = None;
            }
            reason => self.progress.stopped = Some(reason),
        }
        Err(Interrupt::Wait)
    }
}
