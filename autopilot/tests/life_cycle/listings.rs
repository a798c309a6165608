//! What follows for a server whose machine was listed for termination.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use autopilot::capacity::{Capacity, CapacityConfig};
use autopilot::overrides::{LeaveResponse, OverrideRequest};
use autopilot::plan::Action;
use autopilot::{
    Changes, Cluster, ClusterError, Config, EventKind, KnownServer, Promoter, Reason, StablePromoter,
};

use super::Fleet;
use crate::support::fakes::{address, alive};
use crate::support::promoters::{Zoned, proposing, take};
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
        matches!(&response, LeaveResponse::Needed { reason, .. } if reason.code() == "listed"),
        "{response:?}"
    );
    let reasons = fleet.autopilot.safe_to_stop("n3").await.unwrap().reasons;
    assert_eq!(Vec::from_iter(reasons.iter().map(Reason::code)), ["quorum-after", "listed"]);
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
    assert!(fleet.application.states().iter().all(|it| it.voters.len() == 3), "both steps are swaps");
}

#[tokio::test(start_paused = true)]
async fn listed_stand_in_keeps_its_vote_during_its_maintenance() {
    let fleet = shrinking().await;
    fleet.kill("n3", 8).await;
    let (server, lasts, why) = (Some(id("n4")), Duration::from_secs(60), String::new());
    let maintenance = OverrideRequest::Schedule { server, starts_in: Duration::ZERO, lasts, why };
    fleet.autopilot.apply_override(maintenance).await.unwrap();
    fleet.add("n6", 50).await;
    assert_eq!(fleet.cluster.voters(), ["n1", "n2", "n4"].map(id));
    sleep_secs(25).await;
    assert_eq!(fleet.cluster.voters(), ["n1", "n2", "n6"].map(id));
}

#[tokio::test(start_paused = true)]
async fn vacancy_goes_to_an_unlisted_server_even_if_the_promoter_prefers_a_listed_one() {
    let in_order_of_id = proposing(|input| {
        let mut changes = Changes::default();
        if input.state.voters.len() < 3 {
            for server in input.state.servers.values().filter(|it| !it.is_voter()) {
                changes.promote(&server.id, "fewer than three vote");
            }
        }
        changes
    });
    let fleet = Fleet::start(3, 1, in_order_of_id).await;
    fleet.state_size(3).await;
    assert_eq!(fleet.capacity(), "size 3, surplus n4");
    fleet.add("n5", 15).await;
    fleet.cluster.remove_server(id("n3"), None).await.unwrap();
    sleep_secs(15).await;
    assert_eq!(fleet.cluster.voters(), ["n1", "n2", "n5"].map(id));
    assert!(fleet.application.states().iter().all(|it| !it.voters.contains(&id("n4"))));
}

#[tokio::test(start_paused = true)]
async fn listed_standby_is_not_swapped_in_if_swaps_are_turned_off() {
    let fleet = shrinking().await;
    let mut config = Config { min_quorum: 3, ..Config::default() };
    config.removal.swap = false;
    fleet.application.set_config(Some(config));
    fleet.kill("n3", 60).await;
    assert_eq!(fleet.cluster.voters(), ["n1", "n2", "n3"].map(id));
}

#[tokio::test(start_paused = true)]
async fn promoter_cannot_make_a_listed_voter_leader() {
    let prefers_n4 = proposing(|input| {
        let mut changes = take(3).changes(input);
        if input.state.voters.contains(&id("n4")) {
            changes.transfer_to(&id("n4"), "it is preferred");
        }
        changes
    });
    let fleet = Fleet::start(3, 1, prefers_n4).await;
    fleet.state_size(3).await;
    fleet.kill("n3", 20).await;
    assert_eq!(fleet.decision(Action::Transfer, "n4"), "listed");
}

#[tokio::test(start_paused = true)]
async fn listed_standby_is_no_fourth_voter_where_there_is_no_swap() {
    let fleet = shrinking().await;
    fleet.cluster.atomic(false);
    fleet.kill("n3", 60).await;
    assert!(!fleet.votes("n4") && !fleet.votes("n5"));
    assert_eq!(fleet.finding("surplus-servers"), "");
    assert!(fleet.finding("low-tolerance").contains("n4 was listed for termination"));
}

