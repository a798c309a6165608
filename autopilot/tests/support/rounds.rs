//! Fixtures for building and inspecting rounds.

use std::time::Duration;

use autopilot::core::{Mode, Round};
use autopilot::plan::{Action, Decision};
use autopilot::testing::Situation;
use autopilot::{Changes, Promoter, PromoterInput, ServerState, StablePromoter, Step};

use super::id;

/// The default time between two rounds.
pub(crate) const INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct FixedPromoter(pub(crate) Changes);

impl Promoter for FixedPromoter {
    fn name(&self) -> &str {
        "fixed"
    }

    fn changes(&self, _: &PromoterInput<'_>) -> Changes {
        self.0.clone()
    }
}

/// The healthy voters n1 (the leader), n2 and n3, under the default rules.
pub(crate) fn three_voters() -> Situation {
    Situation::new("n1").voter("n2").voter("n3")
}

pub(crate) fn three_with_standby() -> Situation {
    three_voters().nonvoter("n4")
}

/// Runs one round with the default promoter.
pub(crate) fn run(situation: &Situation) -> Round {
    situation.round(&StablePromoter)
}

/// The step planned with the default promoter.
pub(crate) fn step(situation: &Situation) -> Option<Step> {
    run(situation).plan.step.map(|planned| planned.step)
}

/// The step planned with `promoter`, as text. Empty if there is none.
pub(crate) fn step_text(situation: &Situation, promoter: &dyn Promoter) -> String {
    situation.round(promoter).plan.step.map(|planned| planned.step.to_string()).unwrap_or_default()
}

/// The round's decision about `action` on `server`. Panics if there is none.
#[track_caller]
pub(crate) fn decision(round: &Round, server: &str, action: Action) -> Decision {
    let found = round.plan.decisions.iter().find(|d| d.server == id(server) && d.action == action);
    found.unwrap_or_else(|| panic!("no decision to {action} {server} in {:#?}", round.plan)).clone()
}

/// Advances time by `elapsed`, runs a round in which `server` has been silent for `silence_ms`, and returns its state.
pub(crate) fn observe(
    situation: &mut Situation,
    server: &str,
    silence_ms: u64,
    elapsed: Duration,
) -> ServerState {
    let inputs = &mut situation.inputs;
    inputs.now = inputs.now + elapsed;
    inputs.mode = Mode::Watch;
    inputs.view.stats.get_mut(&id(server)).unwrap().last_contact = Some(Duration::from_millis(silence_ms));
    let mut round = Round::run(inputs, &StablePromoter);
    inputs.memory = round.memory;
    round.state.servers.remove(&id(server)).unwrap()
}
