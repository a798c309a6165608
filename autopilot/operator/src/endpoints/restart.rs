//! `/v1/operator/autopilot/restart`: the server side of a rolling restart.
//!
//! Each rolling restart (a run) holds a claim on its current server: a lease in the form of a short maintenance window,
//! which it renews. The window keeps autopilot from replacing the server, excludes other runs, survives a failover, and
//! expires if the client disappears.

use std::sync::Arc;
use std::time::Duration;

use autopilot::overrides::{MaintenanceWindow, OverrideRequest};

use super::Context;
use super::overrides::{apply_override, required_server};
use crate::api::Reason;
use crate::api::autopilot::RestartStatus;
use crate::duration::short;
use crate::http::{ApiError, Call, Reply};

/// How long a claim lasts without a renewal.
const CLAIM_TTL: Duration = Duration::from_secs(60);
/// The reason of a claim's window is this prefix and the id of the run.
const CLAIM_REASON_PREFIX: &str = "rolling restart ";

fn claim_reason(request: &Call) -> Result<String, ApiError> {
    match request.audited_text("run")? {
        "" => Err(ApiError::BadRequest("Missing run: specify a unique id with ?run=".to_owned())),
        run => Ok(format!("{CLAIM_REASON_PREFIX}{run}")),
    }
}

/// Claims a server or renews the claim. Returns 409 while another run has one.
pub(crate) async fn claim(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.autopilot_for_write(&request)?;
    let why = claim_reason(&request)?;
    let server = required_server(&context, &autopilot, &request)?;
    // The host reports an alarm while the cluster refuses writes.
    if let Some(alarm) = context.host.notes(&autopilot.state()).into_iter().find(|note| note.code == "alarm")
    {
        return Err(ApiError::Conflict(format!(
            "a rolling restart cannot record its claim; do this by hand first: {}",
            alarm.text
        )));
    }
    let _guard = context.restart_claim_lock.lock().await;
    let overrides = autopilot.overrides().await?;
    let now = autopilot.now();
    let is_other_claim = |window: &&MaintenanceWindow| {
        window.until > now && window.order.why.starts_with(CLAIM_REASON_PREFIX) && window.order.why != why
    };
    if let Some(MaintenanceWindow { order, until, .. }) = overrides.windows.iter().find(is_other_claim) {
        return Err(ApiError::Conflict(format!(
            "another rolling restart by {} is in progress; if it has crashed, its claim expires in {}",
            order.by,
            short(until.since(now))
        )));
    }
    let window =
        OverrideRequest::Schedule { server: Some(server), starts_in: Duration::ZERO, lasts: CLAIM_TTL, why };
    apply_override(&request, &autopilot, window).await
}

/// Ends a run's claim on a server, and with it the approval to stop that server.
pub(crate) async fn release(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.autopilot_for_write(&request)?;
    let why = claim_reason(&request)?;
    let server = required_server(&context, &autopilot, &request)?;
    let is_own_claim =
        |window: &MaintenanceWindow| window.server.as_ref() == Some(&server) && window.order.why == why;
    if autopilot.overrides().await?.windows.iter().any(is_own_claim) {
        autopilot.cancel_leave(server.clone()).await?;
    }
    apply_override(&request, &autopilot, OverrideRequest::EndWindow { server, why }).await
}

/// Observes a server now, instead of returning the state of the last round.
pub(crate) async fn status(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.autopilot()?;
    let id = required_server(&context, &autopilot, &request)?;
    // Read the generation first, so that the state is at least as new.
    let generation = autopilot.known_server(id.clone()).await?.and_then(|known| known.incarnation);
    let state = autopilot.compute_state().await?;
    let mut status =
        RestartStatus { generation, leader_index: state.last.index.0, ..RestartStatus::default() };
    match state.server(&id) {
        None => {
            let reason = autopilot::Reason::NotMember;
            status.problems.push(Reason::new(reason.code(), &reason));
        }
        Some(server) => {
            let problems = server.health.reasons.iter().chain(&server.health.doubts);
            status.problems = problems.map(|reason| Reason::new(reason.code(), reason)).collect();
            status.last_index = server.stats.last_index.0;
            status.applied_index = context.host.applied_index(&id);
        }
    }
    Ok(Reply::json(&request, &status))
}
