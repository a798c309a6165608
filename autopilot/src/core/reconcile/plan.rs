//! Chooses at most one of the candidate steps, and records why each of the others is deferred or refused.

use raft_types::ServerId;

use crate::core::input::inputs::{CoolDown, Inputs, Mode};
use crate::core::input::promoter::GuardedPromoter;
use crate::core::safety::limits;
use crate::model::{Action, Config, Decision, Plan, PlannedStep, Reason, State, Step, Verdict};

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

/// Chooses the first permitted candidate.
///
/// `suspended` is set while the leader may itself be faulty, and defers removals and demotions.
pub(crate) fn plan(
    inputs: &Inputs,
    config: &Config,
    state: &State,
    candidates: Vec<Candidate>,
    suspended: Option<&Reason>,
    promoter: &GuardedPromoter<'_>,
) -> Plan {
    let mut plan = Plan {
        at: inputs.now,
        term: inputs.term,
        configuration_index: state.configuration_index,
        step: None,
        decisions: Vec::new(),
    };
    if let (Some(reason), Some(leader)) = (promoter.fault(), &state.leader) {
        // A fault concerns no particular server, so attribute it to the leader, which runs the promoter.
        let server = leader.clone();
        let action = Action::Promote;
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
    for candidate in candidates {
        let replacement =
            candidate.result.as_ref().ok().filter(|(step, _)| limits::is_replacement(state, step)).cloned();
        let blocking_reason = match (inputs.mode, candidate.action) {
            // A requested cleanup of dead servers is not subject to the limits on automatic changes.
            (Mode::Prune, Action::Remove) => blocking_reason.as_ref(),
            _ if matches!(candidate.result, Ok((_, Reason::LeaderUnhealthy { .. }))) => {
                faulty_leader.as_ref().or(not_due.as_ref())
            }
            _ => automatic.as_ref().or(rate.as_ref().filter(|_| replacement.is_none())).or(not_due.as_ref()),
        };
        let at = plan.decisions.len();
        consider(inputs, &mut plan, candidate, blocking_reason, suspended);
        if matches!(plan.decisions[at].reason, Reason::CoolDown { .. }) {
            retry = replacement.map(|replacement| (at, replacement)).or(retry);
        }
    }
    // The cool-down after a failure only serves to give other steps a turn, so it does not delay a replacement.
    let degraded = state.healthy_voters_count() < state.voters.len() && inputs.mode == Mode::Reconcile;
    if let Some((at, (step, reason))) = retry.filter(|_| degraded && plan.step.is_none()) {
        plan.decisions[at].verdict = Verdict::Chosen;
        plan.decisions[at].reason = reason.clone();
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
    let overrides = inputs.overrides();
    let now = inputs.now;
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
