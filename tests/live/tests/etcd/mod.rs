//! `autopilot watch etcd` beside real members of etcd. What became of the members is asked of etcd itself.

mod access;
mod adapter;
mod conformance;
mod health;
mod members;
mod operator;
mod proxy;
mod watcher;

use base64::prelude::*;
use live_tests::http::get;
use members::{Etcd, url};
use serde_json::{Value, json};
use watcher::{Watcher, once};

#[test]
#[ignore = "slow: runs etcd"]
fn a_learner_is_promoted_with_act_and_without_it_nothing_is_written() {
    let mut etcd = Etcd::of_three();
    let state: Value = serde_json::from_str(&once(&etcd, "--format json", 0, "Healthy")).unwrap();
    assert_eq!((&state["FailureTolerance"], &state["Duty"]["Code"]), (&json!(1), &json!("watching")));
    let mut watching = Watcher::start(&etcd, "--format json");
    etcd.join();
    once(&etcd, "", 0, "would promote n3");
    watching.says("reconciliation-disabled");
    watching.goes_on();
    assert_eq!(etcd.listed_by(0), "n0 n1 n2 (n3)");
    assert_eq!(etcd.status(0)["header"]["revision"], "1");

    let ledger = BASE64_STANDARD.encode("/autopilot/ledger");
    etcd.insist(0, "kv/put", &json!({ "key": ledger, "value": BASE64_STANDARD.encode("nonsense") }));
    let metrics = url();
    let mut acting = Watcher::start(&etcd, &format!("--act --metrics-addr {}", &metrics["http://".len()..]));
    acting.says("delete the key /autopilot/ledger");
    etcd.insist(0, "kv/deleterange", &json!({ "key": ledger }));
    acting.says("n3 promoted");
    etcd.wait_for("n0 n1 n2 n3");
    let figures = get(&format!("{metrics}/metrics")).unwrap().body;
    for figure in
        ["consul_autopilot_healthy ", "autopilot_watch_acting ", "autopilot_events{kind=\"promoted\""]
    {
        assert!(figures.contains(figure), "{figure}: {figures}");
    }
    live_tests::wait("an idle watcher creates no revision", || {
        let before = etcd.status(0)["header"]["revision"].clone();
        watching.goes_on();
        (etcd.status(0)["header"]["revision"] == before).then_some(()).ok_or_else(String::new)
    });
}

#[test]
#[ignore = "slow: runs etcd"]
fn leadership_is_handed_on_and_a_standby_replaces_the_leader_when_it_dies() {
    let mut etcd = Etcd::of_three();
    etcd.join();
    let heir = usize::from(etcd.leads(0));
    let mut watcher =
        Watcher::start(&etcd, &format!("--act --voters 3 --dead-after 5s --prefer-leader n{heir}"));
    live_tests::wait("the preferred member leads", || etcd.leads(heir).then_some(()).ok_or_else(String::new));
    watcher.says("n3 does not vote");
    assert_eq!(etcd.listed_by(0), "n0 n1 n2 (n3)");
    etcd.kill(heir);
    watcher.says("n3 promoted");
    watcher.says(" removed: ");
    etcd.wait_for(&format!("n{} n2 n3", 1 - heir));
}

#[test]
#[ignore = "slow: runs etcd"]
fn a_voter_that_hangs_stays_unless_the_cluster_may_shrink() {
    let etcd = Etcd::of_three();
    let mut watcher = Watcher::start(&etcd, "--act --dead-after 1s --format json");
    watcher.says("acting");
    etcd.members[2].process.as_ref().unwrap().signal("-STOP");
    watcher.says("no-standby");
    watcher.goes_on();
    assert_eq!(etcd.listed_by(0), "n0 n1 n2");
    once(&etcd, "", 2, "n2 is not removed");
    watcher.process.signal("-TERM");
    assert!(watcher.process.0.wait().unwrap().success());
    let _shrinking = Watcher::start(&etcd, "--act --dead-after 1s --autopilot-min-quorum 2");
    etcd.wait_for("n0 n1");
}

#[test]
#[ignore = "slow: runs etcd"]
fn without_a_quorum_nothing_is_done_and_it_says_so() {
    let mut etcd = Etcd::of_three();
    let mut watcher = Watcher::start(&etcd, "--act --dead-after 5s --autopilot-min-quorum 1 --format json");
    watcher.says("acting");
    (1..3).for_each(|member| etcd.kill(member));
    watcher.says("no-quorum");
    watcher.goes_on();
    once(&etcd, "", 2, "changes are suspended: no ");
    etcd.kill(0);
    watcher.says("unreachable");
    once(&etcd, "", 1, "connection refused");
    (0..3).for_each(|member| etcd.start(member, 3, "new"));
    watcher.says("\"Severity\":\"healthy\"");
    assert_eq!(etcd.listed_by(0), "n0 n1 n2");
    assert!(!watcher.output().contains("\"Kind\":\"failed\""), "nothing was even tried");
}

#[test]
#[ignore = "slow: runs etcd"]
fn a_learner_that_never_starts_is_removed_and_a_voter_that_only_the_leader_hears_is_not() {
    let mut etcd = Etcd::new();
    etcd.members[2].flags = vec![format!("--advertise-client-urls={}", url())];
    // So that it never leads.
    etcd.members[2]
        .flags
        .extend(["--election-timeout=50000", "--initial-election-tick-advance=false"].map(String::from));
    let etcd = etcd.found(3);
    etcd.add();
    once(&etcd, "", 2, "it has not started yet");
    let mut watcher = Watcher::start(&etcd, "--act --dead-after 1s --autopilot-min-quorum 2 --format json");
    watcher.says("\"Kind\":\"removed\"");
    watcher.goes_on();
    watcher.says("out-of-reach");
    assert_eq!(etcd.listed_by(0), "n0 n1 n2");
}

#[test]
#[ignore = "slow: runs etcd"]
fn of_two_watchers_one_acts_and_a_paused_one_wakes_up_without_harm() {
    let mut etcd = Etcd::of_three();
    let mut first = Watcher::start(&etcd, "--act --format json");
    first.says("acting");
    // This one keeps a learner that the first one would promote.
    let mut second = Watcher::start(&etcd, "--act --voters 3");
    second.says(&format!("waiting: process {} ", first.process.0.id()));
    first.process.signal("-STOP");
    etcd.join();
    second.says("acting:");
    first.process.signal("-CONT");
    first.says(&format!("process {} ", second.process.0.id()));
    first.goes_on();
    assert_eq!(etcd.listed_by(0), "n0 n1 n2 (n3)");
    drop(second);
    etcd.wait_for("n0 n1 n2 n3");
}
