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

/// One removal that was considered.
#[derive(Clone, Debug)]
pub(crate) struct Removal {
    pub(crate) candidate: Candidate,
    /// Set if another server may replace it in one atomic change: the kind of dead server, unless it is to stay a
    /// member, and the reason.
    pub(crate) replaceable: Option<(Option<DeadClass>, Reason)>,
}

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

/// Returns the removal candidates in [`DeadClass`] order, and refusals for members of unknown status.
pub(crate) fn removals(
    inputs: &Inputs,
    input: &PromoterInput<'_>,
    safety: &Safety<'_>,
    promoter: &mut GuardedPromoter<'_>,
) -> Vec<Removal> {
    let state = input.state;
    let dead = dead(state, safety.evidence);
    let rules = Rules {
        inputs,
        input,
        safety,
        list_error: server_list_error(inputs, state),
        vetoes: promoter.keep_failed(input, &dead),
    };
    let mut removals = Vec::new();
    for (class, ids) in &dead {
        for server in ids.iter().filter_map(|id| state.server(id)) {
            removals.push(rules.evaluate(server, *class, promoter));
        }
    }
    for server in state.servers.values().filter(|s| s.node_status == NodeStatus::Unknown) {
        let failure = rules.list_error.clone().filter(|_| inputs.known.error.is_some());
        removals.push(refused(&server.id, failure.unwrap_or(Reason::StatusUnknown)));
    }
    let is_dead = |id: &ServerId| dead.values().any(|ids| ids.contains(id));
    let unreported = state.servers.values().filter(|it| {
        inputs.mode == Mode::Prune
            && it.node_status == NodeStatus::Alive
            && it.contact() >= Contact::Late
            && !is_dead(&it.id)
    });
    removals.extend(unreported.map(|server| refused(&server.id, Reason::ReportedAlive)));
    for id in rules.vetoes.iter().flat_map(|vetoes| vetoes.keys()).filter(|id| !is_dead(id)) {
        removals.push(refused(
            id,
            promoter.fault_reason("keep_failed returned a server that is not a dead member"),
        ));
    }
    removals
}

fn refused(server: &ServerId, reason: Reason) -> Removal {
    Removal { candidate: Candidate::refused(server, Action::Remove, reason), replaceable: None }
}

/// The rules for the dead servers of one round.
struct Rules<'a> {
    inputs: &'a Inputs,
    input: &'a PromoterInput<'a>,
    safety: &'a Safety<'a>,
    /// Why the application's server list cannot be trusted, if it cannot.
    list_error: Option<Reason>,
    /// The servers whose removal the promoter vetoes; `None` if it failed.
    vetoes: Option<BTreeMap<ServerId, String>>,
}

impl Rules<'_> {
    fn evaluate(
        &self,
        server: &ServerState,
        class: DeadClass,
        promoter: &mut GuardedPromoter<'_>,
    ) -> Removal {
        let id = server.id.clone();
        // The checklist says from which checks the first two are exempt, and why.
        let origin = match self.inputs.mode {
            Mode::Prune => Origin::Cleanup,
            _ if server.has_left() => Origin::ReportedLeft,
            _ => Origin::Automatic,
        };
        let allowed_by_hold = self.check_hold(server, origin);
        let action = allowed_by_hold.clone().unwrap_or(Action::Remove);
        let permitted = self.check_permitted(server, origin, promoter).and(allowed_by_hold);
        if let Err(reason) = permitted.and_then(|_| check_not_replicating(self.inputs, server)) {
            return Removal { candidate: Candidate::refused(&id, action, reason), replaceable: None };
        }
        let known = self.inputs.known.servers.get(&id);
        let cause = known.map_or(Reason::Stale, |it| Reason::Failed { status: it.node_status });
        // A swap keeps the number of voters, so neither the floor nor a rate limit applies to it.
        let is_replaceable = server.is_voter() && self.check_dead(server, origin, promoter).is_ok();
        let replaceable =
            is_replaceable.then(|| ((action == Action::Remove).then_some(class), cause.clone()));
        let step = if action == Action::Remove { Step::Remove { id, class } } else { Step::Demote { id } };
        let result = self.check_due(server, origin, promoter).map(|()| (step, cause));
        Removal { candidate: Candidate { server: server.id.clone(), action, result }, replaceable }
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

    /// Returns what may be done to the server. A hold protects its membership, but not its vote.
    fn check_hold(&self, server: &ServerState, origin: Origin) -> Result<Action, Reason> {
        match self.inputs.overrides().stop_hold_remaining(&server.id, self.inputs.now) {
            None => Ok(Action::Remove),
            // It has said that it will not return.
            Some(_) if server.has_left() => Ok(Action::Remove),
            // The caller of a cleanup asked only for removals.
            Some(_)
                if server.is_voter() && self.inputs.capabilities.demotion && origin != Origin::Cleanup =>
            {
                Ok(Action::Demote)
            }
            Some(left) => Err(Reason::Leaving { left }),
        }
    }

    /// Checks that the server may go now, without a replacement.
    fn check_due(
        &self,
        server: &ServerState,
        origin: Origin,
        promoter: &mut GuardedPromoter<'_>,
    ) -> Result<(), Reason> {
        let (config, state) = (self.safety.config, self.input.state);
        self.safety.check_removal(server)?;
        if server.is_voter() {
            let count = VoterCount::new(config, state, promoter.required_voters());
            origin.check(Check::Floor, || count.check_floor(self.inputs, config, state))?;
        }
        self.check_dead(server, origin, promoter)?;
        // The limits keep a wrong failure detector from shrinking the cluster, and this removal does not shrink it.
        if !server.is_voter() && self.safety.evidence.is_replaced(&server.id) {
            return Ok(());
        }
        origin.check(Check::RateLimits, || limits::check_removal_rate(self.inputs, config, state, server))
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
    limits::check_removal_rate(inputs, input.config, input.state, server)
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
