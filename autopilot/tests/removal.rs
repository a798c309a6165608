//! Limits on dead server cleanup, atomic voter swaps, and voters that return after removal.

use std::time::Duration;

use autopilot::core::{History, Inputs, Performed, Round};
use autopilot::health::Witnesses;
use autopilot::membership::{DeadClass, Suffrage};
use autopilot::overrides::Actor;
use autopilot::plan::{Action, PlannedStep, Verdict};
use autopilot::testing::Situation;
use autopilot::{ClusterView, Config, NodeStatus, Promoter, Reason, ServerId, StablePromoter, Step};

use crate::support::id;
use crate::support::promoters::proposing;
use crate::support::rounds::{decision, healthy, promote, run, step, swap_failed};

#[track_caller]
fn removal_verdict(situation: &Situation, server: &str) -> (Verdict, &'static str) {
    let decision = decision(&run(situation), server, Action::Remove);
    (decision.verdict, decision.reason.code())
}

/// Applies a step to the inputs, as the driver would.
fn perform(inputs: &mut Inputs, planned: &PlannedStep) {
    inputs.view.configuration = planned.step.apply(&inputs.view.configuration).unwrap();
    let performed = Performed {
        at: inputs.now,
        term: inputs.term,
        by: &Actor::AUTOPILOT,
        why: &planned.reason,
        index: None,
        incarnation: None,
    };
    inputs.history.performed(&planned.step, &performed);
}

/// Runs a round every two seconds for `time`, and returns the steps taken.
fn run_for(situation: &mut Situation, time: Duration, promoter: &dyn Promoter) -> Vec<Step> {
    let mut steps = Vec::new();
    let inputs = &mut situation.inputs;
    let end = inputs.now + time;
    while inputs.now < end {
        let round = Round::decide(inputs, promoter);
        inputs.history = round.history;
        if let Some(planned) = round.plan.step {
            perform(inputs, &planned);
            steps.push(planned.step);
        }
        inputs.now = inputs.now + Duration::from_secs(2);
    }
    steps
}

fn edit_stats(view: &mut ClusterView, server: &str, edit: impl FnOnce(&mut autopilot::health::ServerStats)) {
    edit(view.stats.get_mut(&id(server)).unwrap());
}

fn kill(situation: &mut Situation, server: &str) {
    edit_stats(&mut situation.inputs.view, server, |stats| {
        stats.last_contact = Some(Duration::from_secs(60));
    });
    situation.inputs.known.servers.get_mut(&id(server)).unwrap().node_status = NodeStatus::Failed;
}

fn revive(situation: &mut Situation, server: &str) {
    edit_stats(&mut situation.inputs.view, server, |stats| stats.last_contact = Some(Duration::ZERO));
    situation.inputs.known.servers.get_mut(&id(server)).unwrap().node_status = NodeStatus::Alive;
}

// Each removal is safe, but together they would leave too few voters (consul#5922).
// This is case A01 of `tests/simulation/catalogue.md`.
#[test]
fn floor_prevents_gradual_shrinking_below_stable_size() {
    let mut situation = healthy(5, 0);
    for dead in ["n5", "n4"] {
        kill(&mut situation, dead);
        assert_eq!(run_for(&mut situation, Duration::from_secs(600), &StablePromoter), []);
    }
    let kept = decision(&run(&situation), "n5", Action::Remove);
    assert_eq!((kept.verdict, kept.reason), (Verdict::Refused, Reason::Floor { voters: 4, size: 5 }));
    // Under the rules of hashicorp/raft-autopilot both are removed.
    let mut reference = healthy(5, 0).config(|config| *config = Config::reference());
    for dead in ["n5", "n4"] {
        kill(&mut reference, dead);
        assert_eq!(run_for(&mut reference, Duration::from_secs(600), &StablePromoter).len(), 1);
    }
    assert_eq!(reference.inputs.view.configuration.voters_count(), 3);
}

