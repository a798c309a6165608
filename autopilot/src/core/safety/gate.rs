//! The gate: the last safety check of every membership change, automatic or requested.
//!
//! The application's liveness reports may be wrong, so the gate relies on a [`Probe`]. It checks that a quorum of the
//! resulting configuration persists the probe's entry, that a server that still replicates is not removed as dead, and
//! that a member that still responds keeps its address. No override or hold may bar a server that gains a vote or
//! leadership, and the next leader must be able to serve.
//!
//! If the Raft implementation cannot write a no-op, the checks for a live server trust the application's reports instead.

use raft_types::{ServerId, Time};

use super::probe::Probe;
use crate::core::input::contact::{Contact, may_be_running};
use crate::model::{NodeStatus, Overrides, Reason, ServerState, State, Step};

/// The question that a probe answers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Purpose {
    /// Which servers of an idle cluster can still persist an entry.
    Periodic,
    /// Whether this server is safe to stop.
    Stop(ServerId),
    /// Whether this step may be taken.
    Step(Step),
    /// Whether this member may be removed on request.
    Removal(ServerId),
    /// Whether this member's address may be changed.
    Move(ServerId),
}

impl Purpose {
    /// Returns whether the answer depends on a probe.
    #[must_use]
    pub fn needs_probe(&self, state: &State) -> bool {
        let absent = self.presumed_absent(state).and_then(|id| state.server(id));
        absent.is_some_and(|server| may_be_running(&server.stats))
            || match self {
                Self::Periodic | Self::Stop(_) => true,
                Self::Step(step) => Probe::is_required(step),
                Self::Removal(id) => state.voters.contains(id),
                Self::Move(_) => false,
            }
    }

    /// Checks the change against the latest state and the probe, if there was one.
    ///
    /// # Errors
    /// Why the change must not be made now.
    pub fn check(
        &self,
        state: &State,
        overrides: &Overrides,
        probe: Option<&Probe>,
        now: Time,
    ) -> Result<(), Reason> {
        if probe.is_some_and(Probe::has_lost_leadership) {
            return Err(Reason::NotLeader);
        }
        if let (Some(id), Some(probe)) = (self.presumed_absent(state), probe) {
            let responds = matches!(self, Self::Move(_)) && probe.wrote_noop() && probe.contact(id).is_some();
            let has_left = probe.trusts_leaves && state.server(id).is_some_and(ServerState::has_left);
            if !has_left && (probe.replicates(id) || responds) {
                return Err(Reason::StillAnswers { last_contact: probe.contact(id).unwrap_or_default() });
            }
        }
        if let Self::Step(Step::Promote { id, .. } | Step::Swap { id, .. } | Step::Transfer { id }) = self
            && let Some(reason) = overrides.blocked_by(id, now)
        {
            return Err(reason);
        }
        if let Self::Step(Step::Transfer { id }) = self
            && let Some(server) = state.server(id)
            && let Some(reason) = server.health.reasons.iter().find(|reason| reason.is_unready())
        {
            return Err(Reason::Health(reason.clone()));
        }
        match self {
            Self::Step(step) => probe.map_or(Ok(()), |probe| probe.confirm_step(state, overrides, step)),
            Self::Removal(id) => quorum_without(id, state, overrides, probe, now),
            Self::Periodic | Self::Stop(_) | Self::Move(_) => Ok(()),
        }
    }

    /// Returns the server that the change assumes to be dead, or gone from its address.
    pub(crate) fn presumed_absent<'a>(&'a self, state: &State) -> Option<&'a ServerId> {
        match self {
            Self::Step(Step::Remove { id, .. } | Step::Swap { out: id, class: Some(_), .. }) => Some(id),
            // The leader always responds, so the engine must check its address.
            Self::Move(id) => Some(id).filter(|id| state.leader.as_ref() != Some(id)),
            _ => None,
        }
    }
}

/// Checks that the other voters are a working quorum without this member.
fn quorum_without(
    id: &ServerId,
    state: &State,
    overrides: &Overrides,
    probe: Option<&Probe>,
    now: Time,
) -> Result<(), Reason> {
    // The Raft implementation refuses to remove the last voter.
    let Some(server) = state.server(id).filter(|it| it.is_voter() && state.voters.len() > 1) else {
        return Ok(());
    };
    let is_working = |voter: &ServerState| match probe {
        Some(probe) if probe.wrote_noop() => probe.has_persisted(&voter.id),
        _ => appears_alive(voter) && probe.is_none_or(|probe| probe.has_persisted(&voter.id)),
    };
    // Voters that were approved to stop do not count, unless the server to remove is dead anyway.
    let remains = |voter: &ServerState| {
        !appears_alive(server) || overrides.stop_hold_remaining(&voter.id, now).is_none()
    };
    let others = state.voters.iter().filter(|other| *other != id).filter_map(|other| state.server(other));
    let working = || others.clone().filter(|it| is_working(it));
    let healthy = working().filter(|it| remains(it)).count();
    let quorum = (state.voters.len() - 1) / 2 + 1;
    if healthy >= quorum {
        return Ok(());
    }
    let is_complete = working().count() == state.voters.len() - 1;
    let hold = overrides.stop_holds(working().map(|it| &it.id), now).next().filter(|_| is_complete);
    Err(hold.unwrap_or(Reason::QuorumAfter { healthy, quorum }))
}

/// Returns whether the server responds, and the application does not report it as failed.
fn appears_alive(server: &ServerState) -> bool {
    server.node_status != NodeStatus::Failed && server.contact() == Contact::Responding
}
