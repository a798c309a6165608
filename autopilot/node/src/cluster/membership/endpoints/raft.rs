//! `/v1/operator/raft`: the Raft configuration and manual changes to it.

use std::sync::Arc;
use std::time::Duration;

use autopilot::error::RemoveServerError;
use autopilot::{Reason, RequestError, ServerState};
use autopilot_operator::Operator;
use autopilot_operator::api::{RaftConfiguration, RaftServer, Transferred};
use autopilot_operator::http::params::Consistency;
use autopilot_operator::http::{ApiError, Call, Reply};
use raft::core::Role;
use raft::{Server, ServerId, Suffrage};

use super::leave::remove_when_safe;
use crate::cluster::client::ClusterClient;
use crate::cluster::membership::{Membership, transfer};
use crate::cluster::read::with_freshness;

/// The hashicorp/raft protocol version.
const PROTOCOL: &str = "3";
/// A member that has responded to the leader more recently is alive, whatever gossip says.
const SILENCE_MIN: Duration = Duration::from_secs(2);
const NEW_LEADER_WAIT: Duration = Duration::from_secs(3);

pub(super) async fn configuration(membership: Arc<Membership>, call: Arc<Call>) -> Result<Reply, ApiError> {
    if call.params.consistency()? != Consistency::Stale {
        membership.cluster.raft.linearizable_read().await?;
    }
    let metrics = membership.cluster.raft.current_metrics();
    let is_leader = metrics.role == Role::Leader;
    let servers = metrics.configuration.servers().iter().map(|server| {
        let member = membership.cluster.members.member(server.id.as_str());
        let peer = metrics.peers.get(&server.id).filter(|_| is_leader);
        let last_index = if server.id == membership.cluster.id {
            Some(metrics.last.index.0)
        } else {
            peer.map(|peer| peer.match_id.index.0)
        };
        let mut entry = RaftServer::default();
        entry.id = server.id.to_string();
        entry.address = server.address.to_string();
        entry.node =
            membership.cluster.members.name(server.id.as_str()).unwrap_or_else(|| "(unknown)".to_owned());
        entry.leader = metrics.leader.as_ref().is_some_and(|leader| leader.id == server.id);
        entry.protocol_version = String::from(if member.is_some() { PROTOCOL } else { "unknown" });
        entry.voter = server.suffrage == Suffrage::Voter;
        entry.last_index = last_index;
        entry.last_failure = peer.and_then(|peer| peer.last_failure.clone());
        entry
    });
    let mut body = RaftConfiguration::default();
    body.servers = servers.collect();
    body.index = metrics.configuration_index.0;
    Ok(with_freshness(&membership.cluster.raft, Reply::json(&call, &body)))
}

/// Returns the leader's Raft address, or an empty one.
pub(super) async fn leader(membership: Arc<Membership>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let address = membership
        .cluster
        .raft
        .current_metrics()
        .leader
        .as_ref()
        .map_or_else(String::new, |peer| peer.address.to_string());
    Ok(Reply::json(&call, &address))
}

/// Returns the Raft addresses of all members.
pub(super) async fn peers(membership: Arc<Membership>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let state = membership.cluster.raft.configuration();
    let addresses: Vec<&str> =
        state.configuration.servers().iter().map(|server| server.address.as_str()).collect();
    Ok(Reply::json(&call, &addresses))
}

/// Resolves an id or a name. An unknown text counts as an id, so that the request fails in the words of Consul's API.
fn resolve(operator: &Operator, id_or_name: &str) -> Result<ServerId, ApiError> {
    match operator.find_server(id_or_name) {
        Err(ApiError::NotFound(_)) => Ok(id_or_name.into()),
        found => found,
    }
}

