//! What a probe proves, what the gate concludes from it, and when it ends.

use autopilot::internals::{Probe, Probing, Purpose};
use autopilot::membership::{Configuration, DeadClass};
use autopilot::testing::Situation;
use autopilot::{ClusterView, Config, LogIndex, NodeStatus, Reason, Step, Term};

use super::{Edit, MINUTE, NOW, ms};
use crate::support::id;
use crate::support::rounds::{demote, healthy, promote, run, swap, transfer};

/// The view in which these servers have persisted the no-op.
fn appended(situation: &Situation, persisted: &str) -> ClusterView {
    let mut view = situation.inputs.view.clone();
    view.last.index = view.last.index.next();
    for server in persisted.split(' ') {
        view.stats.get_mut(&id(server)).unwrap().last_index = view.last.index;
    }
    view
}

fn observed(situation: &Situation, view: &ClusterView) -> Probe {
    let mut probe = Probe::begin(NOW, &situation.inputs.view);
    probe.observe(NOW, view);
    probe
}

fn probed(situation: &Situation, persisted: &str) -> Probe {
    observed(situation, &appended(situation, persisted))
}

fn without_noop(situation: &Situation) -> Probe {
    let mut probe = Probe::begin(NOW, &situation.inputs.view);
    probe.without_noop();
    probe.observe(NOW, &situation.inputs.view);
    probe
}

fn gate(situation: &Situation, purpose: &Purpose, probe: Option<&Probe>) -> Result<(), Reason> {
    purpose.check(&run(situation).state, &situation.inputs.overrides, probe, NOW)
}

fn confirm(situation: &Situation, probe: &Probe, step: Option<Step>) -> Result<(), Reason> {
    probe.confirm_step(&run(situation).state, &situation.inputs.overrides, &step.unwrap())
}

fn remove_n4() -> Step {
    Step::Remove { id: id("n4"), class: DeadClass::FailedNonvoter }
}

#[test]
fn probe_counts_nothing_after_leadership_was_lost() {
    let cluster = healthy(3, 0);
    let leading = appended(&cluster, "n1 n2 n3");
    for (is_leader, term) in [(false, Term(3)), (true, Term(4))] {
        let mut probe = observed(&cluster, &ClusterView { is_leader, term, ..leading.clone() });
        probe.observe(NOW, &leading);
        assert!(!probe.has_persisted(&id("n2")), "the entry may be another leader's");
        assert!(probe.is_complete(&run(&cluster).state));
        assert_eq!(confirm(&cluster, &probe, transfer("n2")), Err(Reason::NotLeader));
        assert_eq!(gate(&cluster, &Purpose::Move(id("n1")), Some(&probe)), Err(Reason::NotLeader));
    }
}

#[test]
fn only_the_leader_counts_without_statistics() {
    let cluster = healthy(3, 0);
    let mut view = appended(&cluster, "n2");
    view.last.index = LogIndex(1_005);
    view.stats.retain(|server, _| *server == id("n2"));
    let probe = observed(&cluster, &view);
    assert_eq!(["n1", "n2", "n3"].map(|it| probe.has_persisted(&id(it))), [true, true, false]);
}

#[test]
fn membership_change_during_a_probe_voids_all_steps_but_a_transfer() {
    let (cluster, index) = (healthy(3, 0), LogIndex(1_001));
    let changed = ClusterView { configuration_index: index, ..appended(&cluster, "n1 n2 n3") };
    let servers = || changed.configuration.servers().to_vec();
    let joint = ClusterView { configuration: Configuration::joint(servers(), servers()), ..changed.clone() };
    for (view, reason) in
        [(changed, Reason::Overtaken { index }), (joint, Reason::ChangeInProgress { index })]
    {
        let probe = observed(&cluster, &view);
        assert_eq!(confirm(&cluster, &probe, demote("n3")), Err(reason));
        assert_eq!(confirm(&cluster, &probe, transfer("n3")), Ok(()));
    }
}

#[test]
fn step_needs_the_quorums_that_will_commit_it() {
    let unproven = |servers: &str| Err(Reason::Unproven { servers: servers.split(' ').map(id).collect() });
    let hold = Reason::StopHold { server: id("n2"), left: MINUTE };
    for (cluster, persisted, step, expected) in [
        (healthy(3, 1), "n1", Some(remove_n4()), Ok(())),
        (healthy(3, 1), "n1 n4", swap("n3", "n4"), unproven("n2 n3")),
        (healthy(3, 1), "n1 n3 n4", swap("n3", "n4"), Ok(())),
        (healthy(3, 1), "n1 n4", promote("n4"), unproven("n2 n3")),
        (healthy(4, 1), "n1 n2 n5", promote("n5"), Ok(())),
        (healthy(4, 0), "n1 n2", transfer("n2"), unproven("n3 n4")),
        (healthy(4, 0).held("n2"), "n1 n2", demote("n4"), unproven("n3")),
        (healthy(3, 0).held("n2"), "n1 n2", demote("n3"), Err(hold)),
    ] {
        assert_eq!(confirm(&cluster, &probed(&cluster, persisted), step.clone()), expected, "{step:?}");
    }
}

