//! `GET /v1/agent/metrics`: the figures of this process, and what is so on this server now.

use std::sync::Arc;

use axum::http::StatusCode;
use raft::core::Role;

use super::call::{Call, Reply};
use super::error::ApiError;
use crate::app::App;
use crate::autopilot::reported;
use crate::telemetry::{self, Figures};

/// All figures, as JSON, or as text for Prometheus.
pub(super) async fn metrics(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    report(&app);
    let text = telemetry::text();
    let wanted = call.params.get("format").map(|format| format == "prometheus");
    if !wanted.unwrap_or_else(|| is_prometheus(&call.accept)) {
        return Ok(Reply::json(&call, &Figures::read(text.as_deref().unwrap_or_default())));
    }
    Ok(match text {
        Some(text) => Reply::new(StatusCode::OK, telemetry::TEXT_TYPE, text),
        None => Reply::empty()
            .with_header("x-consul-reason", "the program that runs this server keeps no figures"),
    })
}

/// Whether this `Accept` names the text format of Prometheus. As in Consul, plain text without a version is no more than what many
/// programs say that read JSON.
fn is_prometheus(accept: &str) -> bool {
    accept.to_ascii_lowercase().split(',').any(|kind| {
        let mut parts = kind.split(';').map(str::trim);
        match parts.next() {
            Some("application/openmetrics-text") => true,
            Some("text/plain") => parts.any(|part| part.starts_with("version=")),
            _ => false,
        }
    })
}

/// Reports what nobody has to be asked for when it changes.
#[allow(clippy::cast_precision_loss, reason = "figures for people")]
fn report(app: &App) {
    let raft = app.raft.metrics().borrow().clone();
    let flag = |name: &'static str, set: bool| metrics::gauge!(name).set(f64::from(u8::from(set)));
    flag("consul_server_isLeader", raft.role == Role::Leader);
    flag("autopilot_short_of_room", app.space.own().is_some());
    metrics::gauge!("consul_raft_applied_index").set(raft.applied_index.0 as f64);
    metrics::gauge!("consul_raft_last_index").set(raft.last.index.0 as f64);
    // Only the leader knows. The others say so as Consul's do: it is no number.
    let state = app
        .supervisor
        .current()
        .map(|autopilot| reported::state(app, &autopilot))
        .filter(|state| !state.is_empty());
    telemetry::health(state.as_deref());
    telemetry::process(crate::logging::dropped_lines());
}

#[cfg(test)]
mod tests {
    use super::is_prometheus;

    #[test]
    fn prometheus_is_known_by_what_it_accepts() {
        for accept in [
            "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.4,*/*;q=0.1",
            "Text/Plain ; version=0.0.4;q=1,*/*;q=0.1",
            "*/*, application/openmetrics-text",
        ] {
            assert!(is_prometheus(accept), "{accept}");
        }
        for accept in ["", ",;", "*/*", "application/json, text/plain, */*", "text/html;version=1"] {
            assert!(!is_prometheus(accept), "{accept}");
        }
    }
}
