//! `GET /v1/agent/metrics`.

use std::sync::Arc;

use axum::http::StatusCode;

use super::Context;
use crate::http::{ApiError, Call, Reply};

/// Returns the metrics as JSON, or in the Prometheus text format.
pub(crate) async fn metrics(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    context.metrics.record(|| {
        crate::metrics::report_health(context.state().as_deref());
        crate::metrics::report_capacity(context.capacity().as_ref());
        crate::metrics::report_memory();
        context.host.report_metrics();
    });
    let prometheus_requested = request.params.get("format").map(|format| format == "prometheus");
    if prometheus_requested.unwrap_or_else(|| is_prometheus(request.header("accept").unwrap_or_default())) {
        let mut text = context.metrics.render();
        if let Some((autopilot, state)) = context.autopilot().ok().zip(context.state()) {
            text += &crate::metrics::render_servers(&state);
            text += &crate::metrics::render_findings(&super::state::notes(&context, &autopilot, &state));
        }
        return Ok(Reply::new(StatusCode::OK, crate::metrics::Metrics::CONTENT_TYPE, text));
    }
    Ok(Reply::json(&request, &context.metrics.json()))
}

/// Returns whether `Accept` names the Prometheus text format. As in Consul, plain text without a version does not
/// count: many JSON clients send it.
fn is_prometheus(accept: &str) -> bool {
    accept.to_ascii_lowercase().split(',').any(|media_type| {
        let mut parts = media_type.split(';').map(str::trim);
        match parts.next() {
            Some("application/openmetrics-text") => true,
            Some("text/plain") => parts.any(|part| part.starts_with("version=")),
            _ => false,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::is_prometheus;

    #[test]
    fn prometheus_is_detected_by_accept_header() {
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
