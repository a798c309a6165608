//! What silence causes, and how it is undone.

use std::time::Duration;

use autopilot::config::VoterFloor;
use autopilot::error::AddServerError;
use autopilot::testing::Conformance;
use autopilot::{Cluster, Config, NodeStatus, Promoter, Reason, StablePromoter};

use super::Fleet;
use crate::support::fakes::address;
use crate::support::promoters::{proposing, take};
use crate::support::{finding_codes, id, sleep_secs};

#[tokio::test(start_paused = true)]
async fn next_leader_readmits_silent_server_with_its_cordon_and_flap_count() {
    let mut fleet = Fleet::start(3, 1, take(3)).await;
    fleet.autopilot.cordon("n4", "").await.unwrap();
    fleet.kill("n4", 40).await;
    fleet.fail_over().await;
    fleet.application.status("n4", NodeStatus::Alive);
    sleep_secs(10).await;
    assert!(!fleet.has("n4"), "it does not respond yet");
    fleet.revive("n4", 20).await;
    let server = fleet.autopilot.state().servers[&id("n4")].clone();
    assert_eq!(server.blocked_by.unwrap().code(), "cordoned");
    assert!(server.flaps > 0);
}

#[tokio::test(start_paused = true)]
async fn server_that_left_or_was_removed_on_request_stays_out() {
    let mut fleet = Fleet::start(3, 5, take(3)).await;
    fleet.kill("n4", 40).await;
    for server in ["n5", "n6", "n7", "n8"] {
        fleet.kill(server, 2).await;
        match server {
            "n5" => _ = fleet.autopilot.remove_server(server).await.unwrap(),
            "n6" => _ = fleet.autopilot.leave(server).await.unwrap(),
            "n7" => _ = fleet.cluster.remove_server(id(server), None).await.unwrap(),
            _ => fleet.application.status(server, NodeStatus::Left),
        }
    }
    fleet.autopilot.remove_server("n4").await.unwrap();
    sleep_secs(20).await;
    fleet.fail_over().await;
    for server in ["n4", "n5", "n6", "n7", "n8"] {
        fleet.revive(server, 6).await;
        assert!(!fleet.has(server), "{server}");
    }
    assert_eq!(fleet.autopilot.capacity().unwrap().wanted, 3);
}

