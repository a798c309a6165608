//! Runs the example binaries that `cargo test` built, and checks their output. Each test is named after its example.

use std::process::Command;

fn run(example: &str) -> String {
    let mut path = std::env::current_exe().expect("the path of the test binary");
    path.pop();
    path.set_file_name("examples");
    path.push(example);
    let output = Command::new(&path)
        .output()
        .unwrap_or_else(|error| panic!("{}: {error}; `cargo test` without --test builds it", path.display()));
    assert!(output.status.success(), "{example}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn follow_leadership_removes_the_dead_leader() {
    let output = run("follow_leadership");
    assert!(output.contains("FailedVoter"), "{output}");
    let (_, program) = include_str!("../examples/follow_leadership.rs").split_once("\n\n").expect("a header");
    assert!(include_str!("../../README.md").contains(program), "the README shows this program");
}

#[test]
fn consul_pattern_promotes_once_it_leads() {
    assert_eq!(run("consul_pattern"), "voters: [n1, n2]\n");
}

#[test]
fn custom_promoter_prints_decisions_with_reasons() {
    let output = run("custom_promoter");
    assert!(output.contains("one voter per rack"), "{output}");
}

#[test]
fn query_health_names_failed_check() {
    let output = run("query_health");
    assert!(output.contains("unhealthy, last-contact"), "{output}");
}

#[test]
fn dead_server_removal_lists_removed_and_kept() {
    let output = run("dead_server_removal");
    assert!(output.contains("removed n4") && output.contains("kept n3"), "{output}");
}

#[test]
fn plan_and_apply_rejects_stale_plan() {
    let output = run("plan_and_apply");
    assert!(output.contains("Removal pending"), "{output}");
    assert!(output.contains("1. remove failed voter n3, now"), "{output}");
    assert!(output.contains("failure tolerance: 0 before, 0 during, 0 after"), "{output}");
    assert!(output.contains("performed 1 of 1 steps"), "{output}");
    assert!(output.contains("again: the proposal was made for configuration index"), "{output}");
}

#[test]
fn replay_shows_decisions_under_other_config() {
    let output = run("replay");
    assert!(output.contains("recorded: remove failed voter n3"), "{output}");
    assert!(output.contains("with min_quorum 3: remove n3: refused (min-quorum:"), "{output}");
}

#[test]
fn drain_shows_stop_approval_and_audit_log() {
    let output = run("drain");
    assert!(output.contains("safe before the drain completes: false"), "{output}");
    assert!(output.contains("voters: [n1, n2, n4]"), "{output}");
    assert!(output.contains("safe now: true, then 1 may fail"), "{output}");
    assert!(output.contains("n3: draining by alice: drained by alice (replace a disk)"), "{output}");
    assert!(output.contains("n4: swapped by autopilot: takes over from n3"), "{output}");
}

#[test]
fn ledger_preserves_stabilization_time_across_election() {
    let output = run("ledger");
    assert!(
        output.contains("with a ledger: promotion of n2 is blocked by: waiting for the next"),
        "{output}"
    );
    assert!(output.contains("without a ledger: promotion of n2 is blocked by: probation"), "{output}");
}

#[test]
fn replace_shows_atomic_and_sequential_plans() {
    let output = run("replace");
    assert!(output.contains("without a standby: remove n3: refused (floor:"), "{output}");
    let (atomic, sequential) = output.split_once("Sequential plan:").expect("both plans are printed");
    assert!(atomic.contains("1. replace failed voter n3 with standby n4, now"), "{output}");
    assert!(
        sequential.contains("1. promote server n4") && sequential.contains("2. remove failed voter n3"),
        "{output}"
    );
}

#[test]
fn domains_shows_server_and_zone_tolerance() {
    let output = run("domains");
    assert!(output.contains("servers that may fail: 1"), "{output}");
    assert!(output.contains("zones that may fail: 0 at worst, 1 at best"), "{output}");
    assert!(output.contains("without zone a the cluster loses its quorum"), "{output}");
}

#[test]
fn steady_health_shows_hysteresis_flapping_and_suspension() {
    let output = run("steady_health");
    let lines: Vec<_> = output.lines().collect();
    assert_eq!(lines[0], "last contact 10 ms ago: healthy true, no failed checks");
    assert!(lines[1].starts_with("last contact 300 ms ago: healthy true, "), "{output}");
    assert!(lines[2].starts_with("last contact 300 ms ago: healthy false, "), "{output}");
    assert!(lines[3].starts_with("last contact 10 ms ago: healthy false, "), "{output}");
    assert_eq!(lines[4], "last contact 10 ms ago: healthy true, no failed checks");
    assert!(lines[6].ends_with("[probation]") && lines[7].ends_with("[flapping]"), "{output}");
    assert!(lines[8].contains("remove n5: chosen"), "{output}");
    assert!(lines[9].contains("remove n5: deferred (suspended: "), "{output}");
}

#[test]
fn weighted_voters_follow_new_settings() {
    let output = run("weighted_voters");
    assert!(output.contains("demote server n1: the three heaviest servers vote"), "{output}");
}

#[test]
fn cool_off_outlasts_a_failover() {
    let output = run("cool_off");
    assert!(output.contains("after ten minutes: promote server n3"), "{output}");
}
