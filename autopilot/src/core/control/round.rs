//! One round: update the state, reconcile it with what is wanted, and explain the result.
//!
//! `cargo bench -p autopilot` times a round with up to 10,000 servers.

use raft_types::Time;
use serde::{Deserialize, Serialize};

use crate::core::autoscaling::last_resort::LastResort;
use crate::core::explain::blocked_by;
use crate::core::explain::events::{self, RoundEvent};
use crate::core::input::inputs::Inputs;
use crate::core::input::promoter::GuardedPromoter;
use crate::core::input::reuse::RoundBuffers;
use crate::core::input::settings::Settings;
use crate::core::reconcile::failed_voters::FailedVoters;
use crate::core::reconcile::outliers::OutlierRules;
use crate::core::reconcile::removal::RemovalRules;
use crate::core::reconcile::{drain, faulty_leader, plan, proposed_changes};
use crate::core::safety::checks::Safety;
use crate::core::update::{flap_exemption, state, suspension};
use crate::model::{History, Plan, State};
use crate::promoter::Promoter;

/// The result of a round. A round is one iteration of the control loop: it computes the cluster state, and plans at
/// most one step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Round {
    /// The cluster state.
    pub state: State,
    /// The decisions and the chosen step.
    pub plan: Plan,
    /// The events since the previous round.
    pub events: Vec<RoundEvent>,
    /// The history to pass to the next round.
    #[serde(rename = "memory")]
    pub history: History,
    /// The earliest time at which a timer may change the result.
    pub next_wake: Option<Time>,
}

impl Round {
    /// Runs one round. The same inputs always give the same round.
    ///
    /// A promoter panic is reported in the plan, and its proposals are treated as empty. An
    /// [unresponsive](Inputs::unresponsive_promoter) promoter is not called.
    #[must_use]
    pub fn decide(inputs: &Inputs, promoter: &dyn Promoter) -> Self {
        Self::decide_in(&mut RoundBuffers::default(), inputs, promoter)
    }

    /// Like [`Round::decide`], but reuses the allocations in `buffers`.
    #[must_use]
    pub fn decide_in(buffers: &mut RoundBuffers, inputs: &Inputs, promoter: &dyn Promoter) -> Self {
        let mut promoter = GuardedPromoter::new(inputs, promoter);
        let config = Settings::of(inputs);
        let (mut state, mut history) = update(inputs, &config, &mut promoter, buffers);
        let plan = reconcile(inputs, &config, &state, &history, &mut promoter);
        let promotion_at =
            blocked_by::set_blocked_by(inputs, &config, &mut state.servers, &plan, &mut promoter);
        let waits = plan.decisions.iter().filter_map(|decision| Some(inputs.now + decision.reason.left()?));
        let next_wake = waits.chain(promotion_at).filter(|at| *at > inputs.now).min();
        let events = events::events(inputs, &state, &plan, &mut history);
        Self { state, plan, events, history, next_wake }
    }

    /// Returns the state as the promoter sees it, before any decision.
    pub(crate) fn promoter_view(inputs: &Inputs, promoter: &dyn Promoter) -> State {
        let config = Settings::of(inputs);
        let mut promoter = GuardedPromoter::new(inputs, promoter);
        update(inputs, &config, &mut promoter, &mut RoundBuffers::default()).0
    }

    /// Moves the history and the promoter's memory into the inputs of the next round. A [`Run`](crate::core::Run) does that itself.
    pub fn pass_on(&mut self, next: &mut Inputs) {
        next.history = self.take_history();
        next.evidence.promoter_memory.clone_from(&self.state.promoter_memory);
    }

    pub(crate) fn take_history(&mut self) -> History {
        std::mem::take(&mut self.history)
    }
}

/// Evaluates each server's health. Returns the state on which the round decides, and the history for the next round.
fn update(
    inputs: &Inputs,
    config: &Settings,
    promoter: &mut GuardedPromoter<'_>,
    buffers: &mut RoundBuffers,
) -> (State, History) {
    let (mut state, servers) = state::build_state(inputs, config, promoter, buffers);
    let mut history = state::next_history(inputs, &state, servers);
    // Until the previous leader's state is loaded, the promoter's memory is unknown.
    if inputs.overrides_load_error.is_none() {
        let input = inputs.promoter_input(config, &state);
        if let Some(memory) = promoter.remember(&input).filter(|it| *it != inputs.evidence.promoter_memory) {
            state.promoter_memory = memory;
            // Eligibility may depend on the memory.
            state::mark_blocked(inputs, config, &mut state, promoter);
        }
    }
    flap_exemption::exempt_needed_standbys(inputs, config, &history, &mut state, promoter);
    history.suspended = suspension::evaluate(inputs, config, &state);
    (state, history)
}

/// Collects the candidate steps, most urgent first, and chooses at most one.
fn reconcile(
    inputs: &Inputs,
    config: &Settings,
    state: &State,
    history: &History,
    promoter: &mut GuardedPromoter<'_>,
) -> Plan {
    let safety = &Safety::new(inputs, config, state);
    let input = &inputs.promoter_input(config, state);
    let suspension = suspension::reason(history.suspended, inputs.now);
    let proposal = proposed_changes::candidates(inputs, input, safety, promoter);
    let removal = &RemovalRules::new(inputs, input, safety, promoter);
    let removals = removal.removals(promoter);
    let failed = &FailedVoters { inputs, input, safety, removal, suspension: suspension.as_ref() };

    // These take the proposal as the promoter has made it.
    let replacement = drain::swap(input, safety, &proposal).or_else(|| failed.replace(&proposal, promoter));
    let last_resort = LastResort { failed, proposal: &proposal }.candidates(promoter);
    let first_step = failed.first_step(&proposal, promoter);
    let proposed = proposed_changes::beside_failed_voters(inputs, input, proposal, &first_step);

    let demotions = failed.demote([&proposed, &removals], promoter);
    let optional = OutlierRules { inputs, input, safety, promoter }.candidates(&proposed);
    let transfer = faulty_leader::transfer(input, safety, promoter);
    let drains = drain::drains(input, safety, &proposed, promoter);

    let others = [last_resort, drains, proposed, demotions, optional, removals];
    let candidates = plan::in_order(transfer, replacement.as_ref(), others);
    plan::plan(inputs, config, state, candidates, suspension.as_ref(), promoter)
}
