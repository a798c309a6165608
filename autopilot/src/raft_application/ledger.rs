//! Keeps the ledger in the replicated state, beside the user's own.
//!
//! ```text
//! record       unix_ms:u64le, then the encoded ledger
//! log entry    extensions "APLEDGR1", with the record as its data
//! snapshot     "APLEDGR1" length:u64le record, if there is one; then the user's state
//! checkpoint   the record under the key "APLEDGR1"
//! ```
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "the age of a ledger is real time")]

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use parking_lot::Mutex;
use raft::core::Entry;
use raft::{Checkpoint, Configuration, Digester, LogIndex, Raft, SnapshotWriter, StateMachine};

use crate::model::Ledger;
use crate::ports::{ApplicationError, StoredLedger};

const MARKER: &[u8] = b"APLEDGR1";

/// The ledger that a [`LedgerStateMachine`] holds, for [`RaftApplication::ledger`](crate::RaftApplication::ledger).
#[derive(Clone, Debug)]
pub struct ReplicatedLedger {
    /// With the time at which this server received it.
    record: Arc<Mutex<Option<(Bytes, Instant)>>>,
    /// Whether a server has started with the state machine.
    is_installed: Arc<AtomicBool>,
}

impl ReplicatedLedger {
    pub(super) fn load(&self) -> Option<StoredLedger> {
        let (record, received_at) = self.record.lock().clone()?;
        // Autopilot reports a truncated record as an unreadable ledger.
        let (unix_ms, ledger) = record.split_first_chunk().unwrap_or((&[0; 8], &[]));
        let stored_at =
            UNIX_EPOCH.checked_add(Duration::from_millis(u64::from_le_bytes(*unix_ms))).unwrap_or(UNIX_EPOCH);
        Some(StoredLedger::with_age(ledger.to_vec(), stored_at, SystemTime::now(), received_at.elapsed()))
    }

    /// Proposals keep their order within a term, and fail in another, so an older ledger never overwrites a newer one.
    pub(super) async fn store(&self, raft: &Raft, ledger: &Ledger) -> Result<(), ApplicationError> {
        if !self.is_installed.load(Ordering::Relaxed) {
            return Err("the `LedgerStateMachine` of this ledger was not given to `Raft::builder`".into());
        }
        let unix_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let record = [&unix_ms.to_le_bytes()[..], &ledger.encode()].concat();
        raft.propose_in_term(ledger.term(), record, Bytes::from_static(MARKER)).await?;
        Ok(())
    }

    fn record(&self) -> Option<Bytes> {
        self.record.lock().as_ref().map(|(record, _)| record.clone())
    }

    fn set(&self, record: Option<Bytes>) {
        *self.record.lock() = record.map(|record| (record, Instant::now()));
    }
}

/// Wraps a state machine, in memory or durable, so that it also holds autopilot's [`Ledger`].
///
/// The inner state machine sees only its own commands. Existing data opens unchanged, and snapshots keep their format
/// until the first ledger is stored.
#[derive(Debug)]
pub struct LedgerStateMachine<S> {
    inner: S,
    ledger: ReplicatedLedger,
    changed_since_checkpoint: bool,
}

impl<S: StateMachine> LedgerStateMachine<S> {
    /// Returns the state machine for `Raft::builder`, and a handle to its ledger.
    pub fn new(inner: S) -> (Self, ReplicatedLedger) {
        let ledger = ReplicatedLedger { record: Arc::default(), is_installed: Arc::default() };
        (Self { inner, ledger: ledger.clone(), changed_since_checkpoint: false }, ledger)
    }

    fn set(&mut self, record: Option<Bytes>) {
        self.ledger.set(record);
        self.changed_since_checkpoint = true;
    }
}

