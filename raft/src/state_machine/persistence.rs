//! Applies commands and snapshots so that the next start can tell what the state machine holds.

use std::io::{self, Read};

use bytes::Bytes;
use raft_types::EntryId;

use super::ledger_guard::LedgerGuard;
use super::{Checkpoint, SnapshotWriter, StateMachine};
use crate::core::{Entry, SnapshotMeta};
use crate::storage::{SnapshotStore, StorageError};

/// A snapshot's metadata is read as a whole, so a longer annex is dropped.
const ANNEX_BYTES_MAX: usize = 4 << 20;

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
        let (stored, mut state) = snapshots.open(meta.last).map_err(RestoreFailure::Store)?;
        self.load(machine, snapshots, &mut state, &stored.annex)?;
        self.adopt(machine, meta).map_err(RestoreFailure::Machine)
    }

    /// Replaces the state, which no start trusts until it is adopted.
    pub(crate) fn load(
        self,
        machine: &mut dyn StateMachine,
        snapshots: &dyn SnapshotStore,
        state: &mut dyn Read,
        annex: &[u8],
    ) -> Result<(), RestoreFailure> {
        let start = LedgerGuard::default().check_snapshot(machine, state).map_err(RestoreFailure::Machine)?;
        snapshots.clear_applied().map_err(RestoreFailure::Store)?;
        self.commit(machine, EntryId::default())
            .and_then(|()| machine.restore(&mut start.as_slice().chain(state)))
            .map_err(RestoreFailure::Machine)?;
        machine.restore_annex(annex);
        Ok(())
    }

    /// Makes the loaded state that of this snapshot.
    pub(crate) fn adopt(self, machine: &mut dyn StateMachine, meta: &SnapshotMeta) -> io::Result<()> {
        self.commit(machine, meta.last)?;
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

/// Captures the state, for a snapshot with the returned metadata.
pub(crate) fn capture(machine: &dyn StateMachine, meta: SnapshotMeta) -> (SnapshotMeta, SnapshotWriter) {
    let annex = Some(machine.snapshot_annex()).filter(|annex| annex.len() <= ANNEX_BYTES_MAX);
    (SnapshotMeta { annex: annex.unwrap_or_default(), ..meta }, machine.snapshot())
}

/// Applies commands and checks that each has a response.
pub(crate) fn apply(machine: &mut dyn StateMachine, commands: &[Entry]) -> io::Result<Vec<Bytes>> {
    let responses = machine.try_apply(commands)?;
    assert_eq!(responses.len(), commands.len(), "the state machine must return one response per command");
    Ok(responses)
}