/// Removes one member. `id` has its id or name, or `address` its address.
///
/// The server is not added again until it restarts. A leader transfers leadership first and is removed by its
/// successor. Without `force`, the other voters must be a working quorum.
pub(super) async fn remove_peer(
    context: Arc<(Arc<Membership>, Arc<Operator>)>,
    call: Arc<Call>,
) -> Result<Reply, ApiError> {
    let (membership, operator) = &*context;
    let param = |name| call.params.get(name).filter(|value| !value.is_empty());
    if let Some(id) = param("id").filter(|_| call.params.flag("leave")) {
        return remove_when_safe(membership, &call, id.into()).await;
    }
    if let Some(node) = param("failed") {
        return remove_failed(membership, &call, operator.find_server(node)?).await;
    }
    let id = param("id").map(|it| resolve(operator, it)).transpose()?;
    let state = membership.cluster.raft.configuration();
    let servers = state.configuration.servers();
    let not_found = |what: &str, value: &str| {
        ApiError::Failed(format!("{what} {value:?} was not found in the Raft configuration"))
    };
    let server: &Server = match (id.as_ref().map(ServerId::as_str), param("address")) {
        (Some(id), None) => match servers.iter().find(|server| server.id.as_str() == id) {
            Some(server) => server,
            // Autopilot may have removed it already.
            None => {
                let removal = membership.acting_for(&call)?.remove_server(id).await;
                return removal.map(|_| Reply::empty()).map_err(|error| match error {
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
            return Err(ApiError::BadRequest(
                "Must specify either ?id with the server's ID or ?address with IP:port of peer to remove"
                    .to_owned(),
            ));
        }
        (Some(_), Some(_)) => {
            return Err(ApiError::BadRequest("Must specify only one of ?id or ?address".to_owned()));
        }
    };
    // Go through autopilot, which records who removed the server and why.
    let autopilot = membership.acting_for(&call)?;
    let autopilot = if call.params.flag("force") { autopilot.force() } else { autopilot };
    autopilot.check_removal(server.id.clone()).await.map_err(removal_error)?;
    if server.id == membership.cluster.id
        && state.configuration.voters().any(|voter| voter.id != membership.cluster.id)
    {
        // A leader that removed itself would cause an election.
        transfer::to_best_candidate(&membership.cluster.raft, Some(&autopilot)).await.map_err(|error| {
            // A transfer that missed its deadline may still succeed, or succeed at the next attempt.
ApiError::Unavailable(format!(
"the server was not removed: it is the leader, and the leadership transfer failed: {error}; try again"
))
})?;
        return Err(ApiError::Unavailable(format!(
            "server {} was the leader and has transferred leadership; it is not removed yet: try again",
            server.id
        )));
    }
    // Keeps the leader from adding the server again through gossip before it restarts.
    membership.exclude_server(&server.id).await?;
    autopilot.remove_server(server.id.clone()).await.map_err(removal_error)?;
    Ok(Reply::empty())
}

/// The leader's side of a `force-leave` for a server that gossip has forgotten.
async fn remove_failed(membership: &Membership, call: &Call, id: ServerId) -> Result<Reply, ApiError> {
    let autopilot = membership.acting_for(call)?;
    let responds = |it: &ServerState| it.stats.last_contact.is_some_and(|silence| silence < SILENCE_MIN);
    if membership.cluster.live_peer(&id).is_some() || autopilot.state().server(&id).is_some_and(responds) {
        return Err(super::agent::is_alive(&membership.cluster.name(&id)));
    }
    match autopilot.remove_server(id).await {
        Ok(_) | Err(RemoveServerError::NotMember { .. }) => Ok(Reply::empty()),
        Err(error) => Err(removal_error(error)),
    }
}

fn removal_error(error: RemoveServerError) -> ApiError {
    match error {
        RemoveServerError::Request(error) => error.into(),
        RemoveServerError::Refused { reason: Reason::PartlyDone { .. }, .. } => {
            ApiError::Conflict(format!("{error} [partly-done]"))
        }
        RemoveServerError::Refused { reason: Reason::LastWithState, .. } => ApiError::Conflict(format!(
            "{error} [last-with-state]; nothing was changed. `autopilot operator raft verify` says how to choose"
        )),
        RemoveServerError::Refused { ref reason, .. } => ApiError::Conflict(format!(
            "{error} [{}]; nothing was changed. Bring the other voters back or remove the dead ones first, or use force",
            reason.code()
        )),
        error => ApiError::Failed(error.to_string()),
    }
}

/// Transfers leadership to the server whose id or name is `id`, or to the best candidate.
pub(super) async fn transfer_leader(
    context: Arc<(Arc<Membership>, Arc<Operator>)>,
    call: Arc<Call>,
) -> Result<Reply, ApiError> {
    let (membership, operator) = &*context;
    let autopilot = membership.acting_for(&call)?;
    let target =
        call.params.get("id").filter(|id| !id.is_empty()).map(|it| resolve(operator, it)).transpose()?;
    let target = target.as_ref().map(ServerId::as_str);
    let id = target.unwrap_or_default();
    let to_api_error = |error: RequestError| match error.code() {
        Some("not-member") => {
            ApiError::NotFound(format!("id {id:?} was not found in the Raft configuration"))
        }
        _ => error.into(),
    };
    match autopilot.transfer_leadership(target.map(ServerId::from)).await.map_err(to_api_error) {
        // A third server may report the new term before the target does.
        Err(ApiError::OutcomeUnknown(_)) if leadership_moved(&membership.cluster, target).await => {}
        transferred => drop(transferred?),
    }
    let mut body = Transferred::default();
    body.success = true;
    Ok(Reply::json(&call, &body))
}

/// Waits until a leader is known. Returns whether it is another server and, if a target was given, that target.
async fn leadership_moved(cluster: &ClusterClient, target: Option<&str>) -> bool {
    let mut metrics = cluster.raft.metrics();
    let known =
        tokio::time::timeout(NEW_LEADER_WAIT, metrics.wait_for(|metrics| metrics.leader.is_some())).await;
    let leader = known.ok().and_then(Result::ok).and_then(|metrics| metrics.leader.clone());
    leader.is_some_and(|leader| leader.id != cluster.id && target.is_none_or(|id| leader.id.as_str() == id))
}
