//! The pure decision logic of the control loop. Each iteration, or round, maps [`Inputs`] to a [`Round`]. This module
//! reads no clock and does no I/O.
//!
//! A round first evaluates each server's health and builds the state. It lets rejoined and flapping servers be promoted
//! early if their votes are needed, and suspends removals if the leader's own observations are unreliable. It then
//! collects candidate steps from the promoter (the policy that selects the voters) and from the rules for drained,
//! dead, hung and slow servers. After the safety checks and rate limits it chooses at most one, records why each
//! non-voter is not promoted, and derives the events.
//!
//! [`Run`] carries state between rounds. A [`Sequence`] orders the operations around a round: before a step, it checks
//! [`Conditions`] for alarms, and confirms the step with a [`Probe`], a no-op entry that a quorum must persist. The
//! driver carries those operations out.

mod add;
mod conditions;
mod drain;
mod dry_run;
mod events;
mod explain;
mod faulty_leader;
mod flap_exemption;
mod flaps;
mod gate;
mod hash;
mod health;
mod impaired;
mod inputs;
mod leave;
mod ledger;
mod limits;
mod low_tolerance;
mod measurements;
mod plan;
mod policy;
mod probe;
mod probing;
mod progress;
mod proposed_changes;
pub(crate) mod removal;
mod repair;
mod replay;
mod returning;
mod reuse;
mod run;
mod safe_to_stop;
mod safety;
mod sequence;
mod state;
mod stop_holds;
mod suspension;
mod swap;
mod tolerance;
mod what_if;

pub use add::{AddPlan, AddRefusal, may_evict, plan_add};
pub use conditions::Conditions;
pub use drain::successor;
pub use dry_run::{DryRunPlan, Preview, ProposedStep};
pub use explain::{Explanation, Fact, Topic, explain};
pub use gate::Purpose;
pub use inputs::{CoolDown, Inputs, KnownServers, Mode, Round, RoundEvent, UnresponsivePromoter};
pub use leave::{Leave, leave};
pub use ledger::Takeover;
pub use probe::Probe;
pub use probing::Probing;
pub use replay::{Record, RecordedRound, Replay, ReplayedRound, replay};
pub use reuse::RoundBuffers;
pub use run::{Gathered, Run, Trigger, all_responded, expected};
pub use safe_to_stop::safe_to_stop;
pub use sequence::{Operation, Outcome, Published, Sequence};

pub use crate::deprecated::core::*;
pub use crate::model::{CopyOnWrite, History, InputsHash, Performed, Refusal, ServerHistory, Suspension};

use self::impaired::ImpairedRules;
use self::plan::Candidates;
use self::policy::Policy;
use self::safety::Safety;
use crate::model::{Config, State};
use crate::promoter::{Promoter, PromoterInput};

impl Round {
    /// Runs one round. The same inputs always give the same round.
    ///
    /// A promoter panic is reported in the plan, and its proposals are treated as empty. An unresponsive promoter
    /// ([`Inputs::silent_promoter`]) is not called.
    #[must_use]
    pub fn run(inputs: &Inputs, promoter: &dyn Promoter) -> Self {
        Self::run_with(inputs, promoter, &mut RoundBuffers::default())
    }

    /// Like [`Round::run`], but reuses the allocations in `buffers`.
    #[must_use]
    pub fn run_with(inputs: &Inputs, promoter: &dyn Promoter, buffers: &mut RoundBuffers) -> Self {
        let mut policy = Policy::of(inputs, promoter);
        let config = inputs.config.clone().unwrap_or_default();
        let (mut state, mut history) = observe(inputs, &config, &mut policy, buffers);
        history.suspended = suspension::evaluate(inputs, &config, &state);
        let suspended = suspension::reason(history.suspended, inputs.now);
        let safety = Safety::new(inputs, &config, &state);
        let plan = {
            let input = inputs.promoter_input(&config, &state);
            let candidates = consider(inputs, &input, &safety, &mut policy);
            plan::plan(inputs, &config, &state, candidates, suspended.as_ref(), &policy)
        };
        let promotion_at = plan::set_blocked_by(inputs, &mut state.servers, &safety, &plan, &mut policy);
        let waits = plan.decisions.iter().filter_map(|decision| Some(inputs.now + decision.reason.left()?));
        let next_wake = waits.chain(promotion_at).filter(|at| *at > inputs.now).min();
        let events = events::events(inputs, &state, &plan, &mut history);
        // The promoter's own state, or memory, passes to the next round in the history.
        history.set_encoded_memory(state.encoded_memory());
        Self { state, plan, events, memory: history, next_wake }
    }

    /// Returns the state as the promoter sees it, before any decision.
    pub(crate) fn promoter_view(inputs: &Inputs, promoter: &dyn Promoter) -> State {
        let config = inputs.config.clone().unwrap_or_default();
        observe(inputs, &config, &mut Policy::of(inputs, promoter), &mut RoundBuffers::default()).0
    }
}

/// Builds the state on which the round decides, and the history for the next round.
fn observe(
    inputs: &Inputs,
    config: &Config,
    policy: &mut Policy<'_>,
    buffers: &mut RoundBuffers,
) -> (State, History) {
    let (mut state, servers) = state::build_state(inputs, config, policy, buffers);
    let history = state::next_history(inputs, &state, servers);
    // Until the previous leader's state is loaded, the promoter's memory is unknown.
    if inputs.overrides_load_error().is_none() {
        let input = inputs.promoter_input(config, &state);
        if let Some(memory) = policy.remember(&input) {
            state.set_encoded_memory(memory.as_deref());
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
    let mut changes: Vec<_> = faulty_leader::transfer(inputs, state).into_iter().chain(swap).collect();
    changes.extend(drain::drains(inputs, state, safety));
    let impaired = ImpairedRules { inputs, input, safety, policy }.candidates(&proposed);
    changes.extend(proposed);
    changes.extend(impaired);
    Candidates { changes, removals: removals.into_iter().map(|removal| removal.candidate).collect() }
}
