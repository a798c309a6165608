//! `/v1/operator/autopilot`: the operator's hand. Orders that stand, who may be stopped, who was removed. Ours; Consul has
//! nothing like it.
//!
//! An order is answered once it is stored in the replicated state, so that it survives this leader.

use std::sync::Arc;
use std::time::Duration;

use autopilot::{Autopilot, Hand, Instruction, Order, OrderError, ServerId, StopAnswer, Time, Tombstone};
use axum::http::StatusCode;

use super::Context;
use super::target::{self, why};
use crate::api::Reason;
use crate::api::autopilot::{Given, Leaving, Maintenance, Ordered, Orders, Paused, Removed, Stop};
use crate::clock::date;
use crate::duration::GoDuration;
use crate::http::{ApiError, Call, Reply};

/// How long a pause and a maintenance window last unless told.
const LASTS: Duration = Duration::from_secs(30 * 60);

fn given(order: &Order, now: Time) -> Given {
    Given { by: order.by.to_string(), why: order.why.clone(), since: date(order.at, now, true) }
}

fn orders_of(hand: &Hand, now: Time) -> Orders {
    let left = |until: Time| GoDuration::of_millis(until.since(now));
    let ordered = |(server, order): (&ServerId, &Order)| Ordered {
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

/// The server that the request is about.
fn server(context: &Context, autopilot: &Autopilot, call: &Call) -> Result<ServerId, ApiError> {
    named(context, autopilot, call)?.ok_or_else(|| {
        ApiError::BadRequest("Missing server: name one, by id or name, with ?server=".to_owned())
    })
}

fn named(context: &Context, autopilot: &Autopilot, call: &Call) -> Result<Option<ServerId>, ApiError> {
    let asked = call.params.get("server").filter(|asked| !asked.is_empty());
    asked.map(|asked| target::find(context, Some(autopilot), asked)).transpose()
}

fn span(call: &Call, name: &str, default: Duration) -> Result<Duration, ApiError> {
    Ok(call.params.duration(name)?.unwrap_or(default))
}

/// Gives an order and answers, once it is stored, with what stands.
async fn order(call: &Call, autopilot: &Autopilot, instruction: Instruction) -> Result<Reply, ApiError> {
    let hand = autopilot.order(instruction).await.map_err(|error| match error {
        OrderError::Request(error) => error.into(),
        error => ApiError::BadRequest(error.to_string()),
    })?;
    Ok(Reply::json(call, &orders_of(&hand, autopilot.now())))
}

/// The orders that stand.
pub(crate) async fn orders(context: Arc<Context>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.acting_for(&call)?;
    Ok(Reply::json(&call, &orders_of(&autopilot.hand(), autopilot.now())))
}

/// A server gets neither a vote nor leadership.
pub(crate) async fn cordon(context: Arc<Context>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.acting_for(&call)?;
    let server = server(&context, &autopilot, &call)?;
    order(&call, &autopilot, Instruction::Cordon { server, why: why(&call)? }).await
}

/// Lifts that.
pub(crate) async fn uncordon(context: Arc<Context>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.acting_for(&call)?;
    let server = server(&context, &autopilot, &call)?;
    order(&call, &autopilot, Instruction::Uncordon { server }).await
}

/// A server gives leadership and its vote away.
pub(crate) async fn drain(context: Arc<Context>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.acting_for(&call)?;
    let server = server(&context, &autopilot, &call)?;
    order(&call, &autopilot, Instruction::Drain { server, why: why(&call)? }).await
}

/// Lifts that.
pub(crate) async fn undrain(context: Arc<Context>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.acting_for(&call)?;
    let server = server(&context, &autopilot, &call)?;
    order(&call, &autopilot, Instruction::Undrain { server }).await
}

/// Changes nothing on autopilot's own account for a while.
pub(crate) async fn pause(context: Arc<Context>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.acting_for(&call)?;
    let lasts = span(&call, "for", LASTS)?;
    order(&call, &autopilot, Instruction::Pause { lasts, why: why(&call)? }).await
}

/// Ends that.
pub(crate) async fn resume(context: Arc<Context>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.acting_for(&call)?;
    order(&call, &autopilot, Instruction::Resume).await
}

/// Sets a maintenance window for a server, or for everything.
pub(crate) async fn schedule(context: Arc<Context>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.acting_for(&call)?;
    let server = named(&context, &autopilot, &call)?;
    let lasts = span(&call, "for", LASTS)?;
    let starts_in = span(&call, "in", Duration::ZERO)?;
    let instruction = Instruction::Schedule { server, starts_in, lasts, why: why(&call)? };
    order(&call, &autopilot, instruction).await
}

/// Takes its windows back.
pub(crate) async fn unschedule(context: Arc<Context>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.acting_for(&call)?;
    let server = named(&context, &autopilot, &call)?;
    order(&call, &autopilot, Instruction::Unschedule { server }).await
}

/// Whether a server may be stopped now: 200 yes, 409 no. Not a GET, because a yes is remembered for a minute.
pub(crate) async fn safe_to_stop(context: Arc<Context>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.acting_for(&call)?;
    let server = server(&context, &autopilot, &call)?;
    let StopAnswer { server, safe, failure_tolerance, reasons } = autopilot.safe_to_stop(server).await?;
    let reasons = reasons.iter().map(|reason| Reason::new(reason.code(), reason));
    let body = Stop { server: server.to_string(), safe, failure_tolerance, reasons: reasons.collect() };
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

/// Who was removed, by whom and why: one server, by its id, or all.
pub(crate) async fn tombstones(context: Arc<Context>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.acting_for(&call)?;
    let asked = call.params.get("server").filter(|asked| !asked.is_empty());
    let stones = autopilot.tombstones().await?;
    let now = autopilot.now();
    let wanted = stones.iter().filter(|stone| asked.is_none_or(|asked| asked == stone.id.as_str()));
    let body: Vec<Removed> = wanted.map(|stone| removed(stone, now)).collect();
    Ok(Reply::json(&call, &body))
}
