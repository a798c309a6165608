//! What a server that cannot start from its own data takes from another.

use raft_types::{ClusterId, EntryId, ServerId};

use crate::core::{RestoreError, SnapshotMeta};

/// In a rejoin, a server that cannot start from its own data copies another's state. This is what is left of its data.
#[derive(Clone, Debug)]
pub struct Rejoin {
    /// The entry before the first one of the log, if the log is intact.
    pub log_base: Option<EntryId>,
    /// A directory from an early release does not record its cluster.
    pub cluster: Option<ClusterId>,
    /// This server and those that it knew.
    pub known: Vec<ServerId>,
}

impl Rejoin {
    /// Whether the server keeps its log and its vote, and needs only some committed state from which the log continues.
    /// Otherwise it has forgotten its promises: it needs the state of a leader with a quorum, and a new incarnation.
    #[must_use]
    pub const fn keeps_log(&self) -> bool {
        self.log_base.is_some()
    }

    /// # Errors
    /// Why this snapshot of another server does not help.
    pub fn check(&self, meta: &SnapshotMeta) -> Result<(), &'static str> {
        let is_own_cluster = match self.cluster {
            Some(_) => meta.configuration.cluster() == self.cluster,
            None => self.known.iter().any(|id| meta.configuration.server(id).is_some()),
        };
        if !is_own_cluster {
            return Err("it belongs to another cluster");
        }
        RestoreError::check(self.log_base.unwrap_or_default(), meta.last)
            .map_err(|_| "its state is older than this server's log")
    }
}
