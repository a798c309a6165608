//! Chooses at most one candidate step and records a decision for each of the others.
//!
//! A step is a membership change or a leadership transfer. A gate is a condition that defers every step.
//! `orders_unread` is set while the operator overrides of the previous leader are not loaded.

use std::collections::BTreeMap;

use raft_types::{ServerId, Time};

use super::inputs::{CoolDown, Inputs, Mode};
use super::limits;
use super::policy::Policy;
use super::safety::Safety;
use crate::model::{
    Action, BlockedBy, Config, Decision, Plan, PlannedStep, RaftState, Reason, ServerState, State, Step,
    Verdict,
};

/// One considered step.
#[derive(Clone, Debug)]
pub(super) struct Candidate {
    pub(super) server: ServerId,
    pub(super) action: Action,
    /// The step and why it should be taken, or why it must not be.
    pub(super) result: Result<(Step, Reason), Reason>,
}

impl Candidate {
    pub(super) fn refused(server: &ServerId, action: Action, reason: Reason) -> Self {
        Self { server: server.clone(), action, result: Err(reason) }
    }
}

/// The candidate steps, in order of priority.
pub(super) struct Candidates {
    /// Leadership transfer off a faulty leader, voter replacements, drains and the promoter's proposals.
    pub(super) changes: Vec<Candidate>,
    /// Dead members.
    pub(super) removals: Vec<Candidate>,
}

/// Chooses the first permitted candidate, considering removals last.
pub(super) fn plan(
    inputs: &Inputs,
    config: &Config,
    state: &State,
    candidates: Candidates,
    suspended: Option<&Reason>,
    policy: &Policy<'_>,
) -> Plan {
    let mut plan = Plan {
        at: inputs.now,
        term: inputs.term,
        configuration_index: state.configuration_index,
        step: None,
        decisions: Vec::new(),
    };
    if let (Some(reason), Some(leader)) = (policy.fault(), &state.leader) {
        // A fault concerns no particular server, so attribute it to the leader, which runs the promoter.
        let (server, action) = (leader.clone(), Action::Promote);
        plan.decisions.push(Decision { server, action, verdict: Verdict::Refused, reason });
    }
    let gate = gate(inputs);
    let automatic = gate.clone().or_else(|| automatic_gate(inputs));
    let rate = limits::rate(inputs, config);
    let not_due = (inputs.mode != Mode::Reconcile).then_some(Reason::NextRound);
    let mut retry = None;
    for candidate in candidates.changes.into_iter().chain(candidates.removals) {
        let repair =
            candidate.result.as_ref().ok().filter(|(step, _)| limits::is_repair(state, step)).cloned();
        let gate = match (inputs.mode, candidate.action) {
            (Mode::Prune, Action::Remove) => gate.as_ref(),
            _ => automatic.as_ref().or(rate.as_ref().filter(|_| repair.is_none())).or(not_due.as_ref()),
        };
        let at = plan.decisions.len();
        consider(inputs, &mut plan, candidate, gate, suspended);
        if matches!(plan.decisions[at].reason, Reason::CoolDown { .. }) {
            retry = repair.map(|repair| (at, repair)).or(retry);
        }
    }
    // The cool-down after a failure only serves to give other steps a turn, so it does not delay a repair.
    let degraded = state.healthy_voters_count() < state.voters.len() && inputs.mode == Mode::Reconcile;
    if let Some((at, (step, reason))) = retry.filter(|_| degraded && plan.step.is_none()) {
        (plan.decisions[at].verdict, plan.decisions[at].reason) = (Verdict::Chosen, reason.clone());
        plan.step = Some(PlannedStep { step, reason });
    }
    plan
}

/// Returns the reason if automatic changes are blocked.
fn automatic_gate(inputs: &Inputs) -> Option<Reason> {
    if !inputs.reconciliation_enabled {
        return Some(Reason::ReconciliationDisabled);
    }
    let (overrides, now) = (inputs.overrides(), inputs.now);
    overrides.pause(now).or_else(|| overrides.maintenance(None, now))
}

/// Returns the reason if all changes are blocked, including requested ones.
fn gate(inputs: &Inputs) -> Option<Reason> {
    let view = &inputs.view;
    if !view.is_leader || view.term != inputs.term {
        return Some(Reason::NotLeader);
    }
    if let Some(error) = &inputs.orders_unread {
        return Some(Reason::OrdersUnread { error: error.clone() });
    }
    if inputs.config.is_none() {
        return Some(Reason::NoConfig);
    }
    if !view.ready {
        return Some(Reason::LeaderNotReady);
    }
    if !view.configuration_committed || view.configuration.is_joint() {
        return Some(Reason::ChangeInProgress { index: view.configuration_index });
    }
    None
}

