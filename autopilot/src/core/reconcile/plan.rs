//! Chooses at most one of the candidate steps, and records why each of the others is deferred or refused.

use raft_types::ServerId;

use crate::core::input::evidence::Evidence;
use crate::core::input::inputs::{CoolDown, Inputs, Mode};
use crate::core::input::promoter::GuardedPromoter;
use crate::core::safety::checklist::{Check, Origin};
use crate::core::safety::{guarantee, limits};
use crate::model::{
    Action, Config, DeadClass, Decision, Plan, PlannedStep, Reason, ServerState, State, Step, Verdict,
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

/// Chooses the first permitted candidate.
///
/// `suspended` is set while the leader may itself be faulty, and defers removals and demotions.
pub(crate) fn plan(
    inputs: &Inputs,
    evidence: &Evidence,
    config: &Config,
    state: &State,
    candidates: Vec<Candidate>,
    suspended: Option<&Reason>,
    promoter: &GuardedPromoter<'_>,
) -> Plan {
    let blockers = Blockers::new(inputs, evidence, config, suspended);
    let assess =
        |Candidate { server, action, result }| (server, action, blockers.assess(state, action, result));
    let assessed: Vec<_> = candidates.into_iter().map(assess).collect();
    let statuses = || assessed.iter().map(|(_, _, status)| status).enumerate();

    let first_ready = statuses().find_map(|(at, status)| Some((at, status.ready()?.clone())));
    // A cool-down only serves to give other steps a turn. If there is none, it must not delay a replacement.
    let is_degraded = state.healthy_voters_count() < state.voters.len() && inputs.mode == Mode::Reconcile;
    let retry = || {
        let mut waiting = statuses().filter_map(|(at, status)| Some((at, status.cooling_down()?.clone())));
        waiting.rfind(|(_, planned)| is_degraded && limits::is_replacement(state, &planned.step))
    };
    let (first, chosen) = (first_ready.clone(), first_ready.or_else(retry));

    let decide = |(at, (server, action, status)): (usize, (ServerId, Action, Status))| {
        let (verdict, reason) = match (status, &first, &chosen) {
            (_, _, Some((chosen, planned))) if at == *chosen => (Verdict::Chosen, planned.reason.clone()),
            (Status::Refused(reason), ..) => (Verdict::Refused, reason),
            (Status::Blocked(reason), ..) => (Verdict::Deferred, reason),
            (_, Some((first, planned)), _) if at > *first => {
                (Verdict::Deferred, Reason::OneStepAtATime { first: planned.step.id().clone() })
            }
            (Status::CoolingDown(_, reason), ..) => (Verdict::Deferred, reason),
            (Status::Ready(_), ..) => unreachable!("the first step that is ready is chosen"),
        };
        Decision { server, action, verdict, reason }
    };
    // A fault concerns no particular server, so attribute it to the leader, which runs the promoter.
    let fault = promoter.fault().zip(state.leader.clone());
    let fault = fault.map(|(reason, server)| Decision {
        server,
        action: Action::Promote,
        verdict: Verdict::Refused,
        reason,
    });
    let decisions = fault.into_iter().chain(assessed.into_iter().enumerate().map(decide)).collect();

    let step = chosen.map(|(_, planned)| planned);
    if let Some(planned) = &step {
        guarantee::assert_kept(origin(inputs, evidence, state, planned), &planned.step, inputs, state);
    }
    Plan {
        at: inputs.now,
        term: inputs.term,
        configuration_index: state.configuration_index,
        step,
        decisions,
    }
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

impl Status {
    const fn ready(&self) -> Option<&PlannedStep> {
        if let Self::Ready(planned) = self { Some(planned) } else { None }
    }

    const fn cooling_down(&self) -> Option<&PlannedStep> {
        if let Self::CoolingDown(planned, _) = self { Some(planned) } else { None }
    }
}

/// Returns the row of the checklist that applies to the step.
fn origin(
    inputs: &Inputs,
    evidence: &Evidence,
    state: &State,
    PlannedStep { step, reason }: &PlannedStep,
) -> Origin {
    match (step, reason) {
        (Step::Remove { .. }, _) if inputs.mode == Mode::Prune => Origin::Cleanup,
        (_, Reason::LeaderUnhealthy { .. }) => Origin::FaultyLeader,
        (Step::Demote { id }, _) if evidence.superseded.as_ref() == Some(id) => Origin::Replacement,
        _ if limits::is_replacement(state, step) => Origin::Replacement,
        _ => Origin::Automatic,
    }
}

/// What holds back steps that their own rules allow.
struct Blockers<'a> {
    inputs: &'a Inputs,
    evidence: &'a Evidence,
    /// A pause, or a maintenance window of the whole cluster.
    pause: Option<Reason>,
    rate_limit: Option<Reason>,
    suspension: Option<&'a Reason>,
}

impl<'a> Blockers<'a> {
    fn new(
        inputs: &'a Inputs,
        evidence: &'a Evidence,
        config: &Config,
        suspension: Option<&'a Reason>,
    ) -> Self {
        let overrides = inputs.overrides();
        let pause =
            overrides.pause_reason(inputs.now).or_else(|| overrides.maintenance_reason(None, inputs.now));
        Self { inputs, evidence, pause, rate_limit: limits::rate_limit_reason(inputs, config), suspension }
    }

    fn assess(&self, state: &State, action: Action, result: Result<(Step, Reason), Reason>) -> Status {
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
        let origin = origin(self.inputs, self.evidence, state, &planned);
        if let Err(reason) = self.check(origin, &planned.step) {
            return Status::Blocked(reason);
        }
        match cool_downs.iter().find(|it| it.step == planned.step && it.until > *now) {
            Some(CoolDown { until, error, .. }) => Status::CoolingDown(
                planned,
                Reason::CoolDown { left: until.since(*now), error: error.clone() },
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
        let (inputs, view) = (self.inputs, &self.inputs.view);
        let is_requested = origin == Origin::Cleanup;
        if !view.is_leader || view.term != inputs.term {
            return Err(Reason::NotLeader);
        }
        if let Some(error) = inputs.overrides_load_error().filter(|_| origin.requires(Check::Ledger)) {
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
        if !is_requested && !inputs.reconciliation_enabled {
            return Err(Reason::ReconciliationDisabled);
        }
        origin.check(Check::Pause, || self.pause.clone().map_or(Ok(()), Err))?;
        origin.check(Check::RateLimits, || self.rate_limit.clone().map_or(Ok(()), Err))?;
        // A leader that may itself be faulty cannot tell who has failed, even on request.
        self.suspension.filter(|_| step.demoted_or_removed().is_some()).cloned().map_or(Ok(()), Err)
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
