//! The figures of a watcher, under the names and at the path that they have in the agent.

use autopilot::{Event, Time};
use autopilot_etcd::{Duty, Report};
use axum::Router;
use axum::routing::get;
use tokio::net::TcpListener;

use crate::telemetry;

pub(super) fn serve(listener: TcpListener) -> impl Future<Output = std::io::Result<()>> {
    telemetry::record();
    let text =
        get(async || ([("content-type", telemetry::TEXT_TYPE)], telemetry::text().unwrap_or_default()));
    let router = Router::new().route("/metrics", text.clone()).route("/v1/agent/metrics", text);
    axum::serve(listener, router).into_future()
}

#[derive(Default)]
pub(super) struct Figures {
    /// The round whose decisions were counted last.
    counted: Time,
}

impl Figures {
    pub(super) fn report(&mut self, report: Option<&Report>, events: &[Event]) {
        // An etcd that does not answer is not healthy, and no other process would say so.
        telemetry::health(Some(&report.map(|report| report.state.clone()).unwrap_or_default()));
        let acts = report.is_some_and(|report| report.duty == Duty::Acting);
        metrics::gauge!("autopilot_watch_acting").set(u8::from(acts));
        events.iter().for_each(telemetry::count_event);
        if let Some(report) = report.filter(|report| report.plan.at != self.counted) {
            self.counted = report.plan.at;
            telemetry::count_decisions(&report.plan);
        }
    }
}
