//! A voter that dead server cleanup removed rejoins the cluster. The tests run on tokio's paused clock.

use std::time::Duration;

use autopilot::config::RemovalPolicy;
use autopilot::error::RemoveServerError;
use autopilot::overrides::Actor;
use autopilot::testing::{FakeApplication, FakeCluster};
use autopilot::{Autopilot, Config, EventKind, KnownServer, ServerId};
use tokio::time::sleep;

use crate::support::fakes::{TERM, fakes, kill};
use crate::support::sleep_secs;

/// Five voters, of which autopilot has removed the failed n5.
async fn four_of_five() -> (FakeCluster, FakeApplication, Autopilot) {
    let (cluster, application, builder) = fakes(5, 0);
    // Let cleanup shrink the cluster below its stable size.
    let removal = RemovalPolicy { floor_from_size: false, ..RemovalPolicy::default() };
    application.set_config(Some(Config { removal, ..Config::default() }));
    let autopilot = builder.start(TERM).await;
    sleep_secs(20).await;
    kill(&cluster, &application, "n5");
    sleep_secs(60).await;
    assert_eq!(cluster.voters().len(), 4, "n5 should be removed");
    (cluster, application, autopilot)
}

#[tokio::test(start_paused = true)]
async fn stable_size_counts_removed_voter_until_operator_confirms() {
    let (_, _, autopilot) = four_of_five().await;
    assert_eq!(autopilot.state().stable_size, Some(5));
    let alice = autopilot.acting_as(Actor::named("alice"));
    alice.remove_server("n5").await.expect("confirming an automatic removal succeeds");
    assert_eq!(autopilot.state().stable_size, Some(4));
    let tombstones = autopilot.tombstones().await.expect("autopilot is running");
    assert_eq!((tombstones[0].by.as_str(), tombstones[0].why.code()), ("alice", "requested"));
    let again = alice.remove_server("n5").await;
    assert!(matches!(again, Err(RemoveServerError::NotMember { .. })), "{again:?}");
    autopilot.stop().await;
}

/// Promotions normally wait for a reconciliation. With the default intervals, the next one could be ten seconds away.
#[tokio::test(start_paused = true)]
async fn returning_voter_is_promoted_before_next_reconciliation() {
    let (cluster, application, autopilot) = four_of_five().await;
    application.know(KnownServer::alive("n5", "n5.test:8300"));
    autopilot.add_server("n5", "n5.test:8300").await.expect("n5 rejoins");
    assert_eq!(cluster.voters().len(), 4, "n5 has not responded yet");
    sleep(Duration::from_millis(300)).await;
    cluster.in_contact("n5");
    sleep(Duration::from_millis(300)).await;
    assert!(cluster.voters().contains(&ServerId::from("n5")));
    let audit = autopilot.audit().await.expect("autopilot is running");
    let last = audit.last().map(|event| (event.what, event.reason.code()));
    assert_eq!(last, Some((EventKind::Promoted, "returned")));
    autopilot.stop().await;
}
