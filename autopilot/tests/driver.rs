//! The driver with a fake engine and application. Time is paused, so no test waits for the clock.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use autopilot::config::Clock;
use autopilot::error::{AddServerError, RemoveServerError};
use autopilot::membership::{AddServerOutcome, Configuration, DeadClass};
use autopilot::testing::{Behaviour, FakeApplication, FakeCluster, runtime_clock};
use autopilot::{
    ApplicationIntegration, Autopilot, Capabilities, Cluster, ClusterError, ClusterView, Config, EventKind,
    KnownServer, Leadership, LogIndex, NodeStatus, RequestError, Server, ServerAddress, ServerId, Status,
    Term, WatchedLeadership, supervise,
};
use tokio::sync::{broadcast, watch};
use tokio::time::{sleep, timeout};

use crate::support::fakes::{TERM, autopilot_for, fake_cluster};
use crate::support::{id, poll, sleep_secs, wait_until};

/// An application that knows `ids` and uses `Config::reference()`. The `overrides` tests cover the default rules.
fn reference_application(ids: &[&str]) -> FakeApplication {
    let application = FakeApplication::knowing(ids);
    application.set_config(Some(Config::reference()));
    application
}

fn drain_events(
    events: &mut broadcast::Receiver<autopilot::Event>,
) -> Vec<(EventKind, String, &'static str)> {
    let mut drained = Vec::new();
    while let Ok(event) = events.try_recv() {
        drained.push((event.what, event.server.to_string(), event.reason.code()));
    }
    drained
}

#[tokio::test(start_paused = true)]
async fn first_state_is_ready_when_start_returns() {
    let application = reference_application(&["n1", "n2", "n3"]);
    let autopilot =
        autopilot_for(fake_cluster(&["n1", "n2", "n3"], &[]), application.clone()).start(TERM).await;
    assert_eq!(autopilot.status(), Status::Running);
    let state = autopilot.state();
    assert!(state.healthy);
    assert_eq!((state.servers.len(), state.failure_tolerance, state.term), (3, 1, TERM));
    assert!(autopilot.server_health(&id("n2")).unwrap().healthy);
    assert_eq!(autopilot.server_health(&id("n9")), None);
    assert_eq!(autopilot.voters_count().await, Ok(3));
    assert_eq!(application.states().len(), 1);
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn new_leader_awaits_first_responses_before_reporting_health() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &[]);
    let application = reference_application(&["n1", "n2", "n3"]);
    for voter in ["n2", "n3"] {
        cluster.edit(|view| view.stats.get_mut(&id(voter)).unwrap().last_contact = None);
    }
    let engine = cluster.clone();
    tokio::spawn(async move {
        sleep(Duration::from_millis(100)).await;
        engine.in_contact("n2");
        engine.in_contact("n3");
    });
    let autopilot = autopilot_for(cluster.clone(), application.clone()).start(TERM).await;
    let first = application.states().first().cloned().unwrap();
    assert!(first.healthy, "{first:#?}");
    assert_eq!(application.states().len(), 1, "states computed while waiting must not be published");
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn unresponsive_voter_does_not_block_first_state() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &[]);
    let application = reference_application(&["n1", "n2", "n3"]);
    cluster.edit(|view| view.stats.get_mut(&id("n3")).unwrap().last_contact = None);
    let autopilot = autopilot_for(cluster.clone(), application.clone()).start(TERM).await;
    let state = autopilot.state();
    assert!(!state.is_empty(), "the wait should end before the start deadline");
    assert!(state.servers[&id("n2")].health.healthy);
    assert_eq!(state.servers[&id("n3")].health.reasons[0].code(), "no-contact");
    // Autopilot does not wait for servers that the application does not report as alive.
    application.status("n3", NodeStatus::Failed);
    let second_run = autopilot_for(cluster, application).start(TERM).await;
    assert_eq!(second_run.state().at, second_run.state().first_state_at);
    assert!(second_run.now().since(second_run.state().at).is_zero(), "start should not wait");
    autopilot.stop().await;
    second_run.stop().await;
}

