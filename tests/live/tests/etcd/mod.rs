//! Tests `autopilot watch etcd`. Membership is verified by querying etcd itself.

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
use watcher::{Watcher, run_once};

#[test]
#[ignore = "needs etcd"]
fn learner_is_promoted_only_with_act() {
    let mut etcd = Etcd::with_three_voters();
    let state: Value = serde_json::from_str(&run_once(&etcd, "--format json", 0, "Healthy")).unwrap();
    assert_eq!((&state["FailureTolerance"], &state["Duty"]["Code"]), (&json!(1), &json!("watching")));
    let mut read_only = Watcher::start(&etcd, "--format json");
    etcd.join_learner();
    run_once(&etcd, "", 0, "would promote n3");
    read_only.wait_for_output("reconciliation-disabled");
    read_only.wait_for_polls();
    assert_eq!(etcd.member_list(0), "n0 n1 n2 (n3)");
    assert_eq!(etcd.status(0)["header"]["revision"], "1");

    // The watcher must report a corrupt ledger.
    let ledger = BASE64_STANDARD.encode("/autopilot/ledger");
    etcd.call_until_ok(0, "kv/put", &json!({ "key": ledger, "value": BASE64_STANDARD.encode("nonsense") }));
    let metrics = url();
    let mut acting = Watcher::start(&etcd, &format!("--act --metrics-addr {}", &metrics["http://".len()..]));
    acting.wait_for_output("delete the key /autopilot/ledger");
    etcd.call_until_ok(0, "kv/deleterange", &json!({ "key": ledger }));
    acting.wait_for_output("n3 promoted");
    etcd.wait_for_members("n0 n1 n2 n3");
    let exported = get(&format!("{metrics}/metrics")).unwrap().body;
    for metric in
        ["consul_autopilot_healthy ", "autopilot_watch_acting ", "autopilot_events{kind=\"promoted\""]
    {
        assert!(exported.contains(metric), "{metric}: {exported}");
    }
    live_tests::wait_for("an idle watcher to create no revision", || {
        let before = etcd.status(0)["header"]["revision"].clone();
        read_only.wait_for_polls();
        (etcd.status(0)["header"]["revision"] == before).then_some(()).ok_or_else(String::new)
    });
}

#[test]
#[ignore = "needs etcd"]
fn standby_replaces_dead_preferred_leader() {
    let mut etcd = Etcd::with_three_voters();
    etcd.join_learner();
    let preferred = usize::from(etcd.is_leader(0));
    let mut watcher =
        Watcher::start(&etcd, &format!("--act --voters 3 --dead-after 5s --prefer-leader n{preferred}"));
    live_tests::wait_for("the preferred member to lead", || {
        etcd.is_leader(preferred).then_some(()).ok_or_else(String::new)
    });
    watcher.wait_for_output("n3 does not vote");
    assert_eq!(etcd.member_list(0), "n0 n1 n2 (n3)");
    etcd.kill(preferred);
    watcher.wait_for_output("n3 promoted");
    watcher.wait_for_output(" removed: ");
    etcd.wait_for_members(&format!("n{} n2 n3", 1 - preferred));
}

#[test]
#[ignore = "needs etcd"]
fn hung_voter_is_removed_only_with_lower_min_quorum() {
    let etcd = Etcd::with_three_voters();
    let mut watcher = Watcher::start(&etcd, "--act --dead-after 1s --format json");
    watcher.wait_for_output("acting");
    etcd.members[2].process.as_ref().unwrap().signal("STOP");
    // No learner is available to replace the dead voter.
    watcher.wait_for_output("no-standby");
    watcher.wait_for_polls();
    assert_eq!(etcd.member_list(0), "n0 n1 n2");
    run_once(&etcd, "", 2, "n2 is not removed");
    watcher.process.signal("TERM");
    assert!(watcher.process.0.wait().unwrap().success());
    let _shrinking = Watcher::start(&etcd, "--act --dead-after 1s --autopilot-min-quorum 2");
    etcd.wait_for_members("n0 n1");
}

#[test]
#[ignore = "needs etcd"]
fn lost_quorum_suspends_changes_and_is_reported() {
    let mut etcd = Etcd::with_three_voters();
    let mut watcher = Watcher::start(&etcd, "--act --dead-after 5s --autopilot-min-quorum 1 --format json");
    watcher.wait_for_output("acting");
    (1..3).for_each(|member| etcd.kill(member));
    watcher.wait_for_output("no-quorum");
    watcher.wait_for_polls();
    run_once(&etcd, "", 2, "changes are suspended: no ");
    etcd.kill(0);
    watcher.wait_for_output("unreachable");
    run_once(&etcd, "", 1, "connection refused");
    (0..3).for_each(|member| etcd.start(member, 3, "new"));
    watcher.wait_for_output("\"Severity\":\"healthy\"");
    assert_eq!(etcd.member_list(0), "n0 n1 n2");
    assert!(!watcher.output().contains("\"Kind\":\"failed\""), "no change may be attempted");
}

#[test]
#[ignore = "needs etcd"]
fn unstarted_learner_is_removed_but_unreachable_voter_stays() {
    let mut etcd = Etcd::new();
    etcd.members[2].flags = vec![format!("--advertise-client-urls={}", url())];
    // So that it never leads.
    etcd.members[2]
        .flags
        .extend(["--election-timeout=50000", "--initial-election-tick-advance=false"].map(String::from));
    let etcd = etcd.bootstrap(3);
    etcd.add_learner();
    run_once(&etcd, "", 2, "it has not started yet");
    let mut watcher = Watcher::start(&etcd, "--act --dead-after 1s --autopilot-min-quorum 2 --format json");
    watcher.wait_for_output("\"Kind\":\"removed\"");
    watcher.wait_for_polls();
    watcher.wait_for_output("out-of-reach");
    assert_eq!(etcd.member_list(0), "n0 n1 n2");
}

#[test]
#[ignore = "needs etcd"]
fn only_one_watcher_acts_even_after_a_pause() {
    let mut etcd = Etcd::with_three_voters();
    let mut first = Watcher::start(&etcd, "--act --format json");
    first.wait_for_output("acting");
    // This one keeps a learner that the first one would promote.
    let mut second = Watcher::start(&etcd, "--act --voters 3");
    second.wait_for_output(&format!("waiting: process {} ", first.process.0.id()));
    first.process.signal("STOP");
    etcd.join_learner();
    second.wait_for_output("acting:");
    first.process.signal("CONT");
    first.wait_for_output(&format!("process {} ", second.process.0.id()));
    first.wait_for_polls();
    assert_eq!(etcd.member_list(0), "n0 n1 n2 (n3)");
    drop(second);
    etcd.wait_for_members("n0 n1 n2 n3");
}
