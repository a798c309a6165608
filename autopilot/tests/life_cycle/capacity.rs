//! Which machines the cluster asks for.

use std::time::Duration;

use autopilot::StablePromoter;
use autopilot::capacity::{Capacity, CapacityConfig};
use autopilot::promoter::Requirements;

use super::Fleet;
use crate::support::fakes::{address, alive};
use crate::support::promoters::{Requiring, take};
use crate::support::sleep_secs;

impl Fleet {
    /// A server is then missing as soon as it is silent.
    pub(super) fn without_delay(self) -> Self {
        self.application.set_capacity(CapacityConfig::default().with_missing_after(Duration::ZERO));
        self
    }

    pub(super) async fn state_size(&self, servers: usize) {
        self.application.set_capacity(CapacityConfig::default().with_wanted_servers(servers));
        sleep_secs(3).await;
    }

    async fn stop_with_approval(&self, server: &str, seconds: u64) {
        assert!(self.autopilot.safe_to_stop(server).await.unwrap().safe);
        self.kill(server, seconds).await;
    }

    /// The text of the first finding with this code, or an empty one.
    pub(super) fn finding(&self, code: &str) -> String {
        self.autopilot
            .findings()
            .iter()
            .find(|it| it.code == code)
            .map(ToString::to_string)
            .unwrap_or_default()
    }

    /// The wanted size, the missing servers, and the terminable ones with their cause.
    pub(super) fn capacity(&self) -> String {
        let capacity = self.autopilot.capacity().expect("a leader with a quorum");
        let mut parts = vec![format!("size {}", capacity.wanted)];
        for missing in &capacity.missing {
            parts.push(format!("missing {}", missing.replaces.as_ref().map_or("one", |it| it.id.as_str())));
        }
        for terminable in &capacity.terminable {
            parts.push(format!("{} {}", terminable.cause.code(), terminable.machine.id));
        }
        parts.join(", ")
    }
}

#[tokio::test(start_paused = true)]
async fn server_that_returns_after_its_replacement_is_surplus() {
    let mut fleet = Fleet::start(3, 0, take(3)).await.without_delay();
    fleet.kill("n3", 4).await;
    fleet.fail_over().await;
    assert_eq!(fleet.capacity(), "size 3, missing n3");
    fleet.add("n4", 6).await;
    assert_eq!(fleet.capacity(), "size 3", "n3 still votes");
    sleep_secs(60).await;
    assert_eq!(fleet.capacity(), "size 3, replaced n3");
    fleet.revive("n3", 20).await;
    fleet.fail_over().await;
    sleep_secs(12).await;
    assert_eq!(fleet.capacity(), "size 3, surplus n3");
    assert!(fleet.autopilot.safe_to_stop("n3").await.unwrap().safe);
    sleep_secs(3).await;
    assert_eq!(fleet.capacity(), "size 3", "n3 is held");
}

#[tokio::test(start_paused = true)]
async fn server_is_missing_after_two_minutes_across_a_failover() {
    let mut fleet = Fleet::start(3, 1, take(3)).await;
    fleet.kill("n3", 60).await;
    assert!(fleet.votes("n4") && !fleet.has("n3"));
    fleet.fail_over().await;
    sleep_secs(55).await;
    assert_eq!(fleet.capacity(), "size 4");
    sleep_secs(25).await;
    assert_eq!(fleet.capacity(), "size 4, missing n3");
}

#[tokio::test(start_paused = true)]
async fn stated_size_outlasts_joins_and_departures() {
    let fleet = Fleet::start(3, 2, take(3)).await;
    fleet.state_size(4).await;
    assert_eq!(fleet.capacity(), "size 4, surplus n5");
    for server in ["n4", "n5"] {
        fleet.autopilot.leave(server).await.unwrap();
    }
    sleep_secs(3).await;
    assert_eq!(fleet.capacity(), "size 4, missing one");
    fleet.add("n6", 20).await;
    fleet.add("n7", 600).await;
    assert_eq!(fleet.capacity(), "size 4", "a refresh may be waiting for n7");
    assert!(fleet.finding("surplus-servers").contains("--wanted-servers 5"));
    fleet.stop_with_approval("n3", 200).await;
    assert_eq!(fleet.capacity(), "size 4, replaced n3");
}

#[tokio::test(start_paused = true)]
async fn stated_size_moves_no_vote_and_lowers_no_floor() {
    let fleet = Fleet::start(5, 0, StablePromoter).await;
    fleet.state_size(1).await;
    fleet.kill("n5", 300).await;
    assert_eq!((fleet.capacity().as_str(), fleet.cluster.voters().len()), ("size 1", 5));
    fleet.set_min_quorum(5);
    sleep_secs(3).await;
    assert!(fleet.finding("size-too-small").contains("needs 5 servers"));
    fleet.state_size(0).await;
    assert_eq!(fleet.autopilot.capacity(), None);
    assert!(fleet.finding("application-error").contains("from 1 to 1024"));
}