#[tokio::test(start_paused = true)]
async fn returning_server_evicts_nobody() {
    let fleet = Fleet::start(3, 1, take(3)).await;
    fleet.kill("n4", 40).await;
    fleet.autopilot.add_server("n5", address("n4")).await.unwrap();
    fleet.revive("n4", 6).await;
    let result = fleet.autopilot.admit("n4", address("n4"), None).await;
    assert!(matches!(result, Err(AddServerError::Removed { .. })), "{result:?}");
    assert!(fleet.has("n5") && !fleet.has("n4"));
    fleet.autopilot.admit("n4", address("elsewhere"), None).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn hold_protects_membership_but_not_the_vote() {
    let fleet = Fleet::start(4, 0, StablePromoter).await;
    assert!(fleet.autopilot.safe_to_stop("n4").await.unwrap().safe);
    fleet.kill("n4", 27).await;
    assert!(fleet.votes("n4"), "it is expected back within its grace period");
    sleep_secs(31).await;
    assert!(fleet.has("n4") && !fleet.votes("n4"));
    assert_eq!(fleet.autopilot.state().stable_size, Some(4));
    assert_eq!(fleet.autopilot.capacity().unwrap().missing, []);
    sleep_secs(15).await;
    assert!(!fleet.has("n4"));
}

#[tokio::test(start_paused = true)]
async fn removal_budget_does_not_keep_replaced_servers() {
    let fleet = Fleet::start(3, 1, take(3)).await;
    for number in 2..20 {
        let dead = if number < 4 { number } else { number + 2 };
        fleet.kill(&format!("n{dead}"), 4).await;
        fleet.add(&format!("n{}", number + 3), 14).await;
    }
    sleep_secs(40).await;
    assert_eq!(fleet.cluster.ids().len(), 4);
}

#[tokio::test(start_paused = true)]
async fn cleanup_explains_silent_server_that_is_reported_alive() {
    let fleet = Fleet::start(3, 1, take(3)).await;
    fleet.cluster.silent("n4", Duration::from_secs(3));
    let kept = fleet.autopilot.remove_dead_servers().await.unwrap().kept;
    assert_eq!(
        Vec::from_iter(kept.into_iter().map(|it| (it.id, it.reason))),
        [(id("n4"), Reason::ReportedAlive)]
    );
}

fn odd() -> impl Promoter {
    proposing(|input| {
        let servers: Vec<_> = input.reliable_voters().chain(input.candidates()).collect();
        let count = servers.len().saturating_sub(1) | 1;
        input.changes_to(servers.into_iter().take(count), "an odd number")
    })
}

#[tokio::test(start_paused = true)]
async fn failure_costs_no_healthy_voter_below_three() {
    let mut fleet = Fleet::start(3, 0, odd()).await;
    fleet.kill("n3", 60).await;
    assert_eq!(fleet.cluster.voters().len(), 3);
    fleet.autopilot.remove_dead_servers().await.unwrap();
    fleet.fail_over().await;
    sleep_secs(60).await;
    assert_eq!(fleet.cluster.ids(), [id("n1"), id("n2")]);
    fleet.add("n4", 30).await;
    assert_eq!(fleet.cluster.voters().len(), 3);
    assert_eq!(fleet.cluster.performed().len(), 3, "a removal, an addition and a promotion");
}

#[test]
#[should_panic(expected = "fewer than three")]
fn conformance_rejects_promoter_that_takes_three_voters_to_one() {
    Conformance::new().check(&odd());
}

#[tokio::test(start_paused = true)]
async fn one_or_two_voters_by_choice_are_reported() {
    for voters in [1, 2] {
        let fleet = Fleet::start(3, 0, take(voters)).await;
        sleep_secs(30).await;
        let state = fleet.autopilot.state();
        assert_eq!((state.voters.len(), state.optimistic_failure_tolerance), (voters, 0));
        assert_eq!(finding_codes(&fleet.autopilot)[0], "low-tolerance");
    }
}

#[tokio::test(start_paused = true)]
async fn server_that_is_alive_after_it_was_reported_as_left_has_a_finding() {
    let fleet = Fleet::start(3, 1, take(3)).await;
    fleet.kill("n4", 0).await;
    fleet.application.status("n4", NodeStatus::Left);
    sleep_secs(30).await;
    fleet.revive("n4", 4).await;
    assert!(fleet.finding("not-readmitted").contains("add_server"));
    fleet.add("n4", 4).await;
    assert_eq!(fleet.finding("not-readmitted"), "");
}

#[tokio::test(start_paused = true)]
async fn tombstone_of_a_replaced_voter_says_that_it_failed() {
    let fleet = Fleet::start(3, 0, StablePromoter).await;
    fleet.kill("n3", 40).await;
    fleet.add("n4", 40).await;
    assert_eq!(
        fleet.autopilot.tombstones().await.unwrap()[0].why,
        Reason::Failed { status: NodeStatus::Failed }
    );
}

#[tokio::test(start_paused = true)]
async fn fallback_floor_keeps_three_voters_unless_min_quorum_is_set() {
    for (voters, min_quorum, stays) in [(5, 0, false), (3, 0, true), (3, 1, false), (4, 4, true)] {
        let mut fleet = Fleet::start(voters, 0, StablePromoter).await;
        let mut config = Config { min_quorum, ..Config::default() };
        config.removal.floor_from_size = false;
        fleet.application.set_config(Some(config));
        fleet.builder = fleet.builder.fallback_voter_floor(VoterFloor::Three);
        fleet.fail_over().await;
        fleet.kill("n3", 60).await;
        assert_eq!(fleet.has("n3"), stays, "{voters} voters, min_quorum {min_quorum}");
    }
}

#[tokio::test(start_paused = true)]
async fn cordon_outlasts_a_removal_for_silence() {
    let fleet = Fleet::start(3, 1, take(3)).await;
    fleet.autopilot.cordon("n4", "").await.unwrap();
    fleet.kill("n4", 60).await;
    assert!(!fleet.has("n4"));
    fleet.add("n4", 1).await;
    assert!(fleet.autopilot.last_overrides().cordoned.contains_key(&id("n4")));
}
