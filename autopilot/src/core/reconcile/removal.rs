//! Decides which dead members can be removed, and why the others stay. If so configured, witnesses must confirm a
//! failure first.
//!
//! The grace period starts at the last round in which the application did not report the server as dead, and the server must not
//! have responded to the leader for as long. A server that left gracefully may be removed as soon as it stops replicating, or at
//! once under the `hashicorp` rules.
//!
//! Witnesses must outnumber the members that reach the server. The round trips in the members' reports count, unless the
//! application implements `witnesses`. Gossip would be only one witness, since all servers share its view.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_types::ServerId;

use super::plan::Candidate;
use crate::core::input::contact::{self, Contact};
use crate::core::input::evidence::Evidence;
use crate::core::input::inputs::{Inputs, Mode};
use crate::core::input::promoter::GuardedPromoter;
use crate::core::safety::checklist::{Check, Origin};
use crate::core::safety::checks::Safety;
use crate::core::safety::limits;
use crate::core::safety::voter_count::VoterCount;
use crate::model::{Action, Config, DeadClass, NodeStatus, Reason, ServerState, State, Step, Witnesses};
use crate::promoter::{DeadServers, PromoterInput};

/// Returns the stale and the failed members. Members with unknown status are in neither class.
///
/// Those that still make progress are included. A requested cleanup then waits for one that has only just stopped, and
/// reports the others as kept.
pub(crate) fn dead(state: &State, evidence: &Evidence) -> DeadServers {
    let mut dead = DeadServers::new();
    for server in state.servers.values() {
        if matches!(server.node_status, NodeStatus::Failed | NodeStatus::Left)
            || evidence.progressing.contains(&server.id)
        {
            let class = DeadClass::of(server.known, server.suffrage);
            dead.entry(class).or_default().insert(server.id.clone());
        }
    }
    dead
}

/// The rules for the dead servers of one round.
pub(crate) struct RemovalRules<'a> {
    inputs: &'a Inputs,
    input: &'a PromoterInput<'a>,
    safety: &'a Safety<'a>,
    dead: DeadServers,
    /// Why the application's server list cannot be trusted, if it cannot.
    list_error: Option<Reason>,
    /// The servers whose removal the promoter vetoes; `None` if it failed.
    vetoes: Option<BTreeMap<ServerId, String>>,
}

impl<'a> RemovalRules<'a> {
    pub(crate) fn new(
        inputs: &'a Inputs,
        input: &'a PromoterInput<'a>,
        safety: &'a Safety<'a>,
        promoter: &mut GuardedPromoter<'_>,
    ) -> Self {
        let dead = dead(input.state, safety.evidence);
        let vetoes = promoter.keep_failed(input, &dead);
        Self { inputs, input, safety, dead, list_error: server_list_error(inputs, input.state), vetoes }
    }

    /// Returns the removal candidates in [`DeadClass`] order, and then why no other member is one.
    pub(crate) fn removals(&self, promoter: &mut GuardedPromoter<'_>) -> Vec<Candidate> {
        let (inputs, state) = (self.inputs, self.input.state);
        let mut removals = Vec::new();
        for (&class, ids) in &self.dead {
            for id in ids {
                let server = &state.servers[id];
                removals.push(match self.check_removal(server, promoter) {
                    Ok(()) => Candidate::allowed(Step::Remove { id: id.clone(), class }, self.cause(server)),
                    Err(reason) => Candidate::refused(id, Action::Remove, reason),
                });
            }
        }

        // A member of unknown status may be dead, so the plan says why it stays.
        for server in state.servers.values().filter(|it| it.node_status == NodeStatus::Unknown) {
            let reason = match &inputs.known.error {
                Some(error) => Reason::ApplicationError { error: error.clone() },
                None => Reason::StatusUnknown,
            };
            removals.push(Candidate::refused(&server.id, Action::Remove, reason));
        }

        // A requested cleanup says why it keeps a silent member that the application still reports as alive.
        if inputs.mode == Mode::Prune {
            for server in state.servers.values() {
                let is_silent = server.contact() >= Contact::Late;
                if is_silent && server.node_status == NodeStatus::Alive && !self.is_dead(&server.id) {
                    removals.push(Candidate::refused(&server.id, Action::Remove, Reason::ReportedAlive));
                }
            }
        }

        if let Some(vetoes) = &self.vetoes {
            for id in vetoes.keys().filter(|id| !self.is_dead(id)) {
                let fault = promoter.fault_reason("keep_failed returned a server that is not a dead member");
                removals.push(Candidate::refused(id, Action::Remove, fault));
            }
        }
        removals
    }

    /// Returns the reason for the server's removal.
    pub(crate) fn cause(&self, server: &ServerState) -> Reason {
        match self.inputs.known.servers.get(&server.id) {
            Some(known) => Reason::Failed { status: known.node_status },
            None => Reason::Stale,
        }
    }