#[test]
fn min_quorum_overrides_observed_stable_size() {
    let mut situation = healthy(5, 0).config(|config| config.min_quorum = 4);
    assert_eq!(run_for(&mut situation, Duration::from_secs(4), &StablePromoter), []);
    kill(&mut situation, "n5");
    let steps = run_for(&mut situation, Duration::from_secs(120), &StablePromoter);
    assert_eq!(steps, [Step::Remove { id: id("n5"), class: DeadClass::FailedVoter }]);
    kill(&mut situation, "n4");
    assert_eq!(run_for(&mut situation, Duration::from_secs(120), &StablePromoter), []);
    assert_eq!(removal_verdict(&situation, "n4"), (Verdict::Refused, "min-quorum"));
    let strict = healthy(5, 0).failed("n5").config(|config| {
        config.min_quorum = 3;
        config.removal.only_when_replaced = true;
    });
    assert_eq!(removal_verdict(&strict, "n5"), (Verdict::Refused, "not-replaced"));
}

#[test]
fn graceful_leave_and_requested_cleanup_bypass_floor() {
    let mut left = healthy(5, 0);
    run_for(&mut left, Duration::from_secs(4), &StablePromoter);
    assert_eq!(left.inputs.history.stable_size, Some(5));
    kill(&mut left, "n5");
    left = left.status("n5", NodeStatus::Left);
    let steps = run_for(&mut left, Duration::from_secs(4), &StablePromoter);
    assert_eq!(steps, [Step::Remove { id: id("n5"), class: DeadClass::FailedVoter }]);
    assert_eq!(left.inputs.history.stable_size, Some(4));
    // A requested cleanup ignores the floor.
    let requested = healthy(5, 0).failed("n5").with(|inputs| {
        inputs.history.stable_size = Some(5);
        inputs.mode = autopilot::core::Mode::Prune;
    });
    assert!(matches!(step(&requested), Some(Step::Remove { .. })));
}

#[test]
fn new_leader_rounds_floor_down_to_odd_size() {
    let four = Situation::new("n1").voter("n2").voter("n3").voter("n4").failed("n4");
    assert_eq!(step(&four), Some(Step::Remove { id: id("n4"), class: DeadClass::FailedVoter }));
    let three = Situation::new("n1").voter("n2").voter("n3").failed("n3");
    assert_eq!(removal_verdict(&three, "n3"), (Verdict::Refused, "floor"));
}

#[test]
fn removals_respect_cool_down_and_budget() {
    let config = |config: &mut Config| {
        config.removal.floor_from_size = false;
        config.removal.swap = false;
        config.removal.cool_down = Duration::from_secs(20);
        config.removal.budget = 2;
        config.removal.window = Duration::from_secs(600);
        // Never suspend removals on the suspicion that the leader itself is faulty.
        config.health.suspension = Duration::ZERO;
    };
    let mut situation = healthy(5, 0).voter("n6").voter("n7").config(config);
    for dead in ["n5", "n6", "n7"] {
        situation = situation.failed(dead);
    }
    let first = run(&situation);
    situation.inputs.history = first.history;
    perform(&mut situation.inputs, &first.plan.step.unwrap());
    assert_eq!(removal_verdict(&situation, "n6"), (Verdict::Deferred, "removal-cool-down"));
    let steps = run_for(&mut situation, Duration::from_secs(100), &StablePromoter);
    assert_eq!(steps.len(), 1, "{steps:?}");
    assert_eq!(removal_verdict(&situation, "n7"), (Verdict::Deferred, "removal-budget"));
    let requested = situation.clone().with(|inputs| inputs.mode = autopilot::core::Mode::Prune);
    assert!(matches!(step(&requested), Some(Step::Remove { .. })), "requests are not rate limited");
    let steps = run_for(&mut situation, Duration::from_secs(600), &StablePromoter);
    assert_eq!(steps.len(), 1, "the window has passed");
    let tombstones: Vec<_> = situation.inputs.history.tombstones.keys().map(ServerId::as_str).collect();
    assert_eq!(tombstones, ["n5", "n6", "n7"]);
}

