//! Additions and changes of address. A member that has the new server's address is evicted first.

use raft_types::{ServerAddress, ServerId};

use super::handler::{Flow, Handler, Interrupt, Leader};
use super::request::Response;
use crate::core::reconcile::add::{AddPlan, AddRefusal, check_evictions, plan_add};
use crate::core::reconcile::departure::Departure;
use crate::core::safety::checklist::Origin;
use crate::model::{
    AddServerError, AddServerOutcome, Change, Machine, NodeStatus, Phase, Reason, ServerState, State,
};

impl Handler<'_, '_> {
    pub(super) fn admit(
        &mut self,
        id: &ServerId,
        address: &ServerAddress,
        incarnation: Option<u64>,
    ) -> Flow<AddServerOutcome> {
        self.observe_members()?;
        self.check_ledger(Origin::Admit)?;
        let members = &self.leader.inputs.view.configuration;
        if let Some(tombstone) = self.leader.run.history.tombstones.get(id)
            && members.server(id).is_none()
            && tombstone.refuses(incarnation, members.server_at(address).is_some())
        {
            self.check_committed()?;
            return Err(refuse(AddServerError::Removed { tombstone: Box::new(tombstone.clone()) }));
        }
        self.add(Origin::Admit, id, address)
    }

    pub(super) fn readmit(&mut self, server: &Machine) -> Flow<AddServerOutcome> {
        self.observe()?;
        let Leader { now, inputs, run, overrides, .. } = &*self.leader;
        // An operator may have removed it during the call.
        if run.readmittable(&inputs.view.configuration, overrides, *now).all(|it| it != server) {
            return Ok(AddServerOutcome::Unchanged);
        }
        self.add(Origin::Readmission, &server.id, &server.address)
    }

    pub(super) fn add(
        &mut self,
        origin: Origin,
        id: &ServerId,
        address: &ServerAddress,
    ) -> Flow<AddServerOutcome> {
        self.observe_members()?;
        let Leader { inputs, state, .. } = *self.leader;
        let member = inputs.view.configuration.server(id);
        if member.is_some_and(|it| it.address == *address) {
            // An earlier attempt may have timed out, and its addition may yet be lost.
            if !self.was_member_before(id, address) {
                self.check_committed()?;
            }
            return Ok(AddServerOutcome::Unchanged);
        }
        self.observe()?;
        self.check(origin)?;
        self.check_committed()?;
        let holder = state.servers.values().find(|it| it.address == *address);
        let evicted = self.next_eviction(origin, id, address);
        if let Some(holder) = holder {
            self.check(Origin::Eviction)?;
            // Votes are moved to make an eviction possible only if that member is down, and its state may go.
            if !holder.is_down() || self.leader.inputs.evidence.is_last_with_state(&holder.id, state) {
                evicted.clone().map_err(refuse)?;
            }
        }
        let as_voter = state.voters.contains(id);
        let change =
            Change::Add { id: id.clone(), address: address.clone(), as_voter, is_member: member.is_some() };
        let reason = if origin == Origin::Readmission { Reason::RespondsAgain } else { self.reason() };
        // No member is evicted for an addition that the gate would refuse.
        let permit = self.permit(origin, change, reason)?.map_err(|reason| {
            let address = member.map_or(address, |it| &it.address).clone();
            refuse(AddServerError::StillAtAddress { id: id.clone(), address, reason })
        })?;
        if let Some(holder) = holder {
            self.make_room(&holder.id, Departure::Removal)?;
        }
        if let Some(other) = evicted.map_err(refuse)? {
            return self.evict(origin, &state.servers[&other], id);
        }
        self.perform(permit)
    }

    /// Returns whether a committed configuration had this member already. The roster follows only those, but may not have
    /// seen the latest removal yet.
    fn was_member_before(&self, id: &ServerId, address: &ServerAddress) -> bool {
        let run = &self.leader.run;
        let Some(entry) = run.roster().0.get(id) else { return false };
        entry.phase != Phase::Removed
            && entry.machine.address == *address
            && !run.history.tombstones.contains_key(id)
    }

    /// Checks all the evictions that the addition needs, and returns the first.
    fn next_eviction(
        &self,
        origin: Origin,
        id: &ServerId,
        address: &ServerAddress,
    ) -> Result<Option<ServerId>, AddServerError> {
        let Leader { inputs, state, .. } = *self.leader;
        let plan = plan_add(&inputs.view.configuration, inputs.view.leader.as_ref(), id, address);
        let id = id.clone();
        let removals = match plan {
            Ok(AddPlan::Unchanged) => return Ok(None),
            Ok(AddPlan::Change { removals, .. }) => removals,
            Err(AddRefusal::AddressOfLeader { leader }) => {
                return Err(AddServerError::AddressOfLeader { id, leader });
            }
            Err(AddRefusal::TooManyRemovals { would_remove, allowed }) => {
                return Err(AddServerError::TooManyRemovals { id, would_remove, allowed });
            }
        };
        if !self.caller.is_forced {
            check_evictions(inputs, state, &removals, origin != Origin::AddServer)
                .map_err(|(server, reason)| AddServerError::AddressTaken { id, server, reason })?;
        }
        Ok(removals.into_iter().next())
    }

    fn evict<T>(&mut self, origin: Origin, member: &ServerState, newcomer: &ServerId) -> Flow<T> {
        // An automatic join evicts only a silent member, which may return at another address.
        let reason = if origin == Origin::AddServer {
            self.reason()
        } else {
            Reason::Failed { status: NodeStatus::Failed }
        };
        let change = Change::Remove { id: member.id.clone(), was_voter: member.is_voter() };
        match self.permit(Origin::of_eviction(member), change, reason)? {
            Ok(permit) => self.perform(permit),
            Err(reason) => Err(refuse(AddServerError::AddressTaken {
                id: newcomer.clone(),
                server: member.id.clone(),
                reason,
            })),
        }
    }
}

fn refuse(error: AddServerError) -> Interrupt {
    Interrupt::Respond(Box::new(Ok(Response::Addition(Err(error)))))
}

/// What a request that names no more than an id and an address may do to another member at that address. The address may be
/// mistyped, so only a failed member is evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressHolder {
    Responds,
    /// One call without a response does not tell a failure from a pause.
    MayHavePaused,
    HasFailed,
}

#[must_use]
pub fn address_holder(state: &State, holder: &ServerId, responds: bool) -> AddressHolder {
    match state.server(holder) {
        _ if responds => AddressHolder::Responds,
        Some(it) if it.node_status == NodeStatus::Failed => AddressHolder::HasFailed,
        _ => AddressHolder::MayHavePaused,
    }
}
