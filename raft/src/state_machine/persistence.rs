//! Applies commands and snapshots so that the next start can tell what the state machine holds.

use std::io;

use bytes::Bytes;
use raft_types::EntryId;

use super::{Checkpoint, StateMachine};
use crate::core::{Entry, SnapshotMeta};
use crate::storage::{SnapshotStore, StorageError};

/// What a state machine keeps across a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Persistence {
    /// Nothing, so the snapshot is always restored.
    Memory,
    /// Its state, but not its applied index. The snapshot store records which snapshots the state includes.
    #[cfg(feature = "tokio")]
    DurableWithoutCheckpoint,
    /// Its state and a checkpoint.
    Checkpointed,
}

/// Why a snapshot was not restored.
pub(crate) enum RestoreFailure {
    Store(StorageError),
    Machine(io::Error),
}

impl Persistence {
    /// Commits a checkpoint if the state machine keeps them.
    pub(crate) fn commit(self, machine: &mut dyn StateMachine, applied: EntryId) -> io::Result<()> {
        if self == Self::Checkpointed { machine.commit_checkpoint(&Checkpoint::new(applied)) } else { Ok(()) }
    }

    /// Replaces the state with a stored snapshot. After a crash at any point, the next start restores again.
    pub(crate) fn restore(
        self,
        machine: &mut dyn StateMachine,
        snapshots: &dyn SnapshotStore,
        meta: &SnapshotMeta,
    ) -> Result<(), RestoreFailure> {
        let (_, mut state) = snapshots.open(meta.last).map_err(RestoreFailure::Store)?;
        snapshots.clear_applied().map_err(RestoreFailure::Store)?;
        self.commit(machine, EntryId::default())
            .and_then(|()| machine.restore(&mut *state))
            .and_then(|()| self.commit(machine, meta.last))
            .map_err(RestoreFailure::Machine)?;
        machine.configuration_committed(meta.configuration_index, &meta.configuration);
        Ok(())
    }

    /// Records that the state machine holds this snapshot. A failure only costs a restore at the next start.
    #[cfg(feature = "tokio")]
    pub(crate) fn mark_applied(self, snapshots: &dyn SnapshotStore, last: EntryId) {
        if self == Self::DurableWithoutCheckpoint
            && let Err(error) = snapshots.mark_applied(last)
        {
            tracing::warn!(%error, "cannot mark the snapshot as applied; the next start restores it");
        }
    }
}

/// Applies commands and checks that each has a response.
pub(crate) fn apply(machine: &mut dyn StateMachine, commands: &[Entry]) -> io::Result<Vec<Bytes>> {
    let responses = machine.try_apply(commands)?;
    assert_eq!(responses.len(), commands.len(), "the state machine must return one response per command");
    Ok(responses)
}
