//! `/v1/agent`: this server and its gossip members.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use autopilot::error::AddServerError;
use autopilot_operator::Operator;
use autopilot_operator::api::Member;
use autopilot_operator::http::params::encode;
use autopilot_operator::http::{ApiError, Call, Reply};
use axum::http::{Method, StatusCode};
use raft::ServerId;

use crate::cluster::formats;
use crate::cluster::membership::departure::{LeaveError, Stage};
use crate::cluster::membership::{Membership, leave};
use crate::network::address;
use crate::network::gossip::{Liveness, MemberView};

pub(super) async fn members(membership: Arc<Membership>, call: Arc<Call>) -> Result<Reply, ApiError> {
    // There is no WAN gossip pool.
    let list = if call.params.flag("wan") { [].into() } else { membership.cluster.members.list() };
    let members: Vec<Member> = list.iter().map(|member| to_api_member(&membership, member)).collect();
    Ok(Reply::json(&call, &members))
}

/// Converts a gossip member to the form of Consul's API, with Serf's tags, status codes and protocol versions.
pub(crate) fn to_api_member(membership: &Membership, member: &MemberView) -> Member {
    let profile = &member.profile;
    let mut tags = BTreeMap::from([
        ("role", "consul".to_owned()),
        ("id", profile.id.clone()),
        ("dc", membership.replica.config.datacenter.clone()),
        ("build", format!("{}:", profile.version)),
        ("vsn", "2".to_owned()),
        ("vsn_min", "2".to_owned()),
        ("vsn_max", "3".to_owned()),
        ("raft_vsn", "3".to_owned()),
        ("expect", profile.expect.to_string()),
        ("zone", profile.zone.clone()),
        ("read_replica", profile.read_replica.to_string()),
    ]);
    if let Some(cluster) = membership.cluster.members.cluster_of(&profile.id) {
        tags.insert("cluster", cluster.to_string());
    }
    if profile.bootstrapped {
        tags.insert("bootstrap", "1".to_owned());
    }
    if let Some(raft) = profile.raft {
        tags.insert("port", raft.port().to_string());
        tags.insert("raft_addr", raft.to_string());
    }
    if let Some(http) = profile.http {
        tags.insert("http_addr", http.to_string());
    }
    let tags = tags.into_iter().filter(|(_, value)| !value.is_empty());
    let leaving =
        profile.id == membership.cluster.id.as_str() && membership.departure.stage() != Stage::Staying;
    let mut entry = Member::default();
    entry.name = profile.name.clone();
    entry.addr = member.gossip.ip().to_string();
    entry.port = member.gossip.port();
    entry.tags = tags.map(|(name, value)| (name.to_owned(), value)).collect();
    entry.status = match member.liveness {
        Liveness::Alive if leaving => 2,
        Liveness::Alive => 1,
        Liveness::Left => 3,
        Liveness::Failed => 4,
    };
    entry.protocol_min = 1;
    entry.protocol_max = 5;
    entry.protocol_cur = 2;
    entry.delegate_min = 2;
    entry.delegate_max = 5;
    entry.delegate_cur = 4;
    entry
}

/// Joins the cluster of the server at this gossip address.
pub(super) async fn join(membership: Arc<Membership>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let text = call.path_after("/v1/agent/join/")?;
    let invalid = |problem: &dyn Display| {
        let default_port = address::GOSSIP_PORT;
        ApiError::BadRequest(format!(
            "Error joining {text}: {problem}; write HOST:PORT, such as 10.0.0.1:{default_port}"
        ))
    };
    let targets = address::gossip(&text).map_err(|(_, error)| invalid(&error))?;
    let [target] = targets.as_slice() else { return Err(invalid(&"only one server per request")) };
    let failed = |error| ApiError::Failed(format!("Error joining {target}: {error}"));
    membership.cluster.members.join(target).await.map_err(failed)?;
    Ok(Reply::empty())
}

/// `PUT /v1/agent/leave`: leaves the cluster, then responds. The program that embeds the node then stops it.
///
/// In a 409, `Reasons` lists the obstacle, and then some servers that could help.
pub(super) async fn leave_cluster(membership: Arc<Membership>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let force = call.params.flag("force");
    let cluster = Arc::clone(&membership.cluster);
    // A client disconnect does not cancel the leave.
    let leaving = tokio::spawn(async move {
        let left = membership.replica.stopping.run_until_cancelled(leave::leave(&membership, force)).await;
        left.unwrap_or(Err(LeaveError::Stopped))
    });
    match leaving.await.map_err(|error| ApiError::OutcomeUnknown(error.to_string()))? {
        Ok(()) => {
            let members = cluster.raft.configuration().configuration;
            Ok(Reply::empty()
                .with_header("x-autopilot-voters", members.voters().filter(|it| it.id != cluster.id).count()))
        }
        Err(LeaveError::Needed { response, .. }) => {
            match serde_json::from_str::<serde_json::Value>(&response) {
                Ok(reasons) if call.pretty => {
                    Ok(Reply::json(&call, &reasons).with_status(StatusCode::CONFLICT))
                }
                _ => Ok(Reply::new(StatusCode::CONFLICT, "application/json", response)),
            }
        }
        Err(error @ LeaveError::Stopped) => Err(ApiError::Failed(format!(
            "this server has not left: {error}; the remaining servers will remove it"
        ))),
        Err(error @ LeaveError::Unknown { .. }) => Err(ApiError::OutcomeUnknown(format!(
            "this server has not left: {error}; retry, or use ?force, which may cost the quorum"
        ))),
        Err(error) => Err(ApiError::Failed(format!(
            "this server has not left: {error}; it is still a member: retry, or use ?force, which may cost the quorum"
        ))),
    }
}

