//! Finds the server to which a request must go.

use raft::{Raft, Role};
use raft_types::{ServerAddress, ServerId};

use crate::driver::{Autopilot, Supervisor};
use crate::model::RequestError;

/// The result of [`Supervisor::leader`].
/// *Requires feature `raft`.*
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Leader {
    /// The leader's id.
    pub id: ServerId,
    /// The leader's Raft address.
    pub address: ServerAddress,
    /// The running autopilot if this server is the leader. Otherwise, forward the request.
    pub autopilot: Option<Autopilot>,
}

impl Supervisor {
    /// Waits until `raft`, the supervised server, knows a leader. If that is this server, it also waits until it
    /// accepts membership changes and autopilot runs.
    /// *Requires feature `raft`.*
    ///
    /// Give it a timeout: there may be no quorum, or the leader's run may have been stopped through its handle. A
    /// follower names a leader that has failed until its election timeout has passed. Forwarding to the result cannot loop, because each further server names a leader of
    /// a later term.
    ///
    /// # Errors
    /// [`RequestError::NotRunning`] if the supervisor or the server has stopped, or the server's storage or state
    /// machine has failed. Cancel safe.
    pub async fn leader(&self, raft: &Raft) -> Result<Leader, RequestError> {
        let (mut status, mut runs) = (raft.status_changes(), self.changes());
        loop {
            runs.has_changed().map_err(|_| RequestError::NotRunning)?;
            let metrics = status.borrow_and_update().clone();
            if metrics.storage_failed {
                return Err(RequestError::NotRunning);
            }
            let autopilot = runs.borrow_and_update().clone();
            let autopilot = autopilot.filter(|it| metrics.ready && it.term() == metrics.term);
            if let Some(leader) = &metrics.leader
                && (metrics.role != Role::Leader || autopilot.is_some())
            {
                return Ok(Leader { id: leader.id.clone(), address: leader.address.clone(), autopilot });
            }
            tokio::select! {
                changed = status.changed() => changed,
                changed = runs.changed() => changed,
            }
            .map_err(|_| RequestError::NotRunning)?;
        }
    }
}