impl<S: StateMachine> StateMachine for LedgerStateMachine<S> {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        self.try_apply(commands).expect("the inner state machine failed")
    }

    fn try_apply(&mut self, commands: &[Entry]) -> io::Result<Vec<Bytes>> {
        let mut responses = Vec::with_capacity(commands.len());
        for run in commands.chunk_by(|a, b| a.extensions != MARKER && b.extensions != MARKER) {
            if run[0].extensions == MARKER {
                self.set(Some(run[0].data.clone()));
                responses.push(Bytes::new());
            } else {
                responses.append(&mut self.inner.try_apply(run)?);
            }
        }
        Ok(responses)
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        self.ledger.is_installed.store(true, Ordering::Relaxed);
        let mut checkpoint = self.inner.load_checkpoint()?;
        self.ledger.set(checkpoint.as_mut().and_then(|it| it.records.remove(MARKER)?));
        Ok(checkpoint)
    }

    fn commit_checkpoint(&mut self, checkpoint: &Checkpoint) -> io::Result<()> {
        let mut checkpoint = checkpoint.clone();
        if std::mem::take(&mut self.changed_since_checkpoint) {
            checkpoint.records.insert(Bytes::from_static(MARKER), self.ledger.record());
        }
        self.inner.commit_checkpoint(&checkpoint)
    }

    fn snapshot(&self) -> SnapshotWriter {
        let (record, inner) = (self.ledger.record(), self.inner.snapshot());
        Box::new(move |out| {
            if let Some(record) = record {
                out.write_all(&[MARKER, &(record.len() as u64).to_le_bytes(), &record].concat())?;
            }
            inner(out)
        })
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        let start = read_up_to(state, MARKER.len() as u64)?;
        if start != MARKER {
            self.set(None);
            return self.inner.restore(&mut start.as_slice().chain(state));
        }
        let mut length = [0; 8];
        state.read_exact(&mut length)?;
        let record = read_up_to(state, u64::from_le_bytes(length))?;
        if record.len() as u64 != u64::from_le_bytes(length) {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the snapshot ends within the ledger"));
        }
        self.set(Some(record.into()));
        self.inner.restore(state)
    }

    fn digest(&self) -> Option<Digester> {
        self.inner.digest()
    }

    fn needs_restore(&self) -> bool {
        true
    }

    fn never_blocks(&self) -> bool {
        self.inner.never_blocks()
    }

    fn configuration_committed(&mut self, index: LogIndex, configuration: &Configuration) {
        self.inner.configuration_committed(index, configuration);
    }
}

fn read_up_to(from: &mut dyn Read, length: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(length).read_to_end(&mut bytes).map(|_| bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Database {
        state: Vec<u8>,
        checkpoint: Checkpoint,
    }

    impl StateMachine for Database {
        fn apply(&mut self, _: &[Entry]) -> Vec<Bytes> {
            unreachable!("these tests apply no command")
        }

        fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
            Ok(Some(self.checkpoint.clone()))
        }

        fn commit_checkpoint(&mut self, checkpoint: &Checkpoint) -> io::Result<()> {
            self.checkpoint.records.extend(checkpoint.records.clone());
            Ok(())
        }

        fn snapshot(&self) -> SnapshotWriter {
            let state = self.state.clone();
            Box::new(move |out| out.write_all(&state))
        }

        fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
            read_up_to(state, u64::MAX).map(|bytes| self.state = bytes)
        }
    }

    const SNAPSHOT: &[u8] = b"APLEDGR1\x0e\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0ledgerstate";

    #[test]
    fn snapshots_with_and_without_a_ledger_round_trip() {
        let (mut machine, ledger) = LedgerStateMachine::new(Database::default());
        for snapshot in [SNAPSHOT, b"", b"short", b"longer than the marker"] {
            machine.restore(&mut &*snapshot).unwrap();
            assert_eq!(ledger.load().map(|it| it.ledger), (snapshot == SNAPSHOT).then(|| b"ledger".to_vec()));
            assert_eq!(machine.inner.state, if snapshot == SNAPSHOT { b"state" } else { snapshot });
            let mut written = Vec::new();
            machine.snapshot()(&mut written).unwrap();
            assert_eq!(written, snapshot);
        }
        machine.restore(&mut &SNAPSHOT[..20]).unwrap_err();
    }

    #[test]
    fn ledger_survives_the_restart_of_a_durable_state_machine() {
        let (mut machine, _) = LedgerStateMachine::new(Database::default());
        machine.restore(&mut &*SNAPSHOT).unwrap();
        machine.commit_checkpoint(&Checkpoint::default()).unwrap();
        let (mut restarted, ledger) = LedgerStateMachine::new(machine.inner);
        assert_eq!(restarted.load_checkpoint().unwrap(), Some(Checkpoint::default()));
        assert_eq!(ledger.load().unwrap().ledger, b"ledger");
    }
}
