//! Keeps autopilot's ledger from a state machine that would take it for its own commands and state.
//!
//! The wrapper that holds the ledger may be inside one of the program's own, which need not forward any optional method.
//! So it shows itself through a flag of the calling thread, and every wrapper forwards `snapshot`.

use std::cell::Cell;
use std::io::{self, Read};

use super::StateMachine;
use crate::core::Entry;

/// The extensions of a record, and the beginning of a snapshot's header. autopilot's `record.rs` has the format.
const MARKER: &[u8] = b"APLEDGR1";
/// What a header has after its length: tags, or a time and then a ledger.
const TAGS: &[u8] = b"APTAGS01";
const LEDGER: &[u8] = b"autopilot ledger ";

thread_local! {
    static IS_CLAIMED: Cell<bool> = const { Cell::new(false) };
}

/// For autopilot's `LedgerStateMachine`, which calls it in `snapshot_header` and `snapshot`.
pub fn claim_ledger() {
    IS_CLAIMED.set(true);
}

/// The data has autopilot's ledger, and the state machine cannot hold it.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "this data has autopilot's ledger, which the state machine would take for its own; start it as a `ManagedRaft`, \
     whose builder's `data_directory` also applies peers.json, or wrap the state machine in \
     `autopilot::ledger::LedgerStateMachine`"
)]
pub(crate) struct NoLedgerWrapper;

impl From<NoLedgerWrapper> for io::Error {
    fn from(error: NoLedgerWrapper) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Asks one state machine for its wrapper, when that is first needed.
#[derive(Debug, Default)]
pub(crate) struct LedgerGuard {
    has_wrapper: bool,
}

impl LedgerGuard {
    pub(crate) fn check_entries(
        &mut self,
        machine: &mut dyn StateMachine,
        entries: &[Entry],
    ) -> Result<(), NoLedgerWrapper> {
        if !self.has_wrapper && entries.iter().any(|entry| entry.extensions == MARKER) {
            self.require_wrapper(machine)?;
        }
        Ok(())
    }

    /// Returns the bytes that it has read from the snapshot.
    pub(crate) fn check_snapshot(
        &mut self,
        machine: &mut dyn StateMachine,
        snapshot: &mut dyn Read,
    ) -> io::Result<Vec<u8>> {
        let mut start = Vec::new();
        snapshot.take((MARKER.len() + 2 * size_of::<u64>() + LEDGER.len()) as u64).read_to_end(&mut start)?;
        // A state of the program's own may begin with the marker too.
        let record = start.strip_prefix(MARKER).and_then(|rest| rest.get(size_of::<u64>()..));
        if record.is_some_and(|it| it.starts_with(TAGS) || it.get(size_of::<u64>()..) == Some(LEDGER)) {
            self.require_wrapper(machine)?;
        }
        Ok(start)
    }

    fn require_wrapper(&mut self, machine: &mut dyn StateMachine) -> Result<(), NoLedgerWrapper> {
        IS_CLAIMED.set(false);
        machine.snapshot_header();
        if !IS_CLAIMED.get() {
            drop(machine.snapshot());
        }
        self.has_wrapper = IS_CLAIMED.get();
        self.has_wrapper.ok_or(NoLedgerWrapper)
    }
}
