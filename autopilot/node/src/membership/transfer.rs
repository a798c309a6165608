//! Leadership that somebody gives away.

use autopilot::Autopilot;
use raft::{Raft, TransferError};

/// Hands leadership over by way of autopilot, which chooses by its rules and tells who did it; where that knows nobody
/// fit, to whomever there is: whoever goes away leaves it to somebody.
///
/// # Errors
/// See [`TransferError`].
pub(crate) async fn to_the_fittest(raft: &Raft, autopilot: Option<&Autopilot>) -> Result<(), TransferError> {
    if let Some(autopilot) = autopilot {
        match autopilot.transfer_leadership(None).await {
            Ok(_) => return Ok(()),
            Err(error) => tracing::warn!(%error, "autopilot did not hand leadership over"),
        }
    }
    raft.transfer_leadership(None).await
}
