//! `/v1/operator/autopilot`: operator overrides, safe-to-stop checks and tombstones. Consul has no equivalent.
//!
//! The response to an override is sent once it is replicated, so that it survives a failover.

use std::sync::Arc;
use std::time::Duration;

use autopilot::error::OverrideError;
use autopilot::membership::Tombstone;
use autopilot::overrides::{Override, OverrideRequest, StopResponse};
use autopilot::{Autopilot, Overrides, ServerId, Time};
use axum::http::StatusCode;

use super::Context;
use super::target::{self, why};
use crate::api::Reason;
use crate::api::autopilot::{Given, Leaving, Maintenance, Ordered, Orders, Paused, Removed, Stop};
use crate::clock::date;
use crate::duration::GoDuration;
use crate::http::{ApiError, Call, Reply};

/// The default length of a pause or maintenance window.
const LASTS: Duration = Duration::from_secs(30 * 60);

fn given(order: &Override, now: Time) -> Given {
    Given { by: order.by.to_string(), why: order.why.clone(), since: date(order.at, now, true) }
}

fn orders_of(hand: &Overrides, now: Time) -> Orders {
    let left = |until: Time| GoDuration::of_millis(until.since(now));
    let ordered = |(server, order): (&ServerId, &Override)| Ordered {
        server: server.to_string(),
        given: given(order, now),
    };
    Orders {
        paused: hand
            .paused
            .as_ref()
            .map(|pause| Paused { left: left(pause.until), given: given(&pause.order, now) }),
        cordoned: hand.cordoned.iter().map(ordered).collect(),
        drained: hand.drained.iter().map(ordered).collect(),
        maintenance: hand
            .windows
            .iter()
            .map(|window| Maintenance {
                server: window.server.as_ref().map(ToString::to_string),
                starts_in: left(window.from),
                left: left(window.until),
                given: given(&window.order, now),
            })
            .collect(),
        leaving: hand
            .leaving
            .iter()
            .map(|(server, until)| Leaving { server: server.to_string(), left: left(*until) })
            .collect(),
    }
}

/// Returns the request's target server.
pub(super) fn server(context: &Context, autopilot: &Autopilot, call: &Call) -> Result<ServerId, ApiError> {
    named(context, autopilot, call)?
        .ok_or_else(|| ApiError::BadRequest("Missing server: specify an id or name with ?server=".to_owned()))
}

fn named(context: &Context, autopilot: &Autopilot, call: &Call) -> Result<Option<ServerId>, ApiError> {
    let asked = call.params.get("server").filter(|asked| !asked.is_empty());
    asked.map(|asked| target::find(context, Some(autopilot), asked)).transpose()
}

fn span(call: &Call, name: &str, default: Duration) -> Result<Duration, ApiError> {
    Ok(call.params.duration(name)?.unwrap_or(default))
}

/// Stores an override, then returns the active ones.
pub(super) async fn order(
    call: &Call,
    autopilot: &Autopilot,
    instruction: OverrideRequest,
) -> Result<Reply, ApiError> {
    let hand = autopilot.apply_override(instruction).await.map_err(|error| match error {
        OverrideError::Request(error) => error.into(),
        error => ApiError::BadRequest(error.to_string()),
    })?;
    Ok(Reply::json(call, &orders_of(&hand, autopilot.now())))
}

/// Returns the active overrides.
pub(crate) async fn orders(context: Arc<Context>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.autopilot()?;
    Ok(Reply::json(&call, &orders_of(&*autopilot.overrides().await?, autopilot.now())))
}

/// Excludes a server from promotion and leadership.
pub(crate) async fn cordon(context: Arc<Context>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.acting_for(&call)?;
    let server = server(&context, &autopilot, &call)?;
    order(&call, &autopilot, OverrideRequest::Cordon { server, why: why(&call)? }).await
}

/// Lifts a cordon.
pub(crate) async fn uncordon(context: Arc<Context>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.acting_for(&call)?;
    let server = server(&context, &autopilot, &call)?;
    order(&call, &autopilot, OverrideRequest::Uncordon { server }).await
}

