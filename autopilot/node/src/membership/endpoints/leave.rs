//! How the leader takes out a server that wants to leave: once the others can do without it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use autopilot::{Autopilot, ClusterError, LeaveAnswer, Reason, RequestError, Server, ServerId, Topic};
use autopilot_operator::api::{self, autopilot::Stop};
use autopilot_operator::http::{ApiError, Call, Reply};
use axum::http::StatusCode;
use raft::Metrics;

use crate::gossip::{Liveness, MemberView};
use crate::membership::Membership;

/// How often the leader looks whether somebody has taken the place of the one that leaves.
const LOOK_PAUSE: Duration = Duration::from_millis(250);
/// How long the others may take to show that they are there, which a server that died a moment ago does not.
const ANSWER_WAIT: Duration = Duration::from_secs(1);
/// Of how many others it is told why they do not help.
const OTHERS_TOLD_MAX: usize = 8;
/// How long a leaving voter waits for a new server to join and catch up.
const NEWCOMER_WAIT: Duration = Duration::from_secs(5);

/// Takes a server out, and waits for as long as the call says until the others can do without it.
pub(super) async fn let_go(membership: &Membership, call: &Call, id: ServerId) -> Result<Reply, ApiError> {
    let autopilot = membership.acting_for(call)?;
    let deadline = Instant::now() + call.params.wait()?.unwrap_or_default();
    newcomers_catch_up(membership, &autopilot, &id, deadline).await;
    loop {
        others_answer(membership, &id).await;
        let (reason, soon) = match autopilot.leave(id.clone()).await {
            Ok(LeaveAnswer::Left) => {
                // Its tombstone keeps it out as well, for as long as there is one.
                let _ = membership.keep_out(&id).await;
                tracing::info!(%id, "took out a server that leaves");
                return Ok(Reply::empty());
            }
            Ok(LeaveAnswer::Last) => {
                tracing::info!("the last server leaves; its cluster goes on when it starts again");
                return Ok(Reply::empty());
            }
            Ok(LeaveAnswer::Leads) => match autopilot.transfer_leadership(None).await {
                Ok(heir) => {
                    return Err(ApiError::Unavailable(format!("{heir} leads now and takes {id} out")));
                }
                Err(error) => (refused(&error), true),
            },
            Ok(LeaveAnswer::Needed { reason, soon }) => (reason, soon),
            // Leadership has moved. Whatever was begun, the next leader sees what came of it.
            Err(
                RequestError::NotRunning
                | RequestError::Stopped
                | RequestError::Cluster(ClusterError::NotLeader { .. }),
            ) => return Err(ApiError::NoLeader),
            Err(error) => (refused(&error), true),
            Ok(other) => return Err(ApiError::Failed(format!("not understood: {other:?}"))),
        };
        if !soon || Instant::now() >= deadline {
            // Others may count on it again, and it may lead.
            let _ = autopilot.stay(id.clone()).await;
            return Ok(needed(call, &autopilot, &id, &reason));
        }
        tokio::time::sleep(LOOK_PAUSE).await;
    }
}

/// Gives servers that have just started a moment to become healthy, so that one of them can take over the vote.
async fn newcomers_catch_up(
    membership: &Membership,
    autopilot: &Autopilot,
    leaver: &ServerId,
    deadline: Instant,
) {
    let deadline = deadline.min(Instant::now() + NEWCOMER_WAIT);
    while Instant::now() < deadline {
        let state = autopilot.state();
        let is_new = |member: &MemberView| {
            let id = &member.profile.id;
            let waits = match state.server(&id.as_str().into()) {
                Some(server) => !server.is_voter() && !server.health.healthy,
                None => !membership.found.outside.lock().iter().any(|refused| refused.id == *id),
            };
            waits && member.liveness == Liveness::Alive && !member.profile.read_replica
        };
        if !state.voters.contains(leaver) || !membership.members.list().iter().any(is_new) {
            return;
        }
        tokio::time::sleep(LOOK_PAUSE).await;
    }
}

fn refused(error: &RequestError) -> Reason {
    Reason::EngineRefused { error: error.to_string() }
}

/// Waits until a quorum of those who would stay has answered from now on: who died a moment ago still passes for healthy. Where
/// they do not, autopilot judges by their silence.
async fn others_answer(membership: &Membership, id: &ServerId) {
    let since = membership.raft.now();
    let there = |metrics: &Arc<Metrics>| {
        let others = || metrics.configuration.voters().filter(|voter| voter.id != *id);
        let answered = |voter: &&Server| {
            let seen = metrics.peers.get(&voter.id).and_then(|peer| peer.last_contact);
            voter.id == membership.id || seen.is_some_and(|at| at >= since)
        };
        others().filter(answered).count() * 2 > others().count() || others().next().is_none()
    };
    let _ = tokio::time::timeout(ANSWER_WAIT, membership.raft.metrics().wait_for(there)).await;
}

/// What `safe-to-stop` answers, and of each other server that might help why it does not, and when that may change.
fn needed(call: &Call, autopilot: &Autopilot, id: &ServerId, reason: &Reason) -> Reply {
    let state = autopilot.state();
    let others = state.servers.values().filter(|other| other.id != *id && !other.is_undoubted_voter());
    let told = others.take(OTHERS_TOLD_MAX).filter_map(|other| {
        let name = if other.name.is_empty() { other.id.as_str() } else { &other.name };
        let topic = if other.is_voter() { Topic::Removal } else { Topic::Vote };
        let fact = autopilot.explain(&other.id)?.facts.into_iter().find(|fact| fact.topic == topic)?;
        Some(api::Reason::new(fact.reason.code(), &format!("{name}: {}", fact.text)))
    });
    let main = api::Reason::new(reason.code(), reason);
    let mut body = Stop::default();
    (body.server, body.reasons) = (id.to_string(), std::iter::once(main).chain(told).collect());
    Reply::json(call, &body).with_status(StatusCode::CONFLICT)
}
