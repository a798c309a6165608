//! Tests of what a leader keeps between rounds, which a driver could reach only through long scenarios.

mod ledger;
mod loops;
mod measurements;
mod predictions;
mod roster;
mod run;

use std::collections::BTreeMap;
use std::time::Duration;

use raft_types::{ServerId, Term, Time};

use crate::core::{Evidence, Gathered, Inputs, Run};
use crate::model::{
    Action, Actor, Decision, MemberReport, Overrides, Performed, Plan, Reason, ServerStats, Verdict,
};
use crate::testing::Situation;

pub(crate) const SECOND: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);
/// The time of a new [`Situation`].
pub(crate) const NOW: Time = Time::from_millis(7_200_000);

pub(crate) fn id(text: &str) -> ServerId {
    text.into()
}

/// The servers n1, n2 and so on. The voters come first, and n1 leads.
pub(crate) fn cluster(voters: usize, nonvoters: usize) -> Situation {
    (2..=voters + nonvoters).fold(Situation::new("n1"), |it, number| {
        let id = format!("n{number}");
        if number <= voters { it.voter(&id) } else { it.nonvoter(&id) }
    })
}

/// A report that only these servers have one of the states.
pub(crate) fn distinct_state(holders: &[&str]) -> MemberReport {
    MemberReport {
        distinct_states: vec![holders.iter().copied().map(id).collect()],
        ..MemberReport::default()
    }
}

fn stats<'a>(inputs: &'a mut Inputs, server: &str) -> &'a mut ServerStats {
    inputs.view.stats.get_mut(&id(server)).unwrap()
}

fn silent(situation: Situation, server: &str, millis: u32) -> Situation {
    situation.with(|it| stats(it, server).last_contact = Some(MS * millis))
}

fn held(situation: Situation, server: &str) -> Situation {
    situation.with(|it| _ = it.overrides.leaving.insert(id(server), it.now + Overrides::LEAVING))
}

/// The details of a step that autopilot took against a silent server.
fn for_silence(at: Time) -> Performed<'static> {
    static BY: Actor = Actor::AUTOPILOT;
    static WHY: Reason = Reason::Stale;
    Performed { at, term: Term(3), by: &BY, why: &WHY, index: None, incarnation: None }
}

fn deferring(action: Action, reason: Reason) -> Plan {
    let decision = Decision { server: id("n2"), action, verdict: Verdict::Deferred, reason };
    Plan { decisions: vec![decision], ..Plan::default() }
}

/// A run with the default intervals that has observed the situation. Its first reconciliation is due.
pub(crate) fn run_in(situation: &Situation) -> Run {
    let mut run = Run::new(Term(3), NOW - SECOND * 10, SECOND * 2, SECOND * 10).with_fast_repair(true);
    observe(&mut run, situation);
    run.history = situation.inputs.history.clone();
    run
}

fn observe(run: &mut Run, situation: &Situation) -> Inputs {
    let Inputs { now, config, known, view, capabilities, overrides, reconciliation_enabled, mode, .. } =
        situation.inputs.clone();
    run.record_responses(now, Some(config), Ok(known.servers.into_values().collect()));
    let (fetched, witnesses) = (None, BTreeMap::new());
    run.observe(
        now,
        mode,
        Gathered { view, capabilities, fetched, witnesses, overrides, reconciliation_enabled },
    )
}
