//! Fixtures for building and inspecting rounds.

use std::time::Duration;

use autopilot::core::{Mode, Round};
use autopilot::internals::Conditions;
use autopilot::membership::DeadClass;
use autopilot::plan::{Action, Decision};
use autopilot::testing::Situation;
use autopilot::{Finding, Promoter, ServerState, StablePromoter, Step};

use super::fakes::{address, members};
use super::id;

/// The default time between two rounds.
pub(crate) const INTERVAL: Duration = Duration::from_secs(2);

/// Healthy [`members`] under the default rules. n1 leads.
pub(crate) fn healthy(voters: usize, nonvoters: usize) -> Situation {
    let followers = members(voters, nonvoters).into_iter().skip(1);
    followers.fold(Situation::new("n1"), |it, server| it.member(server.id.as_str(), server.suffrage))
}

/// Like [`healthy`], and the number of voters has been stable.
pub(crate) fn stable(voters: usize, nonvoters: usize) -> Situation {
    healthy(voters, nonvoters).with(|inputs| {
        inputs.history.stable_size = Some(voters);
        inputs.history.voters = voters;
    })
}

pub(crate) fn three_voters() -> Situation {
    healthy(3, 0)
}

pub(crate) fn three_with_standby() -> Situation {
    healthy(3, 1)
}

/// Runs one round with the default promoter.
pub(crate) fn run(situation: &Situation) -> Round {
    situation.round(&StablePromoter)
}

/// The step planned with the default promoter.
pub(crate) fn step(situation: &Situation) -> Option<Step> {
    step_of(situation, &StablePromoter)
}

pub(crate) fn step_of(situation: &Situation, promoter: &dyn Promoter) -> Option<Step> {
    situation.round(promoter).plan.step.map(|planned| planned.step)
}

pub(crate) fn findings(situation: &Situation, promoter: &dyn Promoter) -> Vec<Finding> {
    let round = situation.round(promoter);
    Conditions::default().findings(&round.state, &round.plan)
}

// The results that `step` can have.

pub(crate) fn promote(server: &str) -> Option<Step> {
    Some(Step::Promote { id: id(server), address: address(server).into() })
}

pub(crate) fn demote(server: &str) -> Option<Step> {
    Some(Step::Demote { id: id(server) })
}

pub(crate) fn transfer(server: &str) -> Option<Step> {
    Some(Step::Transfer { id: id(server) })
}

pub(crate) fn remove_failed(voter: &str) -> Option<Step> {
    Some(Step::Remove { id: id(voter), class: DeadClass::FailedVoter })
}

/// The standby is promoted, and the voter demoted.
pub(crate) fn swap(voter: &str, standby: &str) -> Option<Step> {
    Some(Step::Swap { id: id(standby), address: address(standby).into(), out: id(voter), class: None })
}

/// The standby is promoted, and the voter removed.
pub(crate) fn swap_failed(voter: &str, standby: &str) -> Option<Step> {
    let class = Some(DeadClass::FailedVoter);
    Some(Step::Swap { id: id(standby), address: address(standby).into(), out: id(voter), class })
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
    let mut round = Round::decide(inputs, &StablePromoter);
    inputs.history = round.history;
    round.state.servers.remove(&id(server)).unwrap()
}

pub(crate) fn with_latency(situation: Situation, id: &str, what: &str, value: &str) -> Situation {
    let time = || Some(humantime::parse_duration(value).unwrap());
    situation.measured(id, |it| match what {
        "round-trip" => it.latency.round_trip = time(),
        "commit-time" => (it.commit_time, it.write_time) = (time(), time()),
        "outlier-for" => it.outlier_for = time(),
        "outlier-cause" => it.outlier_cause = Some(value.to_owned()),
        "unreachable" => it.unreachable = value.parse().ok(),
        "in-flight" => it.in_flight = value.parse().unwrap(),
        "sync-time" => it.latency.sync_time = time(),
        _ => panic!("unknown measurement {what}"),
    })
}
