//! `/v1/operator/raft`: the members of the Raft configuration, and changes of them by hand.

use std::sync::Arc;

use autopilot::RemoveServerError;
use raft::core::Role;
use raft::{Server, ServerId, Suffrage};

use super::let_go::let_go;
use super::orders::running;
use crate::api::{RaftConfiguration, RaftServer, Transferred};
use crate::app::App;
use crate::http::call::{Call, Reply};
use crate::http::error::ApiError;
use crate::http::params::Consistency;
use crate::http::read::with_freshness;
use crate::membership::hand_over;

/// The version of the hashicorp/raft protocol that is spoken.
const PROTOCOL: &str = "3";

/// The configuration in force.
pub(crate) async fn configuration(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    if call.params.consistency()? != Consistency::Stale {
        app.raft.linearizable_read().await?;
    }
    let metrics = app.raft.metrics().borrow().clone();
    let leads = metrics.role == Role::Leader;
    let servers = metrics.configuration.servers().iter().map(|server| {
        let member = app.members.member(server.id.as_str());
        let peer = metrics.peers.get(&server.id).filter(|_| leads);
        let last_index = if server.id == app.id {
            Some(metrics.last.index.0)
        } else {
            peer.map(|peer| peer.match_id.index.0)
        };
        RaftServer {
            id: server.id.to_string(),
            node: app.members.name(server.id.as_str()).unwrap_or_else(|| "(unknown)".to_owned()),
            address: server.address.to_string(),
            leader: metrics.leader.as_ref().is_some_and(|leader| leader.id == server.id),
            protocol_version: if member.is_some() { PROTOCOL } else { "unknown" }.to_owned(),
            voter: server.suffrage == Suffrage::Voter,
            last_index,
            last_failure: peer.and_then(|peer| peer.last_failure.clone()),
        }
    });
    let body = RaftConfiguration { servers: servers.collect(), index: metrics.configuration_index.0 };
    Ok(with_freshness(&app, Reply::json(&call, &body)))
}

/// Removes one member, named by `id` or `address`.
///
/// The server stays out until it starts again: while it lives on, it is not taken back in. A leader hands leadership over
/// first and is removed by the next one.
pub(crate) async fn remove_peer(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let given = |name| call.params.get(name).filter(|value| !value.is_empty());
    if let Some(id) = given("id").filter(|_| call.params.flag("leave")) {
        return let_go(&app, &call, id.into()).await;
    }
    let state = app.raft.configuration();
    let servers = state.configuration.servers();
    let not_found = |what: &str, value: &str| {
        ApiError::Failed(format!("{what} {value:?} was not found in the Raft configuration"))
    };
    let server: &Server = match (given("id"), given("address")) {
        (Some(id), None) => match servers.iter().find(|server| server.id.as_str() == id) {
            Some(server) => server,
            // Autopilot may have removed it already.
            None => {
                let dismissed = running(&app, &call)?.remove_server(id).await;
                return dismissed.map(|_| Reply::empty()).map_err(|error| match error {
                    RemoveServerError::Request(error) => error.into(),
                    _ => not_found("id", id),
                });
            }
        },
        (None, Some(address)) => servers
            .iter()
            .find(|server| server.address.as_str() == address)
            .ok_or_else(|| not_found("address", address))?,
        (None, None) => {
            return Err(ApiError::Bad(
                "Must specify either ?id with the server's ID or ?address with IP:port of peer to remove"
                    .to_owned(),
            ));
        }
        (Some(_), Some(_)) => {
            return Err(ApiError::Bad("Must specify only one of ?id or ?address".to_owned()));
        }
    };
    // By way of autopilot, which remembers who was removed, by whom and why.
    let autopilot = running(&app, &call)?;
    if server.id == app.id && state.configuration.voters().any(|voter| voter.id != app.id) {
        // Removed here, this leader would end before anybody else knew by whom and why.
        hand_over::to_the_fittest(&app.raft, Some(&autopilot)).await.map_err(|error| {
            ApiError::Failed(format!("it was not removed: it leads and cannot hand leadership over: {error}"))
        })?;
        return Err(ApiError::NotNow(format!(
            "server {} led and has handed leadership over; it is not removed yet: try again",
            server.id
        )));
    }
    app.keep_out(&server.id).await?;
    autopilot.remove_server(server.id.clone()).await.map_err(|error| match error {
        RemoveServerError::Request(error) => error.into(),
        error => ApiError::Failed(error.to_string()),
    })?;
    tracing::info!(id = %server.id, address = %server.address, "removed a Raft peer on request");
    Ok(Reply::empty())
}

/// Hands leadership to `id`, or to whomever fits best.
pub(crate) async fn transfer_leader(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let autopilot = running(&app, &call)?;
    let target = call.params.get("id").filter(|id| !id.is_empty());
    if let Some(id) = target {
        let state = app.raft.configuration();
        let server = state.configuration.server(&ServerId::from(id)).ok_or_else(|| {
            ApiError::NotFound(format!("id {id:?} was not found in the Raft configuration"))
        })?;
        if server.suffrage != Suffrage::Voter {
            return Err(ApiError::Failed(format!(
                "server {id:?} does not vote and cannot lead; wait until it is promoted"
            )));
        }
        if server.id == app.id {
            return Err(ApiError::Failed(format!("server {id:?} leads already; name another voter")));
        }
        if let Some(reason) = autopilot.hand().held_back(&server.id, autopilot.now()) {
            return Err(ApiError::Stale(format!(
                "server {id:?} must not lead: {reason}; it may once that is lifted or over"
            )));
        }
    }
    // By way of autopilot, which tells who did it.
    autopilot.transfer_leadership(target.map(ServerId::from)).await?;
    Ok(Reply::json(&call, &Transferred { success: true }))
}