#[tokio::test(start_paused = true)]
async fn refused_swap_is_retried_at_the_reconcile_interval() {
    let fleet = shrinking().await;
    fleet.kill("n3", 0).await;
    for tick in 0..1_400 {
        fleet.cluster.fail_next(ClusterError::Unsupported { what: "swap" });
        tokio::time::sleep(Duration::from_millis(50)).await;
        // By then, the dead voter's grace period is over.
        assert!(tick < 1_000 || fleet.finding("low-tolerance").contains("was listed for termination"));
    }
    let attempts = fleet.application.events().iter().filter(|it| it.what == EventKind::Failed).count();
    assert!((2..=12).contains(&attempts), "{attempts}");
}

#[tokio::test(start_paused = true)]
async fn listed_servers_replace_dead_voters_but_never_form_a_quorum() {
    let fleet = Fleet::start(5, 3, take(5)).await;
    fleet.state_size(5).await;
    fleet.kill("n5", 0).await;
    fleet.kill("n4", 20).await;
    assert_eq!(fleet.cluster.voters(), ["n1", "n2", "n3", "n6", "n7"].map(id));
    fleet.kill("n3", 60).await;
    assert!(fleet.votes("n3") && !fleet.votes("n8"));
}

#[tokio::test(start_paused = true)]
async fn listed_voter_is_not_made_leader() {
    let fleet = shrinking().await;
    fleet.kill("n3", 8).await;
    let error = fleet.autopilot.transfer_leadership(Some(id("n4"))).await.unwrap_err();
    assert_eq!(error.code(), Some("listed"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn vote_is_handed_back_in_two_steps_where_there_is_no_swap() {
    let fleet = shrinking().await;
    fleet.kill("n3", 8).await;
    fleet.cluster.atomic(false);
    fleet.add("n6", 30).await;
    assert_eq!(fleet.cluster.voters(), ["n1", "n2", "n6"].map(id));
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
async fn new_server_with_a_listed_name_waits_even_if_it_is_uncordoned() {
    let fleet = replaced(true).await;
    fleet.autopilot.add_server("n9", address("n9")).await.unwrap();
    fleet.application.know(KnownServer { name: "n3".into(), ..alive("n9") });
    fleet.cluster.in_contact("n9");
    sleep_secs(60).await;
    fleet.autopilot.uncordon("n9").await.unwrap();
    sleep_secs(15).await;
    assert!(fleet.has("n9") && !fleet.votes("n9"));
}

#[tokio::test(start_paused = true)]
async fn new_server_at_a_listed_address_votes() {
    let fleet = replaced(true).await;
    fleet.autopilot.add_server("n9", address("n3")).await.unwrap();
    fleet.revive("n9", 30).await;
    assert!(fleet.votes("n9"));
}

#[tokio::test(start_paused = true)]
async fn listing_that_costs_a_zone_its_vote_is_a_finding() {
    let one_per_zone = proposing(|input| {
        let servers: Vec<_> = input.reliable_voters().chain(input.candidates()).collect();
        let in_zone =
            |zone: &str| servers.iter().copied().find(|it| it.meta.get("zone").is_some_and(|it| it == zone));
        let mut wanted: Vec<_> = ["a", "b", "c"].into_iter().filter_map(in_zone).collect();
        wanted.extend(servers.iter().filter(|it| it.is_voter() && !wanted.contains(it)).collect::<Vec<_>>());
        input.changes_to(wanted.into_iter().take(3), "one in each zone")
    });
    let fleet = Fleet::start(3, 1, Zoned(one_per_zone)).await;
    fleet.state_size(3).await;
    for (server, zone) in [("n1", "a"), ("n2", "a"), ("n3", "b"), ("n4", "c")] {
        fleet.set_zone(server, zone);
    }
    sleep_secs(15).await;
    let finding = fleet.finding("low-tolerance");
    assert!(
        finding.contains("domains is 0 and could be 1") && finding.contains("n4 was listed"),
        "{finding}"
    );

    fleet.cluster.atomic(false);
    fleet.kill("n2", 15).await;
    let findings = fleet.autopilot.findings();
    assert!(
        findings.iter().all(|it| !it.to_string().contains("domains is 0 and could be 1: standby")),
        "{findings:?}"
    );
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
