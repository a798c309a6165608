//! Dry run: simulates rounds to find the steps that autopilot would take with a given promoter. The simulated clock
//! skips any waits between the steps, along with the timers that detect stalled replication.

use std::fmt;
use std::time::Duration;

use raft_types::{LogIndex, ServerId, Term, Time};
use serde::{Deserialize, Serialize};

use super::round::Round;
use crate::core::input::inputs::{Inputs, Mode};
use crate::core::input::settings::Settings;
use crate::core::safety::voter_count;
use crate::core::update::progress;
use crate::model::{
    Actor, Capacity, ClusterView, HealthReason, History, Performed, Plan, PlannedStep, ServerStats, State,
    Step, duration_text,
};
use crate::promoter::{Promoter, StablePromoter};

/// A dry-run plan: the steps that autopilot would take if no server's condition changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DryRunPlan {
    /// When it was made.
    pub at: Time,
    /// The Raft term it is valid in.
    pub term: Term,
    /// The log index of the starting configuration. The plan is rejected on any other.
    pub configuration_index: LogIndex,
    /// The current failure tolerance.
    pub failure_tolerance: usize,
    /// The steps in order.
    pub steps: Vec<ProposedStep>,
    /// Whether no further step is needed. False if there are too many, or if leadership is transferred and the next
    /// leader decides the rest.
    pub complete: bool,
}

/// One step of a [`DryRunPlan`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProposedStep {
    /// What to do and why.
    #[serde(flatten)]
    pub planned: PlannedStep,
    /// The earliest time for the step, relative to the plan.
    #[serde(with = "duration_text")]
    pub wait: Duration,
    /// The failure tolerance before the step.
    pub tolerance_before: usize,
    /// The failure tolerance during the step, when either configuration may take effect.
    pub tolerance_during: usize,
    /// The failure tolerance after the step.
    pub tolerance_after: usize,
}

/// The predicted result of a configuration. Unlike a [`DryRunPlan`], it continues after a leadership transfer, so its
/// steps cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Preview {
    /// The predicted plan.
    pub proposal: DryRunPlan,
    /// The state after the last step.
    pub state: State,
    /// The promoter's first fault, after which the prediction is unreliable.
    pub promoter_fault: Option<String>,
    /// The machines that would be asked for and listed after the last step. Only a running autopilot fills this in.
    pub capacity: Capacity,
}

impl Preview {
    /// Simulates rounds from these inputs, as [`DryRunPlan::compute`] does.
    #[must_use]
    pub fn compute(inputs: &Inputs, promoter: &dyn Promoter) -> Self {
        DryRunPlan::simulate(inputs, promoter, true).0
    }

    /// Also predicts the capacity, from a copy of the leader's roster.
    #[cfg(feature = "tokio")]
    pub(crate) fn with_capacity(
        inputs: &Inputs,
        promoter: &dyn Promoter,
        mut roster: crate::model::Roster,
        config: crate::model::CapacityConfig,
    ) -> Self {
        let (preview, simulated, plan) = DryRunPlan::simulate(inputs, promoter, true);
        let inputs = Inputs { evidence: inputs.evidence.clone(), ..simulated };
        let (settings, required) = (&Settings::of(&inputs), &promoter.requirements());
        let (inputs, state, plan) = (&inputs, &preview.state, &plan);
        let round =
            &crate::core::autoscaling::tracked::Tracked { inputs, settings, state, plan, required, config };
        roster.update(round);
        Self { capacity: roster.capacity(round), ..preview }
    }

    /// Brings the health in `inputs` to its steady state, for a preview of different health thresholds.
    ///
    /// The recorded health checks used the old thresholds, so they are discarded. Each server gets the upper quartile
    /// of its last contact and lag in `views`, and a history in which all checks had the same result.
    pub fn settle_health(inputs: &mut Inputs, views: &[ClusterView]) {
        let last = inputs.view.last.index;
        for (id, stats) in &mut inputs.view.stats {
            let samples = || views.iter().filter_map(|view| Some((view, view.stats.get(id)?)));
            stats.last_contact =
                upper_quartile(samples().filter_map(|(_, it)| it.last_contact)).or(stats.last_contact);
            if let Some(lag) =
                upper_quartile(samples().map(|(view, it)| view.last.index.ahead_of(it.last_index)))
            {
                stats.last_index = LogIndex(last.0.saturating_sub(lag));
            }
        }
        inputs.history.servers.values_mut().for_each(|history| history.samples = 0);
        let exceeds = |it: &HealthReason| {
            matches!(it, HealthReason::LastContact { .. } | HealthReason::TrailingLogs { .. })
        };
        for (id, server) in Round::decide(inputs, &StablePromoter).state.servers {
            let fails = server.health.failed_checks().any(exceeds);
            if let Some(history) = inputs.history.servers.get_mut(&id).filter(|_| fails) {
                history.samples = u32::MAX;
            }
        }
    }
}

fn upper_quartile<T: Copy + Ord>(values: impl Iterator<Item = T>) -> Option<T> {
    let mut values: Vec<T> = values.collect();
    values.sort_unstable();
    values.get(values.len() * 3 / 4).copied()
}

impl DryRunPlan {
    /// The maximum number of simulated steps.
    pub const STEPS_MAX: usize = 64;

    /// Simulates rounds from these inputs. It does so even if automatic changes are paused or disabled, because an
    /// operator decides whether to apply the plan.
    #[must_use]
    pub fn compute(inputs: &Inputs, promoter: &dyn Promoter) -> Self {
        Self::simulate(inputs, promoter, false).0.proposal
    }

