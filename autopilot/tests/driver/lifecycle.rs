//! Starting and stopping a run, its published state, and the supervisor.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use autopilot::config::Clock;
use autopilot::membership::Configuration;
use autopilot::testing::{FakeApplication, runtime_clock};
use autopilot::{
    ApplicationIntegration, Autopilot, Config, KnownServer, Leadership, NodeStatus, RequestError, Server,
    ServerId, Status, Term, WatchedLeadership, supervise,
};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::support::fakes::{TERM, autopilot_for, fakes, reference_fakes};
use crate::support::{id, poll, sleep_secs};

#[tokio::test(start_paused = true)]
async fn first_state_is_ready_when_start_returns() {
    let (_, application, builder) = reference_fakes(3, 0);
    let autopilot = builder.start(TERM).await;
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
    let (cluster, application, builder) = reference_fakes(3, 0);
    for voter in ["n2", "n3"] {
        cluster.edit(|view| view.stats.get_mut(&id(voter)).unwrap().last_contact = None);
    }
    let delayed = cluster.clone();
    tokio::spawn(async move {
        sleep(Duration::from_millis(100)).await;
        delayed.in_contact("n2");
        delayed.in_contact("n3");
    });
    let autopilot = builder.start(TERM).await;
    let first = application.states().first().cloned().unwrap();
    assert!(first.healthy, "{first:#?}");
    assert_eq!(application.states().len(), 1, "states computed while waiting must not be published");
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn unresponsive_voter_does_not_block_first_state() {
    let (cluster, application, builder) = reference_fakes(3, 0);
    cluster.edit(|view| view.stats.get_mut(&id("n3")).unwrap().last_contact = None);
    let autopilot = builder.start(TERM).await;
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
async fn stop_clears_state_and_restart_begins_fresh() {
    let (cluster, application, builder) = reference_fakes(1, 1);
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
    assert_eq!(cluster.performed(), [], "a new run should restart the stabilization time");
    second_run.stop().await;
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
async fn state_can_be_read_inside_notification() {
    let (cluster, inner, _) = reference_fakes(1, 0);
    let application = Arc::new(ReentrantApplication {
        inner,
        autopilot: parking_lot::Mutex::new(None),
        notifications: parking_lot::Mutex::new(0),
    });
    let autopilot = autopilot_for(cluster, application.clone()).start(TERM).await;
    *application.autopilot.lock() = Some(autopilot.clone());
    sleep_secs(11).await;
    assert_eq!(*application.notifications.lock(), 5);
    *application.autopilot.lock() = None;
    autopilot.stop().await;
}

// The task that owns the state also computes on-demand states, and does not store them.
#[tokio::test(start_paused = true)]
async fn on_demand_state_is_fresh_and_not_stored() {
    let (cluster, application, builder) = reference_fakes(1, 0);
    let autopilot = builder.start(TERM).await;
    let (before, notifications) = (autopilot.state(), application.states().len());
    let records = autopilot.recorded_rounds().await.unwrap().len();
    sleep(Duration::from_millis(100)).await;
    cluster.edit(|view| view.configuration = Configuration::new(vec![Server::voter("n1", "moved:1")]));
    let state = autopilot.compute_state().await.unwrap();
    assert_eq!(state.servers[&id("n1")].address.as_str(), "moved:1");
    assert!(state.at > before.at);
    assert!(Arc::ptr_eq(&before, &autopilot.state()), "the state must not be published");
    assert_eq!(application.states().len(), notifications, "the application must not be notified");
    let after = autopilot.recorded_rounds().await.unwrap();
    assert_eq!(after.len(), records);
    sleep_secs(2).await;
    let next = autopilot.recorded_rounds().await.unwrap().last().unwrap().record.inputs.clone();
    assert_eq!(
        next.history.last_state_at,
        Some(before.at),
        "the next iteration should follow the last regular one"
    );
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn supervisor_starts_and_stops_with_leadership() {
    let (_, _, builder) = reference_fakes(1, 0);
    let (leadership, watched) = watch::channel(Leadership::Follower);
    let supervisor = supervise(WatchedLeadership::from(watched), builder);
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
async fn application_stats_override_raft_stats() {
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

    let (cluster, application, _) = reference_fakes(3, 0);
    application.status("n3", NodeStatus::Left);
    let autopilot = autopilot_for(cluster, EmptyStats(application)).start(TERM).await;
    let state = autopilot.state();
    assert_eq!(state.servers[&id("n2")].health.reasons[0].code(), "no-stats");
    assert!(state.servers[&id("n1")].health.healthy, "the leader knows its own log");
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn builder_allows_one_run_at_a_time() {
    let (_, _, builder) = reference_fakes(1, 0);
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

    let supervisor = supervise(PanickingSource(0), reference_fakes(1, 0).2);
    let mut changes = supervisor.changes();
    let run = changes.wait_for(Option::is_some).await.unwrap().clone().unwrap();
    while changes.changed().await.is_ok() {}
    assert!(supervisor.current().is_none());
    assert_eq!(run.status(), Status::NotRunning);
    supervisor.stop().await;
}

#[tokio::test(start_paused = true)]
async fn crashed_run_restarts_with_exponential_backoff() {
    // The supervisor's task reads the clock first. In the task of each of the first three runs, the clock panics.
    let time = runtime_clock();
    let supervisor_task = OnceLock::new();
    let crashes = AtomicU32::new(0);
    let clock = Clock::new(move || {
        let is_run = *supervisor_task.get_or_init(tokio::task::try_id) != tokio::task::try_id();
        assert!(!is_run || crashes.fetch_add(1, Ordering::Relaxed) >= 3, "injected panic");
        time.now()
    });
    let (_, _, builder) = fakes(1, 0);
    let (_leadership, watched) = watch::channel(Leadership::Leader { term: TERM });
    let supervisor = supervise(WatchedLeadership::from(watched), builder.clock(clock));
    let start = tokio::time::Instant::now();
    let run = poll(async || supervisor.current().filter(|run| !run.state().is_empty())).await.unwrap();
    assert_eq!((start.elapsed().as_secs(), run.term()), (1 + 2 + 4, TERM));
    run.stop().await;
    sleep_secs(300).await;
    assert!(supervisor.current().is_none(), "a run that was stopped on request must not restart");
    supervisor.stop().await;
}

#[tokio::test(start_paused = true)]
async fn unbounded_intervals_are_clamped() {
    let longest = Duration::MAX;
    let intervals =
        autopilot::config::Intervals { update: longest, reconcile: longest, query: longest, change: longest };
    let autopilot = reference_fakes(1, 0).2.intervals(intervals).start(TERM).await;
    sleep_secs(60).await;
    assert_eq!((autopilot.status(), autopilot.state().servers.len()), (Status::Running, 1));
    autopilot.stop().await;
}