#[test]
fn stop_is_refused_if_it_makes_commits_slow() {
    let cluster = healthy(3, 0);
    let refusals = |server, fast, millis| {
        let (mut probe, now) = (probed(&cluster, fast), NOW + ms(millis));
        probe.observe(now, &appended(&cluster, fast));
        probe.observe(now, &appended(&cluster, "n1 n2 n3"));
        probe.safe_to_stop(&run(&cluster).state, &cluster.inputs.overrides, &id(server), now).reasons
    };
    assert_eq!(refusals("n3", "n1 n3", 1_000), []);
    assert_eq!(
        refusals("n3", "n1 n3", 1_001),
        [Reason::SlowDisk { servers: vec![id("n2")], limit: ms(1_000) }]
    );
    assert_eq!(refusals("n3", "n1", 1_001), [], "commits are slow already");
    assert_eq!(refusals("n1", "n1 n3", 1_001), [Reason::IsLeader]);
}

#[test]
fn response_protects_an_address_and_progress_protects_a_member() {
    let cluster = healthy(3, 1).stats("n4", |it| it.last_index = LogIndex(500));
    let (moving, removing) = (Purpose::Move(id("n4")), Purpose::Step(remove_n4()));
    let refusal = Err(Reason::StillAnswers { last_contact: ms(10) });
    let stuck = probed(&cluster, "n1");
    assert_eq!(gate(&cluster, &moving, Some(&stuck)), refusal);
    assert_eq!(gate(&cluster, &removing, Some(&stuck)), Ok(()));
    let catching_up = observed(&cluster, &appended(&healthy(3, 1), "n1"));
    assert_eq!(gate(&cluster, &removing, Some(&catching_up)), refusal);
    let needs_probe = |millis| moving.needs_probe(&run(&healthy(3, 1).silent("n4", millis)).state);
    assert_eq!([1_000, 1_001].map(needs_probe), [true, false]);
}

#[test]
fn requested_removal_trusts_a_noop_over_reports() {
    let removal = |server| Purpose::Removal(id(server));
    let refusal = Err(Reason::QuorumAfter { healthy: 1, quorum: 2 });
    for cluster in [healthy(3, 1).hung("n3"), healthy(3, 1).status("n3", NodeStatus::Failed)] {
        assert_eq!(gate(&cluster, &removal("n2"), None), refusal);
        assert_eq!(gate(&cluster, &removal("n2"), Some(&without_noop(&cluster))), refusal);
        assert_eq!(gate(&cluster, &removal("n2"), Some(&probed(&cluster, "n1 n3"))), Ok(()));
        assert_eq!(gate(&cluster, &removal("n4"), Some(&probed(&cluster, "n1"))), Ok(()));
    }
    assert_eq!(gate(&healthy(1, 0), &removal("n1"), None), Ok(()), "the engine refuses this itself");
}

#[test]
fn probe_waits_for_a_suspect_but_not_for_a_server_that_is_stalled_or_down() {
    let clusters = [healthy(3, 0).silent("n3", 300), healthy(3, 0).stalled("n3"), healthy(3, 0).hung("n3")];
    assert_eq!(clusters.map(|it| probed(&it, "n1 n2").is_complete(&run(&it).state)), [false, true, true]);
}

#[test]
fn probe_ends_once_its_question_is_answered() {
    // `persisted` is `None` on an engine that writes no no-op.
    let ends_after_ms = |cluster: Situation, purpose: &Purpose, persisted: Option<&str>| {
        let (inputs, state) = (&cluster.inputs, run(&cluster).state);
        let mut probing =
            Probing::begin(NOW, &inputs.view, inputs.config.as_ref().unwrap(), purpose.clone()).unwrap();
        probing.probe = persisted.map_or_else(|| without_noop(&cluster), |it| probed(&cluster, it));
        let is_over = |millis: &u64| probing.is_over(&state, &inputs.overrides, NOW + ms(*millis));
        [0, 1_000, 1_001, 3_499, 3_500].into_iter().find(is_over).expect("the probe ends")
    };
    let (at_once, when_slow, when_stalled) = (0, 1_001, 3_500);

    let stop = Purpose::Stop(id("n4"));
    assert_eq!(ends_after_ms(healthy(4, 1), &stop, Some("n1 n2 n3 n4")), at_once);
    assert_eq!(ends_after_ms(healthy(4, 1), &stop, Some("n1 n2 n3")), when_slow);
    assert_eq!(ends_after_ms(healthy(4, 1), &stop, Some("n1 n2")), when_stalled);
    let lagging = || healthy(3, 1).stats("n3", |it| it.last_index = LogIndex(999));
    assert_eq!(ends_after_ms(lagging(), &stop, None), when_slow);
    assert_eq!(ends_after_ms(lagging().config(|it| *it = Config::reference()), &stop, None), at_once);

    let removal = Purpose::Step(remove_n4());
    assert_eq!(ends_after_ms(healthy(3, 1), &removal, Some("n1")), when_stalled);
    assert_eq!(ends_after_ms(healthy(3, 1), &removal, Some("n4")), at_once);
    assert_eq!(ends_after_ms(healthy(3, 1), &removal, None), at_once);
    assert_eq!(ends_after_ms(healthy(3, 1).failed("n4"), &removal, Some("n1")), at_once);
}
