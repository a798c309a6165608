//! Decides which dead members can be removed, and why the others stay. If so configured, witnesses must confirm a
//! failure first.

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
use crate::model::{
    Action, Config, DeadClass, NodeStatus, Reason, ServerHistory, ServerState, State, Step, Witnesses,
};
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

    /// Returns the removal candidates in [`DeadClass`] order, and refusals for members of unknown status.
    pub(crate) fn removals(&self, promoter: &mut GuardedPromoter<'_>) -> Vec<Candidate> {
        let (inputs, state) = (self.inputs, self.input.state);
        let refused = |server, reason| Candidate::refused(server, Action::Remove, reason);
        let mut removals = Vec::new();
        for (&class, ids) in &self.dead {
            for server in ids.iter().filter_map(|id| state.server(id)) {
                let step = Step::Remove { id: server.id.clone(), class };
                removals.push(match self.check_removal(server, promoter) {
                    Ok(()) => Candidate::allowed(step, self.cause(server)),
                    Err(reason) => refused(&server.id, reason),
                });
            }
        }
        for server in state.servers.values().filter(|s| s.node_status == NodeStatus::Unknown) {
            let failure = self.list_error.clone().filter(|_| inputs.known.error.is_some());
            removals.push(refused(&server.id, failure.unwrap_or(Reason::StatusUnknown)));
        }
        let unreported = state.servers.values().filter(|it| {
            inputs.mode == Mode::Prune
                && it.node_status == NodeStatus::Alive
                && it.contact() >= Contact::Late
                && !self.is_dead(&it.id)
        });
        removals.extend(unreported.map(|server| refused(&server.id, Reason::ReportedAlive)));
        for id in self.vetoes.iter().flat_map(|vetoes| vetoes.keys()).filter(|id| !self.is_dead(id)) {
            let fault = promoter.fault_reason("keep_failed returned a server that is not a dead member");
            removals.push(refused(id, fault));
        }
        removals
    }

    /// Returns the reason for the server's removal.
    pub(crate) fn cause(&self, server: &ServerState) -> Reason {
        let known = self.inputs.known.servers.get(&server.id);
        known.map_or(Reason::Stale, |it| Reason::Failed { status: it.node_status })
    }

    /// Returns the class of a dead voter that may be removed now if another server takes its vote. The number of voters
    /// then stays, so neither the floor nor a rate limit applies.
    pub(crate) fn due(&self, voter: &ServerState, promoter: &mut GuardedPromoter<'_>) -> Option<DeadClass> {
        let is_due = self.is_past_grace_period(voter, promoter) && self.check_hold(voter).is_ok();
        is_due.then(|| DeadClass::of(voter.known, voter.suffrage))
    }

    /// Returns whether the server is dead, and at most a hold or the size of the cluster keeps it a member.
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
        limits::min_quorum(self.input.config, remaining)?;
        self.check_floor(remaining, promoter)?;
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
        check_not_replicating(self.inputs, server)?;
        self.safety.check_removal(server)?;
        if server.is_voter() {
            origin.check(Check::Floor, || self.check_floor(state.voters.len() - 1, promoter))?;
        }
        self.check_dead(server, origin, promoter)?;
        // The limits keep a wrong failure detector from shrinking the cluster, and this removal does not shrink it.
        if !server.is_voter() && self.safety.evidence.is_replaced(&server.id) {
            return Ok(());
        }
        origin.check(Check::RateLimits, || limits::check_removal_rate(self.inputs, config, state, server))
    }

    fn check_floor(&self, remaining: usize, promoter: &mut GuardedPromoter<'_>) -> Result<(), Reason> {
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
        self.inputs.overrides().maintenance_reason(Some(&server.id), self.inputs.now).map_or(Ok(()), Err)
    }

    /// A hold protects the server's membership, unless it has said that it will not return.
    fn check_hold(&self, server: &ServerState) -> Result<(), Reason> {
        match self.inputs.overrides().stop_hold_remaining(&server.id, self.inputs.now) {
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
            check_not_joining(self.inputs, server)?;
            require_witness_confirmation(self.inputs, self.input.config, server)?;
            check_grace_period(self.inputs, self.input, self.safety, server, promoter)
        })
    }
}

