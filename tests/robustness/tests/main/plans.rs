//! Handwritten plans.

use std::path::Path;

use robustness::launcher::{Launcher, Programs};
use robustness::plan::Plan;
use robustness::report::Report;
use serde_json::{Value, json};

/// Runs a plan, and asserts that it has the expected violation, or none.
fn run(name: &str, cluster: &Value, steps: &[Value], expected: Option<&str>) -> Report {
    let plan: Plan = serde_json::from_value(json!({"cluster": cluster, "steps": steps})).unwrap();
    plan.validate().unwrap();
    let programs = Programs {
        search: env!("CARGO_BIN_EXE_robustness").into(),
        application: env!("CARGO_BIN_EXE_robustness-application").into(),
        library: env!("CARGO_BIN_EXE_robustness-library").into(),
        agent: live_tests::agent::binary().into(),
        previous: None,
        porcupine: Some(crate::porcupine::PROGRAM.clone()),
    };
    let output = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("robustness-{name}"));
    let _ = std::fs::remove_dir_all(&output);
    let launcher = Launcher::new(&programs, &output).unwrap();
    let report = launcher.run(name, &plan, expected);
    println!("{}The logs are in {}", launcher.timeline(name), output.display());
    let is_as_expected =
        expected.map_or(report.violations.is_empty(), |code| report.violation(code).is_some());
    assert!(is_as_expected, "expected {expected:?}, found {:?}", report.violations);
    report
}

const LEASES: &str = "--raft-lease-reads=true";

fn partition(links: &str) -> Value {
    json!({"network": ["drop-all", null, links]})
}

#[test]
#[ignore = "needs Go and what the search needs"]
fn every_read_mode_and_the_lock_are_linearizable_across_failovers() {
    let faults = [json!({"process": "kill"}), json!({"process": "pause"}), json!({"disk": "power-cut"})];
    let faults = faults.into_iter().chain(["both", "inbound", "outbound"].map(partition));
    let mut steps = Vec::from_iter(faults.map(|action| json!({"after_s": 5, "action": action, "for_s": 3})));
    steps.extend([json!({"action": "settle"}), json!({"action": "end"})]);
    let flags = json!({"n1": [LEASES], "n2": [LEASES], "n3": [LEASES]});
    let report = run("failovers", &json!({"voters": 3, "locks": true, "flags": flags}), &steps, None);
    for label in [
        "reads/lease",
        "reads/read-index",
        "reads/log",
        "locks/acquire-true",
        "locks/acquire-false",
        "checked/acknowledged-writes",
        "checked/porcupine-locks",
    ] {
        assert!(report.count(label) > 0, "{label} is missing from {:?}", report.counts);
    }
}

/// The election timeout of n1 outlasts the election of its successor, so its lease must not derive from that.
#[test]
#[ignore = "needs Go and what the search needs"]
fn leader_with_a_longer_timeout_serves_no_stale_read() {
    let flags = json!({"n1": [LEASES, "--raft-election-timeout=5s"], "n2": [LEASES], "n3": [LEASES]});
    let cluster = json!({"voters": 3, "flags": flags});
    let attempt = [
        json!({"action": {"operator": ["transfer-leader", "repeated"]}, "on": {"server": 1}}),
        json!({"after_s": 2, "action": partition("both"), "on": {"server": 1}, "for_s": 3}),
        // This step keeps the clients busy after the election.
        json!({"after_s": 2, "action": "settle"}),
    ];
    let steps = Vec::from_iter(attempt.into_iter().cycle().take(6));
    let report = run("lease", &cluster, &steps, None);
    assert!(report.count("reads/lease") > 0, "{:?}", report.counts);
}

#[test]
#[ignore = "needs Go and what the search needs"]
fn sqlite_survives_power_cuts_after_compactions_during_a_view() {
    let cut = |choice| json!({"action": {"disk": "power-cut"}, "on": "all", "choice": choice});
    let settle = || json!({"action": "settle"});
    let steps = [cut(0), settle(), cut(1), settle(), json!({"action": "end"})];
    run("sqlite", &json!({"program": "sqlite", "voters": 3}), &steps, None);
}

#[test]
#[ignore = "needs Go and what the search needs"]
fn original_that_clients_used_while_the_recovered_server_was_down_goes_on() {
    let stop = || json!({"process": "stop"});
    let steps = [
        json!({"action": stop(), "on": "followers", "for_s": 15}),
        json!({"after_s": 5, "action": {"operator": ["recover", "once"]}, "on": "other"}),
        json!({"after_s": 4, "action": stop(), "on": "same", "for_s": 20}),
    ];
    let report = run("undecided", &json!({"voters": 3}), &steps, None);
    assert!(report.count("checked/two-clusters") > 0, "{:?}", report.counts);
}

/// A generated plan accepts any refusal. Here the routine operations must also succeed.
fn run_routine(sync_ms: u32, round_trip_ms: u32) {
    let cluster = json!({
        "voters": 3, "nonvoters": 1, "policy": "target-voters", "sync_ms": sync_ms, "round_trip_ms": round_trip_ms,
    });
    let command = |name| json!({"operator": [name, "once"]});
    let steps = [
        json!({"action": {"process": "kill"}, "for_s": 10}),
        json!({"action": "settle"}),
        json!({"action": command("drain")}),
        json!({"action": "settle", "on": "same"}),
        json!({"action": command("uncordon"), "on": "same"}),
        json!({"action": "settle"}),
        json!({"action": command("rolling-restart")}),
        json!({"action": "settle"}),
        json!({"action": {"machine": "replace"}, "on": "follower", "for_s": 10}),
    ];
    let report = run(&format!("routine-{sync_ms}-{round_trip_ms}"), &cluster, &steps, None);
    assert_eq!((report.count("succeeded"), report.count("failed")), (3, 0), "{:?}", report.counts);
}

#[test]
#[ignore = "needs Go and what the search needs"]
fn operations_succeed_on_slowest_disks_and_links() {
    run_routine(600, 250);
}

#[test]
#[ignore = "takes 20 minutes, and needs Go and what the search needs"]
fn operations_succeed_at_all_other_latencies() {
    let all = [0, 150, 600].into_iter().flat_map(|sync| [0, 80, 250].map(|round_trip| (sync, round_trip)));
    all.filter(|latencies| *latencies != (600, 250))
        .for_each(|(sync, round_trip)| run_routine(sync, round_trip));
}
