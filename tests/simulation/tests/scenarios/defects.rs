//! Checks that scenarios detect the bugs that they describe: each is rerun with its planted defects and must fail.
//!
//! To run one manually: `PLANT=commits-old-terms cargo sim planted test --profile sim -p simulation --test scenarios r01`. Add
//! `SILENT=1` to disable the simulator's invariant checkers. Defects in Raft, autopilot and the voter selection
//! policies exist only in the copy of the tree that `sim planted` builds; an ordinary build tests the others.

use std::collections::BTreeMap;
use std::process::Command;

use simulation::defects::{self, Detection};
use simulation::mutant::Mutant;
use simulation::switch::PLANTED;
use simulation::world::World;

use crate::{END_OF_SETUP_MARKER, baseline};

/// Each scenario and the defects that it detects.
pub(crate) const SCENARIO_DEFECTS: &[(&str, &[&str])] = &[
    ("autopilot::a01_successive_failures_leave_min_quorum_voters", &["min-quorum-ignored"]),
    ("autopilot::a03_slow_rolling_reboot_restores_all_voters", &["no-grace-period"]),
    (
        "autopilot::a04_new_leader_waits_full_stabilization_time",
        &["stabilization-skipped-after-election", "no-stabilization-time"],
    ),
    ("autopilot::a05_missing_application_data_changes_nothing", &["unknown-is-alive", "unknown-is-dead"]),
    ("autopilot::a06_replacements_faster_than_removals_converge", &["tolerance-counts-dead-voters"]),
    ("autopilot::a08_wrong_application_status_removes_no_live_server", &["responding-server-removed"]),
    ("autopilot::a09_unaware_removed_server_rejoins_without_disruption", &["live-leader-deposed"]),
    ("autopilot::a11_dead_voters_are_reported_when_cleanup_is_off", &["cleans-up-while-disabled"]),
    (
        "autopilot::a12_decision_on_stale_configuration_is_refused",
        &["configuration-index-ignored", "expected-configuration-ignored"],
    ),
    ("autopilot::a13_failing_step_backs_off_and_blocks_no_other", &["cool-down-forgotten"]),
    (
        "autopilot::a14_only_leader_configuration_defines_membership",
        &["responding-server-removed", "unknown-server-counts-as-left"],
    ),
    ("autopilot::a15_isolated_leader_removes_no_server", &["last-contact-ignored", "no-check-quorum"]),
    ("autopilot::a16_no_step_is_planned_during_joint_change", &["acts-during-pending-change"]),
    ("autopilot::edge_cases::pause_or_clock_jump_restarts_stabilization_time", &["process-pause-ignored"]),
    ("autopilot::dead_voter_removals_respect_cool_down", &["removal-cool-down-ignored"]),
    ("autopilot::edge_cases::leader_is_never_demoted", &["leader-demoted"]),
    ("bounds::r20_uncommitted_bytes_are_bounded_across_terms", &["limit-forgotten-at-a-term-change"]),
    ("completions::r04_r10_d08_follower_acknowledges_only_durable_entries", &["old-completion-counts"]),
    (
        "elections::e02_candidate_persists_own_vote_before_requesting_votes",
        &["requests-votes-before-durable", "term-forgotten", "vote-forgotten"],
    ),
    (
        "elections::e03_d16_voter_votes_once_per_term_across_crashes",
        &["term-forgotten", "vote-forgotten", "votes-before-durable"],
    ),
    ("elections::e13_removed_server_does_not_disrupt_leader", &["live-leader-deposed"]),
    ("elections::e18_timeout_now_elects_no_ineligible_server", &["nonvoter-campaigns"]),
    ("elections::e19_rejoining_server_does_not_depose_healthy_leader", &["live-leader-deposed"]),
    (
        "elections::l10_isolated_leader_serves_no_read",
        &["no-check-quorum", "reads-unconfirmed", "unconfirmed-reads"],
    ),
    (
        "clusters::m16_leader_crashing_during_id_assignment_adopts_successor_id",
        &["cluster-id-assigned-too-early"],
    ),
    ("clusters::m16_server_added_to_another_cluster_keeps_its_own", &["cluster-id-ignored"]),
    ("clusters::m16_membership_changes_during_id_assignment", &["cluster-id-never-assigned"]),
    ("follower_reads::l13_reads_across_servers_are_monotonic", &["early-reads"]),
    ("identity::d12_wiped_voter_does_not_elect_lagging_server", &["disk-identity-ignored"]),
    ("identity::d12_rolled_back_disk_is_detected_and_readmitted", &["data-loss-undetected"]),
    (
        "restores::d15_uncommitted_restore_yields_to_leader_without_it",
        &["abandoned-restore-never-rolled-back"],
    ),
    ("restores::d15_restore_after_leadership_loss_leaves_no_trace", &["unused-backup-kept"]),
    ("restores::d15_abandoned_restore_keeps_vote_from_stale_candidate", &["votes-while-abandoning-restore"]),
    (
        "identity::d15_server_with_abandoned_restore_neither_acknowledges_nor_serves",
        &["read-from-abandoned-restore"],
    ),
    ("identity::m07_replaying_server_ignores_former_incarnation_suffrage", &["uses-suffrage-of-former-disk"]),
    ("identity::m07_vote_requires_matching_incarnation", &["wiped-server-votes"]),
    ("joint::quorum_of_one_side_commits_nothing", &["joint-commits-by-old-only"]),
    ("joint::m03_other_changes_are_refused_while_joint", &["outgoing-forgotten"]),
    ("joint::m15_shrinking_to_lagging_voter_loses_nothing", &["joint-commits-by-old-only"]),
    ("leases::l01_nothing_is_appended_during_transfer", &["transfers-too-early"]),
    ("leases::l03_l04_lease_ends_when_transfer_begins", &["lease-outlives-transfer"]),
    ("leases::l05_late_response_does_not_extend_lease", &["promise-counted-from-response"]),
    ("leases::l06_lease_tolerates_configured_clock_drift", &["lease-too-long"]),
    ("leases::l07_lease_expires_during_pause", &["lease-end-ignored"]),
    ("leases::l08_new_leader_has_no_lease_before_first_commit", &["lease-before-first-commit"]),
    ("leases::l08_read_on_new_leader_waits_for_first_commit", &["reads-before-first-commit"]),
    ("leases::l09_responses_to_earlier_round_confirm_no_later_read", &["read-joins-old-round"]),
    (
        "leases::l11_lease_from_earlier_term_is_void",
        &["live-leader-deposed", "promise-counted-from-response"],
    ),
    ("leases::m14_pending_read_uses_shrunk_quorum", &["read-quorum-off-by-one"]),
    ("membership::d10_restart_uses_latest_configuration_even_if_uncommitted", &["configuration-forgotten"]),
    ("membership::m01_two_leaders_cannot_form_disjoint_majorities", &["change-before-first-commit"]),
    (
        "membership::m08_leader_crashing_during_own_removal_is_reelected",
        &["uncommitted-removal-blocks-campaign"],
    ),
    ("membership::m11_nonvoters_never_count_towards_quorum", &["nonvoters-commit"]),
    ("membership::m13_m18_change_by_isolated_leader_is_undone", &["change-forgotten", "conflict-kept"]),
    ("membership::m18_truncation_restores_previous_configuration", &["configuration-survives-truncation"]),
    (
        "overrides::demoted_server_is_promoted_again_unless_cordoned",
        &["cordon-ignored", "overrides-lost-on-failover"],
    ),
    ("overrides::change_rate_limit_survives_failover", &["limits-reset-on-failover"]),
    ("overrides::flapping_server_needs_longer_stabilization_time", &["flaps-ignored"]),
    ("overrides::incomplete_application_view_causes_no_removal", &["incomplete-server-list-trusted"]),
    ("overrides::one_lying_or_partitioned_witness_causes_no_removal", &["alive-reports-ignored"]),
    ("overrides::removed_server_stays_out_until_restarted_or_readmitted", &["tombstones-lost"]),
    ("partial::e14_stale_hub_is_never_elected", &["vote-ignores-log"]),
    ("policies::in_place_upgrade_demotes_no_voter", &["in-place-upgrade-demotes-voters"]),
    ("policies::lost_zone_is_compensated_until_it_returns", &["lost-zone-forgotten"]),
    ("overrides::stop_approval_survives_failover", &["stop-without-quorum"]),
    ("readiness::l12_deposed_leader_decisions_change_no_member", &["acts-without-quorum"]),
    ("replication::d14_single_server_reapplies_log_after_restart", &["apply-skips", "tail-forgotten"]),
    ("replication::r01_old_term_entry_is_not_committed_by_counting", &["commits-old-terms"]),
    (
        "replication::r07_two_of_five_neither_commit_nor_confirm_reads",
        &["commit-quorum-off-by-one", "read-quorum-off-by-one"],
    ),
    ("replication::r13_append_ending_before_conflict_commits_no_conflicting_entry", &["commits-unmatched"]),
    ("replication::r15_idle_cluster_catches_up_lagging_follower", &["commit-index-sent-once"]),
    ("resizing::m05_cluster_grows_to_eight_and_shrinks_by_removing_leaders", &["change-completes-early"]),
    ("restarts::d13_restart_at_any_event_applies_each_entry_once", &["apply-repeats"]),
    (
        "rounds::a02_removal_limit_matches_formula_for_small_clusters",
        &[
            "acts-without-quorum",
            "min-quorum-ignored",
            "quorum-from-healthy-voters-only",
            "unknown-voter-removal-unchecked",
        ],
    ),
    ("snapshots::m09_silent_member_is_removable_during_snapshot", &["replicates-to-removed-server"]),
    ("snapshots::p01_snapshot_replaces_divergent_log", &["snapshot-stale"]),
    (
        "snapshots::p01_snapshot_ending_inside_divergent_log_replaces_it",
        &["conflicting-log-survives-snapshot"],
    ),
    ("snapshots::p02_d09_restart_completes_interrupted_log_reset", &["reset-not-written"]),
    ("snapshots::p03_snapshot_overtakes_slow_state_machine", &["apply-repeats"]),
    ("snapshots::p04_p05_snapshot_discards_uncommitted_configuration", &["configuration-survives-snapshot"]),
    ("snapshots::p05_snapshot_records_configuration_at_its_last_entry", &["snapshot-configuration-ahead"]),
    ("snapshots::p07_slow_snapshot_restore_causes_no_resend", &["snapshot-sent-again"]),
    (
        "snapshots::p08_p09_compacted_leader_sends_new_member_one_snapshot",
        &["snapshot-never-sent", "snapshot-sent-again"],
    ),
    ("snapshots::p11_log_is_retained_during_slow_snapshot_transfer", &["snapshot-never-sent"]),
    ("snapshots::p16_candidate_accepts_snapshot_from_leader", &["snapshot-never-sent"]),
    ("streams::d01_d04_leader_with_failed_disk_is_replaced", &["storage-failure-ignored"]),
    ("streams::d03_d04_server_with_stalled_disk_does_not_campaign", &["disk-stall-ignored"]),
    ("streams::m10_nonvoters_replicate_through_demotion_and_address_change", &["new-member-forgotten"]),
    ("streams::r05_match_index_advances_only_after_sync", &["acks-before-durable"]),
    ("streams::r11_lost_window_is_resent_without_new_command", &["replication-never-resumed"]),
    ("streams::r12_follower_catches_up_after_disk_stall", &["replication-never-resumed"]),
    ("streams::r14_conflict_search_takes_one_round_per_term", &["conflict-kept"]),
    ("streams::r16_acknowledged_writes_survive_repeated_failovers", &["vote-ignores-log"]),
    (
        "streams::r17_entries_after_promotion_need_larger_quorum",
        &["commit-quorum-off-by-one", "nonvoters-commit"],
    ),
    ("streams::r18_pending_acknowledgement_is_dropped_on_term_change", &["stale-term-responses-sent"]),
    ("streams::r19_deposed_leader_completes_each_pending_request_once", &["change-forgotten"]),
    ("votes::e01_vote_is_kept_after_leader_contact", &["votes-twice"]),
    ("votes::e04_requests_from_older_term_are_rejected", &["stale-leader-accepted"]),
    (
        "votes::e05_only_current_term_votes_from_voters_count",
        &["election-quorum-off-by-one", "old-votes-count"],
    ),
    ("votes::e06_pre_vote_does_not_count_as_vote", &["pre-votes-count-as-votes"]),
    ("votes::e06_pre_vote_does_not_count_in_next_round", &["old-votes-count"]),
    ("votes::e07_mixed_pre_vote_cluster_elects_leader", &["live-leader-deposed"]),
    (
        "votes::e09_remembered_leader_does_not_block_pre_vote",
        &["leader-stickiness-never-expires", "no-check-quorum"],
    ),
    ("votes::e11_e12_voter_unknown_to_peers_can_be_elected", &["only-known-voters-granted"]),
    ("votes::e16_nonvoter_never_campaigns", &["nonvoter-campaigns"]),
    ("votes::e17_single_voter_elects_itself_and_commits_after_sync", &["last-index-persisted-as-commit"]),
    ("conditions::leader_whose_entries_do_not_arrive_steps_down", &["commit-stall-ignored"]),
    ("conditions::voter_whose_apply_hangs_is_replaced", &["readiness-ignored"]),
    ("conditions::leader_without_gossip_replaces_a_dead_voter", &["failure-detector-outranks-progress"]),
    ("conditions::broken_link_between_followers_lowers_the_tolerance", &["broken-links-ignored"]),
    ("durability::disk_hang_just_before_promotion_prevents_it", &["write-probe-always-succeeds"]),
    ("durability::voter_with_hung_disk_reduces_failure_tolerance", &["stalled-follower-stays-healthy"]),
    ("durability::safe_to_stop_detects_hung_disk_when_idle", &["write-probe-always-succeeds"]),
];

