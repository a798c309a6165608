//! The parts of a simulated server: state machine and disk.

use std::io::{self, Read};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use raft::core::{Entry, Write};
use raft::internals::LazyLog;
use raft::storage::{FileLog, LogStore, Recovered, StorageError};
use raft::testing::{CrashChoice, Kept, Torn};
use raft::{Digester, Operation, SnapshotWriter, StateMachine};
use rand::RngExt;

use super::Random;
use super::checker::{Checker, lock};

/// The state machine of one server process: the list of all applied commands.
#[derive(Clone, Default)]
pub(crate) struct Values {
    pub(crate) list: Arc<Mutex<Vec<u64>>>,
    /// The id of the server, and the checker to which it reports each command.
    pub(crate) checker: Option<(&'static str, Arc<Checker>)>,
}

impl Values {
    /// Appends a value, and returns its position.
    fn push(&self, list: &mut Vec<u64>, bytes: &[u8]) -> usize {
        let value = bytes.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
        if let Some((id, checker)) = &self.checker {
            checker.applied(id, list.len(), value);
        }
        list.push(value);
        list.len() - 1
    }
}

impl StateMachine for Values {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        let mut list = lock(&self.list);
        commands.iter().map(|entry| self.push(&mut list, &entry.data).to_string().into()).collect()
    }

    fn snapshot(&self) -> SnapshotWriter {
        let list = lock(&self.list).clone();
        Box::new(move |out| list.iter().try_for_each(|value| out.write_all(&value.to_le_bytes())))
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        state.read_to_end(&mut bytes)?;
        let mut list = lock(&self.list);
        list.clear();
        for value in bytes.as_chunks::<8>().0 {
            self.push(&mut list, value);
        }
        Ok(())
    }

    fn digest(&self) -> Option<Digester> {
        Some(raft::digest::of_snapshot(self.snapshot()))
    }
}

/// The simulated latency of one server's disk and state machine.
pub(crate) struct Latency {
    pub(crate) random: Random,
    /// The maximum duration of a write, in microseconds.
    pub(crate) write: u64,
    /// The maximum duration of an apply batch, in microseconds.
    pub(crate) apply: u64,
    /// The kind of operation that hangs from now on.
    pub(crate) hangs: Option<Operation>,
}

impl Latency {
    pub(crate) fn new(random: Random) -> Self {
        Self { random, write: 3_000, apply: 1_000, hangs: None }
    }

    pub(crate) fn duration(&mut self, operation: Operation) -> Duration {
        if self.hangs == Some(operation) {
            return Duration::MAX;
        }
        let max_micros = match operation {
            // A write's delay is split in two: before it is performed (`Write`), and before it is reported (`Written`).
            Operation::Write | Operation::Written => self.write / 2,
            Operation::Store => self.write * 4,
            _ => self.apply / 2,
        };
        Duration::from_micros(self.random.random_range(0..=max_micros))
    }
}

/// A file log with injected latency and an optional deliberate bug, which the checker must detect.
pub(crate) struct SimulatedLog {
    pub(crate) log: FileLog,
    /// Set when running on threads, where the log itself sleeps. On a paused clock the executor adds the latency.
    pub(crate) thread_latency: Option<Arc<Mutex<Latency>>>,
    /// The deliberate bug: the latest batch is acknowledged, but only written with the next one.
    pub(crate) early_ack: bool,
    pub(crate) unwritten: Vec<Write>,
}

impl LogStore for SimulatedLog {
    fn recover(&mut self) -> Result<Recovered, StorageError> {
        self.log.recover()
    }

    fn recover_lazily(&mut self, bytes: usize) -> Result<LazyLog, StorageError> {
        // A read would notice the deliberate bug before the checker does.
        if self.early_ack { self.recover().map(LazyLog::from) } else { self.log.recover_lazily(bytes) }
    }

    fn write(&mut self, writes: &[Write]) -> Result<(), StorageError> {
        if let Some(latency) = &self.thread_latency {
            std::thread::sleep(lock(latency).duration(Operation::Write));
        }
        if self.early_ack {
            let previous = std::mem::replace(&mut self.unwritten, writes.to_vec());
            return if previous.is_empty() { Ok(()) } else { self.log.write(&previous) };
        }
        self.log.write(writes)
    }
}

/// Simulates a crash that keeps a random part of the unsynced file contents and directory entries.
pub(crate) struct RandomCrash<'a>(pub(crate) &'a mut Random);

impl CrashChoice for RandomCrash<'_> {
    fn file(&mut self, _path: &Path, units: u64) -> Kept {
        let torn = [Torn::Cut, Torn::Zeros, Torn::Garbage][self.0.random_range(0..3)];
        Kept { units: self.0.random_range(0..=units), torn, hole: self.0.random_bool(0.2) }
    }

    fn name(&mut self, _path: &Path) -> bool {
        self.0.random_bool(0.5)
    }
}
