//! What autopilot concludes from the members' reports and the leader's measurements, over several rounds.

use std::collections::BTreeMap;
use std::time::Duration;

use autopilot::core::{Inputs, Mode, Round};
use autopilot::health::{Enforcement, Latency, MemberReport};
use autopilot::internals::{Gathered, Purpose, Run};
use autopilot::ledger::Ledger;
use autopilot::testing::Situation;
use autopilot::{Config, NodeStatus, Promoter, ServerId, StablePromoter, Step};

use crate::support::id;
use crate::support::promoters::{KeepThreeVoters, Remembering, Zoned, take};
use crate::support::rounds::{INTERVAL, healthy, swap, swap_failed, three_voters, transfer};

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// A leader whose followers persist one entry per round, unless the situation has them silent.
struct Leader {
    situation: Situation,
    run: Run,
    latencies: BTreeMap<ServerId, Latency>,
    reports: BTreeMap<ServerId, MemberReport>,
}

struct Outcome {
    inputs: Inputs,
    round: Round,
}

impl Outcome {
    fn step(&self) -> Option<Step> {
        self.round.plan.step.clone().map(|planned| planned.step)
    }

    fn reasons(&self) -> Vec<&'static str> {
        self.round.plan.decisions.iter().map(|decision| decision.reason.code()).collect()
    }

    fn findings(&self) -> Vec<String> {
        self.inputs.evidence.findings(&self.round.state).into_iter().map(|it| it.code.to_string()).collect()
    }

    fn failed_checks(&self, server: &str) -> Vec<&'static str> {
        self.round.state.servers[&id(server)].health.reasons.iter().map(|reason| reason.code()).collect()
    }
}

impl Leader {
    /// Every sync and round trip takes a millisecond, and every member reaches all others.
    fn of(situation: Situation) -> Self {
        let situation = situation.with(|inputs| inputs.capabilities.atomic = true);
        let inputs = &situation.inputs;
        let mut run = Run::new(inputs.term, inputs.now, INTERVAL, INTERVAL * 5);
        run.history = inputs.history.clone();
        let ids = || inputs.known.servers.keys().cloned();
        let latencies = ids().map(|id| (id, Latency::new(Some(ms(1)), Some(ms(1))))).collect();
        let report = |from: &ServerId| {
            MemberReport::with_round_trips(ids().filter(|to| to != from).map(|to| (to, Some(ms(1)))))
        };
        let reports = ids().map(|id| (id.clone(), report(&id))).collect();
        Self { situation, run, latencies, reports }
    }

    fn report(&mut self, server: &str) -> &mut MemberReport {
        self.reports.get_mut(&id(server)).unwrap()
    }

    fn hung(mut self, server: &str) -> Self {
        self.report(server).not_ready = Some(String::from("apply hangs"));
        self
    }

    fn link(mut self, a: &str, b: &str, round_trip: Option<Duration>) -> Self {
        self.report(a).round_trips.insert(id(b), round_trip);
        self.report(b).round_trips.insert(id(a), round_trip);
        self
    }

    fn sync_time(mut self, server: &str, time: Duration) -> Self {
        self.latencies.get_mut(&id(server)).unwrap().sync_time = Some(time);
        self
    }

    /// Puts the leader, n1, far from the other two voters.
    fn distant(mut self) -> Self {
        for follower in ["n2", "n3"] {
            self.latencies.get_mut(&id(follower)).unwrap().round_trip = Some(ms(150));
            self = self.link("n1", follower, Some(ms(150)));
        }
        self
    }

    /// Runs rounds for this many seconds without applying a step, and returns the last.
    fn after(&mut self, seconds: u64, promoter: &dyn Promoter) -> Outcome {
        (0..seconds / 2).map(|_| self.round(promoter)).last().unwrap()
    }

    fn round(&mut self, promoter: &dyn Promoter) -> Outcome {
        let inputs = &mut self.situation.inputs;
        inputs.now = inputs.now + INTERVAL;
        inputs.view.last.index = inputs.view.last.index.next();
        for stats in inputs.view.stats.values_mut().filter(|it| it.last_contact < Some(ms(200))) {
            stats.last_index = inputs.view.last.index;
        }
        let known = inputs.known.servers.values().cloned().collect();
        self.run.record_responses(inputs.now, Some(inputs.config.clone()), Ok(known));
        self.run.reported(self.latencies.clone(), self.reports.clone());
        let gathered = Gathered {
            view: inputs.view.clone(),
            capabilities: inputs.capabilities,
            fetched: None,
            witnesses: BTreeMap::new(),
            overrides: inputs.overrides.clone(),
            reconciliation_enabled: true,
        };
        let inputs = self.run.observe(inputs.now, Mode::Reconcile, gathered);
        let round = Round::decide(&inputs, promoter);
        self.run.decided(&mut round.clone());
        Outcome { inputs, round }
    }