/// Defects that the policies' own scenarios detect, in `promoter-plugins/tests/scenarios`.
const POLICY_DEFECTS: [&str; 10] = [
    "avoided-leaders-ignored",
    "failed-voter-not-replaced",
    "leader-never-upgraded",
    "majority-in-one-domain",
    "old-version-keeps-leadership",
    "only-three-zones-vote",
    "preferred-leaders-ignored",
    "upgrade-with-too-few-servers",
    "upgrade-with-too-few-zones",
    "votes-never-moved",
];

/// The modules whose scenarios run with autopilot.
const AUTOPILOT_MODULES: [&str; 6] =
    ["autopilot::", "conditions::", "durability::", "overrides::", "policies::", "readiness::"];

/// Whether a scenario fails with a defect, in a separate process. With `silent`, the checkers are disabled and one of
/// the scenario's own assertions must fail: after its setup and before the convergence check.
fn fails_with(defect: &str, scenario: &str, silent: bool) -> bool {
    let test_binary = std::env::current_exe().expect("the path of this test");
    let mut command = Command::new(test_binary);
    command
        .args(["--include-ignored", "--exact", scenario])
        .env("PLANT", defect)
        .env("RUST_BACKTRACE", "0")
        .env_remove("SILENT");
    if silent {
        command.env("SILENT", "1");
    }
    let output = command.output().expect("the test binary runs");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(stdout.contains("running 1 test\n"), "there is no scenario {scenario}");
    let failed_after_setup = stdout
        .rfind(END_OF_SETUP_MARKER)
        .is_some_and(|setup_end| Some(setup_end) > stdout.rfind(World::CONVERGENCE_MARKER));
    stdout.contains(&format!("test {scenario} ... FAILED")) && (failed_after_setup || !silent)
}

