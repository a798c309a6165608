//! Autopilot with an engine or an application that is slow, hangs or panics.

use std::sync::Arc;
use std::time::Duration;

use autopilot::config::Intervals;
use autopilot::testing::{Behaviour, FakeApplication};
use autopilot::{ApplicationIntegration, Config, EventKind, KnownServer, RequestError, ServerId};
use tokio::time::{sleep, timeout};

use super::drain_events;
use crate::support::fakes::{TERM, autopilot_for, kill, reference_fakes};
use crate::support::{poll, sleep_secs, wait_until};

#[tokio::test(start_paused = true)]
async fn hung_or_panicking_application_only_delays_autopilot() {
    for behaviour in [Behaviour::Hang, Behaviour::Panic] {
        let (cluster, application, builder) = reference_fakes(3, 1);
        application.forget("n4");
        cluster.silent("n4", Duration::from_secs(60));
        application.behave(behaviour);
        let autopilot = timeout(Duration::from_secs(2), builder.start(TERM)).await.expect("start is bounded");
        sleep_secs(60).await;
        assert_eq!(cluster.performed(), [], "no removal while the application does not respond");
        assert_eq!(autopilot.state().servers.len(), 4, "the state should still list the engine's servers");
        assert!(!autopilot.state().healthy);
        application.behave(Behaviour::Answer);
        sleep_secs(30).await;
        assert!(autopilot.state().healthy, "{behaviour:?}: {:#?}", autopilot.state());
        assert_eq!(cluster.ids().len(), 3, "n4, unknown to the application, should be removed");
        application.behave(behaviour);
        timeout(Duration::from_secs(5), autopilot.stop()).await.expect("stop is bounded");
        assert!(autopilot.state().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn hung_or_panicking_engine_does_not_prevent_stop() {
    for behaviour in [Behaviour::Hang, Behaviour::Panic] {
        let (cluster, _, builder) = reference_fakes(1, 1);
        cluster.views(behaviour);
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
    let short = Intervals { update: half, ..Intervals::default() };
    let slow = Duration::from_millis(700);
    let cases = [(Intervals::default(), slow, slow), (short, Duration::ZERO, Duration::from_secs(3_600))];
    for (intervals, query_delay, notify_delay) in cases {
        let (cluster, inner, _) = reference_fakes(1, 1);
        let application = SlowApplication { inner, query_delay, notify_delay };
        let autopilot = autopilot_for(cluster.clone(), application).intervals(intervals).start(TERM).await;
        sleep_secs(60).await;
        assert_eq!(cluster.voters().len(), 2, "{query_delay:?} {notify_delay:?}");
        autopilot.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn outdated_step_is_skipped_and_reported() {
    let (cluster, application, _) = reference_fakes(3, 2);
    kill(&cluster, &application, "n5");
    let (query_delay, notify_delay) = (Duration::from_millis(700), Duration::ZERO);
    let application = SlowApplication { inner: application, query_delay, notify_delay };
    // A round takes longer than the interval, so its inputs are outdated by the time it plans a change. Two in a row do
    // not yet count as a process pause.
    let short = Duration::from_secs(1);
    let intervals = Intervals { update: short, reconcile: short, ..Intervals::default() };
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
        let (cluster, _, builder) = reference_fakes(1, 1);
        let autopilot = builder.start(TERM).await;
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
async fn slow_change_does_not_restart_stabilization_time() {
    let (cluster, _, builder) = reference_fakes(1, 2);
    let short = Duration::from_millis(500);
    let autopilot = builder.update_interval(short).start(TERM).await;
    cluster.changes(Behaviour::Delay(short * 4));
    wait_until("the first non-voter is promoted", async || cluster.voters().len() >= 2).await;
    sleep_secs(4).await;
    assert_eq!(cluster.voters().len(), 3, "{:?}", autopilot.last_plan());
    autopilot.stop().await;
}
