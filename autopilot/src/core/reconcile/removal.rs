//! Decides which dead members can be removed, and why the others stay. If so configured, witnesses must confirm a
//! failure first.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_types::ServerId;

use super::plan::Candidate;
use crate::core::input::evidence::Evidence;
use crate::core::input::inputs::{Inputs, Mode};
use crate::core::input::promoter::GuardedPromoter;
use crate::core::safety::checks::Safety;
use crate::core::safety::limits;
use crate::model::{
    Action, Config, DeadClass, HealthReason, NodeStatus, Reason, ServerHistory, ServerState, State, Step,
    Witnesses,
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
    let context = RemovalContext {
        list_error: server_list_error(inputs, state),
        cleanup_disabled: inputs.mode != Mode::Prune && !input.config.cleanup_dead_servers,
        vetoes: promoter.keep_failed(input, &dead),
    };
    let mut removals = Vec::new();
    for (class, ids) in &dead {
        for server in ids.iter().filter_map(|id| state.server(id)) {
            removals.push(evaluate(inputs, input, safety, promoter, &context, server, *class));
        }
    }
    for server in state.servers.values().filter(|s| s.node_status == NodeStatus::Unknown) {
        let failure = context.list_error.clone().filter(|_| inputs.known.error.is_some());
        removals.push(refused(&server.id, failure.unwrap_or(Reason::StatusUnknown)));
    }
    let is_dead = |id: &ServerId| dead.values().any(|ids| ids.contains(id));
    let unreported = state.servers.values().filter(|it| {
        let is_silent = it.health.failed_checks().any(HealthReason::is_unresponsive);
        inputs.mode == Mode::Prune && it.node_status == NodeStatus::Alive && is_silent && !is_dead(&it.id)
    });
    removals.extend(unreported.map(|server| refused(&server.id, Reason::ReportedAlive)));
    for id in context.vetoes.iter().flat_map(|vetoes| vetoes.keys()).filter(|id| !is_dead(id)) {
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

/// The conditions shared by all removal candidates.
struct RemovalContext {
    /// Why the application's server list cannot be trusted, if it cannot.
    list_error: Option<Reason>,
    cleanup_disabled: bool,
    /// The servers whose removal the promoter vetoes; `None` if it failed.
    vetoes: Option<BTreeMap<ServerId, String>>,
}

fn evaluate(
    inputs: &Inputs,
    input: &PromoterInput<'_>,
    safety: &Safety<'_>,
    promoter: &mut GuardedPromoter<'_>,
    context: &RemovalContext,
    server: &ServerState,
    class: DeadClass,
) -> Removal {
    let is_requested = inputs.mode == Mode::Prune;
    // A requested removal or a graceful leave needs no grace period. A test write later confirms that the server no
    // longer replicates.
    let skips_grace = is_requested || server.has_left();
    // A hold protects membership, not the vote.
    let hold = inputs.overrides().stop_hold_remaining(&server.id, inputs.now).filter(|_| !server.has_left());
    let is_demotion = hold.is_some() && server.is_voter() && inputs.capabilities.demotion && !is_requested;
    let may_remove = may_remove(inputs, context, server, promoter)
        .and(hold.filter(|_| !is_demotion).map_or(Ok(()), |left| Err(Reason::Leaving { left })))
        .and_then(|()| check_not_replicating(inputs, server));
    let count_check = safety.check_removal(server).and_then(|()| match skips_grace || !server.is_voter() {
        true => Ok(()),
        false => limits::check_voter_floor(input.config, input.state),
    });
    let confirmed_dead = match skips_grace {
        true => Ok(()),
        false => check_not_joining(inputs, server)
            .and_then(|()| require_witness_confirmation(inputs, input.config, server))
            .and_then(|()| check_grace_period(inputs, input, safety.evidence, server, promoter)),
    };
    let is_replaced = !server.is_voter() && safety.evidence.is_replaced(&server.id);
    let timing_check = confirmed_dead.clone().and_then(|()| match is_requested || is_replaced {
        true => Ok(()),
        false => limits::check_removal_rate(inputs, input.config, input.state, server),
    });
    let cause = match inputs.known.servers.get(&server.id) {
        Some(known) => Reason::Failed { status: known.node_status },
        None => Reason::Stale,
    };
    let replaceable = (server.is_voter() && may_remove.is_ok() && confirmed_dead.is_ok())
        .then(|| ((!is_demotion).then_some(class), cause.clone()));
    let (action, step) = match is_demotion {
        true => (Action::Demote, Step::Demote { id: server.id.clone() }),
        false => (Action::Remove, Step::Remove { id: server.id.clone(), class }),
    };
    let result = may_remove.and(count_check).and(timing_check).map(|()| (step, cause));
    let candidate = Candidate { server: server.id.clone(), action, result };
    Removal { candidate, replaceable }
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

fn may_remove(
    inputs: &Inputs,
    context: &RemovalContext,
    server: &ServerState,
    promoter: &GuardedPromoter<'_>,
) -> Result<(), Reason> {
    if server.is_leader() {
        return Err(Reason::IsLeader);
    }
    if let Some(reason) = &context.list_error {
        return Err(reason.clone());
    }
    if context.cleanup_disabled {
        return Err(Reason::CleanupDisabled);
    }
    let Some(vetoes) = &context.vetoes else {
        return Err(promoter.fault_reason("keep_failed returned no result"));
    };
    if let Some(text) = vetoes.get(&server.id) {
        return Err(Reason::KeptByPolicy { promoter: promoter.name().clone(), text: text.clone() });
    }
    // Downtime is expected during maintenance.
    inputs.overrides().maintenance_reason(Some(&server.id), inputs.now).map_or(Ok(()), Err)
}

/// Checks that no test write has shown the server to replicate.
fn check_not_replicating(inputs: &Inputs, server: &ServerState) -> Result<(), Reason> {
    match inputs.cool_downs.iter().any(|cool_down| cool_down.server_found_alive() == Some(&server.id)) {
        true => Err(Reason::StillAnswers { last_contact: time_since_contact(inputs, server) }),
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
    evidence: &Evidence,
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
    if evidence.voted.contains(&server.id) {
        required = required.max(removal.voter_after.unwrap_or_else(|| input.stabilization()));
    }
    let time_since_contact = time_since_contact(inputs, server);
    if server.node_status == NodeStatus::Alive
        || time_since_contact <= input.config.contact_limit(server.latency())
    {
        return Err(Reason::StillAnswers { last_contact: time_since_contact });
    }
    let previous = inputs.history().servers.get(&server.id).filter(|history| !history.healthy);
    let down_for = inputs.now.since(previous.map_or(server.health.stable_since, ServerHistory::dead_since));
    match required.saturating_sub(down_for.min(time_since_contact)) {
        Duration::ZERO => Ok(()),
        left => Err(Reason::Grace { left, required }),
    }
}

/// Returns the time since the server last responded to the leader, the shorter of the Raft engine's value and the
/// measured one; `Duration::MAX` if it never did.
pub(crate) fn time_since_contact(inputs: &Inputs, server: &ServerState) -> Duration {
    let engine = inputs.view.stats.get(&server.id).and_then(|stats| stats.last_contact);
    let age = |at| inputs.now.since(at);
    let measured =
        server.stats.last_contact.zip(server.stats_at.map(age)).map(|(c, age)| c.saturating_add(age));
    engine.into_iter().chain(measured).min().unwrap_or(Duration::MAX)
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