#[test]
fn grace_period_depends_on_role() {
    struct Replicas;
    impl Promoter for Replicas {
        fn name(&self) -> &str {
            "replicas"
        }
        fn changes(&self, input: &autopilot::PromoterInput<'_>) -> autopilot::Changes {
            StablePromoter.changes(input)
        }
        fn may_vote(&self, server: &autopilot::ServerState) -> bool {
            server.id != id("n9")
        }
    }
    let situation = healthy(5, 0).nonvoter("n8").nonvoter("n9").config(|config| {
        config.removal.floor_from_size = false;
        config.removal.voter_after = Some(Duration::from_secs(90));
        config.removal.nonvoter_after = Some(Duration::from_secs(61));
        config.removal.replica_after = Some(Duration::from_secs(120));
    });
    let situation = situation.failed("n5").failed("n8").failed("n9");
    let round = situation.round(&Replicas);
    let required = |server: &str| match decision(&round, server, Action::Remove).reason {
        Reason::Grace { required, .. } => required.as_secs(),
        other => panic!("{server}: {other}"),
    };
    assert_eq!([required("n5"), required("n8"), required("n9")], [90, 61, 120]);
}

// A long snapshot transfer must not make a new server count as dead (vault#16919).
#[test]
fn server_installing_snapshot_is_not_removed() {
    let new = Situation::new("n1").voter("n2").voter("n3").member("n4", Suffrage::Nonvoter).stale("n4");
    let mut situation = new.with(|inputs| {
        inputs.history.servers.remove(&id("n4"));
        // It responds occasionally. A server that never responds is dead, even if a snapshot is being sent.
        let last_contact = Some(Duration::from_secs(15));
        let stats =
            autopilot::health::ServerStats { last_contact, ..autopilot::health::ServerStats::default() };
        inputs.view.stats.insert(id("n4"), stats);
        inputs.view.installing.insert(id("n4"));
    });
    assert_eq!(run_for(&mut situation, Duration::from_secs(300), &StablePromoter), []);
    assert_eq!(removal_verdict(&situation, "n4"), (Verdict::Deferred, "joining"));
    situation.inputs.view.installing.clear();
    assert_eq!(
        run_for(&mut situation, Duration::from_secs(20), &StablePromoter),
        [],
        "still within the grace period"
    );
    let steps = run_for(&mut situation, Duration::from_secs(20), &StablePromoter);
    assert_eq!(steps, [Step::Remove { id: id("n4"), class: DeadClass::StaleNonvoter }], "no progress");
}

#[test]
fn replication_progress_protects_only_joining_servers() {
    let mut situation = Situation::new("n1").voter("n2").voter("n3").nonvoter("n4").stale("n4");
    assert!(step(&situation).is_some(), "it was healthy once, so it does not count as joining");
    situation.inputs.history.servers.remove(&id("n4"));
    for index in [10, 20, 30, 40, 50, 60] {
        let last = autopilot::LogIndex(index);
        edit_stats(&mut situation.inputs.view, "n4", |stats| stats.last_index = last);
        assert_eq!(run_for(&mut situation, Duration::from_secs(20), &StablePromoter), []);
    }
    let round = run(&situation);
    assert!(round.state.servers[&id("n4")].joining_until.is_some());
    let explanation = autopilot::internals::explain(&round.state, &round.plan, &id("n4")).unwrap();
    let joining = explanation.facts.iter().find(|fact| fact.reason.code() == "joining").unwrap();
    assert_eq!(joining.topic, autopilot::plan::Topic::Health);
    assert_eq!(run_for(&mut situation, Duration::from_secs(40), &StablePromoter).len(), 1);
}

