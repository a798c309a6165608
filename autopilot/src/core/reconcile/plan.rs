//! Chooses at most one of the candidate steps, and records why each of the others is deferred or refused.
//!
//! A step that has failed waits two reconcile intervals, plus one for each other step that is waiting, so that it cannot starve
//! the rest. While a voter is unhealthy, a failed replacement is retried as soon as no other step is due.

use raft_types::ServerId;

use crate::core::input::inputs::{CoolDown, Inputs, Mode};
use crate::core::input::promoter::GuardedPromoter;
use crate::core::safety::checklist::{Check, Origin};
use crate::core::safety::gate::Gate;
use crate::core::safety::limits;
use crate::model::{
    Action, Change, Config, DeadClass, Decision, Plan, PlannedStep, Reason, ServerState, State, Step, Verdict,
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

    pub(crate) fn allowed(step: Step, reason: Reason) -> Self {
        Self { server: step.id().clone(), action: step.action(), result: Ok((step, reason)) }
    }

    /// Gives the voter's vote to the standby. With a `class`, the voter is removed as well.
    pub(crate) fn swap(
        standby: &ServerState,
        voter: &ServerState,
        class: Option<DeadClass>,
        why: String,
    ) -> Self {
        let (id, address, out) = (standby.id.clone(), standby.address.clone(), voter.id.clone());
        Self::allowed(
            Step::Swap { id, address, out, class },
            Reason::Replaces { server: voter.id.clone(), why },
        )
    }

    pub(crate) fn is_allowed(&self, action: Action) -> bool {
        self.action == action && self.result.is_ok()
    }

    pub(crate) fn is_same_step(&self, other: &Self) -> bool {
        self.server == other.server && self.action == other.action
    }

    /// Returns whether a demotion would add nothing to this candidate, which already takes the vote or says why not.
    pub(crate) fn covers(&self, demotion: &Self) -> bool {
        if self.server != demotion.server || !matches!(self.action, Action::Demote | Action::Remove) {
            return false;
        }
        match (&self.result, &demotion.result) {
            (Ok(_), _) => true,
            (Err(_), Ok(_)) => false,
            (Err(own), Err(other)) => own.code() == other.code(),
        }
    }
}

/// Puts the candidates into the order of their priority. The last step of the replacement may be among the others too.
pub(crate) fn in_order(
    mut first: Vec<Candidate>,
    replacement: Option<&Candidate>,
    others: impl IntoIterator<Item = Vec<Candidate>>,
) -> Vec<Candidate> {
    first.extend(replacement.cloned());
    for candidate in others.into_iter().flatten() {
        if replacement.is_none_or(|it| !it.is_same_step(&candidate)) {
            first.push(candidate);
        }
    }
    first
}

/// Chooses the first permitted candidate.
///
/// `suspension` is set while the leader may itself be faulty, and defers removals and demotions.
pub(crate) fn plan(
    inputs: &Inputs,
    config: &Config,
    state: &State,
    candidates: Vec<Candidate>,
    suspension: Option<&Reason>,
    promoter: &GuardedPromoter<'_>,
) -> Plan {
    let blockers = Blockers { inputs, config, state, suspension };
    let mut assessed = Vec::with_capacity(candidates.len());
    for Candidate { server, action, result } in candidates {
        assessed.push(Assessed { server, action, status: blockers.assess(action, result) });
    }
    let chosen = choose(inputs, state, &assessed);
    // The gate asserts this again with a probe, but a dry run or a replay never gets there.
    if let Some((_, planned)) = &chosen {
        let gate = Gate { now: inputs.now, state, overrides: &inputs.overrides, round: Some(inputs) };
        gate.assert_kept(
            blockers.origin(planned),
            &Change::Step(planned.step.clone()),
            &planned.reason,
            None,
        );
    }
    Plan {
        at: inputs.now,
        term: inputs.term,
        configuration_index: state.configuration_index,
        decisions: record(state, assessed, chosen.as_ref().map(|(at, _)| *at), promoter),
        step: chosen.map(|(_, planned)| planned),
    }
}

/// Returns the step to take, and its position.
fn choose(inputs: &Inputs, state: &State, assessed: &[Assessed]) -> Option<(usize, PlannedStep)> {
    let is_degraded = state.healthy_voters_count() < state.voters.len() && inputs.mode == Mode::Reconcile;
    let mut retry = None;
    for (at, candidate) in assessed.iter().enumerate() {
        match &candidate.status {
            Status::Ready(planned) => return Some((at, planned.clone())),
            // A cool-down only serves to give other steps a turn. If there is none, it must not delay a replacement.
            Status::CoolingDown(planned, _)
                if is_degraded && limits::is_replacement(state, &inputs.evidence, &planned.step) =>
            {
                retry = Some((at, planned.clone()));
            }
            _ => {}
        }
    }
    retry
}

