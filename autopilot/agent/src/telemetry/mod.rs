//! The figures of this process, as `GET /v1/agent/metrics` shows them.
//!
//! The libraries and the agent report to the [`metrics`] facade, which has one recorder for the process. The program `autopilot`
//! installs the one here. A program that runs agents in it has its own, or none, and then there is nothing to show.

mod json;

use std::sync::OnceLock;
use std::time::Duration;

use autopilot::{Event, Plan, State};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};

pub(crate) use json::Figures;

/// How often values are put together that nobody has fetched yet.
const UPKEEP: Duration = Duration::from_secs(5);
/// What is told of the values of the last minute: the lowest, the usual, and the highest.
const QUANTILES: [f64; 5] = [0.0, 0.5, 0.9, 0.99, 1.0];

/// Datagrams of gossip that were not heard, by reason.
pub(crate) const GOSSIP_REFUSED: &str = "autopilot_gossip_refused";
/// What the leader's autopilot decided in each of its rounds, by action, verdict and the code of the reason.
const DECISIONS: &str = "autopilot_decisions";
/// What it did and was told, by kind and the code of the reason.
const EVENTS: &str = "autopilot_events";

const LOG_LINES_DROPPED: &str = "autopilot_log_lines_dropped";

/// The help texts of the agent's own metrics; `raft` describes its own.
const COUNTERS: [(&str, &str); 4] = [
    (GOSSIP_REFUSED, "gossip datagrams that were refused, by reason"),
    (DECISIONS, "decisions of autopilot, by action, verdict and reason"),
    (EVENTS, "events of autopilot, by kind and reason"),
    (LOG_LINES_DROPPED, "log lines dropped because standard error was not read"),
];
const GAUGES: [(&str, &str); 9] = [
    ("consul_autopilot_healthy", "1 if the cluster is healthy, else 0; NaN except on the leader"),
    (
        "consul_autopilot_failure_tolerance",
        "voters that may fail without losing quorum; NaN except on the leader",
    ),
    ("consul_agent_tls_cert_expiry", "seconds until the first certificate in this server's chain expires"),
    ("consul_server_isLeader", "1 if this server is the leader, else 0"),
    ("consul_raft_applied_index", "index of the last applied entry"),
    ("consul_raft_last_index", "index of the last entry in the log"),
    ("autopilot_short_of_room", "1 if this server is low on disk space, else 0"),
    (MEMORY[0].1, "resident memory of this process in bytes"),
    (MEMORY[1].1, "virtual memory of this process in bytes"),
];
/// Fields of `/proc/self/status` and their metrics.
const MEMORY: [(&str, &str); 2] =
    [("VmRSS:", "process_resident_memory_bytes"), ("VmSize:", "process_virtual_memory_bytes")];

/// The content type of [`text`].
pub(crate) const TEXT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

static RECORDER: OnceLock<PrometheusHandle> = OnceLock::new();

/// Begins to keep what is reported in this process, unless it does already, or another recorder was there first.
pub(crate) fn record() {
    let builder = PrometheusBuilder::new().set_quantiles(&QUANTILES).expect("there are some");
    let recorder = builder.build_recorder();
    let handle = recorder.handle();
    if metrics::set_global_recorder(recorder).is_ok() {
        let upkeep = handle.clone();
        let _ = RECORDER.set(handle);
        COUNTERS.into_iter().for_each(|(name, help)| metrics::describe_counter!(name, help));
        GAUGES.into_iter().for_each(|(name, help)| metrics::describe_gauge!(name, help));
        let keep = move || {
            loop {
                std::thread::sleep(UPKEEP);
                upkeep.run_upkeep();
            }
        };
        if let Err(error) = std::thread::Builder::new().name("figures".to_owned()).spawn(keep) {
            tracing::warn!(%error, "figures take more memory until somebody fetches them");
        }
    }
}

/// All figures in the text format of Prometheus; `None` where they are not kept.
pub(crate) fn text() -> Option<String> {
    RECORDER.get().map(|recorder| consul_names(&recorder.render()))
}

/// Reports the memory of this process, where the system shows it, and the dropped log lines.
pub(crate) fn process(dropped_log_lines: usize) {
    metrics::counter!(LOG_LINES_DROPPED).absolute(dropped_log_lines as u64);
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    for (field, name) in MEMORY {
        let kib = status
            .lines()
            .find_map(|line| line.strip_prefix(field)?.split_whitespace().next()?.parse::<f64>().ok());
        if let Some(kib) = kib {
            metrics::gauge!(name).set(kib * 1024.0);
        }
    }
}

/// Tells how the cluster is. Without a state that is no number.
#[allow(clippy::cast_precision_loss, reason = "figures for people")]
pub(crate) fn health(state: Option<&State>) {
    metrics::gauge!("consul_autopilot_healthy").set(state.map_or(f64::NAN, |state| state.healthy.into()));
    let tolerance = state.map_or(f64::NAN, |state| state.failure_tolerance as f64);
    metrics::gauge!("consul_autopilot_failure_tolerance").set(tolerance);
}

pub(crate) fn count_decisions(plan: &Plan) {
    for decision in &plan.decisions {
        let labels = [
            ("action", decision.action.to_string()),
            ("verdict", decision.verdict.to_string()),
            ("reason", decision.reason.code().to_owned()),
        ];
        metrics::counter!(DECISIONS, &labels).increment(1);
    }
}

pub(crate) fn count_event(event: &Event) {
    let labels = [("kind", event.what.to_string()), ("reason", event.reason.code().to_owned())];
    metrics::counter!(EVENTS, &labels).increment(1);
}

/// Tells how long the certificates of this server are good for. It is Consul's figure, in seconds.
pub(crate) fn certificates_end_in(left: Duration) {
    metrics::gauge!("consul_agent_tls_cert_expiry").set(left.as_secs_f64());
}

/// The figures of Raft as Consul shows them, behind its own name.
fn consul_names(text: &str) -> String {
    let mut named = String::with_capacity(text.len() + text.len() / 8);
    for line in text.lines() {
        let (comment, figure) = line.split_at(if line.starts_with("# ") { "# TYPE ".len() } else { 0 });
        let consul = if figure.starts_with("raft_") { "consul_" } else { "" };
        named.extend([comment, consul, figure, "\n"]);
    }
    named
}
