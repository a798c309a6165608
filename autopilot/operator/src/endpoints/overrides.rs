//! `/v1/operator/autopilot`: operator overrides, safe-to-stop checks and tombstones. Consul has no equivalent.
//!
//! The response to an override is sent once it is replicated, so that it survives a failover.
//!
//! `why` and `by` may not have control characters. Without `by`, the actor is the token's name, or else `operator`. An
//! ambiguous server name is rejected with the matching ids.

use std::sync::Arc;
use std::time::Duration;

use autopilot::error::OverrideError;
use autopilot::membership::Tombstone;
use autopilot::overrides::{Override, OverrideRequest, StopResponse};
use autopilot::{Autopilot, Overrides, ServerId, Time};
use axum::http::StatusCode;

use super::Context;
use super::target::{self, stated_reason};
use crate::api::Reason;
use crate::api::autopilot::{Given, Leaving, Maintenance, Ordered, Orders, Paused, Removed, Stop};
use crate::clock::date;
use crate::duration::GoDuration;
use crate::http::{ApiError, Call, Reply};
use crate::notes;

/// The default length of a pause or maintenance window.
const DEFAULT_DURATION: Duration = Duration::from_secs(30 * 60);

fn attribution(entry: &Override, now: Time) -> Given {
    Given { by: entry.by.to_string(), why: entry.why.clone(), since: date(entry.at, now, true) }
}

fn overrides_response(overrides: &Overrides, now: Time) -> Orders {
    let remaining = |until: Time| GoDuration::of_millis(until.since(now));
    let server_override = |(server, entry): (&ServerId, &Override)| Ordered {
        server: server.to_string(),
        given: attribution(entry, now),
    };
    Orders {
        paused: overrides
            .paused
            .as_ref()
            .map(|pause| Paused { left: remaining(pause.until), given: attribution(&pause.order, now) }),
        cordoned: overrides.cordoned.iter().map(server_override).collect(),
        drained: overrides.drained.iter().map(server_override).collect(),
        maintenance: overrides
            .windows
            .iter()
            .map(|window| Maintenance {
                server: window.server.as_ref().map(ToString::to_string),
                starts_in: remaining(window.from),
                left: remaining(window.until),
                given: attribution(&window.order, now),
            })
            .collect(),
        leaving: overrides
            .leaving
            .iter()
            .map(|(server, until)| Leaving { server: server.to_string(), left: remaining(*until) })
            .collect(),
    }
}

pub(super) fn required_server(
    context: &Context,
    autopilot: &Autopilot,
    request: &Call,
) -> Result<ServerId, ApiError> {
    optional_server(context, autopilot, request)?
        .ok_or_else(|| ApiError::BadRequest("Missing server: specify an id or name with ?server=".to_owned()))
}

fn optional_server(
    context: &Context,
    autopilot: &Autopilot,
    request: &Call,
) -> Result<Option<ServerId>, ApiError> {
    let requested = request.params.get("server").filter(|requested| !requested.is_empty());
    requested.map(|requested| target::find(context, Some(autopilot), requested)).transpose()
}

fn duration_param(request: &Call, name: &str, default: Duration) -> Result<Duration, ApiError> {
    Ok(request.params.duration(name)?.unwrap_or(default))
}

/// Stores an override, then returns the active ones.
pub(super) async fn apply_override(
    request: &Call,
    autopilot: &Autopilot,
    override_request: OverrideRequest,
) -> Result<Reply, ApiError> {
    let overrides = autopilot.apply_override(override_request).await.map_err(|error| match error {
        OverrideError::Request(error) => error.into(),
        error => ApiError::BadRequest(error.to_string()),
    })?;
    Ok(Reply::json(request, &overrides_response(&overrides, autopilot.now())))
}

/// Returns the active overrides.
pub(crate) async fn list(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.autopilot()?;
    Ok(Reply::json(&request, &overrides_response(&*autopilot.overrides().await?, autopilot.now())))
}

pub(crate) async fn cordon(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.autopilot_for_write(&request)?;
    let server = required_server(&context, &autopilot, &request)?;
    apply_override(&request, &autopilot, OverrideRequest::Cordon { server, why: stated_reason(&request)? })
        .await
}

pub(crate) async fn uncordon(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.autopilot_for_write(&request)?;
    let server = required_server(&context, &autopilot, &request)?;
    apply_override(&request, &autopilot, OverrideRequest::Uncordon { server }).await
}

