//! The API of [`Raft`] for digests.

use bytes::Bytes;
use raft_types::{EntryId, LogIndex};

use super::digest_worker::DIGEST_REQUEST;
use super::handle::Raft;
use crate::error::{DigestError, ProposeError};

/// # Compare replicas
impl Raft {
    /// Appends an entry at which every server computes the [digest](crate::digest) of its state. Only on the leader.
    /// Servers of other versions and implementations treat it as an ordinary barrier entry.
    ///
    /// # Errors
    /// See [`ProposeError`]. A retry is safe.
    pub async fn request_digests(&self) -> Result<EntryId, ProposeError> {
        self.barrier_with(Bytes::from_static(DIGEST_REQUEST)).await
    }

    /// Waits for this server's digest at an index from [`Raft::request_digests`]. Only the latest is kept. A server
    /// that does not reach the index never returns, so use a timeout. Cancel safe.
    ///
    /// # Errors
    /// See [`DigestError`].
    pub async fn digest(&self, index: LogIndex) -> Result<u64, DigestError> {
        let mut latest = self.inner.views.digests.clone();
        let latest = latest.wait_for(|(at, _)| *at >= index).await.map_err(|_| DigestError::Stopped)?;
        if latest.0 == index { latest.1.clone() } else { Err(DigestError::Skipped) }
    }
}