    /// Returns the class of a dead voter that may be removed now if another server takes its vote. The number of voters
    /// then stays, so neither the floor nor a rate limit applies.
    pub(crate) fn due(&self, voter: &ServerState, promoter: &mut GuardedPromoter<'_>) -> Option<DeadClass> {
        let is_due = self.is_past_grace_period(voter, promoter)
            && self.check_hold(voter).is_ok()
            && self.safety.check_other_copy(self.origin(voter), voter).is_ok();
        if is_due { Some(DeadClass::of(voter.known, voter.suffrage)) } else { None }
    }

    /// Returns whether the server is dead, and at most a hold, its state or the size of the cluster keeps it a member.
    pub(crate) fn is_past_grace_period(
        &self,
        server: &ServerState,
        promoter: &mut GuardedPromoter<'_>,
    ) -> bool {
        let origin = self.origin(server);
        self.is_dead(&server.id)
            && self.check_permitted(server, origin, promoter).is_ok()
            && check_not_replicating(self.inputs, server).is_ok()
            && self.check_dead(server, origin, promoter).is_ok()
    }

    /// Checks that the settings would allow the voter's automatic removal after its grace period, if that left
    /// `remaining` voters.
    pub(crate) fn check_allowed_later(
        &self,
        voter: &ServerState,
        remaining: usize,
        promoter: &mut GuardedPromoter<'_>,
    ) -> Result<(), Reason> {
        self.check_permitted(voter, Origin::Automatic, promoter)?;
        self.safety.check_min_quorum(voter, remaining)?;
        self.check_floor(voter, remaining, promoter)?;
        check_witnesses(self.inputs, self.input.config, voter)
    }

    fn is_dead(&self, id: &ServerId) -> bool {
        self.dead.values().any(|ids| ids.contains(id))
    }

    /// The checklist says from which checks the first two are exempt, and why.
    fn origin(&self, server: &ServerState) -> Origin {
        match self.inputs.mode {
            Mode::Prune => Origin::Cleanup,
            _ if server.has_left() => Origin::ReportedLeft,
            _ => Origin::Automatic,
        }
    }

    /// Checks that the dead server may go now, without a replacement.
    fn check_removal(&self, server: &ServerState, promoter: &mut GuardedPromoter<'_>) -> Result<(), Reason> {
        let (config, state, origin) = (self.safety.config, self.input.state, self.origin(server));
        self.check_permitted(server, origin, promoter)?;
        self.check_hold(server)?;
        self.safety.check_other_copy(origin, server)?;
        check_not_replicating(self.inputs, server)?;
        self.safety.check_removal(server)?;
        if server.is_voter() {
            origin.check(Check::Floor, || self.check_floor(server, state.voters.len() - 1, promoter))?;
        }
        self.check_dead(server, origin, promoter)?;
        let origin = origin.or_replacement(server, state, self.safety.evidence);
        origin.check(Check::RateLimits, || limits::check_removal_rate(self.inputs, config, state, server))
    }

    fn check_floor(
        &self,
        voter: &ServerState,
        remaining: usize,
        promoter: &mut GuardedPromoter<'_>,
    ) -> Result<(), Reason> {
        if self.safety.is_paid_for(voter, remaining) {
            return Ok(());
        }
        let (config, state) = (self.safety.config, self.input.state);
        VoterCount::new(config, state, promoter.required_voters()).check_floor(
            self.inputs,
            config,
            state,
            remaining,
        )
    }

    /// Checks that nothing forbids the removal, however dead the server is.
    fn check_permitted(
        &self,
        server: &ServerState,
        origin: Origin,
        promoter: &GuardedPromoter<'_>,
    ) -> Result<(), Reason> {
        if server.is_leader() {
            return Err(Reason::IsLeader);
        }
        if let Some(reason) = &self.list_error {
            return Err(reason.clone());
        }
        if origin != Origin::Cleanup && !self.input.config.cleanup_dead_servers {
            return Err(Reason::CleanupDisabled);
        }
        let Some(vetoes) = &self.vetoes else {
            return Err(promoter.fault_reason("keep_failed returned no result"));
        };
        if let Some(text) = vetoes.get(&server.id) {
            return Err(Reason::KeptByPolicy { promoter: promoter.name().clone(), text: text.clone() });
        }
        // Downtime is expected during maintenance.
        self.inputs.overrides.check_maintenance(&server.id, self.inputs.now)
    }

    /// A hold protects the server's membership, unless it has said that it will not return.
    fn check_hold(&self, server: &ServerState) -> Result<(), Reason> {
        match self.inputs.overrides.stop_hold_remaining(&server.id, self.inputs.now) {
            Some(left) if !server.has_left() => Err(Reason::Leaving { left }),
            _ => Ok(()),
        }
    }

