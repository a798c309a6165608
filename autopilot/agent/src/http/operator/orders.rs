//! `/v1/operator/autopilot`: the operator's hand. Orders that stand, who may be stopped, who was removed. Ours; Consul has
//! nothing like it.
//!
//! An order is answered once it is stored in the replicated state, so that it survives this leader.

use std::sync::Arc;
use std::time::Duration;

use autopilot::{
    AddServerError, Autopilot, Hand, Instruction, Order, OrderError, ServerId, StopAnswer, Time, Tombstone,
};
use axum::http::StatusCode;

use super::target::{self, actor, why};
use crate::api::Reason;
use crate::api::autopilot::{Given, Leaving, Maintenance, Ordered, Orders, Paused, Removed, Stop};
use crate::app::App;
use crate::clock::date;
use crate::duration::GoDuration;
use crate::gossip::Liveness;
use crate::http::call::{Call, Reply};
use crate::http::error::ApiError;
use crate::kv::Command;
use crate::membership::earlier_version;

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

/// The autopilot that runs here, acting for whoever asks.
pub(crate) fn running(app: &App, call: &Call) -> Result<Autopilot, ApiError> {
    let autopilot = app.supervisor.current().ok_or(ApiError::NoLeader)?;
    Ok(autopilot.acting_as(actor(call)?))
}

/// The server that the request is about.
fn server(app: &App, autopilot: &Autopilot, call: &Call) -> Result<ServerId, ApiError> {
    named(app, autopilot, call)?
        .ok_or_else(|| ApiError::Bad("Missing server: name one, by id or name, with ?server=".to_owned()))
}

fn named(app: &App, autopilot: &Autopilot, call: &Call) -> Result<Option<ServerId>, ApiError> {
    let asked = call.params.get("server").filter(|asked| !asked.is_empty());
    asked.map(|asked| target::find(app, Some(autopilot), asked)).transpose()
}

fn span(call: &Call, name: &str, default: Duration) -> Result<Duration, ApiError> {
    Ok(call.params.duration(name)?.unwrap_or(default))
}

/// Gives an order and answers, once it is stored, with what stands.
async fn order(call: &Call, autopilot: &Autopilot, instruction: Instruction) -> Result<Reply, ApiError> {
    let hand = autopilot.order(instruction).await.map_err(|error| match error {
        OrderError::Request(error) => error.into(),
        error => ApiError::Bad(error.to_string()),
    })?;
    Ok(Reply::json(call, &orders_of(&hand, autopilot.now())))
}

/// The orders that stand.
pub(crate) async fn orders(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = running(&app, &call)?;
    Ok(Reply::json(&call, &orders_of(&autopilot.hand(), autopilot.now())))
}

/// A server gets neither a vote nor leadership.
pub(crate) async fn cordon(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = running(&app, &call)?;
    let server = server(&app, &autopilot, &call)?;
    order(&call, &autopilot, Instruction::Cordon { server, why: why(&call)? }).await
}

/// Lifts that.
pub(crate) async fn uncordon(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = running(&app, &call)?;
    let server = server(&app, &autopilot, &call)?;
    order(&call, &autopilot, Instruction::Uncordon { server }).await
}

/// A server gives leadership and its vote away.
pub(crate) async fn drain(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = running(&app, &call)?;
    let server = server(&app, &autopilot, &call)?;
    order(&call, &autopilot, Instruction::Drain { server, why: why(&call)? }).await
}

/// Lifts that.
pub(crate) async fn undrain(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = running(&app, &call)?;
    let server = server(&app, &autopilot, &call)?;
    order(&call, &autopilot, Instruction::Undrain { server }).await
}

/// Changes nothing on autopilot's own account for a while.
pub(crate) async fn pause(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = running(&app, &call)?;
    let lasts = span(&call, "for", LASTS)?;
    order(&call, &autopilot, Instruction::Pause { lasts, why: why(&call)? }).await
}

/// Ends that.
pub(crate) async fn resume(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = running(&app, &call)?;
    order(&call, &autopilot, Instruction::Resume).await
}

/// Sets a maintenance window for a server, or for everything.
pub(crate) async fn schedule(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = running(&app, &call)?;
    let server = named(&app, &autopilot, &call)?;
    let lasts = span(&call, "for", LASTS)?;
    let starts_in = span(&call, "in", Duration::ZERO)?;
    let instruction = Instruction::Schedule { server, starts_in, lasts, why: why(&call)? };
    order(&call, &autopilot, instruction).await
}

/// Takes its windows back.
pub(crate) async fn unschedule(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = running(&app, &call)?;
    let server = named(&app, &autopilot, &call)?;
    order(&call, &autopilot, Instruction::Unschedule { server }).await
}

/// Whether a server may be stopped now: 200 yes, 409 no. Not a GET, because a yes is remembered for a minute.
pub(crate) async fn safe_to_stop(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = running(&app, &call)?;
    let server = server(&app, &autopilot, &call)?;
    let StopAnswer { server, safe, failure_tolerance, reasons } = autopilot.safe_to_stop(server).await?;
    let reasons = reasons.iter().map(|reason| Reason::new(reason.code(), reason));
    let body = Stop { server: server.to_string(), safe, failure_tolerance, reasons: reasons.collect() };
    let status = if safe { StatusCode::OK } else { StatusCode::CONFLICT };
    Ok(Reply::json(&call, &body).with_status(status))
}

/// The same answer, "no", to a server that wants to leave.
pub(crate) fn must_not_stop(call: &Call, server: &ServerId, reasons: Vec<Reason>) -> Reply {
    let body = Stop { server: server.to_string(), safe: false, failure_tolerance: 0, reasons };
    Reply::json(call, &body).with_status(StatusCode::CONFLICT)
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
pub(crate) async fn tombstones(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = running(&app, &call)?;
    let asked = call.params.get("server").filter(|asked| !asked.is_empty());
    let stones = autopilot.tombstones().await?;
    let now = autopilot.now();
    let wanted = stones.iter().filter(|stone| asked.is_none_or(|asked| asked == stone.id.as_str()));
    let body: Vec<Removed> = wanted.map(|stone| removed(stone, now)).collect();
    Ok(Reply::json(&call, &body))
}

/// Lets a removed server back in without a new start.
pub(crate) async fn readmit(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = running(&app, &call)?;
    let id = match server(&app, &autopilot, &call) {
        // Gossip may have forgotten whom autopilot still remembers.
        Err(ApiError::NotFound(text)) => {
            let stones = autopilot.tombstones().await?;
            let asked = call.params.get("server").unwrap_or_default();
            let stone = stones.into_iter().find(|stone| stone.id.as_str() == asked);
            stone.map(|stone| stone.id).ok_or(ApiError::NotFound(text))?
        }
        found => found?,
    };
    let member = app.members.member(id.as_str()).filter(|member| member.liveness == Liveness::Alive);
    let address = member.and_then(|member| member.profile.raft).ok_or_else(|| {
        ApiError::Stale(format!("{id} is not alive; start it: a server that starts again is let in"))
    })?;
    if let Some(refusal) = earlier_version::refusal(&app, &id) {
        return Err(ApiError::Stale(refusal.to_owned()));
    }
    app.propose(&Command::KeepOut { id: id.to_string(), life: 0 }).await?;
    autopilot.add_server(id, address.to_string()).await.map_err(|error| match error {
        AddServerError::Request(error) => error.into(),
        error @ AddServerError::PartlyDone { .. } => ApiError::Unknown(error.to_string()),
        error => ApiError::Failed(error.to_string()),
    })?;
    Ok(Reply::json(&call, &true))
}
