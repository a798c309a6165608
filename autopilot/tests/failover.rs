//! Failover: what a new leader restores from the ledger, and how it treats servers that have not responded yet. Time is
//! paused.
//!
//! A leader that seems to be partitioned starts a suspension. A new leader must neither trigger nor inherit one.

use std::time::Duration;

use autopilot::error::OverrideError;
use autopilot::testing::{Behaviour, FakeCluster};
use autopilot::{Config, EventKind, NodeStatus, RequestError, Term};
use tokio::time::sleep;

use crate::support::fakes::{TERM, fakes};
use crate::support::{id, sleep_secs};

const OTHERS: &[&str] = &["n2", "n3", "n4", "n5", "n6", "n7", "n8", "n9", "n10"];

/// Starts a term in which no server has responded to the leader yet.
fn elect(cluster: &FakeCluster, term: Term) {
    cluster.edit(|view| {
        view.term = term;
        let others = view.stats.iter_mut().filter(|(id, _)| **id != view.id);
        others.for_each(|(_, stats)| stats.last_contact = None);
    });
}

fn respond_after(cluster: &FakeCluster, after: Duration, servers: &'static [&'static str]) {
    let cluster = cluster.clone();
    tokio::spawn(async move {
        sleep(after).await;
        servers.iter().for_each(|server| cluster.in_contact(server));
    });
}

/// A fault of the previous leader says nothing about the new one.
#[tokio::test(start_paused = true)]
async fn suspension_is_not_inherited_by_next_leader() {
    let (cluster, application, builder) = fakes(5, 5);
    let first = builder.start(TERM).await;
    sleep_secs(9).await;
    elect(&cluster, Term(1));
    sleep_secs(2).await;
    respond_after(&cluster, Duration::ZERO, OTHERS);
    let suspended = |events: &[autopilot::Event]| {
        events.iter().filter(|event| event.what == EventKind::Suspended).count()
    };
    assert_eq!(suspended(&application.events()), 1, "the partitioned leader should be suspended");
    first.cordon("n3", "").await.expect("the cordon stores the ledger");
    first.stop().await;
    elect(&cluster, Term(2));
    respond_after(&cluster, Duration::from_millis(50), OTHERS);
    application.status("n5", NodeStatus::Left);
    let second = builder.start(Term(2)).await;
    assert!(second.last_overrides().cordoned.contains_key(&id("n3")));
    cluster.silent("n5", Duration::from_secs(60));
    let report = second.remove_dead_servers().await.unwrap();
    assert_eq!(report.removed.len(), 1, "{:?}", report.kept);
    second.stop().await;
}

/// The new leader's state machine lags, and the application reads from it.
#[tokio::test(start_paused = true)]
async fn ledger_is_loaded_only_after_committed_entries_apply() {
    let (cluster, application, builder) = fakes(5, 5);
    let first = builder.start(TERM).await;
    first.cordon("n6", "noisy disk").await.unwrap();
    first.stop().await;
    let stored = application.ledger().map(|ledger| ledger.encode()).unwrap();
    // The outdated state: no ledger, and hashicorp/raft-autopilot's rules, which would promote every server.
    application.set_ledger(None);
    application.set_config(Some(Config::reference()));
    cluster.edit(|view| view.term = Term(2));
    // The new leader never finishes applying the committed entries.
    cluster.catches_up(Behaviour::Hang);
    let second = builder.start(Term(2)).await;
    assert!(second.state().healthy, "health checks should continue");
    sleep_secs(60).await;
    assert_eq!((cluster.performed(), application.ledger()), (vec![], None), "nothing is changed or stored");
    let refused = second.cordon("n7", "").await;
    assert!(matches!(refused, Err(OverrideError::Request(RequestError::LedgerUnread { .. }))), "{refused:?}");
    assert!(
        matches!(second.overrides().await, Err(RequestError::LedgerUnread { .. })),
        "expected an error, not an empty list"
    );
    assert!(
        matches!(second.tombstones().await, Err(RequestError::LedgerUnread { .. })),
        "expected an error, not an empty list"
    );

    // The state machine catches up while autopilot waits for it.
    cluster.catches_up(Behaviour::Delay(Duration::from_millis(500)));
    let newest = Config { server_stabilization_time: Duration::from_secs(3_600), ..Config::default() };
    let (applied, config) = (application.clone(), newest.clone());
    tokio::spawn(async move {
        sleep(Duration::from_millis(400)).await;
        let age = Duration::from_secs(60);
        applied.set_ledger(Some(autopilot::ledger::StoredLedger { ledger: stored, age, age_min: age }));
        applied.set_config(Some(config));
    });
    let overrides = second.cordon("n7", "").await.expect("overrides are accepted again");
    assert_eq!(overrides.cordoned.keys().collect::<Vec<_>>(), [&id("n6"), &id("n7")]);
    assert_eq!(second.overrides().await.unwrap().cordoned, overrides.cordoned);
    sleep_secs(60).await;
    assert_eq!(cluster.performed(), [], "the latest configuration requires an hour of stabilization");
    let records = second.recorded_rounds().await.unwrap();
    let mut decided =
        records.iter().map(|it| &it.record).filter(|record| record.inputs.overrides_load_error.is_none());
    assert!(decided.all(|record| record.inputs.config.as_ref() == Some(&newest)));
    second.stop().await;
}
