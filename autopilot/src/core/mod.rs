//! The pure decision logic of the control loop. Each round maps [`Inputs`] and [`Evidence`] to a [`Round`]. This module
//! reads no clock and does no I/O.
//!
//! A round first evaluates each server's health and builds the state. It lets rejoined and flapping servers be promoted
//! early if their votes are needed, and suspends removals if the leader's own observations are unreliable. It then
//! collects candidate steps from the promoter and from the rules for drained, dead, hung and slow servers. After the
//! safety checks and rate limits it chooses at most one, records why each non-voter is not promoted, and derives the
//! events.
//!
//! [`Run`] carries state between rounds. A [`Sequence`] orders the operations around a round: before a step, it checks
//! [`Conditions`] for alarms, and confirms the step with a [`Probe`]. The driver carries those operations out.

pub(crate) mod control;
pub(crate) mod explain;
pub(crate) mod input;
pub(crate) mod reconcile;
pub(crate) mod safety;
pub(crate) mod update;

pub use crate::compat::functions::{leave, may_evict, successor};
pub use control::dry_run::{DryRunPlan, Preview, ProposedStep};
pub use control::ledger::Takeover;
pub use control::loops::{Operation, Outcome, Published, Sequence};
pub use control::replay::{Record, RecordedRound, Replay, ReplayedRound, replay};
pub use control::run::{Gathered, Run, Trigger, all_responded, expected};
pub use explain::conditions::Conditions;
pub use explain::server::{Explanation, Fact, Topic, explain};
pub use input::evidence::Evidence;
pub use input::inputs::{CoolDown, Inputs, KnownServers, Mode, Round, RoundEvent, UnresponsivePromoter};
pub use input::reuse::RoundBuffers;
pub use reconcile::add::{AddPlan, AddRefusal, check_evictions, plan_add};
pub use reconcile::departure::{Departure, make_room};
pub use reconcile::leave::{Leave, plan_leave};
pub use reconcile::successor::successors;
pub use safety::gate::Purpose;
pub use safety::probe::Probe;
pub use safety::probing::Probing;
pub use safety::safe_to_stop::safe_to_stop;

pub use crate::compat::deprecated::core::*;
pub use crate::model::{CopyOnWrite, History, InputsHash, Performed, Refusal, ServerHistory, Suspension};

use self::explain::events;
use self::reconcile::{drain, faulty_leader, plan, proposed_changes, removal, swap};
use self::update::{flap_exemption, state, suspension};
use crate::core::input::promoter::Policy;
use crate::core::reconcile::impaired::ImpairedRules;
use crate::core::reconcile::plan::Candidates;
use crate::core::safety::checks::Safety;
use crate::model::{Config, State};
use crate::promoter::{Promoter, PromoterInput};

impl Round {
    /// Runs one round. The same inputs and evidence always give the same round. It reuses the allocations in
    /// `buffers`.
    ///
    /// A promoter panic is reported in the plan, and its proposals are treated as empty. An unresponsive promoter
    /// ([`Inputs::silent_promoter`]) is not called.
    #[must_use]
    pub fn decide(
        inputs: &Inputs,
        evidence: &Evidence,
        promoter: &dyn Promoter,
        buffers: &mut RoundBuffers,
    ) -> Self {
        let mut policy = Policy::of(inputs, promoter);
        let config = inputs.config.clone().unwrap_or_default();
        let (mut state, mut history) = observe(inputs, evidence, &config, &mut policy, buffers);
        history.suspended = suspension::evaluate(inputs, &config, &state);
        let suspended = suspension::reason(history.suspended, inputs.now);
        let plan = {
            let safety = Safety::new(inputs, evidence, &config, &state);
            let input = inputs.promoter_input(&config, &state);
            let candidates = consider(inputs, &input, &safety, &mut policy);
            plan::plan(inputs, &config, &state, candidates, suspended.as_ref(), &policy)
        };
        let promotion_at = plan::set_blocked_by(inputs, &config, &mut state.servers, &plan, &mut policy);
        let waits = plan.decisions.iter().filter_map(|decision| Some(inputs.now + decision.reason.left()?));
        let next_wake = waits.chain(promotion_at).filter(|at| *at > inputs.now).min();
        let events = events::events(inputs, &state, &plan, &mut history);
        Self { state, plan, events, memory: history, next_wake }
    }

    /// Returns the state as the promoter sees it, before any decision.
    pub(crate) fn promoter_view(inputs: &Inputs, promoter: &dyn Promoter) -> State {
        let config = inputs.config.clone().unwrap_or_default();
        observe(
            inputs,
            &Evidence::embedded_in(inputs),
            &config,
            &mut Policy::of(inputs, promoter),
            &mut RoundBuffers::default(),
        )
        .0
    }
}

/// Builds the state on which the round decides, and the history for the next round.
fn observe(
    inputs: &Inputs,
    evidence: &Evidence,
    config: &Config,
    policy: &mut Policy<'_>,
    buffers: &mut RoundBuffers,
) -> (State, History) {
    let (mut state, servers) = state::build_state(inputs, evidence, config, policy, buffers);
    let history = state::next_history(inputs, &state, servers);
    // Until the previous leader's state is loaded, the promoter's memory is unknown.
    if inputs.overrides_load_error().is_none() {
        let input = inputs.promoter_input(config, &state);
        if let Some(memory) = policy.remember(&input).filter(|it| *it != evidence.promoter_memory) {
            state.set_promoter_memory(&memory);
            // Eligibility may depend on the memory.
            state::mark_blocked(inputs, config, &mut state, policy);
        }
    }
    flap_exemption::exempt_needed_standbys(inputs, config, &history, &mut state, policy);
    (state, history)
}

/// Collects the candidate steps, most urgent first.
fn consider(
    inputs: &Inputs,
    input: &PromoterInput<'_>,
    safety: &Safety<'_>,
    policy: &mut Policy<'_>,
) -> Candidates {
    let state = input.state;
    let proposed = proposed_changes::candidates(inputs, input, safety, policy);
    let removals = removal::removals(inputs, input, safety, policy);
    let swap = swap::swap(inputs, input.config, state, safety, &proposed, &removals);
    let mut changes = faulty_leader::transfer(input, safety, policy);
    changes.extend(swap);
    changes.extend(drain::drains(input, safety, policy));
    let impaired = ImpairedRules { inputs, input, safety, policy }.candidates(&proposed);
    changes.extend(proposed);
    changes.extend(impaired);
    Candidates { changes, removals: removals.into_iter().map(|removal| removal.candidate).collect() }
}
