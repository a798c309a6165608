//! The gate: the last safety check of every membership change and leadership transfer, automatic or requested.
//!
//! The engine is called only with a [`Permit`] or a [`JointPermit`], and only this file makes them.
//!
//! The application's liveness reports may be wrong, so the gate relies on a [`Probe`]. If the engine cannot write a no-op,
//! the checks for a live server trust those reports instead.
//!
//! | requirement | refusal |
//! |---|---|
//! | if a vote or leadership moves, a quorum of the resulting voters persists a probe | `unproven`; `quorum-after` for a requested removal |
//! | a server that is removed as failed, left or unknown does not persist the probe | `still-answers` |
//! | held servers are not needed for that quorum, if a running voter loses its vote | `stop-hold` |
//! | a server that gains a vote or leadership has no override or hold against that | `cordoned`, `drained`, `maintenance`, `leaving` |
//! | the change does not rely on a server whose machine was listed for termination | `listed` |
//! | the target of a leadership transfer can serve | `not-ready`, `low-disk-space`, `unreachable` |
//! | a member that gets a new address does not respond at the old one, so a clone cannot take its place | `still-answers` |
//!
//! A change without a probe is refused (`unproven`), unless the engine cannot make one.
//!
//! `docs/design/autopilot.md` lists the files that show that nothing bypasses the gate, and the changes that do not pass it.

use raft_types::{LogIndex, ServerId, Time};

use super::checklist::{Check, Origin};
use super::listing;
use super::probe::Probe;
use crate::core::input::contact::{Contact, may_be_running};
use crate::core::input::inputs::Inputs;
use crate::model::{Change, NodeStatus, Overrides, Reason, ServerState, State, Step};

/// The permission to submit one change, on one configuration.
#[derive(Clone, Debug)]
pub struct Permit {
    change: Change,
    reason: Reason,
    index: LogIndex,
}

impl Permit {
    /// Returns the change.
    #[must_use]
    pub const fn change(&self) -> &Change {
        &self.change
    }

    /// Returns why the change is made.
    #[must_use]
    pub const fn reason(&self) -> &Reason {
        &self.reason
    }

    /// Returns the index of the configuration on which the change was decided.
    #[must_use]
    pub const fn index(&self) -> LogIndex {
        self.index
    }
}

/// The permission to end a joint configuration.
#[derive(Clone, Debug)]
pub struct JointPermit(());

/// What the gate decides on.
#[derive(Clone, Copy)]
pub(crate) struct Gate<'a> {
    pub(crate) now: Time,
    pub(crate) state: &'a State,
    pub(crate) overrides: &'a Overrides,
    /// What the state was computed from. A user's own driver does not pass it, and only performs steps that a round has checked.
    pub(crate) round: Option<&'a Inputs>,
}

