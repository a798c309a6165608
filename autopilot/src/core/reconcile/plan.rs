//! Chooses at most one of the candidate steps, and records why each of the others is deferred or refused.

use std::collections::BTreeMap;

use raft_types::{ServerId, Time};

use crate::core::input::inputs::{CoolDown, Inputs, Mode};
use crate::core::input::promoter::Policy;
use crate::core::safety::checks::stabilization_wait;
use crate::core::safety::limits;
use crate::model::{
    Action, BlockedBy, Config, Decision, Plan, PlannedStep, RaftState, Reason, ServerState, State, Step,
    Verdict,
};

/// One considered step.
#[derive(Clone, Debug)]
pub(crate) struct Candidate {
    pub(crate) server: ServerId,
    pub(crate) action: Action,
    /// The step and why it should be taken, or why it must not be.
    pub(crate) result: Result<(Step, Reason), Reason>,
}

impl Candidate {
    pub(crate) fn refused(server: &ServerId, action: Action, reason: Reason) -> Self {
        Self { server: server.clone(), action, result: Err(reason) }
    }
}

/// The candidate steps, in order of priority.
pub(crate) struct Candidates {
    /// Leadership transfer off a faulty leader, voter replacements, drains and the proposals of the promoter.
    pub(crate) changes: Vec<Candidate>,
    pub(crate) removals: Vec<Candidate>,
}

