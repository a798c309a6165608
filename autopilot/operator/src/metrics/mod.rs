//! The metrics of one server.

mod json;
mod registry;

use std::collections::BTreeMap;

use autopilot::plan::Plan;
use autopilot::{Autopilot, Event, ServerState, State, Time};
use metrics::{counter, describe_counter, describe_gauge, gauge};
use metrics_exporter_prometheus::formatting::sanitize_label_value;
use tokio::sync::watch;

use crate::api::Reason;
use crate::api::capacity::Capacity;

pub use registry::Metrics;

const DECISIONS: &str = "autopilot_decisions";
const EVENTS: &str = "autopilot_events";
const FINDINGS: &str = "autopilot_findings";

/// Sets a gauge that has a help text.
fn set(name: &'static str, help: &'static str, value: f64) {
    describe_gauge!(name, help);
    gauge!(name).set(value);
}

/// Reports the cluster's health. Only the leader has an autopilot state; other servers report NaN, as in Consul.
#[allow(clippy::cast_precision_loss, reason = "a small number")]
pub(crate) fn report_health(state: Option<&State>) {
    let healthy = state.map_or(f64::NAN, |state| state.healthy.into());
    set("consul_autopilot_healthy", "1 if the cluster is healthy, else 0; NaN except on the leader", healthy);
    let tolerance = state.map_or(f64::NAN, |state| state.failure_tolerance as f64);
    let help = "voters that may fail without losing quorum; NaN except on the leader";
    set("consul_autopilot_failure_tolerance", help, tolerance);
}

/// Reports how many servers the cluster should have, lacks and does not need.
#[allow(clippy::cast_precision_loss, reason = "small numbers")]
pub(crate) fn report_capacity(capacity: Option<&Capacity>) {
    let [wanted, missing, terminable] = capacity.map_or([f64::NAN; 3], |it| {
        [it.wanted, it.missing.len(), it.terminable.len()].map(|count| count as f64)
    });
    set("autopilot_servers_wanted", "servers that the cluster should have; NaN except on the leader", wanted);
    set("autopilot_servers_missing", "servers to start; NaN except on the leader", missing);
    set("autopilot_servers_terminable", "unneeded servers; NaN except on the leader", terminable);
}

/// Renders each member's health, disk sync time and round-trip time. They bypass the registry, which would keep the
/// series of former members forever.
pub(crate) fn render_servers(state: &State) -> String {
    let family = |name: &str, help: &str, value: fn(&ServerState) -> Option<f64>| {
        let sample = |server: &ServerState| {
            let id = sanitize_label_value(server.id.as_str());
            let label = sanitize_label_value(&server.name);
            Some(format!("{name}{{id=\"{id}\",name=\"{label}\"}} {}\n", value(server)?))
        };
        let samples: String = state.servers.values().filter_map(sample).collect();
        format!("# HELP {name} {help}\n# TYPE {name} gauge\n{samples}\n")
    };
    let families = [
        family("autopilot_server_healthy", "1 if a member is healthy, else 0", |server| {
            Some(server.health.healthy.into())
        }),
        family("autopilot_server_sync_seconds", "time in which a member persists an entry", |server| {
            Some(server.latency().sync_time?.as_secs_f64())
        }),
        family("autopilot_server_round_trip_seconds", "round trip from the leader to a member", |server| {
            Some(server.latency().round_trip?.as_secs_f64())
        }),
    ];
    families.concat()
}

/// Renders how many findings have each code. They bypass the registry too, so that a series ends with its findings.
pub(crate) fn render_findings(findings: &[Reason]) -> String {
    let mut counts = BTreeMap::<&str, usize>::new();
    for finding in findings {
        *counts.entry(&finding.code).or_default() += 1;
    }
    let mut text =
        format!("# HELP {FINDINGS} findings of the health report, by code\n# TYPE {FINDINGS} gauge\n");
    for (code, count) in counts {
        text += &format!("{FINDINGS}{{code=\"{}\"}} {count}\n", sanitize_label_value(code));
    }
    text + "\n"
}

/// Reports the memory of this process, where the system shows it.
pub(crate) fn report_memory() {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    for (field, name, help) in [
        ("VmRSS:", "process_resident_memory_bytes", "resident memory of this process in bytes"),
        ("VmSize:", "process_virtual_memory_bytes", "virtual memory of this process in bytes"),
    ] {
        let kib = status
            .lines()
            .find_map(|line| line.strip_prefix(field)?.split_whitespace().next()?.parse::<f64>().ok());
        if let Some(kib) = kib {
            set(name, help, kib * 1024.0);
        }
    }
}

pub(crate) fn count_event(event: &Event) {
    describe_counter!(EVENTS, "autopilot events, by kind and reason");
    let labels = [("kind", event.what.to_string()), ("reason", event.reason.code().to_owned())];
    counter!(EVENTS, &labels).increment(1);
}

/// Counts the decisions of each round on this server.
pub(crate) async fn count_decisions(mut instances: watch::Receiver<Option<Autopilot>>) {
    loop {
        let current = instances.borrow_and_update().clone();
        if let Some(autopilot) = current {
            let mut states = autopilot.state_changes();
            let mut last_counted = Time::default();
            while states.changed().await.is_ok() {
                // The plan may already be that of the next state.
                let plan = autopilot.last_plan();
                if std::mem::replace(&mut last_counted, plan.at) == plan.at {
                    continue;
                }
                count_plan(&plan);
            }
        }
        if instances.changed().await.is_err() {
            return;
        }
    }
}

fn count_plan(plan: &Plan) {
    describe_counter!(DECISIONS, "autopilot decisions, by action, verdict and reason");
    for decision in &plan.decisions {
        let labels = [
            ("action", decision.action.to_string()),
            ("verdict", decision.verdict.to_string()),
            ("reason", decision.reason.code().to_owned()),
        ];
        counter!(DECISIONS, &labels).increment(1);
    }
}

impl Metrics {
    /// The content type of [`Metrics::render`].
    pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

    /// Sets the cluster's health gauges from this state.
    pub fn report_health(&self, state: &State) {
        self.record(|| report_health(Some(state)));
    }
}