#[tokio::test(start_paused = true)]
async fn new_server_is_promoted_only_after_probation() {
    let cluster = fake_cluster(&["n1"], &[]);
    let application = reference_application(&["n1", "n2"]);
    let autopilot = autopilot_for(cluster.clone(), application).start(TERM).await;
    let mut events = autopilot.events();
    let added = autopilot.add_server("n2", "n2.test:8300").await.unwrap();
    assert!(matches!(added, AddServerOutcome::Added { removed, .. } if removed.is_empty()));
    cluster.in_contact("n2");
    sleep_secs(9).await;
    assert_eq!(cluster.voters(), [id("n1")]);
    let blocked = autopilot.state().servers[&id("n2")].blocked_by.clone().unwrap();
    assert_eq!(blocked.code(), "probation");
    assert!(blocked.earliest.unwrap() > autopilot.now());
    sleep_secs(15).await;
    assert_eq!(cluster.voters(), [id("n1"), id("n2")]);
    assert_eq!(autopilot.state().voters.len(), 2, "the state should show the promotion at once");
    let emitted = drain_events(&mut events);
    assert_eq!(emitted[0], (EventKind::Added, "n2".into(), "requested"));
    assert!(emitted.contains(&(EventKind::Promoted, "n2".into(), "policy")), "{emitted:?}");
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn pending_steps_continue_at_every_update() {
    let cluster = fake_cluster(&["n1"], &["n2", "n3", "n4"]);
    let application = reference_application(&["n1", "n2", "n3", "n4"]);
    let autopilot = autopilot_for(cluster.clone(), application).start(TERM).await;
    sleep_secs(17).await;
    assert_eq!(cluster.voters().len(), 4, "10 s of probation, then one promotion per update");
    let changes = cluster.performed().len();
    assert_eq!(changes, 3);
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn disabled_reconciliation_makes_no_changes() {
    let cluster = fake_cluster(&["n1"], &["n2"]);
    let application = reference_application(&["n1", "n2"]);
    let builder = autopilot_for(cluster.clone(), application).reconciliation(false);
    let autopilot = builder.start(TERM).await;
    sleep_secs(60).await;
    assert_eq!(cluster.performed(), []);
    let blocked = autopilot.state().servers[&id("n2")].blocked_by.clone().unwrap();
    assert_eq!(blocked.code(), "reconciliation-disabled");
    autopilot.enable_reconciliation();
    assert!(autopilot.is_reconciliation_enabled());
    sleep_secs(12).await;
    assert_eq!(cluster.voters().len(), 2);
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn cleanup_removes_dead_servers_and_notifies_application() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &["n4"]);
    let application = reference_application(&["n1", "n2", "n3"]);
    application.status("n3", NodeStatus::Failed);
    cluster.silent("n3", Duration::from_secs(60));
    cluster.silent("n4", Duration::from_secs(60));
    let autopilot = autopilot_for(cluster.clone(), application.clone()).start(TERM).await;
    sleep_secs(20).await;
    assert_eq!(cluster.ids(), [id("n1"), id("n2")]);
    assert_eq!(application.forgotten(), [id("n3")]);
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn clock_jump_suspends_removals() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &["n4"]);
    let application = FakeApplication::knowing(&["n1", "n2", "n3", "n4"]);
    let (time, jump_secs) = (runtime_clock(), Arc::new(AtomicU64::new(0)));
    let offset = jump_secs.clone();
    let clock = Clock::new(move || time.now() + Duration::from_secs(offset.load(Ordering::Relaxed)));
    let autopilot = Autopilot::builder(cluster.clone(), application.clone()).clock(clock).start(TERM).await;
    let (mut events, start) = (autopilot.events(), autopilot.now());
    sleep_secs(20).await;
    assert!(drain_events(&mut events).iter().all(|(what, ..)| *what != EventKind::Suspended));

    // The machine was suspended, so the clock jumps but timers do not. n4 has been dead for longer than any grace period.
    jump_secs.fetch_add(3_600, Ordering::Relaxed);
    application.status("n4", NodeStatus::Failed);
    cluster.silent("n4", Duration::from_secs(3_600));
    sleep_secs(9).await;
    let suspended = drain_events(&mut events).into_iter().find(|(what, ..)| *what == EventKind::Suspended);
    assert_eq!(suspended.map(|(.., reason)| reason), Some("suspended"));
    assert_eq!(cluster.ids().len(), 4);
    assert!(autopilot.now().since(start) > Duration::from_secs(3_600), "{}", autopilot.now());
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn requested_cleanup_reports_removed_and_kept_servers() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &["n4", "n5"]);
    let application = reference_application(&["n1", "n2", "n3", "n4"]);
    application.set_config(Some(Config {
        cleanup_dead_servers: false,
        min_quorum: 3,
        ..Config::reference()
    }));
    for failed in ["n3", "n4"] {
        application.status(failed, NodeStatus::Failed);
        cluster.silent(failed, Duration::from_secs(60));
    }
    let builder = autopilot_for(cluster.clone(), application.clone()).reconciliation(false);
    let autopilot = builder.start(TERM).await;
    let report = autopilot.remove_dead_servers().await.unwrap();
    let removed: Vec<_> = report.removed.iter().map(|r| (r.id.as_str(), r.class, r.index)).collect();
    assert_eq!(
        removed,
        [("n5", DeadClass::StaleNonvoter, LogIndex(101)), ("n4", DeadClass::FailedNonvoter, LogIndex(102)),]
    );
    let kept: Vec<_> = report.kept.iter().map(|k| (k.id.as_str(), k.reason.code())).collect();
    assert_eq!(kept, [("n3", "min-quorum")]);
    assert_eq!(application.forgotten(), [id("n4")]);
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn removal_refused_by_engine_is_reported() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &[]);
    let application = reference_application(&["n1", "n2"]);
    let autopilot = autopilot_for(cluster.clone(), application).reconciliation(false).start(TERM).await;
    cluster.fail_next(ClusterError::OutcomeUnknown { reason: "leadership was lost".into() });
    let report = autopilot.remove_dead_servers().await.unwrap();
    assert_eq!(report.removed, []);
    assert_eq!((report.kept[0].id.as_str(), report.kept[0].reason.code()), ("n3", "engine-refused"));
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn step_planned_on_outdated_configuration_is_rejected() {
    let cluster = fake_cluster(&["n1"], &["n2"]);
    let application = reference_application(&["n1", "n2"]);
    let autopilot = autopilot_for(cluster.clone(), application.clone()).start(TERM).await;
    let mut events = autopilot.events();
    sleep_secs(8).await;
    cluster.fail_next(ClusterError::ConfigurationMoved { index: LogIndex(7) });
    sleep_secs(3).await;
    assert_eq!(cluster.performed(), []);
    let emitted = drain_events(&mut events);
    assert_eq!(emitted, [(EventKind::Failed, "n2".into(), "engine-refused")]);
    sleep_secs(12).await;
    assert_eq!(cluster.voters().len(), 2, "the step should be planned again on the current configuration");
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn no_changes_after_term_change_or_leadership_loss() {
    for (term, is_leader) in [(Term(2), true), (TERM, false)] {
        let cluster = fake_cluster(&["n1"], &["n2", "n3"]);
        let application = reference_application(&["n1", "n2"]);
        let autopilot = autopilot_for(cluster.clone(), application).start(TERM).await;
        cluster.edit(|view| (view.term, view.is_leader) = (term, is_leader));
        sleep_secs(60).await;
        assert_eq!(cluster.performed(), []);
        let error = autopilot.add_server("n9", "n9:1").await.unwrap_err();
        assert!(
            matches!(error, AddServerError::Request(RequestError::Cluster(ClusterError::NotLeader { .. }))),
            "{error}"
        );
        let kept = autopilot.remove_dead_servers().await.unwrap().kept;
        assert_eq!((kept[0].id.as_str(), kept[0].reason.code()), ("n3", "not-leader"));
        autopilot.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn s2_stop_clears_state_and_restart_begins_fresh() {
    let cluster = fake_cluster(&["n1"], &["n2"]);
    let application = reference_application(&["n1", "n2"]);
    let builder = autopilot_for(cluster.clone(), application.clone());
    for _ in 0..20 {
        let autopilot = builder.start(TERM).await;
        let changes = autopilot.state_changes();
        autopilot.stop().await;
        assert_eq!(autopilot.status(), Status::NotRunning);
        assert!(autopilot.state().is_empty() && autopilot.last_plan().decisions.is_empty());
        assert!(changes.has_changed().is_err() || changes.borrow().is_empty());
        assert!(application.states().last().unwrap().is_empty(), "the application should be notified");
        assert_eq!(autopilot.voters_count().await, Err(RequestError::NotRunning));
    }
    sleep_secs(9).await;
    let second_run = builder.start(TERM).await;
    sleep_secs(9).await;
    assert_eq!(cluster.performed(), [], "a new run should restart probation");
    second_run.stop().await;
}

#[tokio::test(start_paused = true)]
async fn hung_or_panicking_application_only_delays_autopilot() {
    for behaviour in [Behaviour::Hang, Behaviour::Panic] {
        let cluster = fake_cluster(&["n1", "n2", "n3"], &["n4"]);
        cluster.silent("n4", Duration::from_secs(60));
        let application = reference_application(&["n1", "n2", "n3"]);
        application.behave(behaviour);
        let builder = autopilot_for(cluster.clone(), application.clone());
        let autopilot = timeout(Duration::from_secs(2), builder.start(TERM)).await.expect("start is bounded");
        sleep_secs(60).await;
        assert_eq!(cluster.performed(), [], "no removal while the application does not respond");
        assert_eq!(autopilot.state().servers.len(), 4, "the state should still list the engine's servers");
        assert!(!autopilot.state().healthy);
        application.behave(Behaviour::Answer);
        sleep_secs(30).await;
        assert!(autopilot.state().healthy, "{behaviour:?}: {:#?}", autopilot.state());
        assert_eq!(cluster.ids().len(), 3, "the stale server should be removed");
        application.behave(behaviour);
        timeout(Duration::from_secs(5), autopilot.stop()).await.expect("stop is bounded");
        assert!(autopilot.state().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn hung_or_panicking_engine_does_not_prevent_stop() {
    for behaviour in [Behaviour::Hang, Behaviour::Panic] {
        let cluster = fake_cluster(&["n1"], &["n2"]);
        let application = reference_application(&["n1", "n2"]);
        cluster.views(behaviour);
        let builder = autopilot_for(cluster.clone(), application);
        let autopilot = timeout(Duration::from_secs(2), builder.start(TERM)).await.expect("start is bounded");
        assert!(autopilot.state().is_empty());
        assert!(matches!(autopilot.compute_state().await, Err(RequestError::Cluster(_))));
        cluster.views(Behaviour::Answer);
        cluster.changes(behaviour);
        let mut events = autopilot.events();
        sleep_secs(30).await;
        let emitted = drain_events(&mut events);
        assert!(emitted.contains(&(EventKind::Failed, "n2".into(), "engine-refused")), "{emitted:?}");
        let handle = autopilot.clone();
        let pending = tokio::spawn(async move { handle.add_server("n3", "n3:1").await });
        sleep(Duration::from_millis(1)).await;
        timeout(Duration::from_secs(1), autopilot.stop()).await.expect("stop does not wait for the engine");
        let response = pending.await.unwrap();
        assert!(response.is_err(), "{response:?}");
        assert!(autopilot.state().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn unresponsive_engine_clears_state() {
    let cluster = fake_cluster(&["n1"], &[]);
    let autopilot = autopilot_for(cluster.clone(), reference_application(&["n1"])).start(TERM).await;
    assert!(autopilot.state().healthy);
    cluster.views(Behaviour::Hang);
    sleep_secs(30).await;
    assert!(autopilot.state().is_empty() && !autopilot.state().healthy);
    cluster.views(Behaviour::Answer);
    sleep_secs(5).await;
    assert!(autopilot.state().healthy);
    autopilot.stop().await;
}

/// Reads the state from inside `notify_state`.
struct ReentrantApplication {
    inner: FakeApplication,
    autopilot: parking_lot::Mutex<Option<Autopilot>>,
    notifications: parking_lot::Mutex<usize>,
}

#[async_trait::async_trait]
impl ApplicationIntegration for ReentrantApplication {
    async fn config(&self) -> Option<Config> {
        self.inner.config().await
    }

    async fn known_servers(&self) -> Result<Vec<KnownServer>, autopilot::ApplicationError> {
        self.inner.known_servers().await
    }

    async fn notify_state(&self, state: &Arc<autopilot::State>) {
        let autopilot = self.autopilot.lock().clone();
        if let Some(autopilot) = autopilot {
            let queried = autopilot.state();
            assert_eq!(queried.at, state.at);
            *self.notifications.lock() += 1;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn s9_state_can_be_read_inside_notification() {
    let application = Arc::new(ReentrantApplication {
        inner: reference_application(&["n1"]),
        autopilot: parking_lot::Mutex::new(None),
        notifications: parking_lot::Mutex::new(0),
    });
    let autopilot = autopilot_for(fake_cluster(&["n1"], &[]), application.clone()).start(TERM).await;
    *application.autopilot.lock() = Some(autopilot.clone());
    sleep_secs(11).await;
    assert_eq!(*application.notifications.lock(), 5);
    *application.autopilot.lock() = None;
    autopilot.stop().await;
}

// The task that owns the state also computes on-demand states, and does not store them.
#[tokio::test(start_paused = true)]
async fn s8_on_demand_state_is_fresh_and_not_stored() {
    let (cluster, application) = (fake_cluster(&["n1"], &[]), reference_application(&["n1"]));
    let autopilot = autopilot_for(cluster.clone(), application.clone()).start(TERM).await;
    let (before, notifications) = (autopilot.state(), application.states().len());
    let records = autopilot.records().await.unwrap().len();
    sleep(Duration::from_millis(100)).await;
    cluster.edit(|view| view.configuration = Configuration::new(vec![Server::voter("n1", "moved:1")]));
    let state = autopilot.compute_state().await.unwrap();
    assert_eq!(state.servers[&id("n1")].address.as_str(), "moved:1");
    assert!(state.at > before.at);
    assert!(Arc::ptr_eq(&before, &autopilot.state()), "the state must not be published");
    assert_eq!(application.states().len(), notifications, "the application must not be notified");
    let after = autopilot.records().await.unwrap();
    assert_eq!(after.len(), records);
    sleep_secs(2).await;
    let next = autopilot.records().await.unwrap().last().unwrap().inputs.clone();
    assert_eq!(
        next.memory.last_state_at,
        Some(before.at),
        "the next round should follow the last regular one"
    );
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn requests_add_move_replace_and_remove_servers() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &[]);
    let application = reference_application(&["n1", "n2", "n3", "n4"]);
    let autopilot = autopilot_for(cluster.clone(), application).reconciliation(false).start(TERM).await;
    assert_eq!(autopilot.add_server("n2", "n2.test:8300").await, Ok(AddServerOutcome::Unchanged));
    let moved = autopilot.add_server("n2", "elsewhere:1").await.unwrap();
    assert!(matches!(moved, AddServerOutcome::AddressChanged { .. }));
    assert_eq!(cluster.voters().len(), 3, "a moved voter should keep its vote");
    let replaced = autopilot.add_server("n4", "elsewhere:1").await.unwrap();
    assert!(matches!(replaced, AddServerOutcome::Added { removed, .. } if removed == [id("n2")]));
    let conflict = autopilot.add_server("n5", "n3.test:8300").await.unwrap_err();
    let expected = AddServerError::TooManyRemovals { id: id("n5"), would_remove: 1, allowed: 0 };
    assert_eq!(conflict, expected);
    let leader = autopilot.add_server("n5", "n1.test:8300").await.unwrap_err();
    assert!(matches!(leader, AddServerError::AddressOfLeader { .. }));
    autopilot.remove_server("n4").await.unwrap();
    let error = autopilot.remove_server("n4").await.unwrap_err();
    assert_eq!(error.to_string(), "server n4 is not in the configuration");
    assert_eq!(cluster.ids(), [id("n1"), id("n3")]);
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn address_takeover_protects_live_servers_and_quorum() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &[]);
    let application = reference_application(&["n1", "n2", "n3"]);
    let autopilot = autopilot_for(cluster.clone(), application.clone()).start(TERM).await;
    // n9 claims the address of a server that still responds.
    let refused = autopilot.admit("n9", "n2.test:8300", Some(1)).await.unwrap_err();
    let AddServerError::AddressTaken { id: new_id, server, reason } = &refused else { panic!("{refused}") };
    assert_eq!((new_id, server, reason.code()), (&id("n9"), &id("n2"), "still-answers"));
    // An operator may replace a responsive server, but not at the cost of the quorum.
    application.status("n3", NodeStatus::Failed);
    cluster.silent("n3", Duration::from_secs(60));
    let refused = autopilot.add_server("n9", "n2.test:8300").await.unwrap_err();
    let AddServerError::AddressTaken { reason, .. } = &refused else { panic!("{refused}") };
    assert_eq!(reason.code(), "quorum-after");
    assert_eq!(
        refused.to_string(),
        "server n9 has the address of server n2, which cannot be removed: would leave 1 healthy voter, quorum is 2"
    );
    assert_eq!(cluster.performed(), []);
    // A dead server is evicted.
    let added = autopilot.admit("n9", "n3.test:8300", Some(1)).await.unwrap();
    assert!(matches!(added, AddServerOutcome::Added { removed, .. } if removed == [id("n3")]));
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn address_takeover_respects_min_quorum() {
    let cluster = fake_cluster(&["n1", "n2", "n3", "n4"], &[]);
    let application = reference_application(&["n1", "n2", "n3", "n4"]);
    application.set_config(Some(Config { min_quorum: 4, ..Config::reference() }));
    let autopilot = autopilot_for(cluster.clone(), application).start(TERM).await;
    let refused = autopilot.add_server("n9", "n2.test:8300").await.unwrap_err();
    let AddServerError::AddressTaken { reason, .. } = &refused else { panic!("{refused}") };
    assert_eq!(reason.code(), "min-quorum");
    assert_eq!(cluster.performed(), []);
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn requests_are_audited_with_inputs_even_on_failure() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &[]);
    let application = reference_application(&["n1", "n2", "n3"]);
    let builder = autopilot_for(cluster.clone(), application).reconciliation(false);
    let autopilot = builder.start(TERM).await;
    autopilot.add_server("n4", "n4.test:8300").await.unwrap();
    autopilot.remove_server("n4").await.unwrap();
    cluster.fail_next(ClusterError::NotReady);
    autopilot.remove_server("n3").await.unwrap_err();
    cluster.fail_next(ClusterError::NotReady);
    autopilot.add_server("n5", "n5.test:8300").await.unwrap_err();
    assert_eq!(autopilot.transfer_leadership(Some(id("n3"))).await, Ok(id("n3")));
    let audit = autopilot.audit().await.unwrap();
    let kinds: Vec<_> = audit.iter().map(|event| (event.what, event.server.as_str())).collect();
    use EventKind::{Added, Failed, Removed, Transferred};
    assert_eq!(kinds, [(Added, "n4"), (Removed, "n4"), (Failed, "n3"), (Failed, "n5"), (Transferred, "n3")]);
    let records = autopilot.records().await.unwrap();
    for event in &audit {
        let has_hash =
            |record: &Arc<autopilot::core::Record>| Some(record.inputs.hash_of_all()) == event.inputs;
        let record = records.iter().find(|record| has_hash(record)).expect("a record with the event's hash");
        assert_eq!(event.decided_on, Some(record.inputs.view.configuration_index), "{event:?}");
    }
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn removal_with_unknown_outcome_is_recorded_once_observed() {
    for automatic in [false, true] {
        let cluster = fake_cluster(&["n1", "n2", "n3", "n4", "n5"], &[]);
        let application = reference_application(&["n1", "n2", "n3", "n4", "n5"]);
        let builder = autopilot_for(cluster.clone(), application.clone());
        let autopilot = builder.start(TERM).await;
        let unknown = ClusterError::OutcomeUnknown { reason: String::from("no answer") };
        cluster.fail_next(unknown);
        match automatic {
            true => {
                application.status("n5", NodeStatus::Left);
                sleep_secs(11).await;
            }
            false => drop(autopilot.remove_server("n5").await.unwrap_err()),
        }
        assert_eq!(autopilot.tombstones().await.unwrap(), []);
        cluster.edit(|view| {
            let removal = autopilot::membership::ConfigurationChange::RemoveServer { id: id("n5") };
            view.configuration = view.configuration.apply(&removal).unwrap();
            view.configuration_index = LogIndex(view.configuration_index.0 + 50);
        });
        sleep_secs(3).await;
        let tombstones = autopilot.tombstones().await.unwrap();
        assert_eq!(tombstones.len(), 1);
        let index = cluster.view().await.unwrap().configuration_index;
        assert_eq!((&tombstones[0].id, tombstones[0].index), (&id("n5"), Some(index)));
        let audit = autopilot.audit().await.unwrap();
        let kinds: Vec<_> = audit.iter().map(|event| event.what).collect();
        assert_eq!(kinds, [EventKind::Failed, EventKind::Removed]);
        assert_eq!(audit[0].decided_on, audit[1].decided_on);
        let memory = autopilot.records().await.unwrap().last().unwrap().inputs.memory.clone();
        assert_eq!(memory.removals.len(), 1, "requested and automatic removals both use the budget");
        autopilot.stop().await;
    }
}

/// An engine that loses leadership during a removal or transfer, and never responds to the request.
struct StepsDownEngine {
    inner: FakeCluster,
    leadership: watch::Sender<Leadership>,
}

impl StepsDownEngine {
    async fn step_down(&self, edit: impl FnOnce(&mut ClusterView)) {
        self.inner.edit(|view| {
            edit(view);
            view.is_leader = false;
        });
        self.leadership.send_replace(Leadership::Follower);
        std::future::pending::<()>().await;
    }
}

#[async_trait::async_trait]
impl Cluster for StepsDownEngine {
    async fn view(&self) -> Result<ClusterView, ClusterError> {
        self.inner.view().await
    }

    async fn add_voter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.inner.add_voter(id, address, expected).await
    }

    async fn add_nonvoter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.inner.add_nonvoter(id, address, expected).await
    }

    async fn demote_voter(&self, id: ServerId, expected: Option<LogIndex>) -> Result<LogIndex, ClusterError> {
        self.inner.demote_voter(id, expected).await
    }

    async fn remove_server(
        &self,
        id: ServerId,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.inner.remove_server(id, expected).await?;
        self.step_down(|view| view.leader = None).await;
        Ok(LogIndex(0))
    }

    async fn transfer_leadership(&self, to: ServerId) -> Result<(), ClusterError> {
        let inner = self.inner.clone();
        tokio::spawn(async move {
            sleep(Duration::from_millis(300)).await;
            inner.edit(|view| view.leader = Some(to));
        });
        self.step_down(|view| view.leader = None).await;
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn change_that_ends_leadership_still_emits_event() {
    for drained in [false, true] {
        let inner = fake_cluster(&["n1", "n2", "n3"], &[]);
        let application = reference_application(&["n1", "n2", "n3"]);
        let (leadership, watched) = watch::channel(Leadership::Leader { term: TERM });
        let engine = StepsDownEngine { inner: inner.clone(), leadership };
        let supervisor =
            supervise(WatchedLeadership::from(watched), autopilot_for(engine, application.clone()));
        let mut changes = supervisor.changes();
        let autopilot = changes.wait_for(Option::is_some).await.unwrap().clone().unwrap();
        let expected = match drained {
            true => {
                autopilot.drain("n1", "").await.unwrap();
                EventKind::Transferred
            }
            false => {
                drop(autopilot.remove_server("n1").await);
                EventKind::Removed
            }
        };
        changes.wait_for(Option::is_none).await.unwrap();
        autopilot.stop().await;
        let events = application.events();
        let last = events.last().unwrap();
        assert_eq!(last.what, expected);
        assert!(last.decided_on.is_some() && last.inputs.is_some());
        supervisor.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn leadership_transfer_responds_although_run_ends() {
    let inner = fake_cluster(&["n1", "n2", "n3"], &[]);
    let (leadership, watched) = watch::channel(Leadership::Leader { term: TERM });
    let engine = StepsDownEngine { inner: inner.clone(), leadership };
    let builder = autopilot_for(engine, reference_application(&["n1", "n2", "n3"]));
    let supervisor = supervise(WatchedLeadership::from(watched), builder);
    let autopilot = supervisor.changes().wait_for(Option::is_some).await.unwrap().clone().unwrap();
    let bob = autopilot.acting_as(autopilot::overrides::Actor::named("bob"));
    assert_eq!(bob.transfer_leadership(None).await, Ok(id("n2")));
    supervisor.stop().await;
}

#[tokio::test(start_paused = true)]
async fn uncommitted_configuration_blocks_changes() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &[]);
    let autopilot =
        autopilot_for(cluster.clone(), reference_application(&["n1", "n2", "n3"])).start(TERM).await;
    cluster.edit(|view| view.configuration_committed = false);
    let index = cluster.view().await.unwrap().configuration_index;
    let added = autopilot.add_server("n4", "n4.test:8300").await.unwrap_err();
    assert!(added.to_string().contains("not committed"), "{added}");
    let removed = autopilot.remove_server("n3").await;
    let refused = RequestError::Cluster(ClusterError::ChangeInProgress { index });
    assert_eq!(removed, Err(RemoveServerError::Request(refused)));
    assert_eq!(cluster.performed(), []);
    // Adding an existing member needs no change.
    let existing = autopilot.add_server("n3", "n3.test:8300").await;
    assert_eq!(existing, Ok(AddServerOutcome::Unchanged));
    autopilot.stop().await;
}

// The change is planned before the leader is deposed, and reaches the engine after its re-election.
#[tokio::test(start_paused = true)]
async fn change_from_earlier_term_requires_unchanged_configuration() {
    for moved in [false, true] {
        let cluster = fake_cluster(&["n1", "n2", "n3"], &["n4"]);
        let engine = ReelectedEngine { inner: cluster.clone(), moved };
        let autopilot =
            autopilot_for(engine, reference_application(&["n1", "n2", "n3", "n4"])).start(TERM).await;
        let mut events = autopilot.events();
        let before = cluster.view().await.unwrap();
        sleep_secs(30).await;
        let view = cluster.view().await.unwrap();
        let refused = drain_events(&mut events).into_iter().any(|(what, ..)| what == EventKind::Failed);
        assert_eq!((refused, view.configuration.is_voter(&id("n4"))), (moved, !moved));
        assert_eq!(view.configuration.voters_count(), if moved { 2 } else { 4 });
        assert!(view.term > before.term);
        autopilot.stop().await;
    }
}

/// An engine that is deposed and re-elected while a change is in flight. If `moved`, the interim leader removes a voter.
struct ReelectedEngine {
    inner: FakeCluster,
    moved: bool,
}

#[async_trait::async_trait]
impl Cluster for ReelectedEngine {
    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities()
    }

    async fn view(&self) -> Result<ClusterView, ClusterError> {
        self.inner.view().await
    }

    async fn add_voter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        if self.moved {
            self.inner.remove_server("n3".into(), None).await?;
        }
        self.inner.edit(|view| view.term = Term(3));
        self.inner.add_voter(id, address, expected).await
    }

    async fn add_nonvoter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.inner.add_nonvoter(id, address, expected).await
    }

    async fn demote_voter(&self, id: ServerId, expected: Option<LogIndex>) -> Result<LogIndex, ClusterError> {
        self.inner.demote_voter(id, expected).await
    }

    async fn remove_server(
        &self,
        id: ServerId,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.inner.remove_server(id, expected).await
    }

    async fn transfer_leadership(&self, to: ServerId) -> Result<(), ClusterError> {
        self.inner.transfer_leadership(to).await
    }
}

#[tokio::test(start_paused = true)]
async fn refusal_is_reported_once() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &[]);
    let application = reference_application(&["n1", "n2", "n3"]);
    let autopilot = autopilot_for(cluster.clone(), application.clone()).start(TERM).await;
    let mut events = autopilot.events();
    application.status("n2", NodeStatus::Failed);
    application.status("n3", NodeStatus::Failed);
    sleep_secs(60).await;
    let emitted = drain_events(&mut events);
    let refusals: Vec<_> = emitted.iter().filter(|(what, ..)| *what == EventKind::Refused).collect();
    assert_eq!(refusals.len(), 2, "{emitted:?}");
    assert!(emitted.contains(&(EventKind::BecameUnhealthy, "n2".into(), "not-alive")));
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn supervisor_starts_and_stops_with_leadership() {
    let cluster = fake_cluster(&["n1"], &[]);
    let application = reference_application(&["n1"]);
    let (leadership, watched) = watch::channel(Leadership::Follower);
    let supervisor = supervise(WatchedLeadership::from(watched), autopilot_for(cluster, application.clone()));
    let mut changes = supervisor.changes();
    assert!(supervisor.current().is_none());
    leadership.send_replace(Leadership::Leader { term: Term(1) });
    changes.changed().await.unwrap();
    let first = supervisor.current().unwrap();
    assert!(first.state().healthy);
    // A new term starts a new run, even if the loss of leadership was not observed.
    leadership.send_replace(Leadership::Leader { term: Term(5) });
    let second = changes.wait_for(|run| run.as_ref().is_some_and(|run| run.term() == Term(5))).await;
    let second = second.unwrap().clone().unwrap();
    assert_eq!(first.status(), Status::NotRunning, "two runs must not overlap");
    leadership.send_replace(Leadership::Follower);
    changes.wait_for(Option::is_none).await.unwrap();
    sleep_secs(1).await;
    assert_eq!(second.status(), Status::NotRunning);
    assert!(second.state().is_empty());
    leadership.send_replace(Leadership::Leader { term: Term(6) });
    changes.wait_for(Option::is_some).await.unwrap();
    let third = supervisor.current().unwrap();
    supervisor.stop().await;
    assert_eq!(third.status(), Status::NotRunning);
    assert!(supervisor.current().is_none());
}

#[tokio::test(start_paused = true)]
async fn application_stats_override_engine_stats() {
    struct EmptyStats(FakeApplication);

    #[async_trait::async_trait]
    impl ApplicationIntegration for EmptyStats {
        async fn config(&self) -> Option<Config> {
            self.0.config().await
        }

        async fn known_servers(&self) -> Result<Vec<KnownServer>, autopilot::ApplicationError> {
            self.0.known_servers().await
        }

        async fn fetch_server_stats(
            &self,
            servers: &[KnownServer],
        ) -> Option<std::collections::BTreeMap<ServerId, autopilot::health::ServerStats>> {
            assert!(servers.iter().all(|server| server.node_status != NodeStatus::Left));
            Some(std::collections::BTreeMap::new())
        }
    }

    let application = reference_application(&["n1", "n2", "n3"]);
    application.status("n3", NodeStatus::Left);
    let cluster = fake_cluster(&["n1", "n2", "n3"], &[]);
    let autopilot = autopilot_for(cluster, EmptyStats(application)).start(TERM).await;
    let state = autopilot.state();
    assert_eq!(state.servers[&id("n2")].health.reasons[0].code(), "no-stats");
    assert!(state.servers[&id("n1")].health.healthy, "the leader knows its own log");
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn builder_allows_one_run_at_a_time() {
    let builder = autopilot_for(fake_cluster(&["n1"], &[]), reference_application(&["n1"]));
    let first = builder.start(TERM).await;
    let second = builder.clone().start(TERM).await;
    assert_eq!((first.status(), second.status()), (Status::NotRunning, Status::Running));
    second.stop().await;
}

#[tokio::test(start_paused = true)]
async fn panicking_leadership_source_stops_the_run() {
    struct PanickingSource(u32);

    #[async_trait::async_trait]
    impl autopilot::LeadershipSource for PanickingSource {
        async fn next(&mut self) -> Option<Leadership> {
            self.0 += 1;
            match self.0 {
                1 => Some(Leadership::Leader { term: TERM }),
                _ => {
                    sleep_secs(5).await;
                    panic!("injected panic")
                }
            }
        }
    }

    let supervisor = supervise(
        PanickingSource(0),
        autopilot_for(fake_cluster(&["n1"], &[]), reference_application(&["n1"])),
    );
    let mut changes = supervisor.changes();
    let run = changes.wait_for(Option::is_some).await.unwrap().clone().unwrap();
    while changes.changed().await.is_ok() {}
    assert!(supervisor.current().is_none());
    assert_eq!(run.status(), Status::NotRunning);
    supervisor.stop().await;
}

/// An application whose calls are slow, but meet every deadline.
struct SlowApplication {
    inner: FakeApplication,
    query_delay: Duration,
    notify_delay: Duration,
}

#[async_trait::async_trait]
impl ApplicationIntegration for SlowApplication {
    async fn config(&self) -> Option<Config> {
        self.inner.config().await
    }

    async fn known_servers(&self) -> Result<Vec<KnownServer>, autopilot::ApplicationError> {
        sleep(self.query_delay).await;
        self.inner.known_servers().await
    }

    async fn fetch_server_stats(
        &self,
        servers: &[KnownServer],
    ) -> Option<std::collections::BTreeMap<ServerId, autopilot::health::ServerStats>> {
        sleep(self.query_delay).await;
        self.inner.fetch_server_stats(servers).await
    }

    async fn notify_state(&self, _: &Arc<autopilot::State>) {
        sleep(self.notify_delay).await;
    }
}

#[tokio::test(start_paused = true)]
async fn slow_application_only_delays_steps() {
    let half = Duration::from_millis(500);
    let short = autopilot::config::Intervals { update: half, ..autopilot::config::Intervals::default() };
    let slow = Duration::from_millis(700);
    let cases = [
        (autopilot::config::Intervals::default(), slow, slow),
        (short, Duration::ZERO, Duration::from_secs(3_600)),
    ];
    for (intervals, query_delay, notify_delay) in cases {
        let cluster = fake_cluster(&["n1"], &["n2"]);
        let application =
            SlowApplication { inner: reference_application(&["n1", "n2"]), query_delay, notify_delay };
        let autopilot = autopilot_for(cluster.clone(), application).intervals(intervals).start(TERM).await;
        sleep_secs(60).await;
        assert_eq!(cluster.voters().len(), 2, "{query_delay:?} {notify_delay:?}");
        autopilot.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn outdated_step_is_skipped_and_reported() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &["n4", "n5"]);
    let application = reference_application(&["n1", "n2", "n3", "n4", "n5"]);
    application.status("n5", NodeStatus::Failed);
    cluster.silent("n5", Duration::from_secs(60));
    let (query_delay, notify_delay) = (Duration::from_millis(700), Duration::ZERO);
    let application = SlowApplication { inner: application, query_delay, notify_delay };
    // A round takes longer than the interval, but two in a row do not yet count as a process pause.
    let short = Duration::from_secs(1);
    let intervals = autopilot::config::Intervals {
        update: short,
        reconcile: short,
        ..autopilot::config::Intervals::default()
    };
    let autopilot = autopilot_for(cluster.clone(), application).intervals(intervals).start(TERM).await;
    let is_outdated = |decision: &autopilot::plan::Decision| decision.reason.code() == "outdated";
    let outdated_plan =
        async || Some(autopilot.last_plan()).filter(|plan| plan.decisions.iter().any(is_outdated));
    let plan = poll(outdated_plan).await.expect("the plan should report an outdated step");
    assert_eq!(plan.step, None);
    let report = autopilot.remove_dead_servers().await.unwrap();
    assert_eq!(report.removed, []);
    assert_eq!(report.kept[0].reason.code(), "outdated", "{report:?}");
    let proposal = autopilot.plan().await.unwrap();
    let report = autopilot.apply(proposal).await.unwrap();
    assert_eq!((report.performed.len(), report.stopped.unwrap().code()), (0, "outdated"));
    assert_eq!(cluster.performed(), []);
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn retried_change_is_audited_once() {
    for hangs_for in [25, 45] {
        let cluster = fake_cluster(&["n1"], &["n2"]);
        let autopilot =
            autopilot_for(cluster.clone(), reference_application(&["n1", "n2"])).start(TERM).await;
        cluster.changes(Behaviour::Hang);
        sleep_secs(hangs_for).await;
        cluster.changes(Behaviour::Answer);
        sleep_secs(60).await;
        assert_eq!(cluster.voters().len(), 2);
        let audit = autopilot.audit().await.unwrap();
        let promotions = audit.iter().filter(|event| event.what == EventKind::Promoted).count();
        assert!(promotions == 1 && audit.len() > 1, "{audit:?}");
        autopilot.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn unbounded_intervals_are_clamped() {
    let longest = Duration::MAX;
    let intervals =
        autopilot::config::Intervals { update: longest, reconcile: longest, query: longest, change: longest };
    let autopilot = autopilot_for(fake_cluster(&["n1"], &[]), reference_application(&["n1"]))
        .intervals(intervals)
        .start(TERM)
        .await;
    sleep_secs(60).await;
    assert_eq!((autopilot.status(), autopilot.state().servers.len()), (Status::Running, 1));
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn slow_change_does_not_restart_probation() {
    let cluster = fake_cluster(&["n1"], &["n2", "n3"]);
    let short = Duration::from_millis(500);
    let autopilot =
        autopilot_for(cluster.clone(), reference_application(&["n1", "n2", "n3"])).update_interval(short);
    let autopilot = autopilot.start(TERM).await;
    cluster.changes(Behaviour::Delay(short * 4));
    wait_until("the first standby is promoted", async || cluster.voters().len() >= 2).await;
    sleep_secs(4).await;
    assert_eq!(cluster.voters().len(), 3, "{:?}", autopilot.last_plan());
    autopilot.stop().await;
}