pub(crate) async fn drain(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.autopilot_for_write(&request)?;
    let server = required_server(&context, &autopilot, &request)?;
    apply_override(&request, &autopilot, OverrideRequest::Drain { server, why: stated_reason(&request)? })
        .await
}

pub(crate) async fn undrain(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.autopilot_for_write(&request)?;
    let server = required_server(&context, &autopilot, &request)?;
    apply_override(&request, &autopilot, OverrideRequest::Undrain { server }).await
}

pub(crate) async fn pause(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.autopilot_for_write(&request)?;
    let lasts = duration_param(&request, "for", DEFAULT_DURATION)?;
    apply_override(&request, &autopilot, OverrideRequest::Pause { lasts, why: stated_reason(&request)? })
        .await
}

pub(crate) async fn resume(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.autopilot_for_write(&request)?;
    apply_override(&request, &autopilot, OverrideRequest::Resume).await
}

pub(crate) async fn schedule(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.autopilot_for_write(&request)?;
    let server = optional_server(&context, &autopilot, &request)?;
    let lasts = duration_param(&request, "for", DEFAULT_DURATION)?;
    let starts_in = duration_param(&request, "in", Duration::ZERO)?;
    let override_request =
        OverrideRequest::Schedule { server, starts_in, lasts, why: stated_reason(&request)? };
    apply_override(&request, &autopilot, override_request).await
}

pub(crate) async fn unschedule(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.autopilot_for_write(&request)?;
    let server = optional_server(&context, &autopilot, &request)?;
    apply_override(&request, &autopilot, OverrideRequest::Unschedule { server }).await
}

/// Returns 200 if a server is safe to stop, else 409. Not a GET, because an approval is recorded: the server then
/// counts as down for a minute, so that a second server is not approved at the expense of the quorum.
pub(crate) async fn safe_to_stop(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.autopilot()?.acting_as(request.actor()?);
    let server = required_server(&context, &autopilot, &request)?;
    // The host may forbid writes, and then no approval can be recorded.
    let read_only = context.host.read_only(&autopilot);
    let StopResponse { server, safe, failure_tolerance, reasons } = match read_only {
        None => autopilot.safe_to_stop(server).await?,
        Some(_) => {
            let (state, overrides) = (autopilot.compute_state().await?, autopilot.overrides().await?);
            autopilot::internals::safe_to_stop(&state, &overrides, &server, autopilot.now())
        }
    };
    let mut reasons: Vec<_> = reasons.iter().map(|reason| Reason::new(reason.code(), reason)).collect();
    if let Some(why) = read_only {
        let prefix = if safe { "the other voters look healthy enough, but " } else { "" };
        let text = format!(
            "{prefix}without a write it is not proven that they can persist entries, and no approval is held: {why}"
        );
        reasons.push(Reason::new(notes::READ_ONLY, &text));
    }
    target::names(&context).in_reasons(&mut reasons);
    let safe = reasons.is_empty();
    let body = Stop { server: server.to_string(), safe, failure_tolerance, reasons };
    let status = if safe { StatusCode::OK } else { StatusCode::CONFLICT };
    Ok(Reply::json(&request, &body).with_status(status))
}

fn tombstone_response(tombstone: &Tombstone, now: Time) -> Removed {
    Removed {
        id: tombstone.id.to_string(),
        by: tombstone.by.to_string(),
        reason: Reason::new(tombstone.why.code(), &tombstone.why),
        since: date(tombstone.at, now, true),
        term: tombstone.term.0,
        index: tombstone.index.map(|index| index.0),
        incarnation: tombstone.incarnation,
    }
}

/// Returns the tombstone of one server, or all tombstones.
pub(crate) async fn tombstones(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.autopilot()?;
    let requested = request.params.get("server").filter(|requested| !requested.is_empty());
    let requested = requested.map(|it| target::find_or_id(&context, Some(&autopilot), it)).transpose()?;
    let tombstones = autopilot.tombstones().await?;
    let now = autopilot.now();
    let matching =
        tombstones.iter().filter(|tombstone| requested.as_ref().is_none_or(|id| *id == tombstone.id));
    let mut body: Vec<Removed> = matching.map(|tombstone| tombstone_response(tombstone, now)).collect();
    target::names(&context).in_reasons(body.iter_mut().map(|removed| &mut removed.reason));
    Ok(Reply::json(&request, &body))
}