    /// Checks the application's report of a failure. In any case, the gate later refuses a server that still replicates.
    fn check_dead(
        &self,
        server: &ServerState,
        origin: Origin,
        promoter: &mut GuardedPromoter<'_>,
    ) -> Result<(), Reason> {
        origin.check(Check::GracePeriod, || {
            if let Some(left) = server.joining_for(self.inputs.now) {
                return Err(Reason::Joining { left });
            }
            require_witness_confirmation(self.inputs, self.input.config, server)?;
            self.check_grace_period(server, promoter)
        })
    }

    /// Checks that the server has been dead for the grace period. A restart, a lost gossip message and a member that
    /// the application has not discovered yet all briefly look like failures.
    fn check_grace_period(
        &self,
        server: &ServerState,
        promoter: &mut GuardedPromoter<'_>,
    ) -> Result<(), Reason> {
        let Self { inputs, input, safety, .. } = *self;
        let required = self.grace_period(server, promoter);
        // A server that responds to the leader is not dead, so wrong application data cannot remove a live server.
        let time_since_contact = contact::silence(inputs, server);
        if server.node_status == NodeStatus::Alive || contact::responds(inputs, safety.config, server) {
            return Err(Reason::StillAnswers { last_contact: time_since_contact });
        }
        // Its grace period was over when its successor was promoted, so a new leader does not start it again.
        if safety.evidence.succeeded.contains(&server.id)
            && limits::is_replaced(input.state, safety.evidence, server)
        {
            return Ok(());
        }
        let dead_since = match inputs.history.servers.get(&server.id) {
            Some(previous) if !previous.healthy => previous.dead_since(),
            _ => server.health.stable_since,
        };
        let dead_for = inputs.now.since(dead_since).min(time_since_contact);
        if dead_for < required {
            return Err(Reason::Grace { left: required.saturating_sub(dead_for), required });
        }
        Ok(())
    }

    /// Returns the grace period for the server's role.
    fn grace_period(&self, server: &ServerState, promoter: &mut GuardedPromoter<'_>) -> Duration {
        let removal = &self.input.config.removal;
        let of_voter = removal.voter_after.unwrap_or(self.input.stabilization());
        if server.is_voter() {
            return of_voter;
        }
        let of_role = match removal.replica_after {
            Some(of_replica) if !promoter.may_vote(server) => of_replica,
            _ => removal.nonvoter_after.unwrap_or(self.input.stabilization()),
        };
        // Losing its vote to a failure or a drain does not shorten a server's grace period.
        if self.safety.evidence.voted.contains(&server.id) { of_role.max(of_voter) } else { of_role }
    }
}

/// Checks that enough witnesses confirm the failure. They are only asked about a server that the application does not
/// report as alive: they would report a server that is merely lagging as alive.
pub(crate) fn check_witnesses(inputs: &Inputs, config: &Config, server: &ServerState) -> Result<(), Reason> {
    if server.node_status == NodeStatus::Alive || server.has_left() {
        return Ok(());
    }
    require_witness_confirmation(inputs, config, server)
}

/// Checks that no probe has shown the server to replicate.
fn check_not_replicating(inputs: &Inputs, server: &ServerState) -> Result<(), Reason> {
    if inputs.cool_downs.iter().any(|cool_down| cool_down.server_found_alive() == Some(&server.id)) {
        return Err(Reason::StillAnswers { last_contact: contact::silence(inputs, server) });
    }
    Ok(())
}

/// Checks that enough witnesses confirm the failure, if witnesses are required.
fn require_witness_confirmation(
    inputs: &Inputs,
    config: &Config,
    server: &ServerState,
) -> Result<(), Reason> {
    let required = config.health.witnesses;
    let Witnesses { dead, alive } = inputs.witnesses.get(&server.id).copied().unwrap_or_default();
    if required == 0 || (dead >= required && dead > alive) {
        return Ok(());
    }
    Err(Reason::NotCorroborated { dead, alive, required })
}

/// Returns why the application's server list is too unreliable for removals, if it is: the call failed, or the list
/// is empty or lacks the leader.
fn server_list_error(inputs: &Inputs, state: &State) -> Option<Reason> {
    if let Some(error) = &inputs.known.error {
        return Some(Reason::ApplicationError { error: error.clone() });
    }
    if inputs.known.servers.is_empty() {
        return Some(Reason::ApplicationKnowsNobody);
    }
    let Some(leader) = &inputs.view.leader else { return Some(Reason::NotLeader) };
    if state.leader.is_none() {
        return Some(Reason::LeaderNotMember { leader: leader.clone() });
    }
    if !inputs.known.servers.contains_key(leader) {
        return Some(Reason::ApplicationMissesLeader { leader: leader.clone() });
    }
    None
}
