//! A story counts only if it fails when what it retells happens again: each of these is told with the planted defects that
//! it is about, and must fail with each of them. One is told so by hand with
//! `PLANT=commits-old-terms cargo sim planted test -p simulation --test scenarios r01`, and without the checkers with `SILENT=1`
//! besides. Only the copy of the tree that `sim planted` makes has the defects of the cores; here the others are tried.

use std::collections::BTreeMap;
use std::process::Command;

use simulation::defects::{self, Detection};
use simulation::mutant::Mutant;
use simulation::switch::PLANTED;
use simulation::world::World;

use crate::{EVENTFUL, baseline};

/// Stories, and the defects that each of them finds.
pub(crate) const FOUND: &[(&str, &[&str])] = &[
    ("autopilot::a01_servers_that_die_one_after_the_other_leave_min_quorum_voters", &["min-quorum-ignored"]),
    ("autopilot::a03_a_slow_rolling_reboot_ends_with_everybody_voting", &["no-grace"]),
    (
        "autopilot::a04_a_new_leader_watches_a_joiner_for_the_whole_time",
        &["everybody-spared-at-first", "no-probation"],
    ),
    (
        "autopilot::a05_what_the_application_does_not_know_changes_nothing",
        &["unknown-is-alive", "unknown-is-dead"],
    ),
    (
        "autopilot::a06_replacements_that_come_faster_than_the_dead_go_end_well",
        &["tolerance-counts-the-dead"],
    ),
    ("autopilot::a08_a_blind_application_costs_no_live_server_its_place", &["answers-ignored"]),
    (
        "autopilot::a09_a_server_that_was_removed_without_knowing_comes_back_and_disturbs_nobody",
        &["live-leader-deposed"],
    ),
    ("autopilot::a11_ghosts_are_told_of_where_nobody_cleans_up", &["cleanup-switch-ignored"]),
    (
        "autopilot::a12_a_decision_on_another_configuration_is_refused",
        &["configuration-index-ignored", "expected-ignored"],
    ),
    (
        "autopilot::a13_a_step_that_always_fails_is_tried_seldom_and_stops_nobody_else",
        &["cool-down-forgotten"],
    ),
    (
        "autopilot::a14_only_the_leaders_configuration_says_who_is_a_member",
        &["answers-ignored", "stale-is-left"],
    ),
    ("autopilot::a15_a_leader_that_hears_nobody_removes_nobody", &["contact-ignored", "no-check-quorum"]),
    ("autopilot::a16_nothing_is_decided_while_several_servers_change_at_once", &["acts-while-changing"]),
    ("autopilot::a_pause_or_a_clock_that_jumps_is_no_probation", &["gaps-ignored"]),
    (
        "autopilot::dead_voters_without_a_replacement_are_removed_a_cool_down_apart",
        &["removal-cool-down-ignored"],
    ),
    ("autopilot::the_leader_that_a_demotion_names_keeps_its_vote", &["leader-demoted"]),
    (
        "bounds::r20_what_is_not_committed_is_bounded_over_all_terms",
        &["limit-forgotten-at-a-term-change", "uncommitted-never-freed"],
    ),
    (
        "completions::r04_r10_d08_a_follower_acknowledges_what_its_disk_holds_in_whatever_order_its_writes_are_reported",
        &["old-completion-counts", "truncation-not-written"],
    ),
    (
        "elections::e02_a_candidate_that_dies_has_voted_for_itself_once_it_has_asked_others",
        &[
            "asks-before-durable",
            "own-vote-not-recorded",
            "term-forgotten",
            "vote-forgotten",
            "vote-not-written",
        ],
    ),
    (
        "elections::e03_d16_a_voter_that_dies_at_any_moment_votes_once_a_term",
        &[
            "answers-before-durable",
            "term-forgotten",
            "vote-forgotten",
            "vote-not-written",
            "votes-before-durable",
        ],
    ),
    ("elections::e13_a_removed_server_disturbs_nobody", &["live-leader-deposed", "pre-vote-moves-term"]),
    ("elections::e14_who_reaches_a_majority_both_ways_leads_in_the_end", &["live-leader-deposed"]),
    ("elections::e18_a_timeout_now_makes_nobody_lead_who_must_not", &["nonvoter-campaigns"]),
    (
        "elections::e18_a_timeout_now_of_another_term_or_of_another_server_is_ignored",
        &["anybodys-timeout-now-obeyed", "old-timeout-now-obeyed"],
    ),
    ("elections::e18_a_timeout_now_that_comes_five_terms_late_is_ignored", &["old-timeout-now-obeyed"]),
    ("elections::e19_a_returnee_does_not_depose_a_good_leader", &["live-leader-deposed"]),
    (
        "elections::l02_a_transfer_to_a_server_that_does_not_catch_up_fails_and_writes_go_on",
        &["transfer-never-ends"],
    ),
    (
        "elections::l10_a_leader_alone_serves_no_read",
        &["check-quorum-one-short", "no-check-quorum", "reads-unconfirmed", "unconfirmed-reads"],
    ),
    (
        "clusters::m16_a_cluster_of_an_older_version_gets_an_id_once_all_members_are_there",
        &["named-too-early", "never-named"],
    ),
    ("clusters::m16_a_cluster_with_two_disks_of_another_one_goes_on_with_its_own", &["epoch-ignored"]),
    (
        "clusters::m16_a_founder_that_restarts_before_it_learns_of_a_commit_stays_in_its_cluster",
        &["founder-trusts-any-address"],
    ),
    (
        "clusters::m16_a_joiner_reads_how_the_cluster_had_no_id_from_a_leader_that_came_later",
        &["given-id-unheard"],
    ),
    (
        "clusters::m16_a_leader_that_dies_while_it_gives_the_cluster_an_id_takes_the_next_ones",
        &["named-too-early"],
    ),
    ("clusters::m16_a_server_that_is_added_to_another_cluster_stays_in_its_own", &["epoch-ignored"]),
    ("clusters::m16_a_trial_server_in_a_new_term_takes_no_member_of_a_cluster_over", &["epoch-ignored"]),
    (
        "clusters::m16_founders_that_each_drew_an_id_become_one_cluster",
        &["founded-without-id", "founder-stays"],
    ),
    ("clusters::m16_members_change_while_the_cluster_gets_its_id", &["never-named"]),
    ("clusters::m16_two_servers_that_get_each_others_addresses_stay_in_their_clusters", &["epoch-ignored"]),
    (
        "clusters::m16_who_was_away_when_the_cluster_got_its_id_hears_of_it_from_a_member",
        &["given-id-unheard"],
    ),
    (
        "follower_reads::l09_l13_a_read_that_comes_while_a_request_is_on_its_way_has_one_of_its_own",
        &["follower-read-joins-old-request", "old-answers-confirm-reads"],
    ),
    (
        "follower_reads::l09_l13_an_answer_to_an_earlier_request_confirms_no_later_read",
        &["old-read-index-accepted"],
    ),
    ("follower_reads::l13_a_crash_of_the_leader_or_the_asker_ends_every_read", &["follower-reads-forgotten"]),
    ("follower_reads::l13_a_read_whose_index_does_not_arrive_ends_in_time", &["read-at-own-commit"]),
    ("follower_reads::l13_a_session_that_goes_from_server_to_server_never_reads_backwards", &["early-reads"]),
    ("identity::d12_a_wiped_voter_elects_nobody_while_others_lack_what_it_had", &["incarnation-ignored"]),
    ("identity::d12_an_old_copy_beside_a_live_leader_is_found_out_and_taken_in_anew", &["loss-unnoticed"]),
    (
        "restores::d15_a_restore_that_was_never_decided_gives_way_to_a_leader_who_lacks_it",
        &["left-behind-for-good", "restore-denies-nobody"],
    ),
    ("restores::d15_a_restore_that_comes_too_late_leaves_nothing_behind", &["restore-left-lying"]),
    (
        "restores::d15_who_has_left_a_restore_elects_nobody_that_lacks_what_it_acknowledged_before",
        &["leaves-voting"],
    ),
    (
        "identity::d15_a_server_that_a_restore_left_behind_neither_acknowledges_nor_serves",
        &["restore-read-unproved"],
    ),
    (
        "identity::m07_a_server_that_replays_history_does_not_act_on_what_its_former_life_was",
        &["acts-on-older-life"],
    ),
    ("identity::m07_a_vote_goes_only_to_a_candidate_that_means_this_life", &["wiped-is-founder"]),
    ("identity::m16_servers_of_different_epochs_do_not_listen_to_each_other", &["epoch-ignored"]),
    (
        "identity::p13_a_snapshot_that_contradicts_what_is_committed_is_refused",
        &["snapshot-identity-unchecked"],
    ),
    (
        "joint::a_quorum_of_one_side_commits_nothing",
        &[
            "joint-commits-by-new-only",
            "joint-commits-by-old-only",
            "joint-elected-by-new-only",
            "joint-elected-by-old-only",
            "joint-quorum-of-new-only",
            "joint-reads-by-new-only",
        ],
    ),
    ("joint::a_transfer_to_a_server_that_loses_its_vote_is_refused", &["joint-transfer-kept"]),
    (
        "joint::m03_nothing_else_changes_while_joint",
        &["joint-change-answered-early", "joint-left-twice", "joint-never-left", "outgoing-forgotten"],
    ),
    (
        "joint::m04_a_joint_configuration_is_not_left_when_only_what_is_before_it_is_committed",
        &["joint-left-uncommitted"],
    ),
    (
        "joint::m15_a_cluster_shrinks_to_a_voter_that_is_far_behind_and_loses_nothing",
        &["joint-commits-by-old-only", "joint-never-left"],
    ),
    ("leases::a_lease_asks_nobody_and_runs_out", &["lease-one-short"]),
    (
        "leases::e15_l06_a_restarted_voter_waits_out_a_lease_that_it_cannot_know",
        &["lease-forgotten-at-restart"],
    ),
    (
        "leases::l01_nothing_is_appended_while_leadership_moves",
        &["transfers-too-early", "writes-during-transfer"],
    ),
    ("leases::l02_leadership_goes_to_no_learner", &["transfers-to-anybody"]),
    ("leases::l03_l04_a_lease_ends_where_a_transfer_begins", &["lease-outlives-transfer"]),
    (
        "leases::l04_d15_an_heir_restores_nothing_beside_the_lease_of_the_leader_before",
        &["restore-beside-lease"],
    ),
    ("leases::l05_a_late_answer_makes_no_lease", &["contact-when-answered"]),
    ("leases::l06_clocks_may_run_as_unevenly_as_configured", &["lease-too-long"]),
    ("leases::l07_a_pause_outlives_the_lease", &["lease-end-ignored"]),
    (
        "leases::l08_a_fresh_leader_has_no_lease_before_an_entry_of_its_term_is_committed",
        &["lease-before-ready"],
    ),
    (
        "leases::l08_a_read_at_a_fresh_leader_waits_for_an_entry_of_its_term",
        &["read-index-too-old", "reads-before-ready"],
    ),
    ("leases::l09_answers_to_an_earlier_round_confirm_no_later_read", &["read-joins-old-round"]),
    (
        "leases::l11_the_lease_of_an_earlier_term_of_its_own_is_over",
        &["contact-when-answered", "live-leader-deposed"],
    ),
    ("leases::m14_a_read_that_waits_is_judged_by_the_smaller_quorum", &["reads-one-short"]),
    (
        "membership::d10_a_restart_finds_the_last_configuration_of_the_log_committed_or_not",
        &["configuration-forgotten"],
    ),
    ("membership::m01_no_change_before_an_entry_of_the_own_term_is_committed", &["changes-before-ready"]),
    ("membership::m01_two_leaders_cannot_take_each_others_majority_away", &["changes-before-ready"]),
    ("membership::m02_a_second_change_waits_for_the_first", &["two-changes-in-flight"]),
    ("membership::m08_a_leader_removes_itself_and_steps_down", &["leads-without-vote"]),
    ("membership::m08_a_leader_that_crashes_over_its_own_removal_leads_again", &["undecided-removal-bars"]),
    ("membership::m11_learners_never_count", &["nonvoters-commit"]),
    ("membership::m13_m18_a_change_of_an_isolated_leader_is_undone", &["change-forgotten", "conflict-kept"]),
    (
        "membership::m18_when_the_newest_configuration_is_truncated_the_one_before_is_in_force",
        &["configuration-survives-truncation"],
    ),
    (
        "overrides::a_vote_that_a_person_took_away_comes_back_unless_the_server_is_cordoned",
        &["cordon-ignored", "orders-lost"],
    ),
    ("policies::an_upgrade_in_place_costs_nobody_the_vote", &["restarted-take-over"]),
    ("policies::another_zone_makes_up_for_a_lost_one_until_it_is_back", &["lost-zone-forgotten"]),
    ("readiness::l12_what_a_deposed_leader_still_decides_changes_no_member", &["acts-without-quorum"]),
    (
        "lease_promises::l06_a_newer_term_in_which_nobody_leads_ends_no_promise",
        &["lease-forgotten-in-a-new-term"],
    ),
    (
        "replication::d14_one_server_applies_everything_again_after_a_restart",
        &["apply-skips", "tail-forgotten"],
    ),
    (
        "replication::r01_an_entry_of_an_older_term_is_not_committed_by_counting",
        &["commits-old-terms", "prev-term-unchecked"],
    ),
    ("replication::r02_an_older_request_removes_nothing_that_was_acknowledged", &["truncates-what-matches"]),
    ("replication::r06_a_leader_counts_itself_only_for_what_is_on_its_disk", &["counts-itself-unsynced"]),
    (
        "replication::r07_a_leader_and_one_more_of_five_commit_and_confirm_nothing",
        &["commits-one-short", "reads-one-short"],
    ),
    ("replication::r13_a_deposed_leaders_own_entry_at_the_tail_is_found_and_replaced", &["conflict-kept"]),
    (
        "replication::r13_a_request_that_ends_before_the_conflict_commits_nothing_of_the_conflict",
        &["commits-unmatched"],
    ),
    ("replication::r15_an_idle_cluster_heals_a_follower_that_is_behind", &["commit-told-once"]),
    (
        "resizing::m05_a_cluster_grows_to_eight_and_shrinks_to_one_each_time_without_its_leader",
        &["change-answered-early"],
    ),
    ("restarts::d13_a_restart_at_any_moment_applies_everything_once", &["apply-repeats"]),
    (
        "rounds::a02_the_cap_on_removals_is_the_formula_for_every_small_cluster",
        &["acts-without-quorum", "min-quorum-ignored", "quorum-of-the-healthy", "stale-voters-are-free"],
    ),
    (
        "snapshots::m09_a_member_that_falls_silent_can_be_removed_in_the_middle_of_a_snapshot",
        &["removed-followed"],
    ),
    ("snapshots::p01_a_snapshot_replaces_a_history_that_did_not_happen", &["snapshot-stale"]),
    ("snapshots::p01_a_snapshot_that_ends_within_another_history_replaces_all_of_it", &["rule7-missing"]),
    (
        "snapshots::p02_d09_a_crash_before_the_log_is_reset_is_made_good_at_the_restart",
        &["reset-not-written"],
    ),
    ("snapshots::p03_a_slow_state_machine_is_overtaken_by_a_snapshot", &["apply-repeats"]),
    (
        "snapshots::p04_p05_an_uncommitted_configuration_does_not_survive_the_snapshot_that_replaced_it",
        &["configuration-survives-snapshot"],
    ),
    (
        "snapshots::p05_a_snapshot_names_the_configuration_at_its_last_entry",
        &["snapshot-configuration-ahead"],
    ),
    (
        "snapshots::p07_a_restore_that_outlasts_many_requests_is_waited_for_and_nothing_is_sent_again",
        &["snapshot-sent-again"],
    ),
    (
        "snapshots::p08_p09_a_leader_without_a_log_serves_a_fresh_member_once",
        &["compacts-beyond-snapshot", "snapshot-never-sent", "snapshot-sent-again"],
    ),
    (
        "snapshots::p11_a_snapshot_that_takes_longer_than_the_log_lasts_brings_its_receiver_up_to_date_all_the_same",
        &["snapshot-never-sent"],
    ),
    ("snapshots::p12_an_older_snapshot_changes_nothing", &["older-snapshot-installed"]),
    ("snapshots::p16_a_candidate_takes_the_snapshot_it_needs", &["snapshot-never-sent"]),
    (
        "snapshots::r03_a_request_that_reaches_from_before_the_snapshot_to_beyond_it_is_taken",
        &["compacted-is-conflict"],
    ),
    (
        "snapshots::r03_p14_a_request_that_begins_before_the_snapshot_is_no_conflict",
        &["compacted-is-appended"],
    ),
    ("streams::d01_d04_a_leader_whose_disk_fails_is_silent_and_another_leads", &["storage-failure-ignored"]),
    ("streams::d03_a_leader_whose_disk_stands_still_makes_room", &["disk-stall-ignored"]),
    (
        "streams::d03_d04_a_server_whose_disk_stands_still_does_not_campaign",
        &["disk-stall-ignored", "stalled-disk-campaigns"],
    ),
    ("streams::m10_learners_are_served_while_voters_and_an_address_change", &["new-member-forgotten"]),
    (
        "streams::r05_neither_an_append_nor_a_heartbeat_moves_the_match_before_the_sync",
        &["acks-before-durable", "heartbeat-matches"],
    ),
    ("streams::r09_a_refusal_that_names_less_than_matches_takes_nothing_back", &["refusal-rewinds-match"]),
    (
        "streams::r11_a_whole_window_of_lost_requests_is_made_good_without_a_new_command",
        &["paused-forever", "window-leaks"],
    ),
    ("streams::r12_a_follower_whose_disk_stood_still_is_brought_up_again", &["paused-forever"]),
    ("streams::r14_many_conflicting_terms_are_found_in_as_many_rounds", &["conflict-kept"]),
    (
        "streams::r16_what_was_acknowledged_survives_any_number_of_leaders",
        &["newer-term-wins", "pre-vote-ignores-log", "vote-ignores-log"],
    ),
    (
        "streams::r17_what_follows_a_larger_configuration_needs_the_larger_quorum",
        &["commits-one-short", "nonvoters-commit"],
    ),
    (
        "streams::r18_what_waited_to_be_acknowledged_in_an_older_term_is_not_in_the_newer_one",
        &["old-answers-survive"],
    ),
    (
        "streams::r19_everybody_who_waits_at_a_deposed_leader_is_told_once",
        &["change-forgotten", "proposals-forgotten", "reads-forgotten", "transfer-forgotten"],
    ),
    ("streams::r20_what_is_not_committed_is_bounded", &["uncommitted-never-freed", "uncommitted-unlimited"]),
    (
        "votes::e01_a_vote_outlives_meeting_the_leader_and_a_candidate_keeps_its_own",
        &["vote-forgotten-on-step-down", "votes-twice"],
    ),
    ("votes::e04_requests_of_an_older_term_change_nothing", &["old-candidate-granted", "old-leader-obeyed"]),
    ("votes::e05_a_vote_that_comes_many_times_counts_once", &["elected-one-short"]),
    (
        "votes::e05_only_a_voters_own_answer_of_this_term_counts_and_counts_once",
        &["elected-one-short", "old-votes-count", "refusals-count"],
    ),
    ("votes::e06_a_granted_pre_vote_is_no_vote", &["pre-votes-count-as-votes"]),
    ("votes::e06_a_pre_vote_granted_in_one_round_does_not_count_in_the_next", &["old-votes-count"]),
    (
        "votes::e07_a_rolling_upgrade_to_pre_vote_and_back_finds_a_leader_at_every_step",
        &["live-leader-deposed"],
    ),
    (
        "votes::e07_servers_without_pre_vote_and_with_it_find_a_leader",
        &["live-leader-deposed", "pre-vote-ignores-log"],
    ),
    ("votes::e08_a_refused_pre_vote_brings_the_newer_term", &["pre-vote-ignores-log"]),
    ("votes::e09_stale_leader_memory_blocks_no_pre_vote", &["leader-remembered", "no-check-quorum"]),
    (
        "votes::e10_logs_are_compared_by_term_and_then_by_length",
        &["longer-log-wins", "newer-term-wins", "pre-vote-ignores-log", "vote-ignores-log"],
    ),
    ("votes::e11_e12_a_voter_that_nobody_else_knows_can_be_elected", &["only-known-voters-granted"]),
    ("votes::e16_a_server_that_is_no_voter_never_campaigns", &["nonvoter-campaigns"]),
    ("votes::e17_a_cluster_of_one_elects_itself_and_commits_what_it_has_synced", &["remembers-too-much"]),
    (
        "durability::a_server_whose_disk_hangs_just_before_its_promotion_gets_no_vote",
        &["probe-always-confirms"],
    ),
    (
        "durability::a_voter_with_a_hung_disk_does_not_count_although_it_is_one_entry_behind",
        &["stall-ignored"],
    ),
    ("durability::safe_to_stop_notices_a_hung_disk_in_an_idle_cluster", &["probe-always-confirms"]),
];