#[test]
fn removal_requires_enough_witnesses() {
    let situation = healthy(5, 0).failed("n5").config(|config| {
        config.health.witnesses = 2;
        config.removal.floor_from_size = false;
    });
    assert_eq!(removal_verdict(&situation, "n5"), (Verdict::Refused, "not-corroborated"));
    let witnessed = |dead, alive| {
        situation.clone().with(|inputs| {
            inputs.witnesses.insert(id("n5"), Witnesses { dead, alive });
        })
    };
    assert_eq!(removal_verdict(&witnessed(1, 0), "n5").1, "not-corroborated");
    assert_eq!(removal_verdict(&witnessed(2, 2), "n5").1, "not-corroborated", "a tie is not enough");
    assert!(matches!(step(&witnessed(2, 1)), Some(Step::Remove { .. })));
    let left = situation.clone().status("n5", NodeStatus::Left);
    assert!(matches!(step(&left), Some(Step::Remove { .. })), "a graceful leave needs no witnesses");
}

#[test]
fn dead_voter_is_swapped_atomically_if_supported() {
    let situation =
        healthy(5, 0).nonvoter("n6").failed("n5").with(|inputs| inputs.capabilities.atomic = true);
    let round = run(&situation);
    let planned = round.plan.step.clone().unwrap();
    assert_eq!(Some(planned.step.clone()), swap_failed("n5", "n6"));
    let why = Reason::Failed { status: NodeStatus::Failed }.to_string();
    assert_eq!(planned.reason, Reason::Replaces { server: id("n5"), why });
    let blocked = round.state.servers[&id("n6")].blocked_by.clone().unwrap();
    assert_eq!(blocked.code(), "next-round");
    let after = planned.step.apply(&situation.inputs.view.configuration).unwrap();
    assert_eq!((after.voters_count(), after.is_voter(&id("n6"))), (5, true));
    assert!(after.server(&id("n5")).is_none());
    let explained = autopilot::internals::explain(&round.state, &round.plan, &id("n6")).unwrap();
    assert!(explained.to_string().contains(&planned.step.to_string()));
}

#[test]
fn swap_requires_promotable_standby_and_confirmed_failure() {
    let atomic = |inputs: &mut Inputs| inputs.capabilities.atomic = true;
    let new =
        healthy(5, 0).nonvoter("n6").healthy_for("n6", Duration::from_secs(3)).failed("n5").with(atomic);
    assert_eq!(step(&new), None, "probation, and the floor");
    let cordoned = healthy(5, 0).nonvoter("n6").cordoned("n6").failed("n5").with(atomic);
    assert_eq!(step(&cordoned), None);
    let short = healthy(5, 0).nonvoter("n6").failed("n5").with(atomic).with(|inputs| {
        inputs.history.servers.get_mut(&id("n5")).unwrap().since = inputs.now - Duration::from_secs(20);
    });
    assert!(matches!(step(&short), Some(Step::Swap { class: None, .. })), "the outage may be a reboot");
    let kept =
        healthy(5, 0).nonvoter("n6").failed("n5").with(atomic).config(|c| c.cleanup_dead_servers = false);
    assert!(matches!(step(&kept), Some(Step::Swap { class: None, .. })), "cleanup is disabled");
    let off = healthy(5, 0).nonvoter("n6").failed("n5").with(atomic).config(|c| c.removal.swap = false);
    assert!(matches!(step(&off), Some(Step::Promote { .. })));
    // If the Raft implementation refuses the swap, autopilot falls back to two separate changes.
    let refused = healthy(5, 0).nonvoter("n6").failed("n5").with(atomic);
    let swap = step(&refused).unwrap();
    let mut refused = refused.with(|inputs| {
        let until = inputs.now + Duration::from_secs(60);
        inputs.cool_downs = vec![autopilot::core::CoolDown {
            step: swap,
            until,
            cause: autopilot::core::CoolDownCause::Failed("old peer".into()),
        }];
    });
    let steps = run_for(&mut refused, Duration::from_secs(30), &StablePromoter);
    assert!(matches!(steps[0], Step::Promote { .. }), "{steps:?}");
    assert!(matches!(steps[1], Step::Remove { .. }), "{steps:?}");
    assert_eq!(refused.inputs.view.configuration.voters_count(), 5);
}