/// The checkers detect some defects even in a baseline scenario, which has no faults, so such a defect would fail any
/// scenario. It is therefore run with the checkers disabled, and must fail one of the scenario's own assertions.
#[test]
fn every_defect_fails_its_scenarios() {
    let mut missed = Vec::new();
    let mut baselines = BTreeMap::new();
    for (scenario, defects) in SCENARIO_DEFECTS {
        for defect in *defects {
            let mutant = Mutant::from_name(defect).unwrap_or_else(|| panic!("there is no defect {defect}"));
            if !mutant.is_available() {
                continue;
            }
            let with_autopilot = AUTOPILOT_MODULES.iter().any(|module| scenario.starts_with(module));
            let failing_baseline = baselines
                .entry((*defect, with_autopilot))
                .or_insert_with(|| baseline::first_failing(mutant, with_autopilot));
            if !fails_with(defect, scenario, failing_baseline.is_some()) {
                missed.push(format!(
                    "{scenario} does not detect {defect} (failing baseline: {failing_baseline:?})"
                ));
            }
        }
    }
    assert!(!baselines.is_empty(), "this build has none of the defects");
    assert!(missed.is_empty(), "{}", missed.join("\n"));
}

/// Runs the policies' scenarios with the defect of this number (zero for none), and returns their output.
fn run_policy_scenarios(defect: usize) -> String {
    let mut command = Command::new(std::env::var("CARGO").expect("cargo runs the tests"));
    command.args(["test", "--profile=sim", "-p", "simulation", "--test", "rounds", "policies::"]);
    let output = command.env("DEFECT", defect.to_string()).env("RUST_BACKTRACE", "0").output();
    String::from_utf8_lossy(&output.expect("cargo runs").stdout).into_owned()
}

#[test]
#[ignore = "needs the build with planted defects that `cargo sim planted` makes"]
fn every_defect_of_a_policy_fails_policy_scenarios() {
    assert!(std::hint::black_box(PLANTED), "run this test through `cargo sim planted test`");
    assert!(run_policy_scenarios(0).contains("test result: ok"), "the scenarios fail without a defect");
    let missed = POLICY_DEFECTS
        .iter()
        .filter(|name| !run_policy_scenarios(defects::number(name)).contains("test result: FAILED"));
    assert_eq!(missed.collect::<Vec<_>>(), Vec::<&&str>::new());
}

/// The randomized simulations are not required to detect these defects, so a scenario must.
#[test]
fn every_scenario_only_defect_is_listed() {
    let is_listed = |name: &str| {
        POLICY_DEFECTS.contains(&name) || SCENARIO_DEFECTS.iter().any(|(_, defects)| defects.contains(&name))
    };
    let scenario_only = |defect: &Mutant| defect.detection() == Detection::OnlyByScenarios;
    let unlisted: Vec<&str> =
        Mutant::all().filter(scenario_only).map(Mutant::name).filter(|name| !is_listed(name)).collect();
    assert!(unlisted.is_empty(), "no scenario is listed for {unlisted:?}");
}