/// Defects that the stories of the policies themselves find, in `promoter-plugins/tests/play`.
const PLAYED: [&str; 11] = [
    "avoided-ignored",
    "failed-are-fit",
    "fewer-zones-take-over",
    "healthy-go-first",
    "last-leader-waits",
    "majority-in-one-place",
    "old-leader-stays",
    "preferred-ignored",
    "three-zones-are-all",
    "too-few-take-over",
    "votes-never-moved",
];

/// Where stories begin with autopilot.
const FLOWN: [&str; 5] = ["autopilot::", "durability::", "overrides::", "policies::", "readiness::"];

/// Whether a story fails when it is told with a defect, in a process of its own. With the checkers `silent` it must fail by its
/// own words: after its set-up, and before the cluster is to settle.
fn spoils(defect: &str, story: &str, silent: bool) -> bool {
    let this = std::env::current_exe().expect("the path of this test");
    let mut told = Command::new(this);
    told.args(["--include-ignored", "--exact", story])
        .env("PLANT", defect)
        .env("RUST_BACKTRACE", "0")
        .env_remove("SILENT");
    if silent {
        told.env("SILENT", "1");
    }
    let said = told.output().expect("it runs").stdout;
    let said = String::from_utf8_lossy(&said);
    assert!(said.contains("running 1 test\n"), "there is no story {story}");
    let happened =
        said.rfind(EVENTFUL).is_some_and(|began| Some(began) > said.rfind(World::CONVERGENCE_MARKER));
    said.contains(&format!("test {story} ... FAILED")) && (happened || !silent)
}