// consul#3611: promotion and removal must not wait for each other.
#[test]
fn voters_can_be_replaced_repeatedly_without_deadlock() {
    for atomic in [true, false] {
        // Bare rounds have no record of who has voted, which exempts the removals from the budget.
        let mut situation = Situation::new("n1").voter("n2").voter("n3").config(|it| it.removal.budget = 0);
        situation.inputs.capabilities.atomic = atomic;
        run_for(&mut situation, Duration::from_secs(20), &StablePromoter);
        for (dead, new) in [("n2", "n4"), ("n3", "n5"), ("n4", "n6"), ("n5", "n7")] {
            kill(&mut situation, dead);
            situation = situation.nonvoter(new);
            let now = situation.inputs.now;
            situation.inputs.history.servers.get_mut(&id(new)).unwrap().since = now;
            run_for(&mut situation, Duration::from_secs(120), &StablePromoter);
            let configuration = &situation.inputs.view.configuration;
            assert_eq!(configuration.voters_count(), 3, "atomic {atomic}: {configuration:?}");
            assert!(configuration.is_voter(&id(new)) && configuration.server(&id(dead)).is_none());
        }
    }
}

/// Proposes to demote these servers.
fn demotes(servers: &'static [&'static str]) -> impl Promoter {
    proposing(move |input| {
        let mut changes = StablePromoter.changes(input);
        servers.iter().for_each(|server| changes.demote(&id(server), "scripted"));
        changes
    })
}

/// One failed check does not make a server unhealthy, but it may already be dead.
#[test]
fn no_demotion_while_quorum_depends_on_suspect_voters() {
    let mut dying = healthy(5, 0);
    for server in ["n4", "n5"] {
        edit_stats(&mut dying.inputs.view, server, |stats| stats.last_contact = Some(Duration::from_secs(1)));
    }
    let state = run(&dying).state;
    assert!(state.servers[&id("n5")].health.healthy && !state.servers[&id("n5")].health.doubts.is_empty());
    let demoted = dying.round(&demotes(&["n3"]));
    assert_eq!(demoted.plan.step, None);
    let refused = decision(&demoted, "n3", Action::Demote);
    assert_eq!(refused.reason, Reason::QuorumAfter { healthy: 2, quorum: 3 });
    let drained = dying.clone().drained("n3");
    assert_eq!(step(&drained), None);
    let response =
        autopilot::internals::safe_to_stop(&state, &dying.inputs.overrides, &id("n3"), dying.inputs.now);
    assert_eq!(response.reasons, [Reason::QuorumAfter { healthy: 2, quorum: 3 }]);
    // A swap keeps the number of voters.
    let swap = drained.nonvoter("n6").with(|inputs| inputs.capabilities.atomic = true);
    assert!(matches!(step(&swap), Some(Step::Swap { .. })));
    // An unhealthy but live voter is not demoted either, because the quorum may depend on it.
    let behind = healthy(5, 0).failed("n5").drained("n3").with(|inputs| {
        edit_stats(&mut inputs.view, "n4", |stats| stats.last_contact = Some(Duration::from_secs(1)));
        edit_stats(&mut inputs.view, "n3", |stats| stats.last_index = autopilot::LogIndex(1));
        inputs.history.servers.get_mut(&id("n3")).unwrap().healthy = false;
    });
    assert_eq!(decision(&run(&behind), "n3", Action::Demote).reason.code(), "no-quorum");
    // Once the others respond again, it is demoted.
    let recovered = healthy(5, 0).drained("n3");
    assert_eq!(step(&recovered), Some(Step::Demote { id: id("n3") }));
}

