//! Overrides and tombstones survive a failover in the ledger. Time is paused.

use std::time::Duration;

use autopilot::error::{AddServerError, OverrideError};
use autopilot::ledger::{Ledger, StoredLedger};
use autopilot::overrides::Actor;
use autopilot::testing::{Behaviour, FakeApplication, FakeCluster};
use autopilot::{Autopilot, ClusterError, EventKind, RequestError, Term};

use crate::support::fakes::{TERM, autopilot_for, fail_over, fakes, kill};
use crate::support::{id, sleep_secs};

#[tokio::test(start_paused = true)]
async fn cleanup_tombstones_survive_failover() {
    let (cluster, application, builder) = fakes(3, 1);
    kill(&cluster, &application, "n4");
    let autopilot = builder.start(TERM).await;
    sleep_secs(60).await;
    assert_eq!(cluster.ids().len(), 3);
    autopilot.cordon("n2", "keep").await.unwrap();
    let next = fail_over(&cluster, &builder, &autopilot).await;
    let tombstone = next.tombstones().await.unwrap().remove(0);
    assert_eq!((tombstone.by, tombstone.why.code()), (Actor::AUTOPILOT, "failed"));
    assert_eq!(next.last_overrides().cordoned.len(), 1, "overrides should survive a failover");
    let events = application.events();
    let restored =
        events.iter().rfind(|event| event.what == EventKind::LedgerTaken).expect("the ledger was restored");
    assert_eq!((restored.reason.code(), restored.term), ("ledger-taken", Term(2)));
    next.stop().await;
}

/// Cordons n4 and fails over. The new leader's `load_ledger` behaves as `on_load`.
async fn next_leader(on_load: Behaviour) -> (FakeCluster, FakeApplication, Autopilot) {
    let (cluster, application, builder) = fakes(3, 1);
    let autopilot = builder.start(TERM).await;
    autopilot.cordon("n4", "bad disk").await.unwrap();
    autopilot.stop().await;
    cluster.edit(|view| view.term = Term(2));
    application.behave_on_load(on_load);
    (cluster, application, builder.start(Term(2)).await)
}

