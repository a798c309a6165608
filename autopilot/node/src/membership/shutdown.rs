//! Delays a shutdown until the cluster can do without this server.

use std::time::{Duration, Instant};

use super::{Membership, requests, transfer};

const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How long other voters have to return from a restart.
const RESTART_WAIT_MAX: Duration = Duration::from_secs(30);

/// Returns once the leader has approved the stop or removed this server, or after `limit`.
pub(crate) async fn wait_until_safe(membership: &Membership, limit: Duration) {
    if tokio::time::timeout(
        limit,
        request_approval(membership, Instant::now() + RESTART_WAIT_MAX.min(limit / 2)),
    )
    .await
    .is_err()
    {
        tracing::warn!("stopping without approval after {limit:?}; the cluster may lose its quorum");
    }
}

/// Asks the leader until it approves. From `urgent_at` on, the leader may also remove stopped voters that are still
/// members only because of `min_quorum`, instead of waiting for their return.
async fn request_approval(membership: &Membership, urgent_at: Instant) {
    let mut logged = false;
    loop {
        let configuration = membership.cluster.raft.configuration().configuration;
        // With fewer than three voters no stop is safe, so waiting gains nothing.
        if configuration.voters_count() < 3 || configuration.server(&membership.cluster.id).is_none() {
            return;
        }
        let blocked = match requests::approve_stop(membership).await {
            Ok(stop) if stop.safe => return,
            Ok(stop) if stop.reasons.iter().all(|reason| reason.code == "is-leader") => {
                match transfer::to_best_candidate(
                    &membership.cluster.raft,
                    membership.supervisor.current().as_ref(),
                )
                .await
                {
                    Ok(()) => continue,
                    Err(error) => error.to_string(),
                }
            }
            // Too many servers are stopping at once, so the remaining voters would not form a quorum. Leave the cluster
            // instead, because a smaller configuration needs a smaller quorum.
            Ok(stop) if stop.reasons.iter().any(|reason| reason.code == "quorum-after") => {
                match requests::leave_now(membership, Instant::now() >= urgent_at).await {
                    Ok(()) => {
                        return tracing::info!(
                            "left the cluster, so that the remaining voters keep their quorum"
                        );
                    }
                    Err(error) => error.to_string(),
                }
            }
            Ok(stop) => stop.reasons.into_iter().map(|reason| reason.text).collect::<Vec<_>>().join("; "),
            Err(error) => error.to_string(),
        };
        if !std::mem::replace(&mut logged, true) {
            tracing::info!("waiting until it is safe to stop: {blocked}");
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}
