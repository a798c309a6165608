//! The watcher's metrics, with the same names and path as in the agent.

use autopilot::{Event, Time};
use autopilot_etcd::{Duty, Report};
use autopilot_operator::Metrics;
use axum::Router;
use axum::routing::get;
use tokio::net::TcpListener;

#[derive(Default)]
pub(super) struct WatchMetrics {
    registry: Metrics,
    /// The round whose decisions were counted last.
    counted: Time,
}

impl WatchMetrics {
    pub(super) fn serve(&self, listener: TcpListener) -> impl Future<Output = std::io::Result<()>> + use<> {
        let registry = self.registry.clone();
        let text = get(async move || ([("content-type", Metrics::CONTENT_TYPE)], registry.render()));
        let router = Router::new().route("/metrics", text.clone()).route("/v1/agent/metrics", text);
        axum::serve(listener, router).into_future()
    }

    pub(super) fn report(&mut self, report: Option<&Report>, events: &[Event]) {
        // An etcd that does not respond is not healthy, and no other process would say so.
        let state = report.map(|report| report.state.clone()).unwrap_or_default();
        let plan = report
            .map(|report| &*report.plan)
            .filter(|plan| std::mem::replace(&mut self.counted, plan.at) != plan.at);
        self.registry.report_round(&state, events, plan);
        let acts = report.is_some_and(|report| report.duty == Duty::Acting);
        self.registry.record(|| {
            metrics::describe_gauge!(
                "autopilot_watch_acting",
                "1 if this watcher acts on the cluster, else 0"
            );
            metrics::gauge!("autopilot_watch_acting").set(u8::from(acts));
        });
    }
}