    fn import(&mut self, ledger: &Ledger) {
        let (age, mut inputs) = (Duration::ZERO..=Duration::ZERO, self.situation.inputs.clone());
        self.run.import(ledger, age, &mut inputs).unwrap();
    }
}

/// Healthy servers n1, n2 and so on in these zones. The voters come first.
fn zoned(zones: &[&str], voters: usize) -> Situation {
    let mut situation = healthy(voters, zones.len() - voters);
    for (number, zone) in (1..).zip(zones) {
        situation = situation.meta(&format!("n{number}"), "zone", zone);
    }
    situation
}

#[test]
fn server_that_cannot_serve_is_unhealthy_and_not_promoted() {
    let mut leader = Leader::of(three_voters().nonvoter("n4")).hung("n4");
    leader.report("n3").low_disk_space = Some(String::from("3 MiB left"));
    let outcome = leader.after(4, &StablePromoter);
    assert_eq!(outcome.failed_checks("n3"), ["low-disk-space"]);
    assert_eq!(outcome.failed_checks("n4"), ["not-ready"]);
    assert_eq!((outcome.round.state.optimistic_failure_tolerance, outcome.step()), (0, None));
}

#[test]
fn hung_followers_are_replaced_even_if_they_are_the_majority() {
    let mut leader = Leader::of(three_voters().nonvoter("n4")).hung("n2").hung("n3");
    let outcome = leader.after(20, &KeepThreeVoters);
    assert!(!outcome.round.state.healthy);
    assert_eq!(outcome.step(), swap("n2", "n4"));
}

#[test]
fn leader_that_cannot_serve_is_replaced_unless_all_share_the_problem() {
    let step = |leader: Leader| { leader }.after(6, &StablePromoter).step();
    assert_eq!(step(Leader::of(three_voters()).hung("n1").hung("n2")), transfer("n3"));
    assert_eq!(step(Leader::of(three_voters().cordoned("n2")).hung("n1")), transfer("n3"));
    assert_eq!(step(Leader::of(three_voters()).hung("n1").hung("n2").hung("n3")), None);
}

#[test]
fn gate_refuses_a_transfer_to_a_server_that_cannot_serve() {
    let Outcome { inputs, round, .. } = Leader::of(three_voters()).hung("n2").after(6, &StablePromoter);
    let check = |to| {
        Purpose::Step(Step::Transfer { id: id(to) }).check(&round.state, &inputs.overrides, None, inputs.now)
    };
    assert_eq!((check("n2").map_err(|reason| reason.code()), check("n3")), (Err("not-ready"), Ok(())));
}

#[test]
fn progress_outranks_the_failure_detector() {
    let gossip_is_wrong = three_voters().status("n2", NodeStatus::Failed).nonvoter("n4").failed("n3");
    let outcome = Leader::of(gossip_is_wrong.status("n4", NodeStatus::Failed)).after(40, &StablePromoter);
    assert_eq!(outcome.step(), swap_failed("n3", "n4"));
    assert!(outcome.findings().contains(&String::from("false-failure")));
}

#[test]
fn broken_link_lowers_the_tolerance_and_is_named() {
    let mut leader = Leader::of(three_voters()).link("n2", "n3", None);
    assert_eq!(leader.after(2, &StablePromoter).round.state.failure_tolerance, 1, "one failure is a blip");
    let outcome = leader.after(6, &StablePromoter);
    assert_eq!(outcome.round.state.failure_tolerance, 0);
    let findings = outcome.inputs.evidence.findings(&outcome.round.state);
    let names_both = ["n2", "n3"].iter().all(|server| findings[0].text.contains(server));
    assert!(findings[0].code == "broken-link" && names_both, "{findings:?}");

    let mut leader = leader.link("n2", "n3", Some(ms(1)));
    assert_eq!(leader.after(2, &StablePromoter).round.state.failure_tolerance, 1);
}

#[test]
fn voter_with_broken_link_is_swapped_only_for_a_connected_standby() {
    let broken = || Leader::of(three_voters().nonvoter("n4")).link("n2", "n3", None);
    assert_eq!(broken().after(40, &KeepThreeVoters).step(), swap("n2", "n4"));
    assert_eq!(broken().link("n4", "n1", None).after(40, &KeepThreeVoters).step(), None);
}

#[test]
fn promotion_that_a_broken_link_makes_harmful_is_refused() {
    let outcome = Leader::of(three_voters().nonvoter("n4").healthy_for("n4", ms(0)))
        .link("n3", "n4", None)
        .after(14, &StablePromoter);
    assert_eq!((outcome.step(), outcome.reasons()), (None, vec!["broken-link"]));
}

#[test]
fn swap_of_slow_voter_keeps_the_zone_tolerance() {
    let step_with_standby_in = |zone| {
        let leader = Leader::of(zoned(&["a", "a", "b", "b", "c", zone], 5));
        leader.sync_time("n4", ms(400)).after(40, &Zoned(take(5))).step()
    };
    assert_eq!(step_with_standby_in("a"), None);
    assert_eq!(step_with_standby_in("b"), swap("n4", "n6"));
}