/// Checks a demotion that the promoter requests. Demoting an unhealthy voter that has no replacement shrinks the
/// cluster like a removal, so the limits of removals apply.
pub(crate) fn check_vote_loss(
    inputs: &Inputs,
    input: &PromoterInput<'_>,
    server: &ServerState,
) -> Result<(), Reason> {
    if server.health.healthy {
        return Ok(());
    }
    check_witnesses(inputs, input.config, server)?;
    limits::check_demotion_rate(inputs, input.config, input.state, server)
}

/// Checks that enough witnesses confirm the failure. They are only asked about a server that the application does not
/// report as alive: they would report a server that is merely lagging as alive.
pub(crate) fn check_witnesses(inputs: &Inputs, config: &Config, server: &ServerState) -> Result<(), Reason> {
    match server.node_status == NodeStatus::Alive || server.has_left() {
        true => Ok(()),
        false => require_witness_confirmation(inputs, config, server),
    }
}

/// Checks that no test write has shown the server to replicate.
fn check_not_replicating(inputs: &Inputs, server: &ServerState) -> Result<(), Reason> {
    match inputs.cool_downs.iter().any(|cool_down| cool_down.server_found_alive() == Some(&server.id)) {
        true => Err(Reason::StillAnswers { last_contact: contact::silence(inputs, server) }),
        false => Ok(()),
    }
}

fn check_not_joining(inputs: &Inputs, server: &ServerState) -> Result<(), Reason> {
    server.joining_for(inputs.now).map_or(Ok(()), |left| Err(Reason::Joining { left }))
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

/// Checks that the server has been dead for the grace period. A restart, a lost gossip message and a member that
/// the application has not discovered yet all briefly look like failures; the period depends on the server's role.
/// A server that responded to the leader within the period is not dead, so wrong application data cannot remove a
/// live server.
fn check_grace_period(
    inputs: &Inputs,
    input: &PromoterInput<'_>,
    safety: &Safety<'_>,
    server: &ServerState,
    promoter: &mut GuardedPromoter<'_>,
) -> Result<(), Reason> {
    let removal = &input.config.removal;
    let after = match server.is_voter() {
        true => removal.voter_after,
        false if removal.replica_after.is_some() && !promoter.may_vote(server) => removal.replica_after,
        false => removal.nonvoter_after,
    };
    let mut required = after.unwrap_or_else(|| input.stabilization());
    if safety.evidence.voted.contains(&server.id) {
        required = required.max(removal.voter_after.unwrap_or_else(|| input.stabilization()));
    }
    let time_since_contact = contact::silence(inputs, server);
    if server.node_status == NodeStatus::Alive || contact::responds(inputs, safety.config, server) {
        return Err(Reason::StillAnswers { last_contact: time_since_contact });
    }
    if safety.evidence.succeeded.contains(&server.id) && limits::is_replaced(input.state, server) {
        return Ok(());
    }
    let previous = inputs.history().servers.get(&server.id).filter(|history| !history.healthy);
    let down_for = inputs.now.since(previous.map_or(server.health.stable_since, ServerHistory::dead_since));
    match required.saturating_sub(down_for.min(time_since_contact)) {
        Duration::ZERO => Ok(()),
        left => Err(Reason::Grace { left, required }),
    }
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
    match (&state.leader, &inputs.view.leader) {
        (None, None) => Some(Reason::NotLeader),
        (None, Some(leader)) => Some(Reason::LeaderNotMember { leader: leader.clone() }),
        (Some(leader), _) if inputs.known.servers.contains_key(leader) => None,
        (Some(leader), _) => Some(Reason::ApplicationMissesLeader { leader: leader.clone() }),
    }
}
