//! The API of [`Raft`] for [fences](crate::fence), and their storage.

use std::sync::Arc;
use std::time::Duration;

use raft_types::{ClusterId, EntryId, ServerId};
use tokio::sync::oneshot;

use super::handle::Raft;
use super::recover::run_blocking;
use super::requests::repair::Action;
use super::state::Actor;
use crate::core::RaftCore;
use crate::error::{ProposeError, RepairError};
use crate::fence::{Contact, Side};

/// How often a failed write of the record is retried, and a fenced server checks its files.
const STORE_INTERVAL: Duration = Duration::from_secs(5);

/// # Choose between two sides
impl Raft {
    /// Fences this server, because a recovered cluster has replaced its own. See [`RaftCore::supersede`].
    pub async fn supersede(&self, successor: ClusterId) {
        let _ = self.with_core(move |core| core.supersede(successor)).await;
    }

    /// Returns what this server shows when it [meets](Raft::meet) another.
    ///
    /// # Errors
    /// The server has stopped.
    pub async fn side(&self) -> Result<Side, RepairError> {
        self.with_core(|core| core.side()).await
    }

    /// Sets or lifts fences, given the side of a server of this or a related cluster. Returns this server's side
    /// afterwards. If the fences cannot be stored, they apply anyway, and the server retries.
    ///
    /// # Errors
    /// The server has stopped. A retry is safe.
    pub async fn meet(&self, other: Side, contact: Contact) -> Result<Side, RepairError> {
        self.with_core(move |core| {
            core.meet(&other, contact);
            core.side()
        })
        .await
    }

    /// Commits the acknowledgements by which this cluster recognizes a recovered copy. Only
    /// on the leader.
    ///
    /// # Errors
    /// See [`ProposeError`]. A retry is safe.
    pub async fn record_acknowledgements(&self, left: Vec<ServerId>) -> Result<EntryId, ProposeError> {
        let extensions = self.with_core(move |core| core.acknowledgements(&left)).await;
        self.barrier_with(extensions.map_err(|_| ProposeError::Stopped)?).await
    }

    async fn with_core<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut RaftCore) -> T + Send + 'static,
    ) -> Result<T, RepairError> {
        let (sender, result) = oneshot::channel();
        self.repair(Action::Fence(Box::new(move |core| drop(sender.send(call(core)))))).await?;
        result.await.map_err(|_| RepairError::Stopped)
    }
}

impl Actor {
    pub(super) fn is_fence_due(&self) -> bool {
        let (stored, retry_at) = &self.repair.stored_fence;
        stored != self.core.fence_record() || retry_at.is_some_and(|at| at <= self.now)
    }

    /// The actor waits for the write, which is rare, so that a fence is stored by the time it is reported.
    pub(super) async fn store_fence(&mut self) {
        let record = self.core.fence_record().clone();
        for other in self.core.undecided().filter(|it| !self.repair.stored_fence.0.undecided.contains(it)) {
            tracing::error!(%other, "this cluster has split, and neither side is fenced; an operator must choose one");
        }
        if self.core.awaits_choice() && self.repair.stored_fence.0.waits.is_empty() {
            tracing::error!("{}", ProposeError::AwaitsChoice);
        }
        let (snapshots, copy) = (Arc::clone(&self.snapshots), record.clone());
        let result = run_blocking(&self.jobs, move || snapshots.store_fence(&copy)).await;
        if let Err(error) = &result {
            tracing::warn!(%error, "cannot store the fence; retrying");
        }
        let repeats = result.is_err() || self.core.fence().is_some();
        self.repair.stored_fence = (record, repeats.then(|| self.now + STORE_INTERVAL));
        self.publisher.mark_changed();
    }
}