/// Chooses the first permitted candidate, considering removals last.
///
/// `suspended` is set while the leader may itself be faulty, and defers removals and demotions.
pub(crate) fn plan(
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
    let disabled = (!inputs.reconciliation_enabled).then_some(Reason::ReconciliationDisabled);
    // A faulty leader is replaced despite a pause, as a crashed one would be.
    let faulty_leader = blocking_reason(inputs, None).or_else(|| disabled.clone());
    let blocking_reason = blocking_reason(inputs, inputs.overrides_load_error());
    let automatic = blocking_reason.clone().or(disabled).or_else(|| pause_reason(inputs));
    let rate = limits::rate_limit_reason(inputs, config);
    let not_due = (inputs.mode != Mode::Reconcile).then_some(Reason::NextRound);
    let mut retry = None;
    for candidate in candidates.changes.into_iter().chain(candidates.removals) {
        let repair =
            candidate.result.as_ref().ok().filter(|(step, _)| limits::is_repair(state, step)).cloned();
        let blocking_reason = match (inputs.mode, candidate.action) {
            // A requested cleanup of dead servers is not subject to the limits on automatic changes.
            (Mode::Prune, Action::Remove) => blocking_reason.as_ref(),
            _ if matches!(candidate.result, Ok((_, Reason::LeaderUnhealthy { .. }))) => {
                faulty_leader.as_ref().or(not_due.as_ref())
            }
            _ => automatic.as_ref().or(rate.as_ref().filter(|_| repair.is_none())).or(not_due.as_ref()),
        };
        let at = plan.decisions.len();
        consider(inputs, &mut plan, candidate, blocking_reason, suspended);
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

impl Plan {
    /// Returns what went wrong if the promoter panicked, timed out, contradicted itself, exceeded the limit on its
    /// memory, or would transfer leadership endlessly.
    pub(crate) fn promoter_fault(&self, state: &State) -> Option<&str> {
        match self.decisions.first()? {
            Decision { server, reason: Reason::PromoterFault { fault, .. }, .. }
                if state.leader.as_ref() == Some(server) =>
            {
                Some(fault)
            }
            _ => None,
        }
    }
}

/// Returns the reason if an override blocks automatic changes.
fn pause_reason(inputs: &Inputs) -> Option<Reason> {
    let (overrides, now) = (inputs.overrides(), inputs.now);
    overrides.pause_reason(now).or_else(|| overrides.maintenance_reason(None, now))
}

/// Returns the reason if all changes are blocked, including requested ones.
fn blocking_reason(inputs: &Inputs, load_error: Option<&String>) -> Option<Reason> {
    let view = &inputs.view;
    if !view.is_leader || view.term != inputs.term {
        return Some(Reason::NotLeader);
    }
    if let Some(error) = load_error {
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
    blocking_reason: Option<&Reason>,
    suspended: Option<&Reason>,
) {
    let Candidate { server, action, result } = candidate;
    let (verdict, reason) = match result {
        // The reason has a remaining time (`left`), so the blocking condition is temporary.
        Err(reason) if reason.left().is_some() => (Verdict::Deferred, reason),
        Err(reason @ Reason::OneStepAtATime { .. }) => (Verdict::Deferred, reason),
        Err(reason) => (Verdict::Refused, reason),
        Ok((step, reason)) => {
            let blocking_reason =
                blocking_reason.or(suspended.filter(|_| step.demoted_or_removed().is_some()));
            let active_cool_down = inputs
                .cool_downs
                .iter()
                .find(|cool_down| cool_down.step == step && cool_down.until > inputs.now);
            match (blocking_reason, &plan.step, active_cool_down) {
                (Some(blocking_reason), _, _) => (Verdict::Deferred, blocking_reason.clone()),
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

/// Records why each non-voter is not promoted, and returns the earliest time at which one of the waits ends.
pub(crate) fn set_blocked_by(
    inputs: &Inputs,
    config: &Config,
    servers: &mut BTreeMap<ServerId, ServerState>,
    plan: &Plan,
    policy: &mut Policy<'_>,
) -> Option<Time> {
    let promotions = plan.decisions.iter().filter(|decision| decision.action == Action::Promote);
    // The first decision about a server counts; later ones only report a duplicate proposal.
    let by_server: BTreeMap<&ServerId, &Decision> = promotions.rev().map(|d| (&d.server, d)).collect();
    let mut first = None;
    for server in servers.values_mut() {
        server.blocked_by = blocked_by(inputs, config, by_server.get(&server.id).copied(), policy, server);
        let earliest = server.blocked_by.as_ref().and_then(|blocked| blocked.earliest);
        first = first.into_iter().chain(earliest.filter(|at| *at > inputs.now)).min();
    }
    first
}

fn blocked_by(
    inputs: &Inputs,
    config: &Config,
    decision: Option<&Decision>,
    policy: &mut Policy<'_>,
    server: &ServerState,
) -> Option<BlockedBy> {
    if server.is_voter() {
        return None;
    }
    let without_time = |reason| Some(BlockedBy { reason, earliest: None });
    // The Raft implementation promotes a staging server by itself.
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
    if let Some(BlockedBy { reason: Reason::Ineligible { .. }, .. }) = &server.blocked_by {
        return server.blocked_by.clone();
    }
    if let Some(reason) = server.health.reasons.first() {
        return without_time(Reason::Health(reason.clone()));
    }
    if !server.is_stable(inputs.now) {
        let reason = stabilization_wait(config, server, inputs.now);
        return Some(BlockedBy { reason, earliest: Some(server.stable_at) });
    }
    let reason = match decision.map(|decision| (&decision.verdict, &decision.reason)) {
        None => (inputs.overrides().blocked_by(&server.id, inputs.now))
            .or_else(|| policy.fault())
            .unwrap_or_else(|| Reason::NotWanted { promoter: policy.name().clone() }),
        Some((Verdict::Chosen, _)) => Reason::NextRound,
        // The chosen step replaces a voter with this server.
        Some((_, Reason::OneStepAtATime { first })) if *first == server.id => Reason::NextRound,
        Some((Verdict::Deferred | Verdict::Refused, reason)) => reason.clone(),
    };
    let earliest = match &reason {
        Reason::NextRound => inputs.next_reconcile,
        reason => reason.left().map(|left| inputs.now + left),
    };
    Some(BlockedBy { reason, earliest })
}
