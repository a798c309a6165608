//! Fault tests for both openraft versions. Apart from the conformance suite, autopilot runs at its default intervals.

use std::time::Duration;

use autopilot::testing::{FakeApplication, FaultScenario, FaultyCluster, fault_conformance};
use autopilot::{Config, Server, Supervisor};
use tokio::time::{sleep, timeout};

use crate::wait_until;

/// Several reconcile intervals. Time is paused.
const SETTLE_TIME: Duration = Duration::from_secs(40);

/// A cluster on one openraft version. Server 0 is the first leader, and methods without an id act on it.
pub(crate) trait VersionedCluster: FaultyCluster {
    async fn start_three_voters() -> Self;
    fn supervise(&self, application: FakeApplication) -> Supervisor;
    fn disable_elections(&self, id: u64);
    async fn crash(&self);
    async fn purge_log(&self);
}

macro_rules! on_both_versions {
    ($($test:ident),* $(,)?) => {$(
        mod $test {
            #[cfg(feature = "v0-9")]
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
    passes_fault_conformance_suite,
    autopilot_ends_when_the_core_crashes,
    leader_raises_alarm_while_without_quorum,
    single_voter_does_not_promote_idle_partitioned_learner,
    long_snapshot_transfer_completes,
    noop_grows_log_and_keeps_configuration_index,
    restarted_leader_reports_own_durable_index,
);

pub(crate) fn server(id: &str) -> Server {
    Server::voter(id, id)
}

pub(crate) async fn start_healthy(servers: &impl VersionedCluster) -> Supervisor {
    let application = FakeApplication::knowing(&["0", "1", "2", "3"]);
    application
        .set_config(Some(Config { last_contact_threshold: Duration::from_secs(2), ..Config::default() }));
    let supervisor = servers.supervise(application);
    sleep(Duration::from_secs(5)).await;
    assert!(supervisor.current().unwrap().state().healthy);
    supervisor
}

pub(crate) async fn add_learner(servers: &mut impl VersionedCluster) {
    let (id, address) = servers.newcomer();
    servers.start_newcomer().await;
    servers.adapters()[0].add_nonvoter(id, address, None).await.unwrap();
}

async fn passes_fault_conformance_suite<V: VersionedCluster>() {
    for scenario in FaultScenario::ALL {
        println!("{scenario:?}");
        fault_conformance(&mut V::start_three_voters().await, *scenario).await;
    }
}

async fn autopilot_ends_when_the_core_crashes<V: VersionedCluster>() {
    let servers = V::start_three_voters().await;
    let supervisor = start_healthy(&servers).await;
    servers.crash().await;
    sleep(SETTLE_TIME).await;
    assert!(supervisor.current().is_none());
    assert!(servers.adapters()[0].view().await.is_err());
}

async fn leader_raises_alarm_while_without_quorum<V: VersionedCluster>() {
    let mut servers = V::start_three_voters().await;
    let autopilot = start_healthy(&servers).await.current().unwrap();
    // The alarm must be raised even without the no-op entries that reconciliation writes.
    autopilot.disable_reconciliation();
    let has_alarm = || autopilot.findings().iter().any(|finding| finding.code == "leader-unconfirmed");
    servers.cut_off(&server("0")).await;
    for id in ["1", "2"] {
        servers.disable_elections(id.parse().unwrap());
    }
    sleep(SETTLE_TIME).await;
    let state = autopilot.state();
    assert!(has_alarm() && !state.healthy && state.failure_tolerance == 0, "{state:#?}");
    assert!(!state.servers[&"1".into()].health.healthy);
    servers.reconnect().await;
    sleep(SETTLE_TIME).await;
    assert!(!has_alarm() && autopilot.state().healthy, "{:#?}", autopilot.state());
}

async fn single_voter_does_not_promote_idle_partitioned_learner<V: VersionedCluster>() {
    let mut servers = V::start_three_voters().await;
    for id in ["1", "2"] {
        servers.disable_elections(id.parse().unwrap());
        servers.adapters()[0].remove_server(id.into(), None).await.unwrap();
    }
    add_learner(&mut servers).await;
    start_healthy(&servers).await;
    servers.cut_off(&server("3")).await;
    sleep(SETTLE_TIME).await;
    assert_eq!(servers.voters(&server("0")).await.map(|voters| voters.len()), Some(1));
    assert_eq!(timeout(SETTLE_TIME, servers.write(&server("0"))).await, Ok(true));
}

async fn long_snapshot_transfer_completes<V: VersionedCluster>() {
    let mut servers = V::start_three_voters().await;
    start_healthy(&servers).await;
    servers.purge_log().await;
    add_learner(&mut servers).await;
    sleep(2 * SETTLE_TIME).await;
    assert_eq!(servers.voters(&server("0")).await.map(|voters| voters.len()), Some(4));
}

async fn noop_grows_log_and_keeps_configuration_index<V: VersionedCluster>() {
    let adapter = &V::start_three_voters().await.adapters()[0];
    let before = adapter.view().await.unwrap();
    adapter.write_noop().await.unwrap();
    let after =
        wait_until(&**adapter, |view| view.stats.values().all(|stats| stats.last_index > before.last.index))
            .await;
    assert_eq!((after.stats.len(), after.configuration_index), (3, before.configuration_index));
    let demote = adapter.demote_voter("1".into(), Some(before.configuration_index));
    tokio::try_join!(adapter.write_noop(), demote, adapter.write_noop()).unwrap();
}

async fn restarted_leader_reports_own_durable_index<V: VersionedCluster>() {
    let mut servers = V::start_three_voters().await;
    servers.restart(&server("0")).await;
    let view = wait_until(&*servers.adapters()[0], |_| true).await;
    assert_eq!(view.stats[&view.id].last_index, view.last.index);
}