#[test]
fn demotion_of_unhealthy_voter_obeys_removal_limits() {
    let seven = healthy(5, 0).voter("n6").voter("n7").failed("n6").failed("n7").config(|config| {
        config.cleanup_dead_servers = false;
        config.removal.cool_down = Duration::from_secs(20);
        config.removal.budget = 2;
    });
    let promoter = demotes(&["n6", "n7"]);
    let mut situation = seven.clone();
    let first = situation.round(&promoter);
    situation.inputs.history = first.history;
    perform(&mut situation.inputs, &first.plan.step.unwrap());
    let together = decision(&situation.round(&promoter), "n7", Action::Demote);
    assert_eq!(together.verdict, Verdict::Chosen, "voters that failed together count as one removal");
    situation.wait(Duration::from_secs(1));
    let second =
        decision(&situation.healthy_for("n7", Duration::ZERO).round(&promoter), "n7", Action::Demote);
    assert_eq!((second.verdict, second.reason.code()), (Verdict::Deferred, "removal-cool-down"));
    let mut exhausted = seven.clone();
    exhausted.inputs.history.removals = vec![exhausted.inputs.now; 2];
    let deferred = decision(&exhausted.round(&promoter), "n7", Action::Demote);
    assert_eq!((deferred.verdict, deferred.reason.code()), (Verdict::Deferred, "removal-budget"));
    // The limits do not apply to a healthy voter, because it is not presumed dead.
    let live = decision(&exhausted.round(&demotes(&["n5"])), "n5", Action::Demote);
    assert_eq!(live.verdict, Verdict::Chosen);
    // Demotions need witnesses too, and a swap does not bypass them.
    let with_witnesses = seven.config(|config| config.health.witnesses = 2);
    let refused = decision(&with_witnesses.round(&promoter), "n7", Action::Demote);
    assert_eq!(refused.reason.code(), "not-corroborated");
    let atomic = |situation: Situation| situation.nonvoter("n8").with(|i| i.capabilities.atomic = true);
    assert_eq!(atomic(with_witnesses).round(&promoter).plan.step, None);
    assert!(matches!(atomic(exhausted).round(&promoter).plan.step.unwrap().step, Step::Swap { .. }));
    // A server that only lags needs no witnesses, because none could confirm that it is dead.
    let behind = healthy(5, 0).config(|config| config.health.witnesses = 2).with(|inputs| {
        edit_stats(&mut inputs.view, "n5", |stats| stats.last_index = autopilot::LogIndex(1));
        inputs.history.servers.get_mut(&id("n5")).unwrap().healthy = false;
    });
    assert_eq!(decision(&behind.round(&demotes(&["n5"])), "n5", Action::Demote).verdict, Verdict::Chosen);
}

#[test]
fn requested_removals_count_against_budget() {
    let alice = Actor::named("alice");
    let mut history = History::default();
    let mut performed = Performed {
        at: autopilot::Time::from_millis(5),
        term: autopilot::Term(1),
        by: &alice,
        why: &Reason::Stale,
        index: None,
        incarnation: None,
    };
    history.performed(&Step::Remove { id: id("n5"), class: DeadClass::FailedVoter }, &performed);
    assert_eq!((history.removals.len(), history.voter_removed_at), (1, Some(performed.at)));
    performed.at = autopilot::Time::from_millis(9);
    history.removed(&id("n4"), false, &performed);
    assert_eq!(
        (history.removals.len(), history.voter_removed_at),
        (2, Some(autopilot::Time::from_millis(5)))
    );
    history.removed(&id("n3"), true, &performed);
    assert_eq!((history.removals.len(), history.voter_removed_at), (3, Some(performed.at)));
    assert_eq!(history.changes, [], "the rate limit counts only automatic changes");
    assert_eq!(history.tombstones.len(), 3);
}