/// A checker finds some defects in any story, even where nothing happens. Those have to spoil what a story itself asserts.
#[test]
#[ignore = "slow without the sim profile"]
fn every_defect_spoils_the_story_that_retells_it() {
    let mut missed = Vec::new();
    let mut common = BTreeMap::new();
    for (story, defects) in FOUND {
        for defect in *defects {
            let mutant = Mutant::from_name(defect).unwrap_or_else(|| panic!("there is no defect {defect}"));
            if !mutant.is_available() {
                continue;
            }
            let flown = FLOWN.iter().any(|module| story.starts_with(module));
            let common = common.entry((*defect, flown)).or_insert_with(|| baseline::spoilt_by(mutant, flown));
            if !spoils(defect, story, common.is_some()) {
                missed.push(format!("{story} does not find {defect}, which spoils {common:?} anyway"));
            }
        }
    }
    assert!(!common.is_empty(), "this build has none of the defects");
    assert!(missed.is_empty(), "{}", missed.join("\n"));
}

/// What the stories of the policies say with the defect of this number, which is zero for none.
fn play(defect: usize) -> String {
    let mut played = Command::new(std::env::var("CARGO").expect("cargo runs the tests"));
    played.args(["test", "--release", "-p", "promoter-plugins", "--test", "play", "--", "--include-ignored"]);
    let said = played.env("DEFECT", defect.to_string()).env("RUST_BACKTRACE", "0").output();
    String::from_utf8_lossy(&said.expect("it runs").stdout).into_owned()
}

#[test]
#[ignore = "needs the build with planted defects that `cargo sim planted` makes"]
fn every_defect_of_a_policy_spoils_the_stories_of_the_policies() {
    assert!(std::hint::black_box(PLANTED), "run this test through `cargo sim planted test`");
    assert!(play(0).contains("test result: ok"), "they fail without a defect");
    let missed = PLAYED.iter().filter(|name| !play(defects::number(name)).contains("test result: FAILED"));
    assert_eq!(missed.collect::<Vec<_>>(), Vec::<&&str>::new());
}

/// Those that random runs are not asked to find.
#[test]
fn every_defect_that_is_left_to_the_stories_is_in_the_list() {
    let told =
        |name: &str| PLAYED.contains(&name) || FOUND.iter().any(|(_, defects)| defects.contains(&name));
    let by_stories = |defect: &Mutant| defect.detection() == Detection::ByStories;
    let left: Vec<&str> =
        Mutant::all().filter(by_stories).map(Mutant::name).filter(|name| !told(name)).collect();
    assert!(left.is_empty(), "{left:?}");
}