impl Gate<'_> {
    /// Permits the change, or returns why not. `probe` is the one for [`Purpose::of`] this change, if that needs one.
    pub(crate) fn permit(
        &self,
        origin: Origin,
        change: Change,
        reason: Reason,
        probe: Option<&Probe>,
    ) -> Result<Permit, Reason> {
        let purpose = Purpose::of(origin, &change);
        // Our drivers pass a probe even if it shows nothing. A user's own driver has no other way to say so than to omit it.
        if probe.is_none() && purpose.needs_probe(self.state) && self.round.is_some() {
            return Err(Reason::Unproven { servers: self.state.voters.clone() });
        }
        let probe = probe.filter(|it| !it.is_impossible);
        purpose.check(self.state, self.overrides, probe, self.now)?;
        origin
            .check(Check::Listing, || purpose.check_listings(self.state, self.overrides, probe, self.now))?;
        self.assert_kept(origin, &change, &reason, probe);
        Ok(Permit { change, reason, index: self.state.configuration_index })
    }

    /// Permits a change without any check, because its caller has forced it.
    pub(crate) const fn forced_permit(&self, change: Change, reason: Reason) -> Permit {
        Permit { change, reason, index: self.state.configuration_index }
    }

    /// Permits the end of an abandoned joint configuration once that is committed. This needs no probe: a joint
    /// configuration needs a quorum of the new voters already, so its end only drops a requirement.
    pub(crate) fn joint_permit(&self) -> Option<JointPermit> {
        self.state.configuration_committed.then_some(JointPermit(()))
    }
}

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
    /// Returns the question that decides whether the change is safe.
    pub(crate) fn of(origin: Origin, change: &Change) -> Self {
        match change.clone() {
            Change::Step(step) => Self::Step(step),
            Change::Transfer(id) => Self::Step(Step::Transfer { id }),
            // For the quorum, a voter that leaves is the same as one that is demoted.
            Change::Remove { id, was_voter: true } if origin == Origin::Leave => {
                Self::Step(Step::Demote { id })
            }
            Change::Remove { id, .. } => Self::Removal(id),
            Change::Add { id, .. } => Self::Move(id),
        }
    }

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
        // A server that still replicates is not removed as dead, and a member that still responds keeps its address.
        if let (Some(id), Some(probe)) = (self.presumed_absent(state), probe) {
            let responds = matches!(self, Self::Move(_)) && probe.wrote_noop() && probe.contact(id).is_some();
            let has_left = probe.trusts_leaves && state.server(id).is_some_and(ServerState::has_left);
            if !has_left && (probe.replicates(id) || responds) {
                return Err(Reason::StillAnswers { last_contact: probe.contact(id).unwrap_or_default() });
            }
        }
        // No override or hold may bar a server that gains a vote or leadership.
        if let Self::Step(Step::Promote { id, .. } | Step::Swap { id, .. } | Step::Transfer { id }) = self
            && let Some(reason) = overrides.blocked_by(id, now)
        {
            return Err(reason);
        }
        // The next leader must be able to serve.
        if let Self::Step(Step::Transfer { id }) = self
            && let Some(server) = state.server(id)
            && let Some(reason) = server.health.reasons.iter().find(|reason| reason.is_unready())
        {
            return Err(Reason::Health(reason.clone()));
        }
        // A quorum of the resulting configuration must have persisted the probe's entry.
        match (self, probe) {
            (Self::Step(step), Some(probe)) => probe.confirm_step(state, overrides, step),
            (Self::Removal(id), _) => quorum_without(id, state, overrides, probe, now),
            _ => Ok(()),
        }
    }

    /// Checks that the change does not rely on a listed server.
    pub(crate) fn check_listings(
        &self,
        state: &State,
        overrides: &Overrides,
        probe: Option<&Probe>,
        now: Time,
    ) -> Result<(), Reason> {
        let (incoming, outgoing) = match self {
            Self::Step(Step::Transfer { id }) => {
                return state.server(id).map_or(Ok(()), |it| listing::check_reliable(state, it));
            }
            Self::Step(Step::Promote { id, .. }) => (state.server(id), None),
            Self::Step(Step::Swap { id, out, .. }) => (state.server(id), state.server(out)),
            Self::Step(Step::Demote { id } | Step::Remove { id, .. }) | Self::Removal(id) => {
                (None, state.server(id))
            }
            Self::Periodic | Self::Stop(_) | Self::Move(_) => return Ok(()),
        };
        listing::check_change(state, incoming, outgoing, |it| {
            is_working(it, probe) && !overrides.is_held(&it.id, now)
        })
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
    let mut working = Vec::new();
    for voter in state.servers.values().filter(|it| it.is_voter() && it.id != *id) {
        if is_working(voter, probe) {
            working.push(&voter.id);
        }
    }
    // Voters that were approved to stop do not count, unless the server to remove is dead anyway.
    let mut holds: Vec<_> = overrides.stop_holds(working.iter().copied(), now).collect();
    let healthy = if appears_alive(server) { working.len() - holds.len() } else { working.len() };
    let remaining = state.voters.len() - 1;
    let quorum = remaining / 2 + 1;
    if healthy >= quorum {
        return Ok(());
    }
    // If all the others work, only their holds are in the way.
    Err(if working.len() == remaining {
        holds.swap_remove(0)
    } else {
        Reason::QuorumAfter { healthy, quorum }
    })
}

fn is_working(server: &ServerState, probe: Option<&Probe>) -> bool {
    match probe {
        Some(probe) if probe.wrote_noop() => probe.has_persisted(&server.id),
        // Without a no-op, a dead server may have the whole log too.
        Some(probe) => probe.has_persisted(&server.id) && appears_alive(server),
        None => appears_alive(server),
    }
}

/// Returns whether the server responds, and the application does not report it as failed.
fn appears_alive(server: &ServerState) -> bool {
    server.node_status != NodeStatus::Failed && server.contact() == Contact::Responding
}
