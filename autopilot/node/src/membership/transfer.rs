//! Voluntary leadership transfer.

use autopilot::Autopilot;
use raft::{Raft, TransferError};

/// Transfers leadership through autopilot, which picks the target and records who requested it. If it finds no suitable
/// target, any voter will do, since this leader is leaving.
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
            Err(error) => tracing::warn!(%error, "autopilot did not transfer leadership"),
        }
    }
    raft.transfer_leadership(None).await
}
