//! The operations and the response of each request, on a driver without I/O.

use raft_types::{Configuration, LogIndex, Server, Term};

use super::*;
use crate::core::control::tests::{NOW, SECOND, cluster, distinct_state, id, run_in};
use crate::core::{Conditions, DryRunPlan, Inputs, Mode, Probe, Round, Run};
use crate::model::{Actor, ClusterError, LeaveResponse, Machine, OverrideRequest, Phase, RequestError};
use crate::promoter::{Requirements, StablePromoter};
use crate::testing::Situation;

/// What happens during an operation. It may set another outcome.
type Event = fn(&mut Inputs, &mut Option<Outcome>);

struct Driver {
    /// What the next round will find.
    actual: Inputs,
    inputs: Inputs,
    round: Round,
    run: Run,
    caller: Caller,
    /// The servers that persist no probe.
    hung: &'static [&'static str],
    /// Happens once, when the operations so far end with this text.
    event: Option<(&'static str, Event)>,
}

fn on(situation: Situation) -> Driver {
    let (mut run, round) = (run_in(&situation), situation.round(&StablePromoter));
    let (inputs, caller) = (situation.inputs, Caller::new(Actor::REQUESTER));
    run.track(&inputs, &round, &Requirements::default());
    Driver { actual: inputs.clone(), inputs, round, run, caller, hung: &[], event: None }
}

/// Three voters and a standby. n5 was removed for silence, and its tombstone was lost.
fn after_a_removal() -> Driver {
    let mut driver = on(cluster(3, 1));
    let mut roster = on(cluster(3, 2)).run.roster().clone();
    roster.0.get_mut(&id("n5")).unwrap().phase = Phase::Removed;
    driver.run.set_roster(roster);
    driver
}

impl Driver {
    fn hung(self, hung: &'static [&'static str]) -> Self {
        Self { hung, ..self }
    }

    fn during(self, operation: &'static str, event: Event) -> Self {
        Self { event: Some((operation, event)), ..self }
    }

    fn forced(mut self) -> Self {
        self.caller.is_forced = true;
        self
    }

    /// Only these servers have one of the states.
    fn with_distinct_state(mut self, holders: &[&str]) -> Self {
        for inputs in [&mut self.inputs, &mut self.actual] {
            inputs.evidence.reports.insert(id("n1"), distinct_state(holders));
        }
        self
    }

    fn lead<T>(&mut self, decide: impl FnOnce(&mut Leader<'_>) -> T) -> T {
        let Self { actual, inputs, round: Round { state, plan, .. }, run, .. } = self;
        let (now, overrides) = (actual.now, &mut actual.overrides);
        let conditions = &Conditions::default();
        decide(&mut Leader { now, run, overrides, conditions, inputs, state, plan })
    }

    /// Checks the operations of the request, which are followed by its response.
    #[track_caller]
    fn check(&mut self, request: Request, expected: &str) {
        let context = format!("{request:?}");
        let mut sequence = RequestSequence::new(request, self.caller.clone(), self.actual.view.clone());
        let (mut text, mut outcome) = (String::new(), None);
        while let Some(operation) = self.lead(|it| sequence.next(it, outcome.take().unwrap_or(Outcome::Done)))
        {
            text += &name(&operation);
            assert!(text.len() < 500, "{context} does not end: {text}");
            if let Some((_, event)) = self.event.take_if(|(end, _)| text.ends_with(*end)) {
                event(&mut self.actual, &mut outcome);
            }
            outcome.get_or_insert_with(|| self.carry_out(operation));
            text += " ";
        }
        assert_eq!(format!("{text}=> {}", summary(sequence.response())), expected, "{context}");
    }

    fn carry_out(&mut self, operation: Operation) -> Outcome {
        let view = &mut self.actual.view;
        match operation {
            Operation::Round(mode) => {
                self.inputs = Inputs { mode, ..self.actual.clone() };
                self.round = Round::decide(&self.inputs, &StablePromoter);
                Outcome::Done
            }
            Operation::Ask(question) => {
                let state = &self.round.state;
                Outcome::Advised(question.ask(&self.inputs, state, Some(&StablePromoter)))
            }
            Operation::Probe(_) => {
                let (mut probe, mut view) = (Probe::begin(NOW, view), view.clone());
                view.last.index.0 += 1;
                view.stats
                    .retain(|id, it| !self.hung.contains(&id.as_str()) && it.last_contact < Some(SECOND));
                view.stats.values_mut().for_each(|it| it.last_index.0 += 1);
                probe.observe(NOW, &view);
                Outcome::Probed(probe)
            }
            Operation::Perform(permit) => match view.configuration.apply_all(&permit.change().changes()) {
                Ok(configuration) => {
                    view.configuration = configuration;
                    view.configuration_index.0 += 1;
                    Outcome::Performed(Some(view.configuration_index))
                }
                Err(error) => Outcome::Failed(error.into()),
            },
            _ => Outcome::Done,
        }
    }
}

