//! Faults on both versions. Apart from the conformance suite, autopilot runs at its default intervals.

use std::time::Duration;

use autopilot::testing::{FakeApplication, FaultScenario, FaultyCluster, fault_conformance};
use autopilot::{Config, Server, Supervisor};
use tokio::time::{sleep, timeout};

use crate::until;

/// Several reconcile intervals. Time is paused.
const A_WHILE: Duration = Duration::from_secs(40);

/// Servers of one version. Server 0 is the first leader, and methods without an id act on it.
pub(crate) trait Version: FaultyCluster {
    async fn of_three() -> Self;
    fn supervise(&self, application: FakeApplication) -> Supervisor;
    fn disable_elections(&self, id: u64);
    async fn crash(&self);
    async fn purge_log(&self);
}

macro_rules! on_both_versions {
    ($($test:ident),* $(,)?) => {$(
        mod $test {
            #[tokio::test(start_paused = true)]
            async fn v0_9() {
                super::$test::<crate::v0_9::Servers>().await;
            }

            #[tokio::test(start_paused = true)]
            async fn v0_10() {
                super::$test::<crate::v0_10::Servers>().await;
            }
        }
    )*};
}

on_both_versions!(
    it_passes_the_suite_for_faults,
    autopilot_ends_when_the_core_crashes,
    a_leader_without_a_quorum_raises_an_alarm_until_it_has_one,
    a_single_voter_does_not_promote_a_learner_that_was_cut_off_while_idle,
    a_long_snapshot_transfer_completes,
    a_noop_grows_the_log_and_keeps_the_configuration_index,
    a_restarted_leader_reports_its_own_durable_index,
);

pub(crate) fn server(id: &str) -> Server {
    Server::voter(id, id)
}

pub(crate) async fn start_healthy(servers: &impl Version) -> Supervisor {
    let application = FakeApplication::knowing(&["0", "1", "2", "3"]);
    application
        .set_config(Some(Config { last_contact_threshold: Duration::from_secs(2), ..Config::default() }));
    let supervisor = servers.supervise(application);
    sleep(Duration::from_secs(5)).await;
    assert!(supervisor.current().unwrap().state().healthy);
    supervisor
}

pub(crate) async fn add_learner(servers: &mut impl Version) {
    let (id, address) = servers.newcomer();
    servers.start_newcomer().await;
    servers.adapters()[0].add_nonvoter(id, address, None).await.unwrap();
}

async fn it_passes_the_suite_for_faults<V: Version>() {
    for scenario in FaultScenario::ALL {
        println!("{scenario:?}");
        fault_conformance(&mut V::of_three().await, *scenario).await;
    }
}

async fn autopilot_ends_when_the_core_crashes<V: Version>() {
    let servers = V::of_three().await;
    let supervisor = start_healthy(&servers).await;
    servers.crash().await;
    sleep(A_WHILE).await;
    assert!(supervisor.current().is_none());
    assert!(servers.adapters()[0].view().await.is_err());
}

async fn a_leader_without_a_quorum_raises_an_alarm_until_it_has_one<V: Version>() {
    let mut servers = V::of_three().await;
    let autopilot = start_healthy(&servers).await.current().unwrap();
    // The alarm must not depend on no-ops.
    autopilot.disable_reconciliation();
    let alarmed = || autopilot.findings().iter().any(|finding| finding.code == "leader-unconfirmed");
    servers.cut_off(&server("0")).await;
    for id in ["1", "2"] {
        servers.disable_elections(id.parse().unwrap());
    }
    sleep(A_WHILE).await;
    let state = autopilot.state();
    assert!(alarmed() && !state.healthy && state.failure_tolerance == 0, "{state:#?}");
    assert!(!state.servers[&"1".into()].health.healthy);
    servers.reconnect().await;
    sleep(A_WHILE).await;
    assert!(!alarmed() && autopilot.state().healthy, "{:#?}", autopilot.state());
}

async fn a_single_voter_does_not_promote_a_learner_that_was_cut_off_while_idle<V: Version>() {
    let mut servers = V::of_three().await;
    for id in ["1", "2"] {
        servers.disable_elections(id.parse().unwrap());
        servers.adapters()[0].remove_server(id.into(), None).await.unwrap();
    }
    add_learner(&mut servers).await;
    start_healthy(&servers).await;
    servers.cut_off(&server("3")).await;
    sleep(A_WHILE).await;
    assert_eq!(servers.voters(&server("0")).await.map(|voters| voters.len()), Some(1));
    assert_eq!(timeout(A_WHILE, servers.write(&server("0"))).await, Ok(true));
}

async fn a_long_snapshot_transfer_completes<V: Version>() {
    let mut servers = V::of_three().await;
    start_healthy(&servers).await;
    servers.purge_log().await;
    add_learner(&mut servers).await;
    sleep(2 * A_WHILE).await;
    assert_eq!(servers.voters(&server("0")).await.map(|voters| voters.len()), Some(4));
}

async fn a_noop_grows_the_log_and_keeps_the_configuration_index<V: Version>() {
    let adapter = &V::of_three().await.adapters()[0];
    let before = adapter.view().await.unwrap();
    adapter.write_noop().await.unwrap();
    let after =
        until(&**adapter, |view| view.stats.values().all(|it| it.last_index > before.last.index)).await;
    assert_eq!((after.stats.len(), after.configuration_index), (3, before.configuration_index));
    let demote = adapter.demote_voter("1".into(), Some(before.configuration_index));
    tokio::try_join!(adapter.write_noop(), demote, adapter.write_noop()).unwrap();
}

async fn a_restarted_leader_reports_its_own_durable_index<V: Version>() {
    let mut servers = V::of_three().await;
    servers.restart(&server("0")).await;
    let view = until(&*servers.adapters()[0], |_| true).await;
    assert_eq!(view.stats[&view.id].last_index, view.last.index);
}