#[test]
fn tombstones_are_bounded() {
    let mut history = History::default();
    for number in 0..History::TOMBSTONES_MAX as u64 + 10 {
        let performed = Performed {
            at: autopilot::Time::from_millis(number),
            term: autopilot::Term(1),
            by: &Actor::AUTOPILOT,
            why: &Reason::Stale,
            index: None,
            incarnation: None,
        };
        history.removed(&id(&format!("n{number}")), true, &performed);
    }
    assert_eq!(history.tombstones.len(), History::TOMBSTONES_MAX);
    assert!(!history.tombstones.contains_key(&id("n9")), "the oldest should be dropped first");
    assert!(history.tombstones.contains_key(&id("n10")));
}

/// Five stable voters, in a cluster that cleanup may shrink.
fn shrinking() -> Situation {
    let mut situation = healthy(5, 0).config(|config| {
        config.removal.floor_from_size = false;
        config.removal.voter_after = None;
    });
    assert_eq!(run_for(&mut situation, Duration::from_secs(4), &StablePromoter), []);
    situation
}

#[track_caller]
fn kill_and_remove(situation: &mut Situation, server: &str) {
    kill(situation, server);
    let steps = run_for(situation, Duration::from_secs(40), &StablePromoter);
    assert!(matches!(steps.last(), Some(Step::Remove { id, .. }) if id.as_str() == server), "{steps:?}");
}

/// Adds the server back as a responsive non-voter, as the driver would.
fn rejoin(situation: &mut Situation, server: &str) {
    let inputs = &mut situation.inputs;
    let mut servers = inputs.view.configuration.servers().to_vec();
    servers.push(autopilot::Server::nonvoter(server, format!("{server}.test:8300")));
    inputs.view.configuration = autopilot::membership::Configuration::new(servers);
    assert!(inputs.history.readmitted(&id(server)));
    revive(situation, server);
}

/// Performs all steps that are due without advancing time.
fn immediate_steps(situation: &mut Situation) -> Vec<(Option<Step>, &'static str)> {
    let mut steps = Vec::new();
    for _ in 0..5 {
        let round = run(situation);
        situation.inputs.history = round.history;
        let Some(planned) = round.plan.step else { break };
        perform(&mut situation.inputs, &planned);
        steps.push((Some(planned.step), planned.reason.code()));
    }
    steps
}

#[test]
fn returning_voter_skips_probation_if_tolerance_rises() {
    let mut situation = shrinking();
    kill_and_remove(&mut situation, "n5");
    assert_eq!(run(&situation).state.failure_tolerance, 1);
    rejoin(&mut situation, "n5");
    let promoted = decision(&run(&situation), "n5", Action::Promote);
    assert_eq!(
        (promoted.verdict, promoted.reason),
        (Verdict::Chosen, Reason::Returned { before: 1, after: 2 })
    );
    let new_server = situation.clone().with(|inputs| inputs.history.tombstones.clear());
    assert_eq!(step(&new_server), None, "a new server must pass probation");
    let no_flap_detection = situation.clone().config(|config| config.health.flap_limit = 0);
    assert_eq!(step(&no_flap_detection), None, "skipping probation requires flap detection");
    assert_eq!(immediate_steps(&mut situation), [(promote("n5"), "returned")]);
    run(&situation);
    assert_eq!(
        run(&situation).history.tombstones.len(),
        0,
        "the tombstone should be dropped after the promotion"
    );
}

#[test]
fn flapping_voter_does_not_skip_probation_on_return() {
    let mut situation = shrinking();
    for _ in 0..2 {
        kill_and_remove(&mut situation, "n5");
        rejoin(&mut situation, "n5");
        assert_eq!(immediate_steps(&mut situation).len(), 1);
    }
    kill_and_remove(&mut situation, "n5");
    rejoin(&mut situation, "n5");
    let round = run(&situation);
    let blocked = round.state.servers[&id("n5")].blocked_by.as_ref().map(autopilot::health::BlockedBy::code);
    assert_eq!((round.plan.step, blocked), (None, Some("probation")));
}
