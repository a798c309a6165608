//! Checks that entries with the same term and index are identical, and so are all entries before them (invariant S5 in
//! `tests/simulation/README.md`).

use std::collections::BTreeMap;

use raft::EntryId;
use raft::core::Write;

use super::{Step, Verdict};
use crate::state_machine::fingerprint;

/// The fingerprint and predecessor of every entry ever written. If these agree on all servers, then by induction so do
/// the prefixes.
#[derive(Debug, Default)]
pub struct LogMatching {
    entries: BTreeMap<EntryId, (u64, EntryId)>,
}

impl LogMatching {
    /// Checks a write.
    ///
    /// # Errors
    /// An entry differs from an earlier one with the same id.
    pub fn check_write(&mut self, step: &Step<'_>, write: &Write) -> Verdict {
        let Some(first) = write.entries.first() else { return Ok(()) };
        let log = &step.server().log;
        let before = first.id.index.previous();
        let mut previous = match write.reset_to {
            Some(base) => base,
            None => EntryId { term: log.term_at(before).unwrap_or_default(), index: before },
        };
        for entry in &write.entries {
            let actual = (fingerprint(entry), previous);
            let expected = *self.entries.entry(entry.id).or_insert(actual);
            if expected != actual {
                let id = &step.server().peer.id;
                return Err(format!(
                    "{id} writes {} after {previous}, but another log has a different entry or predecessor ({})",
                    entry.id, expected.1
                ));
            }
            previous = entry.id;
        }
        Ok(())
    }
}