/// Moves leadership and the vote off a server.
pub(crate) async fn drain(context: Arc<Context>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.acting_for(&call)?;
    let server = server(&context, &autopilot, &call)?;
    order(&call, &autopilot, OverrideRequest::Drain { server, why: why(&call)? }).await
}

/// Cancels a drain.
pub(crate) async fn undrain(context: Arc<Context>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.acting_for(&call)?;
    let server = server(&context, &autopilot, &call)?;
    order(&call, &autopilot, OverrideRequest::Undrain { server }).await
}

/// Suspends automatic changes for a time.
pub(crate) async fn pause(context: Arc<Context>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.acting_for(&call)?;
    let lasts = span(&call, "for", LASTS)?;
    order(&call, &autopilot, OverrideRequest::Pause { lasts, why: why(&call)? }).await
}

/// Ends a pause.
pub(crate) async fn resume(context: Arc<Context>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.acting_for(&call)?;
    order(&call, &autopilot, OverrideRequest::Resume).await
}

/// Sets a maintenance window for a server or the cluster.
pub(crate) async fn schedule(context: Arc<Context>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.acting_for(&call)?;
    let server = named(&context, &autopilot, &call)?;
    let lasts = span(&call, "for", LASTS)?;
    let starts_in = span(&call, "in", Duration::ZERO)?;
    let instruction = OverrideRequest::Schedule { server, starts_in, lasts, why: why(&call)? };
    order(&call, &autopilot, instruction).await
}

/// Cancels maintenance windows.
pub(crate) async fn unschedule(context: Arc<Context>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.acting_for(&call)?;
    let server = named(&context, &autopilot, &call)?;
    order(&call, &autopilot, OverrideRequest::Unschedule { server }).await
}

/// Returns 200 if a server is safe to stop, else 409. Not a GET, because an approval is recorded for a minute.
pub(crate) async fn safe_to_stop(context: Arc<Context>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.autopilot()?.acting_as(call.actor()?);
    let server = server(&context, &autopilot, &call)?;
    let read_only = context.host.read_only(&autopilot);
    let StopResponse { server, safe, failure_tolerance, reasons } = match read_only {
        None => autopilot.safe_to_stop(server).await?,
        Some(_) => {
            let (state, hand) = (autopilot.compute_state().await?, autopilot.overrides().await?);
            autopilot::core::safe_to_stop(&state, &hand, &server, autopilot.now())
        }
    };
    let mut reasons: Vec<_> = reasons.iter().map(|reason| Reason::new(reason.code(), reason)).collect();
    if let Some(why) = read_only {
        let looks = if safe { "the other voters look healthy enough, but " } else { "" };
        let text = format!(
            "{looks}without a write it is not proven that they can persist entries, and no approval is held: {why}"
        );
        reasons.push(Reason::new("read-only", &text));
    }
    let safe = reasons.is_empty();
    let body = Stop { server: server.to_string(), safe, failure_tolerance, reasons };
    let status = if safe { StatusCode::OK } else { StatusCode::CONFLICT };
    Ok(Reply::json(&call, &body).with_status(status))
}

fn removed(stone: &Tombstone, now: Time) -> Removed {
    Removed {
        id: stone.id.to_string(),
        by: stone.by.to_string(),
        reason: Reason::new(stone.why.code(), &stone.why),
        since: date(stone.at, now, true),
        term: stone.term.0,
        index: stone.index.map(|index| index.0),
        incarnation: stone.incarnation,
    }
}

/// Returns the tombstone of one server, by id, or all tombstones.
pub(crate) async fn tombstones(context: Arc<Context>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.autopilot()?;
    let asked = call.params.get("server").filter(|asked| !asked.is_empty());
    let stones = autopilot.tombstones().await?;
    let now = autopilot.now();
    let wanted = stones.iter().filter(|stone| asked.is_none_or(|asked| asked == stone.id.as_str()));
    let body: Vec<Removed> = wanted.map(|stone| removed(stone, now)).collect();
    Ok(Reply::json(&call, &body))
}
