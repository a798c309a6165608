//! The metrics that autopilot reports to the [`metrics`] facade, beside those of its engine.
//! *Requires feature `tokio`.*
//!
//! | name | type | meaning |
//! |---|---|---|
//! | `autopilot_healthy` | gauge | 1 if the cluster is healthy, else 0 |
//! | `autopilot_failure_tolerance` | gauge | how many voters may fail without the loss of the quorum |
//! | `autopilot_steps` | counter | changes and failed attempts, by `kind` and `reason` |
//!
//! Only a server on which autopilot runs reports them. The gauges are NaN once it has stopped, and while health is unknown.

use std::sync::Arc;

/// The version of the facade in use. A recorder for another version receives nothing; `metrics-exporter-prometheus` 0.18
/// matches this one.
pub use metrics;
use metrics::{counter, describe_counter, describe_gauge, gauge};

use crate::model::{Event, EventKind, State};
use crate::ports::Host;

const HEALTHY: &str = "autopilot_healthy";
const FAILURE_TOLERANCE: &str = "autopilot_failure_tolerance";
const STEPS: &str = "autopilot_steps";

/// Reports the metrics of one run.
pub(crate) struct Telemetry {
    host: Option<Arc<dyn Host>>,
}

impl Telemetry {
    pub(crate) fn new(host: Option<Arc<dyn Host>>) -> Self {
        let telemetry = Self { host };
        telemetry.record(|| {
            describe_gauge!(HEALTHY, "1 if the cluster is healthy, else 0; NaN except on the leader");
            describe_gauge!(
                FAILURE_TOLERANCE,
                "voters that may fail without losing quorum; NaN except on the leader"
            );
            describe_counter!(STEPS, "changes and failed attempts, by kind and reason");
        });
        telemetry
    }

    #[allow(clippy::cast_precision_loss, reason = "a small number")]
    pub(crate) fn report_state(&self, state: Option<&State>) {
        let known = state.filter(|it| it.is_health_known());
        self.record(|| {
            gauge!(HEALTHY).set(known.map_or(f64::NAN, |it| it.healthy.into()));
            gauge!(FAILURE_TOLERANCE).set(known.map_or(f64::NAN, |it| it.failure_tolerance as f64));
        });
    }

    pub(crate) fn count_event(&self, event: &Event) {
        use EventKind::{Added, Demoted, Failed, Promoted, Removed, Swapped, Transferred};
        if matches!(event.what, Added | Promoted | Demoted | Swapped | Removed | Transferred | Failed) {
            let labels = [("kind", event.what.to_string()), ("reason", event.reason.code().to_owned())];
            self.record(|| counter!(STEPS, &labels).increment(1));
        }
    }

    fn record(&self, mut report: impl FnMut()) {
        match &self.host {
            Some(host) => host.record(&mut report),
            None => report(),
        }
    }
}

impl Drop for Telemetry {
    fn drop(&mut self) {
        self.report_state(None);
    }
}