    /// Also returns the inputs and the plan of the last round.
    fn simulate(
        inputs: &Inputs,
        promoter: &dyn Promoter,
        through_transfers: bool,
    ) -> (Preview, Inputs, Plan) {
        let mut simulated = Inputs { mode: Mode::Reconcile, reconciliation_enabled: true, ..inputs.clone() };
        simulated.overrides.paused = None;
        let mut promoter_fault = None;
        let mut run = |inputs: &mut Inputs, after: Option<&PlannedStep>| {
            // A voter keeps its grace period when it loses its vote.
            inputs.evidence.voted.extend(after.and_then(|it| it.step.demoted_or_removed()).cloned());
            let round = Round::decide(inputs, promoter);
            inputs.evidence.settled_voters =
                Some(voter_count::settled(&round.state, inputs.evidence.settled_voters));
            inputs.evidence.promoter_memory.clone_from(&round.state.promoter_memory);
            promoter_fault =
                promoter_fault.take().or(round.plan.promoter_fault(&round.state).map(String::from));
            round
        };
        let mut round = run(&mut simulated, None);
        let mut proposal = Self {
            at: inputs.now,
            term: inputs.term,
            configuration_index: inputs.view.configuration_index,
            failure_tolerance: round.state.failure_tolerance,
            steps: Vec::new(),
            complete: false,
        };
        // Each iteration takes a step or advances the clock; if it does neither, the plan is complete.
        for _ in 0..Self::STEPS_MAX * 2 {
            let planned = round.plan.step.take();
            match (&planned, round.next_wake) {
                (Some(_), _) if proposal.steps.len() == Self::STEPS_MAX => break,
                (Some(planned), _) => {
                    proposal.steps.push(ProposedStep {
                        planned: planned.clone(),
                        wait: simulated.now.since(inputs.now),
                        tolerance_before: round.state.failure_tolerance,
                        tolerance_during: round.state.failure_tolerance,
                        tolerance_after: round.state.failure_tolerance,
                    });
                    if !perform(&mut simulated, &planned.step, through_transfers) {
                        break;
                    }
                }
                (None, Some(wake)) => advance_clock(&mut simulated, wake),
                (None, None) => {
                    proposal.complete = true;
                    break;
                }
            }
            // A jump of the simulated clock must not look like a process pause, which suspends removals.
            simulated.history = History { last_state_at: Some(simulated.now), ..round.take_history() };
            simulated
                .history
                .servers
                .values_mut()
                .filter(|history| history.healthy)
                .for_each(progress::reset);
            if let Some(planned) = &planned {
                record_step(&mut simulated, planned);
            }
            round = run(&mut simulated, planned.as_ref());
            if planned.is_some()
                && let Some(last) = proposal.steps.last_mut()
            {
                last.tolerance_after = round.state.failure_tolerance;
                last.tolerance_during = last.tolerance_before.min(last.tolerance_after);
            }
        }
        let preview = Preview { proposal, state: round.state, promoter_fault, capacity: Capacity::default() };
        (preview, simulated, round.plan)
    }

    /// The steps that need no waiting.
    pub fn due(&self) -> impl Iterator<Item = &ProposedStep> {
        self.steps.iter().take_while(|step| step.wait.is_zero())
    }
}

/// Advances the simulated clock. Unresponsive servers stay unresponsive, and the others keep responding.
fn advance_clock(simulated: &mut Inputs, wake: Time) {
    let config = Settings::of(simulated);
    let elapsed = wake.since(simulated.now);
    simulated.now = wake;
    let limit = |id: &ServerId| config.contact_limit(simulated.evidence.latency(id));
    for (id, stats) in simulated.view.stats.iter_mut().chain(simulated.fetched.iter_mut().flatten()) {
        if let Some(contact) = stats.last_contact.as_mut().filter(|contact| **contact > limit(id)) {
            *contact = contact.saturating_add(elapsed);
        }
    }
}

/// Applies a step to the simulated cluster. Returns false if the simulation ends with it.
fn perform(simulated: &mut Inputs, step: &Step, through_transfers: bool) -> bool {
    if let Step::Transfer { id } = step {
        let view = &mut simulated.view;
        let (last_term, last_index) = (view.last.term, view.last.index);
        let previous_leader = std::mem::replace(&mut view.id, id.clone());
        view.stats.insert(
            previous_leader,
            ServerStats { last_contact: Some(Duration::ZERO), last_term, last_index },
        );
        view.leader = Some(id.clone());
        return through_transfers;
    }
    let Ok(configuration) = step.apply(&simulated.view.configuration) else { return false };
    simulated.view.configuration = configuration;
    true
}

fn record_step(simulated: &mut Inputs, planned: &PlannedStep) {
    let details = Performed {
        at: simulated.now,
        term: simulated.term,
        by: &Actor::AUTOPILOT,
        why: &planned.reason,
        index: None,
        incarnation: None,
    };
    simulated.history.performed(&planned.step, &details);
}

impl fmt::Display for DryRunPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Plan for configuration index {} (failure tolerance {}):",
            self.configuration_index, self.failure_tolerance
        )?;
        for (number, proposed) in self.steps.iter().enumerate() {
            let ProposedStep {
                planned,
                wait,
                tolerance_before: before,
                tolerance_during: during,
                tolerance_after: after,
            } = proposed;
            let wait = match wait.is_zero() {
                true => String::from("now"),
                false => format!("after {}", duration_text::short(*wait)),
            };
            write!(
                f,
                "\n{}. {}, {wait}: {}\n   failure tolerance: {before} before, {during} during, {after} after",
                number + 1,
                planned.step,
                planned.reason
            )?;
        }
        match (self.steps.is_empty(), self.complete) {
            (true, true) => f.write_str("\nNo changes needed."),
            (false, true) => f.write_str("\nNo further changes needed."),
            (_, false) => f.write_str("\nFurther steps cannot be predicted yet."),
        }
    }
}