fn consider(
    inputs: &Inputs,
    plan: &mut Plan,
    candidate: Candidate,
    gate: Option<&Reason>,
    suspended: Option<&Reason>,
) {
    let Candidate { server, action, result } = candidate;
    let (verdict, reason) = match result {
        // The blocking condition is temporary.
        Err(reason) if reason.left().is_some() => (Verdict::Deferred, reason),
        Err(reason) => (Verdict::Refused, reason),
        Ok((step, reason)) => {
            let gate = gate.or(suspended.filter(|_| step.demoted_or_removed().is_some()));
            let active_cool_down = inputs
                .cool_downs
                .iter()
                .find(|cool_down| cool_down.step == step && cool_down.until > inputs.now);
            match (gate, &plan.step, active_cool_down) {
                (Some(gate), _, _) => (Verdict::Deferred, gate.clone()),
                (None, Some(first), _) => {
                    (Verdict::Deferred, Reason::OneStepAtATime { first: first.step.id().clone() })
                }
                (None, None, Some(cool_down)) => (Verdict::Deferred, cool_down_reason(inputs, cool_down)),
                (None, None, None) => {
                    plan.step = Some(PlannedStep { step, reason: reason.clone() });
                    (Verdict::Chosen, reason)
                }
            }
        }
    };
    plan.decisions.push(Decision { server, action, verdict, reason });
}

fn cool_down_reason(inputs: &Inputs, cool_down: &CoolDown) -> Reason {
    Reason::CoolDown { left: cool_down.until.since(inputs.now), error: cool_down.error.clone() }
}

/// Sets `blocked_by` for every server, and returns the earliest time at which one of the waits ends.
pub(super) fn blocked(
    inputs: &Inputs,
    servers: &mut BTreeMap<ServerId, ServerState>,
    safety: &Safety<'_>,
    plan: &Plan,
    policy: &mut Policy<'_>,
) -> Option<Time> {
    let promotions = plan.decisions.iter().filter(|decision| decision.action == Action::Promote);
    // The first decision about a server counts; later ones only report a duplicate proposal.
    let by_server: BTreeMap<&ServerId, &Decision> = promotions.rev().map(|d| (&d.server, d)).collect();
    let mut first = None;
    for server in servers.values_mut() {
        server.blocked_by = blocked_by(inputs, safety, by_server.get(&server.id).copied(), policy, server);
        let earliest = server.blocked_by.as_ref().and_then(|blocked| blocked.earliest);
        first = first.into_iter().chain(earliest.filter(|at| *at > inputs.now)).min();
    }
    first
}

fn blocked_by(
    inputs: &Inputs,
    safety: &Safety<'_>,
    decision: Option<&Decision>,
    policy: &mut Policy<'_>,
    server: &ServerState,
) -> Option<BlockedBy> {
    if server.is_voter() {
        return None;
    }
    let without_time = |reason| Some(BlockedBy { reason, earliest: None });
    if server.raft_state == RaftState::Staging {
        return without_time(Reason::IsStaging);
    }
    if let Some(unresponsive_fault) = policy.unresponsive_fault() {
        return without_time(unresponsive_fault);
    }
    if !policy.may_vote(server) {
        let (promoter, node_type) = (policy.name().clone(), server.node_type.clone());
        return without_time(Reason::NeverVotes { promoter, node_type });
    }
    if let Some(reason) = server.health.reasons.first() {
        return without_time(Reason::Health(reason.clone()));
    }
    if !server.is_stable(inputs.now) {
        let reason = safety.probation(server);
        return Some(BlockedBy { reason, earliest: Some(server.stable_at) });
    }
    let reason = match decision.map(|decision| (&decision.verdict, &decision.reason)) {
        None => (inputs.overrides().blocked_by(&server.id, inputs.now))
            .unwrap_or_else(|| Reason::NotWanted { promoter: policy.name().clone() }),
        Some((Verdict::Chosen, _)) => Reason::NextRound,
        // The chosen step is a swap that promotes this server.
        Some((_, Reason::OneStepAtATime { first })) if *first == server.id => Reason::NextRound,
        Some((Verdict::Deferred | Verdict::Refused, reason)) => reason.clone(),
    };
    let earliest = match &reason {
        Reason::NextRound => inputs.next_reconcile,
        reason => reason.left().map(|left| inputs.now + left),
    };
    Some(BlockedBy { reason, earliest })
}
