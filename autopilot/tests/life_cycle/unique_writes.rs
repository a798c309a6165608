//! A machine that may hold the last copy of a write is never terminable.

use autopilot::StablePromoter;
use autopilot::capacity::Capacity;
use autopilot::health::MemberReport;
use autopilot::membership::Configuration;

use super::Fleet;
use crate::support::promoters::take;
use crate::support::{id, sleep_secs};

fn naming(servers: &[&str]) -> MemberReport {
    let mut report = MemberReport::default();
    report.unique_writes = Some(servers.iter().map(|it| id(it)).collect());
    report
}

#[tokio::test(start_paused = true)]
async fn report_outlasts_silence_and_a_failover_until_the_server_withdraws_it() {
    for reporter in ["n3", "n2"] {
        let mut fleet = Fleet::start(3, 0, take(3)).await.without_delay();
        fleet.application.report(reporter, naming(&["n3"]));
        sleep_secs(2).await;
        fleet.application.report(reporter, MemberReport::default());
        fleet.fail_over().await;
        fleet.kill("n3", 4).await;
        fleet.add("n4", 60).await;
        assert_eq!(fleet.capacity(), "size 3");
        fleet.revive("n3", 30).await;
        assert!(fleet.finding("unique-writes").starts_with("n3 was reported"));
        fleet.application.report("n3", naming(&[]));
        sleep_secs(3).await;
        assert_eq!([fleet.capacity(), fleet.finding("unique-writes")], ["size 3, surplus n3", ""]);
    }
}

#[tokio::test(start_paused = true)]
async fn servers_that_a_recovery_drops_are_kept_until_an_operator_removes_them() {
    let mut fleet = Fleet::start(3, 0, take(3)).await.without_delay();
    fleet.kill("n3", 10).await;
    fleet.kill("n2", 0).await;
    fleet.autopilot.stop().await;
    fleet.cluster.edit(|view| {
        view.configuration =
            Configuration::new(view.configuration.servers()[..1].to_vec()).with_raw_cluster_id(1 << 63 | 7);
    });
    fleet.fail_over().await;
    assert_eq!(fleet.capacity(), "size 3, missing n3, missing n2");
    fleet.add("n4", 0).await;
    fleet.add("n5", 60).await;
    fleet.kill("n5", 4).await;
    fleet.add("n6", 60).await;
    fleet.fail_over().await;
    for server in ["n2", "n3"] {
        assert_eq!(fleet.capacity(), "size 3, replaced n5");
        assert!(fleet.finding("unique-writes").starts_with(&format!("{server} was dropped")));
        fleet.autopilot.remove_server(server).await.unwrap();
    }
    assert_eq!(fleet.finding("unique-writes"), "");
}

#[tokio::test(start_paused = true)]
async fn server_with_unique_writes_is_not_told_to_leave_and_is_remembered_if_it_does() {
    let mut fleet = Fleet::start(3, 0, StablePromoter).await.without_delay();
    fleet.kill("n3", 4).await;
    fleet.add("n4", 60).await;
    fleet.application.report("n3", naming(&["n3"]));
    fleet.revive("n3", 40 + Capacity::LISTING_LASTS.as_secs()).await;
    assert!(fleet.finding("surplus-voters").contains("on n4"));
    fleet.autopilot.leave("n3").await.unwrap();
    sleep_secs(20).await;
    fleet.fail_over().await;
    sleep_secs(20).await;
    assert!(!fleet.has("n3") && fleet.finding("unique-writes").starts_with("n3 "));
    fleet.autopilot.remove_server("n3").await.unwrap();
    assert_eq!([fleet.capacity(), fleet.finding("unique-writes")], ["size 3", ""]);
}
