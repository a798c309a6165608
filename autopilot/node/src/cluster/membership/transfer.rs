//! Voluntary leadership transfer.

use std::time::Duration;

use autopilot::{Autopilot, RequestError};
use raft::{Raft, TransferError};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Transfers leadership through autopilot, which picks the target and records who requested it. If it finds no suitable
/// target, any voter will do, as in the election that would follow otherwise.
///
/// # Errors
/// See [`TransferError`].
pub(crate) async fn to_best_candidate(
    raft: &Raft,
    autopilot: Option<&Autopilot>,
) -> Result<(), TransferError> {
    if let Some(autopilot) = autopilot {
        // A server that is stopping cannot wait for the ledger.
        let is_unread = matches!(autopilot.overrides().await, Err(RequestError::LedgerUnread { .. }));
        let autopilot = if is_unread { &autopilot.force() } else { autopilot };
        match autopilot.transfer_leadership(None).await {
            Ok(_) => return Ok(()),
            Err(error) => {
                tracing::info!(%error, "autopilot did not transfer leadership; trying any voter");
                let text = format!("the leader is leaving, so any voter takes over: {error}");
                if autopilot.add_server_note("transferring", raft.id().clone(), "forced", text).is_ok() {
                    // Requests are served in order, so the note is stored once this one returns.
                    let _ = autopilot.tombstones().await;
                }
            }
        }
    }
    raft.transfer_leadership(None).await
}

/// Resolves once the leader's requests fail on so many voters that no successor can be elected, as when the whole
/// cluster is stopped.
pub(crate) async fn quorum_gone(raft: &Raft) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let metrics = raft.current_metrics();
        let reachable = metrics
            .configuration
            .voters()
            .filter(|voter| metrics.peers.get(&voter.id).is_none_or(|peer| peer.last_failure.is_none()));
        if reachable.count() < metrics.configuration.quorum() {
            return;
        }
    }
}