#[tokio::test(start_paused = true)]
async fn surplus_voter_needs_no_replacement() {
    let fleet = Fleet::start(3, 0, StablePromoter).await.without_delay();
    fleet.kill("n3", 4).await;
    fleet.add("n4", 60).await;
    fleet.revive("n3", 40 + Capacity::LISTING_LASTS.as_secs()).await;
    assert_eq!((fleet.capacity().as_str(), fleet.cluster.voters().len()), ("size 3", 4));
    assert!(fleet.finding("surplus-voters").contains("`autopilot leave` on n3"));
    fleet.kill("n2", 50).await;
    assert_eq!((fleet.capacity().as_str(), fleet.cluster.ids().len()), ("size 3, replaced n2", 3));
}

#[tokio::test(start_paused = true)]
async fn joining_server_counts_for_a_bounded_time() {
    let fleet = Fleet::start(3, 0, StablePromoter).await.without_delay();
    fleet.kill("n3", 4).await;
    fleet.application.know(alive("n4"));
    fleet.autopilot.add_server("n4", address("n4")).await.unwrap();
    sleep_secs(290).await;
    assert_eq!(fleet.capacity(), "size 3");
    sleep_secs(20).await;
    assert_eq!(fleet.capacity(), "size 3, missing n3");
}

#[tokio::test(start_paused = true)]
async fn leader_without_a_quorum_has_no_capacity() {
    let fleet = Fleet::start(3, 0, StablePromoter).await.without_delay();
    fleet.kill("n3", 0).await;
    fleet.kill("n2", 2).await;
    assert_eq!(fleet.autopilot.capacity(), None);
}

#[tokio::test(start_paused = true)]
async fn refresh_without_a_stated_size_gets_no_advice_and_keeps_three_voters() {
    for pause in [20, 200] {
        let fleet = Fleet::start(3, 0, StablePromoter).await;
        for (new, old) in [("n4", "n2"), ("n5", "n3"), ("n6", "n4")] {
            fleet.add(new, 40).await;
            fleet.stop_with_approval(old, pause).await;
        }
        sleep_secs(600).await;
        assert_eq!((fleet.capacity().as_str(), fleet.cluster.voters().len()), ("size 4", 3), "{pause}");
        assert!(fleet.finding("size-not-stated").contains("--wanted-servers"));
        fleet.state_size(3).await;
        assert_eq!(fleet.capacity(), "size 3, replaced n2, replaced n3, replaced n4");
    }
}

#[tokio::test(start_paused = true)]
async fn replacement_of_an_evicted_server_is_not_surplus_after_a_reboot() {
    let fleet = Fleet::start(3, 1, take(3)).await.without_delay();
    fleet.kill("n4", 4).await;
    fleet.revive("n4", 20).await;
    fleet.kill("n3", 4).await;
    fleet.autopilot.add_server("n5", address("n3")).await.unwrap();
    fleet.revive("n5", 30).await;
    assert_eq!(fleet.capacity(), "size 4");
}

#[tokio::test(start_paused = true)]
async fn promoter_sets_the_size_and_the_tags() {
    let fleet = Fleet::start(3, 0, Requiring(Requirements::default().with_voters(5).with_tag("zone")))
        .await
        .without_delay();
    fleet.set_zone("n3", "c");
    fleet.kill("n3", 4).await;
    assert_eq!(fleet.capacity(), "size 5, missing n3, missing one, missing one");
    assert_eq!(fleet.autopilot.capacity().unwrap().missing[0].tags["zone"], "c");
    for (server, zone, expected) in
        [("n4", "a", "size 5, missing one, missing one"), ("n5", "c", "size 5, missing one, replaced n3")]
    {
        fleet.add(server, 0).await;
        fleet.set_zone(server, zone);
        sleep_secs(6).await;
        assert_eq!(fleet.capacity(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn server_that_starts_within_a_long_delay_is_not_missing() {
    let fleet = Fleet::start(3, 0, StablePromoter).await;
    fleet.application.set_capacity(CapacityConfig::default().with_missing_after(Duration::from_secs(600)));
    fleet.kill("n3", 400).await;
    fleet.application.report("n3", autopilot::health::MemberReport::not_ready("it is starting"));
    fleet.revive("n3", 10).await;
    assert_eq!(fleet.capacity(), "size 3");
}

#[tokio::test(start_paused = true)]
async fn frequent_elections_do_not_keep_a_server_from_becoming_missing() {
    let mut fleet = Fleet::start(3, 0, StablePromoter).await;
    fleet.kill("n3", 4).await;
    for _ in 0..20 {
        let (ledger, age) = (fleet.autopilot.ledger().await.unwrap().encode(), Duration::from_secs(7));
        fleet.autopilot.stop().await;
        fleet.application.set_ledger(Some(autopilot::ledger::StoredLedger { ledger, age, age_min: age }));
        fleet.fail_over().await;
    }
    assert_eq!(fleet.capacity(), "size 3, missing n3");
}