/// Returns a verdict and a reason for each candidate.
fn record(
    state: &State,
    assessed: Vec<Assessed>,
    chosen: Option<usize>,
    promoter: &GuardedPromoter<'_>,
) -> Vec<Decision> {
    let mut decisions = Vec::with_capacity(assessed.len());
    // A fault concerns no particular server, so attribute it to the leader, which runs the promoter.
    if let (Some(reason), Some(leader)) = (promoter.fault(), &state.leader) {
        let server = leader.clone();
        decisions.push(Decision { server, action: Action::Promote, verdict: Verdict::Refused, reason });
    }
    // The server of the first step that is ready. Later steps wait for it.
    let mut first: Option<ServerId> = None;
    for (at, Assessed { server, action, status }) in assessed.into_iter().enumerate() {
        let (verdict, reason) = match (status, &first) {
            (Status::Refused(reason), _) => (Verdict::Refused, reason),
            (Status::Blocked(reason), _) => (Verdict::Deferred, reason),
            (_, Some(first)) => (Verdict::Deferred, Reason::OneStepAtATime { first: first.clone() }),
            (Status::Ready(planned), None) => {
                first = Some(planned.step.id().clone());
                (Verdict::Chosen, planned.reason)
            }
            (Status::CoolingDown(planned, _), None) if chosen == Some(at) => {
                (Verdict::Chosen, planned.reason)
            }
            (Status::CoolingDown(_, reason), None) => (Verdict::Deferred, reason),
        };
        decisions.push(Decision { server, action, verdict, reason });
    }
    decisions
}

struct Assessed {
    server: ServerId,
    action: Action,
    status: Status,
}

/// Where a candidate stands, whatever the others do.
enum Status {
    Refused(Reason),
    /// It has to wait.
    Blocked(Reason),
    /// It has failed recently.
    CoolingDown(PlannedStep, Reason),
    Ready(PlannedStep),
}

/// What holds back steps that their own rules allow.
struct Blockers<'a> {
    inputs: &'a Inputs,
    config: &'a Config,
    state: &'a State,
    suspension: Option<&'a Reason>,
}

impl Blockers<'_> {
    fn origin(&self, planned: &PlannedStep) -> Origin {
        match Origin::of_step(planned, self.inputs.mode) {
            Origin::Automatic if limits::is_replacement(self.state, &self.inputs.evidence, &planned.step) => {
                Origin::Replacement
            }
            origin => origin,
        }
    }

    fn assess(&self, action: Action, result: Result<(Step, Reason), Reason>) -> Status {
        let Inputs { now, cool_downs, .. } = self.inputs;
        let planned = match result {
            Ok((step, reason)) => PlannedStep { step, reason },
            // These obstacles go away by themselves.
            Err(reason) if reason.left().is_some() => return Status::Blocked(reason),
            Err(reason @ (Reason::OneStepAtATime { .. } | Reason::RaisesQuorum { .. })) => {
                return Status::Blocked(reason);
            }
            Err(reason @ Reason::ReportedAlive) if action == Action::Demote => {
                return Status::Blocked(reason);
            }
            Err(reason) => return Status::Refused(reason),
        };
        let origin = self.origin(&planned);
        if let Err(reason) = self.check(origin, &planned.step) {
            return Status::Blocked(reason);
        }
        match cool_downs.iter().find(|it| it.step == planned.step && it.until > *now) {
            Some(CoolDown { until, cause, .. }) => Status::CoolingDown(
                planned,
                Reason::CoolDown { left: until.since(*now), error: cause.as_str().to_owned() },
            ),
            // This comes last, so that it means that nothing else is in the way.
            None if origin != Origin::Cleanup && self.inputs.mode != Mode::Reconcile => {
                Status::Blocked(Reason::NextRound)
            }
            None => Status::Ready(planned),
        }
    }

    /// Returns the first blocker: the state of the leader, then what operators have set, then timing.
    fn check(&self, origin: Origin, step: &Step) -> Result<(), Reason> {
        let (inputs, view, overrides) = (self.inputs, &self.inputs.view, &self.inputs.overrides);
        if !view.is_leader || view.term != inputs.term {
            return Err(Reason::NotLeader);
        }
        if origin.requires(Check::Ledger)
            && let Some(error) = inputs.overrides_load_error.as_ref()
        {
            return Err(Reason::OrdersUnread { error: error.clone() });
        }
        if inputs.config.is_none() {
            return Err(Reason::NoConfig);
        }
        if !view.ready {
            return Err(Reason::LeaderNotReady);
        }
        if !view.configuration_committed || view.configuration.is_joint() {
            return Err(Reason::ChangeInProgress { index: view.configuration_index });
        }
        if origin != Origin::Cleanup && !inputs.reconciliation_enabled {
            return Err(Reason::ReconciliationDisabled);
        }
        // A maintenance window of the whole cluster stops the same steps.
        if origin.requires(Check::Pause)
            && let Some(reason) =
                overrides.pause_reason(inputs.now).or_else(|| overrides.maintenance_reason(None, inputs.now))
        {
            return Err(reason);
        }
        if origin.requires(Check::RateLimits)
            && let Some(reason) = limits::rate_limit_reason(inputs, self.config)
        {
            return Err(reason);
        }
        // A leader that may itself be faulty cannot tell who has failed, even on request.
        match self.suspension {
            Some(reason) if step.demoted_or_removed().is_some() => Err(reason.clone()),
            _ => Ok(()),
        }
    }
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
