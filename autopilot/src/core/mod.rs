//! The pure decision logic: each round maps [`Inputs`] to a [`Round`].
//!
//! Stages of a round: health → state → returning (rejoined voters) → last resort (flapping standbys) → suspension
//! (whether the leader's observations are reliable) → proposed changes, drain, removal, swap and impaired (candidate
//! steps, checked by safety and limits) → plan (at most one step) → the reason why each non-voter is not promoted →
//! events. This module reads no clock and does no I/O.
//!
//! [`Run`] carries state between rounds. A [`Sequence`] orders the operations of an update: before a step, it checks
//! [`Conditions`] for alarms and confirms the step with a [`Probe`]. The driver carries those operations out.
//!
//! A round is one iteration of the control loop, and a probe a no-op entry that shows which servers can persist. The
//! ledger is autopilot's state that survives a failover. The public fields `hand` and `memory` hold the operator
//! overrides and the history carried between rounds.

mod add;
mod conditions;
mod drain;
mod evacuate;
mod events;
mod explain;
mod flaps;
mod forecast;
mod gate;
mod hash;
mod health;
mod impaired;
mod inputs;
mod last_resort;
mod leave;
mod ledger;
mod limits;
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
mod shortfall;
mod state;
mod stop_holds;
mod suspension;
mod swap;
mod tolerance;
mod what_if;

pub use add::{AddPlan, AddRefusal, may_evict, plan_add};
pub use conditions::Conditions;
pub use drain::successor;
pub use explain::{Explanation, Fact, Topic, explain};
pub use forecast::{DryRunPlan, Preview, ProposedStep};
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
        let (mut state, mut memory) = observe(inputs, &config, &mut policy, buffers);
        memory.suspended = suspension::evaluate(inputs, &config, &state);
        let suspended = suspension::reason(memory.suspended, inputs.now);
        let safety = Safety::new(inputs, &config, &state);
        let plan = {
            let input =
                PromoterInput { now: inputs.now, config: &config, state: &state, hand: inputs.overrides() };
            let candidates = consider(inputs, &input, &safety, &mut policy);
            plan::plan(inputs, &config, &state, candidates, suspended.as_ref(), &policy)
        };
        let vote_at = plan::blocked(inputs, &mut state.servers, &safety, &plan, &mut policy);
        let waits = plan.decisions.iter().filter_map(|decision| Some(inputs.now + decision.reason.left()?));
        let next_wake = waits.chain(vote_at).filter(|at| *at > inputs.now).min();
        let events = events::events(inputs, &state, &plan, &mut memory);
        memory.set_encoded_memory(state.encoded_memory());
        Self { state, plan, events, memory, next_wake }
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
    let (mut state, servers) = state::state(inputs, config, policy, buffers);
    let history = state::memory(inputs, &state, servers);
    // Until the ledger is loaded, the promoter's memory is unknown.
    if inputs.orders_unread.is_none() {
        let input = PromoterInput { now: inputs.now, config, state: &state, hand: inputs.overrides() };
        if let Some(memory) = policy.remember(&input) {
            state.set_encoded_memory(memory.as_deref());
        }
    }
    last_resort::lift_damping(inputs, config, &history, &mut state, policy);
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
    let mut changes: Vec<_> = evacuate::transfer(inputs, state).into_iter().chain(swap).collect();
    changes.extend(drain::drains(inputs, state, safety));
    let impaired = ImpairedRules { inputs, input, safety, policy }.candidates(&proposed);
    changes.extend(proposed);
    changes.extend(impaired);
    Candidates { changes, removals: removals.into_iter().map(|removal| removal.candidate).collect() }
}
