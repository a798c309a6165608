//! Delays a shutdown until the cluster can do without this server.

use std::time::Duration;

use autopilot::internals::requests::StopAction;

use super::{Membership, requests, transfer};
use crate::network::gossip::{Liveness, MemberView};

const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Returns once the leader has approved the stop or no other server depends on this one, or after `limit`.
pub(crate) async fn wait_until_safe(membership: &Membership, limit: Duration) {
    if tokio::time::timeout(limit, request_approval(membership)).await.is_err() {
        tracing::warn!("stopping without approval after {limit:?}; the cluster may lose its quorum");
    }
}

/// Returns whether this server is a member, and another one may be running.
fn has_peers(membership: &Membership) -> bool {
    let cluster = &membership.cluster;
    let metrics = membership.cluster.raft.current_metrics();
    // Gossip alone may be blocked.
    let is_in_quorum =
        metrics.leader.is_some() && metrics.configuration.voters().any(|it| it.id != cluster.id);
    let is_live_peer =
        |it: &MemberView| it.liveness == Liveness::Alive && it.profile.id != cluster.id.as_str();
    metrics.configuration.server(&cluster.id).is_some()
        && (is_in_quorum || cluster.members.list().iter().any(is_live_peer))
}

/// Asks the leader until it approves.
async fn request_approval(membership: &Membership) {
    let mut logged = false;
    while has_peers(membership) {
        let blocked = match take_step(membership).await {
            Ok(StopAction::TransferLeadership) => continue,
            Ok(_) => return,
            Err(blocked) => blocked,
        };
        if !std::mem::replace(&mut logged, true) {
            tracing::info!("waiting until it is safe to stop: {blocked}");
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Asks once, and returns the action that has succeeded. Room is made only together with an approval.
async fn take_step(membership: &Membership) -> Result<StopAction, String> {
    let reasons = requests::approve_stop(membership).await.map_err(|error| error.to_string())?.reasons;
    let action = StopAction::after(reasons.iter().map(|it| it.code.as_str()), true);
    match action {
        StopAction::Stop => {}
        StopAction::TransferLeadership => {
            let autopilot = membership.supervisor.current();
            let result = transfer::to_best_candidate(&membership.cluster.raft, autopilot.as_ref()).await;
            result.map_err(|error| error.to_string())?;
        }
        StopAction::MakeRoom => {
            requests::prepare_stop(membership).await.map_err(|error| error.to_string())?;
        }
        StopAction::Wait => return Err(Vec::from_iter(reasons.into_iter().map(|it| it.text)).join("; ")),
    }
    Ok(action)
}
