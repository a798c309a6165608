//! The leader's side of a graceful leave: removes a server once that is safe.

use std::sync::Arc;
use std::time::{Duration, Instant};

use autopilot::overrides::LeaveResponse;
use autopilot::plan::Topic;
use autopilot::{Autopilot, ClusterError, NodeStatus, Reason, RequestError, Server, ServerId};
use autopilot_operator::api::{self, autopilot::Stop};
use autopilot_operator::http::{ApiError, Call, Reply};
use axum::http::StatusCode;
use raft::Metrics;

use super::last_of_build;
use crate::cluster::client::ClusterClient;
use crate::cluster::membership::Membership;
use crate::network::gossip::{Liveness, MemberView};

/// How often the leader checks whether the leaving server has been replaced.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A member that is copying the state has no digest meanwhile.
const COMPARISON_PAUSE: Duration = Duration::from_secs(1);
/// How long to wait for fresh responses from the other servers. One that has just failed does not respond in time.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of other servers for which a refusal says why they cannot take over.
const EXPLAINED_SERVERS_MAX: usize = 8;
/// How long a leaving voter waits for a new server to join and catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Removes a server once that is safe, waiting up to the `wait` parameter of the request.
pub(super) async fn remove_when_safe(
    membership: &Membership,
    call: &Call,
    id: ServerId,
) -> Result<Reply, ApiError> {
    let autopilot = membership.acting_for(call)?;
    // Only a server that is shutting down sends this parameter. It may return, so it stays a member.
    if call.params.get("urgent").is_some() {
        let refusal = autopilot.prepare_stop(id.clone()).await?.reasons.pop();
        return Ok(
            refusal.map_or_else(Reply::empty, |reason| refusal_response(call, &autopilot, &id, &reason))
        );
    }
    let deadline = Instant::now() + call.params.wait()?.unwrap_or_default();
    wait_for_new_servers(membership, &autopilot, &id, deadline).await;
    loop {
        let mut comparison = membership.departure.comparison.lock().await;
        if let Err(why) = last_of_build::compare(&membership.replica, &id, &mut comparison, deadline).await {
            drop(comparison);
            if Instant::now() < deadline {
                tokio::time::sleep(COMPARISON_PAUSE).await;
                continue;
            }
            let _ = autopilot.cancel_leave(id.clone()).await;
            return Err(ApiError::Unavailable(format!(
                "it is the last server of its build, so its state is first compared with the others', and {why}; repeat this"
            )));
        }
        wait_for_quorum_contact(&membership.cluster, &id).await;
        let response = autopilot.leave(id.clone()).await;
        drop(comparison);
        let (reason, soon) = match response {
            Ok(LeaveResponse::Left) => {
                // Keep the server from being added again before it restarts. If this fails, autopilot's own record of
                // the removal keeps it out until that record expires.
                let _ = membership.exclude_server(&id).await;
                // Its data is only a copy from now on, so recovering it must not stop this cluster.
                let _ = membership.cluster.raft.record_acknowledgements(vec![id.clone()]).await;
                return Ok(Reply::empty());
            }
            // It is the last server, and stays a member.
            Ok(LeaveResponse::Last) => {
                tracing::info!("the last server is leaving; the cluster resumes when it restarts");
                return Ok(Reply::empty());
            }
            // The leaving server is the leader, so it must hand over first.
            Ok(LeaveResponse::Leads) => match autopilot.transfer_leadership(None).await {
                Ok(successor) => {
                    return Err(ApiError::Unavailable(format!(
                        "{successor} is now the leader and will remove {id}"
                    )));
                }
                Err(error) => (raft_refusal(&error), true),
            },
            Ok(LeaveResponse::Needed { reason, soon }) => (reason, soon),
            // Leadership has moved. The next leader sees the outcome of any pending change.
            Err(
                RequestError::NotRunning
                | RequestError::Stopped
                | RequestError::Cluster(ClusterError::NotLeader { .. }),
            ) => return Err(ApiError::NoLeader),
            Err(error) => (raft_refusal(&error), true),
            Ok(other) => return Err(ApiError::Failed(format!("unexpected response: {other:?}"))),
        };
        if !soon || Instant::now() >= deadline {
            // The server counts as available again, and may lead.
            let _ = autopilot.cancel_leave(id.clone()).await;
            return Ok(refusal_response(call, &autopilot, &id, &reason));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Gives servers that have just started a moment to become healthy, so that one of them can take over the vote.
async fn wait_for_new_servers(
    membership: &Membership,
    autopilot: &Autopilot,
    leaving: &ServerId,
    deadline: Instant,
) {
    let deadline = deadline.min(Instant::now() + CATCH_UP_TIMEOUT);
    while Instant::now() < deadline {
        let state = autopilot.state();
        let is_new = |member: &MemberView| {
            let id = &member.profile.id;
            let is_pending = match state.server(&id.as_str().into()) {
                Some(server) => !server.is_voter() && !server.health.healthy,
                None => !membership.diagnostics.rejected_servers.lock().iter().any(|server| server.id == *id),
            };
            is_pending && member.liveness == Liveness::Alive && !member.profile.read_replica
        };
        if !state.voters.contains(leaving) || !membership.cluster.members.list().iter().any(is_new) {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn raft_refusal(error: &RequestError) -> Reason {
    Reason::EngineRefused { error: error.to_string() }
}

/// Waits for a fresh response from a quorum of the remaining servers: one that just failed still looks healthy. If
/// they do not respond, autopilot takes that into account.
async fn wait_for_quorum_contact(cluster: &ClusterClient, id: &ServerId) {
    let since = cluster.raft.now();
    let has_quorum = |metrics: &Arc<Metrics>| {
        let others = || metrics.configuration.voters().filter(|voter| voter.id != *id);
        let responded = |voter: &&Server| {
            let last_contact = metrics.peers.get(&voter.id).and_then(|peer| peer.last_contact);
            voter.id == cluster.id || last_contact.is_some_and(|at| at >= since)
        };
        others().filter(responded).count() * 2 > others().count() || others().next().is_none()
    };
    let _ = tokio::time::timeout(CONTACT_TIMEOUT, cluster.raft.metrics().wait_for(has_quorum)).await;
}

/// Builds a refusal in the format of the `safe-to-stop` endpoint, which says why each other server cannot take over and
/// when that may change. Undoubted voters need no explanation.
fn refusal_response(call: &Call, autopilot: &Autopilot, id: &ServerId, reason: &Reason) -> Reply {
    let state = autopilot.state();
    let others = state.servers.values().filter(|other| other.id != *id && !other.is_undoubted_voter());
    let explanations = others.take(EXPLAINED_SERVERS_MAX).filter_map(|other| {
        let name = other.label();
        let topic = match other.is_voter() {
            true if other.node_status == NodeStatus::Alive => Topic::Health,
            true => Topic::Removal,
            false => Topic::Vote,
        };
        let fact = autopilot.explain(&other.id)?.facts.into_iter().find(|fact| fact.topic == topic)?;
        Some(api::Reason::new(fact.reason.code(), &format!("{name}: {}", fact.text)))
    });
    let main_reason = api::Reason::new(reason.code(), reason);
    let mut body = Stop::default();
    body.server = id.to_string();
    body.reasons = std::iter::once(main_reason).chain(explanations).collect();
    Reply::json(call, &body).with_status(StatusCode::CONFLICT)
}