#[test]
fn slow_majority_is_swapped_for_fast_standbys() {
    let leader = Leader::of(three_voters().nonvoter("n4").nonvoter("n5"));
    let outcome = leader.sync_time("n2", ms(400)).sync_time("n3", ms(400)).after(40, &KeepThreeVoters);
    assert_eq!(outcome.step(), swap("n2", "n4"));
    let cause = outcome.round.state.servers[&id("n3")].outlier_cause().unwrap();
    assert!(cause.contains("sync") && cause.contains("400ms"), "{cause}");
}

#[test]
fn leadership_moves_only_if_writes_get_faster() {
    // The followers alone are a quorum, so no write waits for the leader's disk.
    let outcome = Leader::of(three_voters()).sync_time("n1", ms(400)).after(40, &StablePromoter);
    assert_eq!((outcome.step(), outcome.reasons()), (None, vec!["no-gain"]));
    assert_eq!(outcome.findings(), ["outlier"]);
    let outcome = Leader::of(healthy(3, 1)).sync_time("n1", ms(400)).after(40, &KeepThreeVoters);
    assert_eq!(outcome.step(), None);

    let outcome = Leader::of(three_voters()).distant().after(40, &StablePromoter);
    let reason = outcome.round.plan.step.unwrap().reason.to_string();
    assert!(["153ms", " 2ms", "n2"].iter().all(|value| reason.contains(value)), "{reason}");
}

#[test]
fn limit_on_optional_transfers_survives_a_failover() {
    let mut leader = Leader::of(three_voters()).distant();
    let Outcome { inputs, round, .. } = leader.after(40, &StablePromoter);
    let ledger =
        Ledger::new(&round.state, round.history.clone(), &inputs.overrides, &Config::default(), inputs.now);
    // Two transfers, at the time of the export.
    let mut json = serde_json::to_value(&ledger).unwrap();
    let exported_at = json["memory"]["last_state_at"].clone();
    json["memory"]["transfers"] = serde_json::json!([exported_at, exported_at]);
    let ledger = Ledger::decode(&serde_json::from_value::<Ledger>(json).unwrap().encode()).unwrap();

    leader.import(&ledger);
    assert_eq!(leader.after(19 * 60, &StablePromoter).reasons(), ["rate-limit"]);
    assert_eq!(leader.after(60, &StablePromoter).step(), transfer("n2"));

    let mut faulty = Leader::of(three_voters()).hung("n1");
    faulty.import(&ledger);
    assert_eq!(faulty.after(6, &StablePromoter).step(), transfer("n2"));
}

#[test]
fn less_secured_member_is_named() {
    let mut leader = Leader::of(three_voters());
    for (server, level) in [("n1", Enforcement::Required), ("n2", Enforcement::Optional)] {
        leader.report(server).security.insert(String::from("TLS"), level);
    }
    let outcome = leader.after(2, &StablePromoter);
    let findings = outcome.inputs.evidence.findings(&outcome.round.state);
    assert_eq!(findings.len(), 1);
    assert_eq!((&*findings[0].code, &findings[0].server), ("less-secured", &Some(id("n2"))));
    assert!(findings[0].text.contains("TLS"), "{findings:?}");
}

#[test]
fn reports_stay_out_of_the_metadata() {
    let outcome = Leader::of(three_voters()).hung("n3").sync_time("n2", ms(400)).after(40, &StablePromoter);
    assert!(outcome.inputs.known.servers.values().all(|server| server.meta.is_empty()));
    assert!(outcome.round.state.servers.values().all(|server| server.meta.is_empty()));
}

#[test]
fn promoter_memory_has_its_own_field_and_passes_to_the_next_leader() {
    let mut leader = Leader::of(three_voters());
    let Outcome { inputs, round } = leader.after(6, &Remembering(|_, memory| memory.set("key", 7)));
    assert_eq!((inputs.history.refused, round.history.refused), (vec![], vec![]));
    assert_eq!(serde_json::json!(inputs.evidence)["promoter_memory"]["key"]["value"], 7);

    let stored = leader.run.export(&round.state, &inputs.overrides, &Config::default(), inputs.now).encode();
    let mut next = Leader::of(three_voters());
    next.import(&Ledger::decode(&stored).unwrap());
    assert_eq!(next.after(2, &StablePromoter).round.state.promoter_memory().get("key"), Some(7));
}

#[test]
fn broken_links_of_nonvoters_do_not_prevent_a_replacement() {
    let others = ["n5", "n6", "n7", "n8"];
    let situation = others.iter().fold(healthy(3, 5).failed("n3"), |it, other| it.cordoned(other));
    let mut leader = others.iter().fold(Leader::of(situation), |it, other| it.link(other, "n4", None));
    leader.reports.remove(&id("n3"));
    let outcome = leader.after(10, &StablePromoter);
    assert_eq!(outcome.step(), swap_failed("n3", "n4"));
    assert_eq!(outcome.findings(), ["broken-link"; 4]);
}