fn name(operation: &Operation) -> String {
    match operation {
        Operation::Round(_) => "round".into(),
        Operation::Ask(_) => "ask".into(),
        Operation::Probe(_) => "probe".into(),
        Operation::StoreLedger { .. } => "store".into(),
        Operation::Report { kind, .. } => kind.to_string(),
        Operation::Perform(permit) => match permit.change() {
            Change::Step(step) => format!("{}({})", step.action(), step.id()),
            Change::Remove { id, .. } => format!("remove({id}, {})", permit.reason().code()),
            Change::Add { id, .. } => format!("add({id})"),
            Change::Transfer(id) => format!("transfer({id})"),
        },
        other => format!("{other:?}"),
    }
}

fn summary(response: Result<Response, RequestError>) -> &'static str {
    match response {
        Err(RequestError::Cluster(ClusterError::OutcomeUnknown { .. })) => "unknown",
        Err(RequestError::Cluster(ClusterError::Unavailable { .. })) => "unavailable",
        Err(error) => error.code().unwrap(),
        Ok(Response::Addition(Err(error))) => error.code().unwrap(),
        Ok(Response::Removal(Err(error))) => error.code().unwrap(),
        Ok(Response::Plan(Err(error))) => error.code().unwrap(),
        Ok(Response::Leave(LeaveResponse::Needed { reason, .. })) => reason.code(),
        Ok(Response::Stop(stop)) => stop.reasons.first().map_or("ok", |it| it.code()),
        Ok(_) => "ok",
    }
}

fn add(server: &str, at: &str) -> Request {
    Request::AddServer { id: id(server), address: format!("{at}.test:8300").into() }
}

fn admit(server: &str, at: &str) -> Request {
    Request::Admit { id: id(server), address: format!("{at}.test:8300").into(), incarnation: None }
}

fn readmit() -> Request {
    Request::Readmit(Machine { id: id("n5"), name: "n5".into(), address: "n5.test:8300".into() })
}

fn remove(server: &str) -> Request {
    Request::RemoveServer(id(server))
}

fn leave(server: &str) -> Request {
    Request::Leave(id(server))
}

fn drain(server: &str) -> Request {
    Request::ApplyOverride(OverrideRequest::Drain { server: id(server), why: String::new() })
}

fn requests_that_need_the_ledger() -> Vec<Request> {
    let about_n3 = [Request::CheckRemoval, Request::CancelLeave, Request::SafeToStop, Request::PrepareStop];
    let mut requests = vec![add("n9", "n3"), admit("n3", "n3"), readmit(), remove("n3"), leave("n3")];
    requests.extend([drain("n3"), Request::RemoveDeadServers, Request::TransferLeadership(None)]);
    requests.extend(about_n3.map(|request| request(id("n3"))));
    requests
}

const NOT_READY: Event = |_, outcome| *outcome = Some(Outcome::Failed(ClusterError::NotReady));

#[test]
fn every_request_is_refused_on_a_server_that_no_longer_leads() {
    let plan = Request::Apply(Box::new(DryRunPlan::compute(&cluster(3, 0).inputs, &StablePromoter)));
    // A leader would respond to these without any change.
    let settled = [plan, add("n3", "n3"), admit("n5", "n5")];
    for request in requests_that_need_the_ledger().into_iter().chain(settled) {
        for (is_leader, term) in [(false, Term(3)), (true, Term(4))] {
            let mut driver = after_a_removal();
            driver.check(remove("n5"), "round removed round store => ok");
            (driver.actual.view.is_leader, driver.actual.view.term) = (is_leader, term);
            driver.check(request.clone(), "=> not-leader");
        }
    }
    let deposed: Event = |it, _| it.view.is_leader = false;
    on(cluster(3, 0)).during("round", deposed).check(remove("n3"), "round => not-leader");
    on(cluster(3, 0)).during("probe", deposed).check(remove("n3"), "round probe => not-leader");
}

