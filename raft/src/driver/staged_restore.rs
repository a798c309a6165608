//! The blocking steps of a restore: it is written to an unfinished snapshot, which no start finds, and then loaded from there.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use raft_types::EntryId;

use super::executor::catch_panic;
use crate::core::SnapshotMeta;
use crate::error::{RestoreError, SnapshotError};
use crate::state_machine::persistence::{Persistence, RestoreFailure};
use crate::state_machine::{SnapshotHeader, StateMachine};
use crate::storage::{SnapshotSink, SnapshotStore};

const CHUNK_BYTES: usize = 64 << 10;

/// Settles the race between the job that makes the snapshot durable and the actor, which may cancel it. The first one wins.
#[derive(Clone, Default)]
pub(super) struct Decision(Arc<AtomicBool>);

impl Decision {
    /// Returns false if the other side was first.
    pub(super) fn take(&self) -> bool {
        !self.0.swap(true, Ordering::AcqRel)
    }
}

/// Stops reading once the restore is cancelled.
struct UntilCancelled<'a>(Box<dyn Read + Send>, &'a Decision);

impl Read for UntilCancelled<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.1.0.load(Ordering::Acquire) {
            return Err(io::Error::other("the restore was cancelled"));
        }
        self.0.read(buffer)
    }
}

/// A whole backup in an unfinished snapshot. Dropping it deletes that.
pub(super) struct Staged {
    sink: Box<dyn SnapshotSink>,
    state: Box<dyn Read + Send>,
    annex: Bytes,
}

/// How the load of a backup has ended.
pub(super) enum Loaded {
    /// The state machine has it, and it is durable.
    Durable(SnapshotMeta),
    /// The state machine has not seen it.
    NotBegun(RestoreError),
    /// The state is destroyed, and the snapshot may be on disk until it is removed.
    Failed(RestoreError),
}

/// Writes `size` bytes of a backup, with the cluster's own header in place of the backup's.
pub(super) fn stage(
    snapshots: &dyn SnapshotStore,
    meta: &SnapshotMeta,
    (size, state): (u64, Box<dyn Read + Send>),
    header: Option<&dyn SnapshotHeader>,
    decision: &Decision,
) -> Result<Staged, RestoreError> {
    let mut state = UntilCancelled(state, decision);
    let mut sink = snapshots.create(meta)?;
    let mut copy = sink.read_back().map_err(RestoreError::Write)?.is_none().then(Vec::new);
    let mut write = |bytes: &[u8]| {
        if let Some(copy) = &mut copy {
            copy.extend_from_slice(bytes);
        }
        sink.write_all(bytes).map_err(RestoreError::Write)
    };
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut read = 0;
    if let Some(header) = header {
        let mut counted = state.by_ref().take(size);
        let replaced = header.replace(&mut counted).map_err(RestoreError::State)?;
        read = size - counted.limit();
        write(&replaced)?;
    }
    loop {
        let count = match state.read(&mut chunk) {
            Ok(0) => break,
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(RestoreError::State(error)),
        };
        read += count as u64;
        if read > size {
            break;
        }
        write(&chunk[..count])?;
    }
    if read != size {
        return Err(RestoreError::WrongSize { expected: size, read });
    }
    let written = sink.read_back().map_err(RestoreError::Write)?;
    let state = written.unwrap_or_else(|| Box::new(io::Cursor::new(copy.unwrap_or_default())));
    Ok(Staged { sink, state, annex: meta.annex.clone() })
}

impl Staged {
    /// Loads the backup, and only then makes it durable. `previous` is the snapshot of the present state.
    pub(super) fn load(
        self,
        (machine, persistence): (&mut dyn StateMachine, Persistence),
        snapshots: &dyn SnapshotStore,
        previous: EntryId,
        decision: &Decision,
    ) -> Loaded {
        // This verifies its checksum.
        if let Err(error) = snapshots.open(previous) {
            return Loaded::NotBegun(RestoreError::NotSaved(SnapshotError::from(error)));
        }
        let Self { sink, state, annex } = self;
        let load = || {
            persistence.load(machine, snapshots, &mut UntilCancelled(state, decision), &annex)?;
            // A database may check its constraints only now. At index 0, the next start does not trust its state.
            persistence.commit(machine, EntryId::default()).map_err(RestoreFailure::Machine)
        };
        let result = match catch_panic("load", "the snapshot", load) {
            Ok(Ok(())) if decision.take() => {
                catch_panic("store", "the snapshot", || sink.finish()).flatten().map_err(RestoreError::from)
            }
            Ok(Ok(())) => Err(RestoreError::Stopped),
            Ok(Err(RestoreFailure::Store(error))) => Err(error.into()),
            Ok(Err(RestoreFailure::Machine(error))) => Err(RestoreError::Rejected(error)),
            Err(panic) => Err(RestoreError::Rejected(io::Error::other(panic))),
        };
        result.map_or_else(Loaded::Failed, Loaded::Durable)
    }
}
