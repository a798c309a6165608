//! What follows for a server whose machine was listed for termination.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use autopilot::capacity::{Capacity, CapacityConfig};
use autopilot::overrides::LeaveResponse;
use autopilot::{Config, Promoter, StablePromoter};

use super::Fleet;
use crate::support::fakes::address;
use crate::support::promoters::{proposing, take};
use crate::support::{id, sleep_secs};

/// Three voters, and the listed standbys n4 and n5.
async fn shrinking() -> Fleet {
    let fleet = Fleet::start(3, 2, take(3)).await;
    fleet.state_size(3).await;
    assert_eq!(fleet.capacity(), "size 3, surplus n4, surplus n5");
    fleet
}

/// n3 was listed as replaced by n4, under a promoter that makes every server a voter.
async fn replaced(is_size_stated: bool) -> Fleet {
    let fleet = Fleet::start(3, 0, StablePromoter).await;
    let capacity = CapacityConfig::default().with_missing_after(Duration::ZERO);
    fleet.application.set_capacity(if is_size_stated { capacity.with_wanted_servers(3) } else { capacity });
    fleet.kill("n3", 4).await;
    fleet.add("n4", 70).await;
    assert_eq!(fleet.capacity(), "size 3, replaced n3");
    fleet
}

#[tokio::test(start_paused = true)]
async fn second_departure_does_not_count_on_listed_servers() {
    let mut fleet = shrinking().await;
    assert_eq!(fleet.autopilot.leave("n2").await.unwrap(), LeaveResponse::Left);
    sleep_secs(3).await;
    assert_eq!(fleet.cluster.voters().len(), 3, "a third vote does not raise the quorum");
    fleet.fail_over().await;
    sleep_secs(12).await;
    let response = fleet.autopilot.leave("n3").await.unwrap();
    assert!(
        matches!(&response, LeaveResponse::Needed { reason, .. } if reason.code() == "stop-hold"),
        "{response:?}"
    );
    assert!(!fleet.autopilot.safe_to_stop("n3").await.unwrap().safe);
    assert!(fleet.autopilot.remove_server("n3").await.is_err());
    fleet.autopilot.drain("n3", "").await.unwrap();
    sleep_secs(30).await;
    assert!(fleet.votes("n3") && fleet.cluster.voters().len() == 3);
}

#[tokio::test(start_paused = true)]
async fn listed_standby_stands_in_for_a_dead_voter_until_another_can() {
    let fleet = shrinking().await;
    fleet.kill("n3", 8).await;
    assert!(!fleet.votes("n3") && fleet.votes("n4") != fleet.votes("n5"));
    fleet.add("n6", 30).await;
    assert_eq!(fleet.cluster.voters(), ["n1", "n2", "n6"].map(id));
}

#[tokio::test(start_paused = true)]
async fn listed_standby_is_no_fourth_voter_where_there_is_no_swap() {
    let fleet = shrinking().await;
    fleet.cluster.atomic(false);
    fleet.kill("n3", 60).await;
    assert!(!fleet.votes("n4") && !fleet.votes("n5"));
    assert_eq!(fleet.finding("surplus-servers"), "");
}

#[tokio::test(start_paused = true)]
async fn replaced_server_that_returns_votes_once_its_listing_is_old() {
    let mut fleet = replaced(true).await;
    fleet.revive("n3", 60).await;
    fleet.fail_over().await;
    sleep_secs(Capacity::LISTING_LASTS.as_secs() - 70).await;
    assert!(fleet.has("n3") && !fleet.votes("n3"));
    let state = fleet.autopilot.state();
    let reason = state.servers[&id("n3")].blocked_by.as_ref().unwrap().reason.to_string();
    assert!(reason.contains("listed for termination"), "{reason}");
    sleep_secs(45).await;
    assert!(fleet.votes("n3"));
}

#[tokio::test(start_paused = true)]
async fn listing_bars_nothing_without_a_stated_size() {
    let fleet = replaced(false).await;
    fleet.revive("n3", 15).await;
    assert!(fleet.votes("n3"));
}

#[tokio::test(start_paused = true)]
async fn new_server_on_a_listed_machine_waits_even_if_it_is_uncordoned() {
    let fleet = replaced(true).await;
    fleet.autopilot.add_server("n9", address("n3")).await.unwrap();
    fleet.revive("n9", 60).await;
    fleet.autopilot.uncordon("n9").await.unwrap();
    sleep_secs(15).await;
    assert!(fleet.has("n9") && !fleet.votes("n9"));
}

#[tokio::test(start_paused = true)]
async fn listing_that_costs_tolerance_is_a_finding() {
    static VOTERS: AtomicUsize = AtomicUsize::new(3);
    let fleet = Fleet::start(3, 2, proposing(|input| take(VOTERS.load(Relaxed)).changes(input))).await;
    fleet.state_size(3).await;
    fleet.state_size(5).await;
    VOTERS.store(5, Relaxed);
    sleep_secs(15).await;
    assert!(fleet.finding("low-tolerance").contains("listed for termination"));
}

#[tokio::test(start_paused = true)]
async fn dry_run_of_a_lower_size_names_the_machines() {
    let fleet = Fleet::start(5, 0, take(5)).await;
    let (promoter, size) = (Arc::new(take(3)), CapacityConfig::default().with_wanted_servers(3));
    let preview =
        fleet.autopilot.preview_with_capacity(Config::default(), Some(promoter), size).await.unwrap();
    let listed: Vec<_> = preview.capacity.terminable.iter().map(|it| &it.machine.id).collect();
    assert_eq!(listed.len(), 2);
    assert!(listed.iter().all(|id| !preview.state.voters.contains(id)));
    assert_eq!(fleet.capacity(), "size 5");
}