#[tokio::test(start_paused = true)]
async fn overrides_survive_delayed_ledger_load() {
    for on_load in [Behaviour::Hang, Behaviour::Panic] {
        let (cluster, application, next) = next_leader(on_load).await;
        let stored = application.ledger();
        sleep_secs(60).await;
        assert_eq!(cluster.performed(), [], "an unread override may forbid the promotion");
        let state = next.state();
        assert!(next.now().since(state.at) < Duration::from_secs(10), "health checks should continue");
        let deferred = state.servers[&id("n4")].blocked_by.as_ref().unwrap();
        assert_eq!(deferred.reason.code(), "orders-unread");
        for refused in [next.cordon("n2", "").await, next.uncordon("n4").await] {
            let Err(OverrideError::Request(error)) = refused else { panic!("{refused:?}") };
            assert!(matches!(error, RequestError::LedgerUnread { .. }), "{error}");
        }
        assert!(next.safe_to_stop("n2").await.is_err(), "earlier stop approvals are unknown");
        assert!(next.plan().await.is_err(), "the overrides are unknown");
        assert!(next.ledger().await.is_err(), "an empty ledger must not be exported");
        assert_eq!(application.ledger(), stored, "the stored ledger must not be overwritten");
        application.behave_on_load(Behaviour::Answer);
        sleep_secs(15).await;
        assert_eq!(next.last_overrides().cordoned[&id("n4")].why, "bad disk");
        assert_eq!(cluster.performed(), [], "n4 is cordoned");
        next.uncordon("n4").await.expect("overrides are accepted again");
        sleep_secs(15).await;
        assert_eq!(cluster.voters().len(), 4);
        next.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn tombstone_created_before_ledger_load_is_kept() {
    let (_, application, next) = next_leader(Behaviour::Hang).await;
    let error = next.admit("n9", "n9.test:8300", None).await.unwrap_err();
    assert!(matches!(error, AddServerError::Request(_)), "the server may have a tombstone: {error}");
    assert_eq!(next.remove_server("n4").await.unwrap_err().code(), Some("orders-unread"));
    next.force().remove_server("n4").await.expect("an operator may still remove servers");
    application.behave_on_load(Behaviour::Answer);
    sleep_secs(5).await;
    assert_eq!(next.last_overrides().cordoned.len(), 1);
    let tombstones = next.tombstones().await.unwrap();
    assert_eq!(tombstones.iter().map(|tombstone| &tombstone.id).collect::<Vec<_>>(), [&id("n4")]);
    next.stop().await;
}

#[tokio::test(start_paused = true)]
async fn overrides_and_ledger_export_require_cluster_view() {
    let (cluster, application, builder) = fakes(3, 1);
    let autopilot = builder.start(TERM).await;
    autopilot.cordon("n4", "bad disk").await.unwrap();
    let stored = application.ledger();
    let assert_refuses = async |autopilot: &Autopilot| {
        assert!(autopilot.state().is_empty());
        assert!(autopilot.cordon("n2", "").await.is_err(), "the override cannot be stored without a state");
        assert!(autopilot.ledger().await.is_err(), "an empty ledger would replace the stored one");
        assert_eq!(application.ledger(), stored);
    };
    // Every query for the cluster's status now panics.
    cluster.views(Behaviour::Panic);
    sleep_secs(60).await;
    assert_refuses(&autopilot).await;
    autopilot.stop().await;
    // A leader that has never had a view of the cluster.
    cluster.edit(|view| view.term = Term(2));
    let next = builder.start(Term(2)).await;
    assert_refuses(&next).await;
    cluster.views(Behaviour::Answer);
    next.cordon("n2", "").await.expect("the override is accepted once a view is available");
    assert_eq!(next.last_overrides().cordoned.len(), 2, "the earlier cordon should be kept");
    let ledger = next.ledger().await.unwrap();
    assert_eq!(application.ledger(), Some(ledger));
    next.stop().await;
}

#[tokio::test(start_paused = true)]
async fn override_is_acknowledged_only_once_stored() {
    for behaviour in [Behaviour::Hang, Behaviour::Panic] {
        let (cluster, application, builder) = fakes(3, 0);
        let autopilot = builder.start(TERM).await;
        application.behave_on_store(behaviour);
        for _ in 0..2 {
            let error = autopilot.cordon("n2", "bad disk").await.unwrap_err();
            assert!(matches!(error, OverrideError::Request(RequestError::NotStored { .. })), "{error}");
            let error = autopilot.safe_to_stop("n3").await.unwrap_err();
            assert!(matches!(error, RequestError::NotStored { .. }), "{error}");
        }
        assert_eq!(
            autopilot.last_overrides().cordoned[&id("n2")].why,
            "bad disk",
            "the override should apply locally"
        );
        application.behave_on_store(Behaviour::Answer);
        autopilot.cordon("n2", "").await.expect("a retry stores the unchanged override");
        let next = fail_over(&cluster, &builder, &autopilot).await;
        assert_eq!(next.last_overrides().cordoned[&id("n2")].why, "bad disk");
        assert_eq!(next.last_overrides().leaving.len(), 1);
        next.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn undecodable_ledger_pauses_autopilot_until_resumed() {
    let (cluster, application, builder) = fakes(3, 1);
    let age = Duration::from_secs(1);
    let ledger = b"autopilot ledger 9: from the future".to_vec();
    let undecodable = Ledger::decode(&ledger).unwrap_err().to_string();
    application.set_ledger(Some(StoredLedger { ledger, age, age_min: age }));
    let mut autopilot = builder.start(TERM).await;
    for _ in 0..2 {
        sleep_secs(60).await;
        let pause = autopilot
            .last_overrides()
            .paused
            .clone()
            .expect("autopilot pauses when the overrides are unknown");
        assert_eq!(pause.order.by, Actor::AUTOPILOT);
        assert!(pause.order.why.contains(&undecodable), "{}", pause.order.why);
        assert_eq!(cluster.performed(), []);
        autopilot = fail_over(&cluster, &builder, &autopilot).await;
    }
    let events = application.events();
    let refused: Vec<_> = events.iter().filter(|event| event.what == EventKind::LedgerRefused).collect();
    assert_eq!(refused.len(), 1, "only the first leader should report it: {refused:?}");
    autopilot.resume().await.unwrap();
    sleep_secs(60).await;
    assert_eq!(cluster.voters().len(), 4);
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn follower_run_leaves_overrides_and_ledger_to_leader() {
    let (leading, application, builder) = fakes(3, 1);
    let (following, ..) = fakes(3, 1);
    following.edit(|view| {
        view.id = id("n2");
        view.is_leader = false;
    });
    let leader = builder.start(TERM).await;
    sleep_secs(1).await;
    let follower =
        autopilot_for(following.clone(), application.clone()).reconciliation(false).start(TERM).await;
    assert_eq!(follower.state().servers.len(), 4, "the follower should compute a state");
    leader.cordon("n4", "bad disk").await.unwrap();
    let refused = follower.cordon("n2", "").await.unwrap_err();
    let not_leader = RequestError::Cluster(ClusterError::NotLeader { leader: Some(id("n1")) });
    assert_eq!(refused, OverrideError::Request(not_leader));
    sleep_secs(15).await;
    let next = fail_over(&leading, &builder, &leader).await;
    assert_eq!(next.last_overrides().cordoned.keys().collect::<Vec<_>>(), [&id("n4")]);
    next.stop().await;
    // A run that started before its server became leader loads the overrides set in the meantime.
    following.edit(|view| view.is_leader = true);
    sleep_secs(3).await;
    assert_eq!(follower.last_overrides().cordoned.keys().collect::<Vec<_>>(), [&id("n4")]);
    follower.stop().await;
}

#[tokio::test(start_paused = true)]
async fn evicted_server_keeps_tombstone_when_add_fails() {
    let (cluster, _, builder) = fakes(3, 1);
    let builder = builder.reconciliation(false);
    let autopilot = builder.start(TERM).await;
    // n4 has this address, so it is evicted first. Adding the server then fails, because its id is empty.
    let error = autopilot.add_server("", "n4.test:8300").await.unwrap_err();
    assert!(matches!(error, AddServerError::PartlyDone { .. }), "{error}");
    let next = fail_over(&cluster, &builder, &autopilot).await;
    let tombstones = next.tombstones().await.unwrap();
    assert_eq!(tombstones.iter().map(|tombstone| &tombstone.id).collect::<Vec<_>>(), [&id("n4")]);
    next.stop().await;
}

#[tokio::test(start_paused = true)]
async fn next_leader_does_not_report_the_drain_of_a_removed_server_again() {
    let (cluster, application, builder) = fakes(3, 1);
    let first = builder.start(TERM).await;
    first.drain("n4", "").await.unwrap();
    first.remove_server("n4").await.unwrap();
    sleep_secs(3).await;
    let _next = fail_over(&cluster, &builder, &first).await;
    sleep_secs(3).await;
    assert_eq!(application.events().iter().filter(|it| it.what == EventKind::DrainDone).count(), 1);
}
