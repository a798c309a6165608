//! The supervisor restarts a run that dies of an uncaught panic, injected here through the `tracing` subscriber.
//!
//! The subscriber must be global, because `tracing` caches a callsite's interest from the first thread that reaches it.
//! So this test has its own process.

#![allow(clippy::disallowed_methods, reason = "driver tests measure time on the runtime's paused clock")]

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use autopilot::testing::{FakeApplication, FakeCluster, runtime_clock};
use autopilot::{Autopilot, Leadership, Server, Term, WatchedLeadership, supervise};
use tokio::sync::watch;

/// Panics the given number of times when autopilot logs its start.
struct PanickingSubscriber(AtomicU32);

impl tracing::Subscriber for PanickingSubscriber {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        metadata.target().starts_with("autopilot::driver::task")
    }

    fn new_span(&self, _: &tracing::span::Attributes<'_>) -> tracing::span::Id {
        tracing::span::Id::from_u64(1)
    }

    fn record(&self, _: &tracing::span::Id, _: &tracing::span::Record<'_>) {}

    fn record_follows_from(&self, _: &tracing::span::Id, _: &tracing::span::Id) {}

    fn event(&self, _: &tracing::Event<'_>) {
        let remaining = self.0.fetch_update(Relaxed, Relaxed, |remaining| remaining.checked_sub(1));
        assert!(remaining.is_err(), "injected panic");
    }

    fn enter(&self, _: &tracing::span::Id) {}

    fn exit(&self, _: &tracing::span::Id) {}
}

#[tokio::test(start_paused = true)]
async fn crashed_run_restarts_with_exponential_backoff() {
    tracing::subscriber::set_global_default(PanickingSubscriber(3.into())).expect("no subscriber is set yet");
    let (_leadership, watched) = watch::channel(Leadership::Leader { term: Term(1) });
    let cluster = FakeCluster::new(vec![Server::voter("n1", "n1.test:8300")]);
    let builder = Autopilot::builder(cluster, FakeApplication::knowing(&["n1"])).clock(runtime_clock());
    let supervisor = supervise(WatchedLeadership::from(watched), builder);
    let start = tokio::time::Instant::now();
    let mut changes = supervisor.changes();
    let has_state = |run: &Option<Autopilot>| run.as_ref().is_some_and(|run| !run.state().is_empty());
    let run = changes.wait_for(has_state).await.unwrap().clone().unwrap();
    let elapsed = start.elapsed();
    assert!(elapsed >= Duration::from_secs(1 + 2 + 4) && elapsed < Duration::from_secs(8), "{elapsed:?}");
    assert_eq!(run.term(), Term(1));
    run.stop().await;
    tokio::time::sleep(Duration::from_secs(300)).await;
    assert!(supervisor.current().is_none(), "a run that was stopped on request must not restart");
    supervisor.stop().await;
}
