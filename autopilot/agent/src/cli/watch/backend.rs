//! Connects the operator API to the watcher.

use std::sync::Arc;

use async_trait::async_trait;
use autopilot::{Autopilot, Config};
use autopilot_etcd::{Report, WatcherMode};
use autopilot_operator::api::Reason;
use autopilot_operator::http::ApiError;
use autopilot_operator::settings::{AutopilotSettings, Policy, Versioned};
use autopilot_operator::{Host, LogProgress, Metrics};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::metrics::Gauges;

pub(super) struct ApiBackend {
    /// The running autopilot, if any. It is replaced in each term.
    autopilot: watch::Receiver<Option<Autopilot>>,
    config: Config,
    wanted_servers: Option<usize>,
    pub(super) metrics: Metrics,
    gauges: Mutex<Gauges>,
    /// The result of the last poll, if etcd responded, and its notes.
    latest: Mutex<(Option<Report>, Vec<Reason>)>,
}

impl ApiBackend {
    pub(super) fn new(
        autopilot: watch::Receiver<Option<Autopilot>>,
        config: Config,
        wanted_servers: Option<usize>,
    ) -> Arc<Self> {
        Arc::new(Self {
            autopilot,
            config,
            wanted_servers,
            metrics: Metrics::new(),
            gauges: Mutex::default(),
            latest: Mutex::default(),
        })
    }

    pub(super) fn update(&self, report: Option<Report>, notes: Vec<Reason>) {
        *self.latest.lock() = (report, notes);
    }
}

#[async_trait]
impl Host for ApiBackend {
    fn runs(&self) -> watch::Receiver<Option<Autopilot>> {
        self.autopilot.clone()
    }

    async fn configuration(
        &self,
        _: bool,
    ) -> Result<Option<(Versioned<AutopilotSettings>, Policy)>, ApiError> {
        let config = self.config.clone();
        let value = AutopilotSettings {
            cleanup_dead_servers: config.cleanup_dead_servers,
            last_contact_threshold: config.last_contact_threshold,
            max_trailing_logs: config.max_trailing_logs,
            min_quorum: config.min_quorum as u64,
            server_stabilization_time: config.server_stabilization_time,
            health: config.health,
            removal: config.removal,
            changes: config.changes,
            ..AutopilotSettings::default()
        };
        let mut policy = Policy::default();
        policy.wanted_servers = self.wanted_servers;
        Ok(Some((Versioned { value, create_index: 0, modify_index: 0 }, policy)))
    }

    async fn store_configuration(&self, _: AutopilotSettings, _: Policy, _: u64) -> Result<bool, ApiError> {
        Err(ApiError::NotImplemented(
            "a watcher takes its configuration from its flags; restart it to change them",
        ))
    }

    fn read_only(&self, autopilot: &Autopilot) -> Option<String> {
        let mode = self.latest.lock().0.as_ref().map(|report| report.duty.clone());
        (!autopilot.is_reconciliation_enabled()).then(|| match mode {
            Some(WatcherMode::Watching) => {
                "this watcher runs without --act, and writes nothing to etcd".to_owned()
            }
            Some(WatcherMode::Waiting(reason)) => format!("this watcher is not the active one: {reason}"),
            _ => "this watcher is not the active one".to_owned(),
        })
    }

    /// Includes autopilot's findings, adapted to etcd.
    fn notes(&self, _: &autopilot::State) -> Vec<Reason> {
        self.latest.lock().1.clone()
    }

    /// Returns nothing, because `notes` includes the findings already.
    fn findings(&self, _: &Autopilot) -> Vec<Reason> {
        Vec::new()
    }

    fn progress(&self) -> LogProgress {
        let mut progress = LogProgress::default();
        progress.commit_index = self.latest.lock().0.as_ref().map_or(0, |report| report.state.last.index.0);
        progress
    }

    fn report_metrics(&self) {
        let latest = self.latest.lock();
        // An unreachable etcd is unhealthy, and no other process would report that.
        self.metrics.report_health(&latest.0.as_ref().map(|report| report.state.clone()).unwrap_or_default());
        self.gauges.lock().report(latest.0.as_ref());
    }
}
