//! Voluntary leadership transfer.

use autopilot::Autopilot;
use raft::{Raft, TransferError};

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
        match autopilot.transfer_leadership(None).await {
            Ok(_) => return Ok(()),
            Err(error) => {
                tracing::warn!(%error, "autopilot did not transfer leadership");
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
