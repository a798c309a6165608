//! The status, member and Raft endpoints for programs that use the operator API standalone: without `autopilot-node`.
//!
//! That crate serves them from Raft and gossip; here they are derived from autopilot's state.

use std::sync::Arc;

use axum::http::StatusCode;

use super::{Context, target};
use crate::api::{RaftConfiguration, RaftServer, Transferred};
use crate::http::{ApiError, Call, Reply};

/// Returns the leader's address.
pub(crate) async fn leader(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let address =
        context.state().and_then(|state| Some(state.server(state.leader.as_ref()?)?.address.to_string()));
    Ok(Reply::json(&request, &address.unwrap_or_default()))
}

/// Returns the names of the members.
pub(crate) async fn members(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let state = context.autopilot()?.state();
    let named = state.servers.values().filter(|server| !server.name.is_empty());
    let members = named
        .map(|server| serde_json::json!({ "Name": &*server.name, "Tags": { "id": server.id.as_str() } }));
    Ok(Reply::json(&request, &members.collect::<Vec<_>>()))
}

/// Returns the Raft configuration.
pub(crate) async fn configuration(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let state = context.state().ok_or(ApiError::NoLeader)?;
    let servers = state.servers.values().map(|server| RaftServer {
        id: server.id.to_string(),
        node: server.name.to_string(),
        address: server.address.to_string(),
        leader: server.is_leader(),
        protocol_version: "unknown".to_owned(),
        voter: server.is_voter(),
        last_index: Some(server.stats.last_index.0),
        last_failure: None,
    });
    Ok(Reply::json(
        &request,
        &RaftConfiguration { servers: servers.collect(), index: state.configuration_index.0 },
    ))
}

/// Transfers leadership to `id`, or to the best candidate.
pub(crate) async fn transfer_leader(context: Arc<Context>, request: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = context.autopilot_for_write(&request)?;
    let requested = request.params.get("id").filter(|id| !id.is_empty());
    let to = requested.map(|requested| target::find(&context, Some(&autopilot), requested)).transpose()?;
    autopilot.transfer_leadership(to).await?;
    Ok(Reply::json(&request, &Transferred { success: true }))
}

pub(crate) async fn livez(_: Arc<Context>, _: Arc<Call>) -> Result<Reply, ApiError> {
    Ok(Reply::text(StatusCode::OK, "ok\n"))
}

/// Ready means that this process runs autopilot, sees a leader and accepts overrides.
pub(crate) async fn readyz(context: Arc<Context>, _: Arc<Call>) -> Result<Reply, ApiError> {
    let (status, text) = match (context.autopilot(), context.state()) {
        (Ok(autopilot), _) if context.host.read_only(&autopilot).is_some() => {
            (StatusCode::SERVICE_UNAVAILABLE, "not ready: read-only\n")
        }
        (_, Some(state)) if state.leader.is_some() => (StatusCode::OK, "ok\n"),
        _ => (StatusCode::SERVICE_UNAVAILABLE, "not ready: autopilot is not running with a leader\n"),
    };
    Ok(Reply::text(status, text))
}