#[test]
fn requests_do_nothing_until_the_ledger_is_read() {
    for request in requests_that_need_the_ledger() {
        let mut driver = after_a_removal();
        driver.actual.overrides_load_error = Some("timeout".into());
        driver.inputs = driver.actual.clone();
        driver.check(request, "round => orders-unread");
    }
}

#[test]
fn requests_change_nothing_on_an_uncommitted_configuration() {
    let mut driver = on(cluster(3, 1).with(|it| it.view.configuration_committed = false));
    for request in [add("n3", "elsewhere"), remove("n3"), remove("n9"), leave("n4"), leave("n9")] {
        driver.check(request, "round => change-in-progress");
    }
    driver.check(leave("n3"), "round ask => change-in-progress");
}

#[test]
fn server_that_an_operator_has_just_removed_is_not_readmitted() {
    after_a_removal().check(readmit(), "round add(n5) round => ok");
    let mut driver = after_a_removal();
    driver.check(remove("n5"), "round removed round store => ok");
    driver.check(readmit(), "round => ok");
    driver.check(admit("n5", "n5"), "=> kept-out");
}

#[test]
fn removal_of_an_unknown_server_does_not_keep_it_out() {
    let mut driver = on(cluster(3, 0));
    driver.check(Request::CheckRemoval(id("n9")), "round => not-member");
    driver.check(remove("n9"), "round => not-member");
    driver.check(admit("n9", "n9"), "round add(n9) round => ok");
}

#[test]
fn override_needs_current_members_and_an_engine_that_can_follow_it() {
    let mut driver = on(cluster(3, 0));
    driver.actual = cluster(3, 1).with(|it| it.capabilities.demotion = false).inputs;
    driver.check(drain("n3"), "round => unsupported");
    driver.check(drain("n4"), "draining store => ok");
    let mut driver = on(cluster(3, 0).with(|it| it.capabilities.transfer = false));
    driver.check(drain("n1"), "=> unsupported");
    driver.check(drain("n2"), "draining store => ok");
    driver.check(Request::TransferLeadership(None), "round => unsupported");
    let empty = cluster(1, 0).with(|it| it.view.configuration = Configuration::default());
    on(empty).check(drain("n2"), "round => unavailable");
}

#[test]
fn eviction_moves_votes_only_if_it_can_succeed() {
    on(cluster(3, 1)).check(admit("n9", "n3"), "round => still-answers");
    on(cluster(3, 0)).hung(&["n2"]).check(add("n9", "n3"), "round probe => quorum-after");
    on(cluster(3, 1).failed("n3")).check(
        admit("n9", "n3"),
        "round ask probe promote(n4) round probe remove(n3, failed) round add(n9) round store => ok",
    );
}

#[test]
fn removal_promotes_a_standby_and_stores_its_tombstone_first() {
    on(cluster(3, 1)).check(
        remove("n3"),
        "round ask probe promote(n4) round probe store remove(n3, requested) round store => ok",
    );
    on(cluster(3, 0).failed("n3"))
        .check(remove("n3"), "round probe store remove(n3, requested) round store => ok");
    on(cluster(3, 1)).check(leave("n4"), "round store remove(n4, requested) round store => ok");
    on(cluster(3, 1)).forced().check(remove("n3"), "round remove(n3, forced) round store => ok");
    on(cluster(1, 1)).check(remove("n1"), "round probe store remove(n1, requested) => invalid-request");
}

#[test]
fn last_running_server_with_a_state_departs_only_by_force() {
    let differing = |situation| on(situation).with_distinct_state(&["n3", "n5"]);
    let mut driver = differing(cluster(3, 2));
    driver.check(leave("n5"), "round store remove(n5, requested) round store => ok");
    driver.check(leave("n3"), "round => last-with-state");
    driver.check(remove("n3"), "round refused => last-with-state");
    driver.check(Request::CheckRemoval(id("n3")), "round refused => last-with-state");
    driver.forced().check(remove("n3"), "round remove(n3, forced) round store => ok");
    differing(cluster(3, 2).failed("n5")).check(leave("n3"), "round => last-with-state");
    differing(cluster(3, 1).failed("n3")).check(admit("n9", "n3"), "round => last-with-state");
}