/// Marks a failed member, by name or id, as left. `prune` also deletes it from gossip: all servers forget it once it is out
/// of the Raft configuration, even if it had already left.
///
/// If autopilot has already removed it, it stays out until it restarts, and a cluster size that is not stated falls. A server
/// that gossip has forgotten needs a leader, which removes it like `remove-peer`.
pub(super) async fn force_leave(
    context: Arc<(Arc<Membership>, Arc<Operator>)>,
    call: Arc<Call>,
) -> Result<Reply, ApiError> {
    let (membership, operator) = &*context;
    let node = call.path_after("/v1/agent/force-leave/")?;
    let member = match operator.find_server(&node) {
        Err(ApiError::NotFound(_)) => None,
        found => membership.cluster.members.member(found?.as_str()),
    };
    let Some(member) = member else { return remove_forgotten(membership, &node, &call).await };
    let id = ServerId::from(member.profile.id.as_str());
    let prune = call.params.flag("prune");
    match member.liveness {
        Liveness::Left if !prune => {}
        Liveness::Alive => return Err(is_alive(&node)),
        _ if membership.cluster.members.mark_left(&member.profile.id, prune) => {}
        _ => return Err(ApiError::Unavailable("too many pending requests; retry later".to_owned())),
    }
    // Gossip needs no leader, so the request succeeds without one.
    if let Err(error) = confirm_removal(membership, &id, &call).await {
        tracing::warn!(%id, %error, "cannot make a removal final; if the server is listed as missing, repeat force-leave");
    }
    Ok(Reply::empty())
}

pub(super) fn is_alive(node: &str) -> ApiError {
    ApiError::Failed(format!(
        "{node} is alive; stop it first, or make it leave with PUT /v1/agent/leave. To remove an earlier server of that \
         name, give its id"
    ))
}

/// Gossip forgets a failed server when the others restart, but the leader does not.
async fn remove_forgotten(membership: &Membership, node: &str, call: &Call) -> Result<Reply, ApiError> {
    let query = format!("failed={}&by={}", encode(node), encode(call.actor()?.as_str()));
    let reply = membership.cluster.leader.call(Method::DELETE, "/v1/operator/raft/peer", &query).await;
    match reply {
        Ok(reply) if reply.status != StatusCode::NOT_FOUND => Ok(reply),
        Ok(_) | Err(ApiError::NotFound(_)) => {
            Err(ApiError::Failed(format!("agent: No node found with name '{node}'")))
        }
        Err(error) => Err(error),
    }
}

/// Makes the removal of a former member final, so that it is no longer missing. Gossip cannot express that, because
/// autopilot's own cleanup also marks a server as left.
async fn confirm_removal(
    Membership { cluster, .. }: &Membership,
    id: &ServerId,
    call: &Call,
) -> Result<(), ApiError> {
    let is_member = || cluster.raft.configuration().configuration.server(id).is_some();
    if is_member() {
        return Ok(());
    }
    // On a stale configuration, the request could remove a member regardless of autopilot's limits.
    cluster.raft.linearizable_read().await?;
    if !is_member() {
        let query = format!("id={}&by={}", encode(id.as_str()), encode(call.actor()?.as_str()));
        cluster.leader.call_ok(Method::DELETE, "/v1/operator/raft/peer", &query).await?;
    }
    Ok(())
}

/// Adds a removed server again, although it has not restarted.
pub(super) async fn readmit(
    context: Arc<(Arc<Membership>, Arc<Operator>)>,
    call: Arc<Call>,
) -> Result<Reply, ApiError> {
    let (membership, operator) = &*context;
    let autopilot = membership.acting_for(&call)?;
    let requested = call.params.get("server").filter(|server| !server.is_empty());
    let requested = requested.ok_or_else(|| {
        ApiError::BadRequest("Missing server: specify an id or name with ?server=".to_owned())
    })?;
    let id = match operator.find_server(requested) {
        // Gossip may have forgotten a server that autopilot still has a tombstone for.
        Err(ApiError::NotFound(text)) => {
            let mut removed = autopilot.tombstones().await?.into_iter().map(|tombstone| tombstone.id);
            removed.find(|id| id.as_str() == requested).ok_or(ApiError::NotFound(text))?
        }
        found => found?,
    };
    let member =
        membership.cluster.members.member(id.as_str()).filter(|member| member.liveness == Liveness::Alive);
    let address = member.and_then(|member| member.profile.raft).ok_or_else(|| {
        ApiError::Conflict(format!(
            "{id} is not alive; start it: a restarted server is readmitted automatically"
        ))
    })?;
    // The server must be able to decode the log.
    if let Some(refusal) = formats::refusal(&membership.replica, &id).await {
        return Err(ApiError::Conflict(refusal));
    }
    // Generation 0 clears the exclusion.
    membership.replica.control.exclude_server(id.as_str(), 0).await?;
    membership.formats.compact_log_for(&id).await;
    autopilot.add_server(id, address.to_string()).await.map_err(|error| match error {
        AddServerError::Request(error) => error.into(),
        error @ AddServerError::PartlyDone { .. } => ApiError::OutcomeUnknown(error.to_string()),
        error => ApiError::Failed(error.to_string()),
    })?;
    Ok(Reply::json(&call, &true))
}
