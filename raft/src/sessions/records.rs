//! Stores the sessions of a state machine on disk as records of its checkpoint.
//!
//! ```text
//! "RSr1"           index:u64le of the checkpoint that these records belong to
//! "RSr1" id:u64le  one session, as in a snapshot but without the id; then the checksum of its last command, u32le, if known
//! ```

use std::collections::BTreeSet;
use std::io;
use std::num::NonZeroU32;

use bytes::Bytes;
use raft_types::LogIndex;

use super::{SessionState, Table, invalid_data, take};
use crate::state_machine::Checkpoint;

const PREFIX: &[u8] = b"RSr1";

impl Table {
    /// Removes the session records from a loaded checkpoint and decodes them.
    pub(super) fn take_from(checkpoint: &mut Checkpoint) -> io::Result<Self> {
        let mut table = Self::default();
        let mut index = LogIndex::ZERO;
        let (session_records, other_records) =
            std::mem::take(&mut checkpoint.records).into_iter().partition(|(key, _)| key.starts_with(PREFIX));
        checkpoint.records = other_records;
        for (key, value) in session_records {
            let Some(value) = value else { continue };
            match &key[PREFIX.len()..] {
                [] => index = LogIndex(u64::from_le_bytes(take(&mut &*value)?)),
                mut id => {
                    let mut rest = &*value;
                    let state = SessionState::read(&mut rest)?;
                    let checksum = rest.first_chunk().and_then(|it| NonZeroU32::new(u32::from_le_bytes(*it)));
                    table.insert(u64::from_le_bytes(take(&mut id)?), SessionState { checksum, ..state });
                }
            }
        }
        // At index 0 the state is empty or about to be restored.
        if index != checkpoint.applied.index && checkpoint.applied.index != LogIndex::ZERO {
            return Err(invalid_data(
                "the stored sessions do not match the applied index; commit_checkpoint must store the records in the same transaction as the state",
            ));
        }
        table.changed = Some(BTreeSet::new());
        Ok(table)
    }

    /// Adds the sessions that changed since the last checkpoint.
    pub(super) fn add_changes_to(&mut self, checkpoint: &mut Checkpoint) -> io::Result<()> {
        for id in self.changed.replace(BTreeSet::new()).unwrap_or_default() {
            let mut record = None;
            if let Some(session) = self.sessions.get(&id) {
                let mut value = Vec::new();
                session.write(&mut value)?;
                value.extend(session.checksum.iter().flat_map(|checksum| checksum.get().to_le_bytes()));
                record = Some(value.into());
            }
            checkpoint.records.insert([PREFIX, &id.to_le_bytes()].concat().into(), record);
        }
        let index = Bytes::copy_from_slice(&checkpoint.applied.index.0.to_le_bytes());
        checkpoint.records.insert(Bytes::from_static(PREFIX), Some(index));
        Ok(())
    }
}