#[test]
fn refusal_does_not_rest_on_an_uncommitted_configuration() {
    let changing = || on(cluster(3, 1).with(|it| it.view.configuration_committed = false));
    changing().check(admit("n9", "n3"), "round => change-in-progress");
    changing().with_distinct_state(&["n3", "n5"]).check(leave("n3"), "round => change-in-progress");
    let mut driver = changing();
    driver.caller.refuses_unknown_ids = true;
    driver.check(Request::SafeToStop(id("n9")), "round => change-in-progress");
}

#[test]
fn forced_request_gives_no_vote_without_a_probe_and_the_ledger() {
    let forced = || on(cluster(3, 1).failed("n3")).forced();
    forced().hung(&["n4"]).check(
        add("n9", "n3"),
        "round ask probe refused ask store remove(n3, forced) round add(n9) round store => ok",
    );
    let mut driver = forced();
    driver.actual.overrides_load_error = Some("timeout".into());
    driver.check(add("n9", "n3"), "round ask remove(n3, forced) round add(n9) round store => ok");
}

#[test]
fn another_server_gets_a_turn_only_if_the_first_was_at_fault() {
    let declined: Event =
        |_, it| *it = Some(Outcome::Failed(ClusterError::Refused { reason: "behind".into() }));
    on(cluster(3, 2)).during("promote(n4)", declined).check(
        leave("n3"),
        "round ask probe promote(n4) round ask probe promote(n5) round ask probe store \
         remove(n3, requested) round store => ok",
    );
    let mut driver = on(cluster(3, 2)).during("promote(n4)", NOT_READY);
    driver.check(leave("n3"), "round ask probe promote(n4) => leader-not-ready");
    let mut driver = on(cluster(3, 2)).hung(&["n2", "n3"]);
    driver.check(leave("n3"), "round ask probe refused probe => unproven");
    driver.check(Request::TransferLeadership(None), "round ask probe probe => unproven");
}

#[test]
fn response_accounts_for_the_changes_before_it() {
    on(cluster(3, 1)).during("requested)", NOT_READY).check(
        leave("n3"),
        "round ask probe promote(n4) round probe store remove(n3, requested) store => unknown",
    );
    on(cluster(3, 1).failed("n2")).check(
        Request::PrepareStop(id("n3")),
        "round ask probe promote(n4) round probe demote(n2) round ask probe released store => ok",
    );
    on(cluster(3, 0)).during("add(n9) round", NOT_READY).check(add("n9", "n9"), "round add(n9) round => ok");
    let not_shown: Event = |_, it| *it = Some(Outcome::Performed(Some(LogIndex(901))));
    let mut driver = on(cluster(3, 1)).during("requested)", not_shown);
    driver.check(add("n9", "n4"), "round store remove(n4, requested) round store => partly-done");
    let mut driver = on(cluster(3, 1)).during("requested) round", |it, _| {
        it.view.configuration = Configuration::new(vec![Server::voter("n1", "n4.test:8300")]);
    });
    driver.check(add("n9", "n4"), "round store remove(n4, requested) round store => unknown");
}

#[test]
fn slow_confirmation_is_followed_by_another_round() {
    let slow = || on(cluster(3, 0)).during("probe", |it, _| it.now = NOW + SECOND * 2);
    let slower = || on(cluster(3, 0)).during("probe", |it, _| it.now = NOW + SECOND * 3);
    slow().check(Request::SafeToStop(id("n3")), "round probe round released store => ok");
    slow().check(Request::CheckRemoval(id("n3")), "round probe => ok");
    slower().check(Request::CheckRemoval(id("n3")), "round probe round => ok");
    slower().hung(&["n2"]).check(Request::CheckRemoval(id("n3")), "round probe refused => quorum-after");
}

#[test]
fn promise_is_not_acknowledged_if_autopilot_stops_before_the_store() {
    let mut driver = on(cluster(3, 0));
    let mut sequence = RequestSequence::new(drain("n3"), driver.caller.clone(), driver.actual.view.clone());
    driver.lead(|it| sequence.next(it, Outcome::Done));
    assert_eq!(sequence.response().unwrap_err(), RequestError::Stopped);
}

#[test]
fn only_an_approved_plan_enables_reconciliation() {
    for (mode, is_enabled) in [(Mode::Watch, false), (Mode::Prune, false), (Mode::Reconcile, true)] {
        let mut inputs = Inputs { mode, reconciliation_enabled: false, ..cluster(1, 0).inputs };
        RequestSequence::prepare(&mut inputs);
        assert_eq!(inputs.reconciliation_enabled, is_enabled);
    }
}
