//! The leaving server's side of a graceful leave. The leader decides whether it may go.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::departure::{Departure, LeaveError, Stage};
use super::{Membership, requests};

/// How long the leader may wait until the removal is safe. Clients wait for 30 s.
const LEAVE_WAIT: Duration = Duration::from_secs(15);
/// The overall timeout.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(25);
/// How long a forced leave waits for the removal.
const FORCED_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Leaves the cluster. On `Ok` the server is out of the configuration and gossip was notified. With `force` it leaves
/// even if the cluster needs it.
pub(crate) async fn leave(membership: &Arc<Membership>, force: bool) -> Result<(), LeaveError> {
    let Departure { stage, attempt_lock, forced, .. } = &membership.departure;
    if force {
        forced.cancel();
    }
    let _attempt = attempt_lock.lock().await;
    if membership.departure.stage() == Stage::Left {
        return Ok(());
    }
    stage.send_replace(Stage::Leaving);
    let result = match force {
        true => {
            leave_by_force(membership).await;
            Ok(())
        }
        false => {
            let superseded = || Err(LeaveError::Unknown { why: "a forced leave took over".to_owned() });
            forced.run_until_cancelled(leave_safely(membership)).await.unwrap_or_else(superseded)
        }
    };
    if let Err(error) = result {
        tracing::warn!("this server cannot leave: {error}");
        stage.send_replace(Stage::Staying);
        return Err(error);
    }
    membership.cluster.members.leave().await;
    stage.send_replace(Stage::Left);
    tracing::info!("left the cluster");
    Ok(())
}

/// Asks the leader for removal until it succeeds or is refused.
async fn leave_safely(membership: &Arc<Membership>) -> Result<(), LeaveError> {
    let configuration = membership.cluster.raft.configuration().configuration;
    if configuration.is_empty() {
        // The server has not joined a cluster yet.
        return Ok(());
    }
    let started = Instant::now();
    let retry = async {
        loop {
            let wait = LEAVE_WAIT.saturating_sub(started.elapsed());
            match requests::leave(membership, wait).await {
                Err(LeaveError::Unknown { why }) if !wait.is_zero() => {
                    tracing::debug!(%why, "the leader did not accept the leave request; retrying");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                response => return response,
            }
        }
    };
    let response = tokio::time::timeout(LEAVE_TIMEOUT, retry).await;
    let response = response.unwrap_or_else(|_| Err(LeaveError::Unknown { why: "timed out".to_owned() }));
    match response {
        // This server is not in its own copy of the configuration, and no leader says otherwise.
        Err(LeaveError::Unknown { .. } | LeaveError::NoLeader { .. })
            if configuration.server(&membership.cluster.id).is_none() =>
        {
            Ok(())
        }
        response => response,
    }
}

/// Leaves even if that is unsafe. The leader removes this server now, or once gossip reports that it has left.
async fn leave_by_force(membership: &Arc<Membership>) {
    let configuration = membership.cluster.raft.configuration().configuration;
    let has_other_voters = configuration.voters().any(|voter| voter.id != membership.cluster.id);
    if configuration.server(&membership.cluster.id).is_none() || !has_other_voters {
        return;
    }
    match tokio::time::timeout(FORCED_TIMEOUT, requests::force_remove(membership)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => {
            tracing::warn!(%error, "the leader did not remove this server; it will once gossip reports it as left");
        }
        Err(_) => {
            tracing::warn!(
                "the leader did not remove this server in time; it will once gossip reports it as left"
            );
        }
    }
}
