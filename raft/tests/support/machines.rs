//! The state machines of the tests, and the means to block them or the log.

use std::io::{self, Read};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex};

use bytes::Bytes;
use raft::core::{Entry, Write};
use raft::storage::{LogStore, Recovered, StorageError};
use raft::{Checkpoint, Configuration, EntryId, LogIndex, SnapshotWriter, StateMachine};

use super::wait_until;

/// Records every command and responds with its zero-based position. Panics on the command `panic`.
///
/// Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct CommandRecorder {
    commands: Arc<Mutex<Vec<Bytes>>>,
    pub(crate) extensions: Arc<Mutex<Vec<Bytes>>>,
    /// The index and the number of members of each committed configuration.
    pub(crate) configurations: Arc<Mutex<Vec<(LogIndex, usize)>>>,
    /// Blocks `apply` while closed.
    pub(crate) apply_gate: Gate,
    /// Blocks the snapshot writer while closed.
    pub(crate) snapshot_gate: Gate,
}

impl CommandRecorder {
    /// The commands applied so far.
    pub(crate) fn commands(&self) -> Vec<String> {
        let commands = self.commands.lock().unwrap();
        commands.iter().map(|command| String::from_utf8_lossy(command).into_owned()).collect()
    }

    pub(crate) fn count(&self) -> usize {
        self.commands.lock().unwrap().len()
    }
}

impl StateMachine for CommandRecorder {
    fn apply(&mut self, entries: &[Entry]) -> Vec<Bytes> {
        self.apply_gate.wait();
        assert!(entries.iter().all(|entry| entry.data != "panic"), "injected panic");
        self.extensions.lock().unwrap().extend(entries.iter().map(|entry| entry.extensions.clone()));
        let mut commands = self.commands.lock().unwrap();
        let record = |entry: &Entry| {
            commands.push(entry.data.clone());
            Bytes::from((commands.len() - 1).to_string())
        };
        entries.iter().map(record).collect()
    }

    fn snapshot(&self) -> SnapshotWriter {
        let commands = self.commands();
        let gate = self.snapshot_gate.clone();
        Box::new(move |out| {
            gate.wait();
            commands.iter().try_for_each(|command| writeln!(out, "{command}"))
        })
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        let text = io::read_to_string(state)?;
        *self.commands.lock().unwrap() = text.lines().map(|line| Bytes::from(line.to_owned())).collect();
        Ok(())
    }

    fn configuration_committed(&mut self, index: LogIndex, configuration: &Configuration) {
        self.configurations.lock().unwrap().push((index, configuration.servers().len()));
    }
}

/// Counts commands in constant memory. A durable one keeps its count and position in `database`.
#[derive(Clone, Default)]
pub(crate) struct Counter {
    pub(crate) count: Arc<AtomicU64>,
    pub(crate) database: Option<Arc<Mutex<(u64, EntryId)>>>,
    /// The size of a snapshot beyond the count, in MiB.
    pub(crate) padding_mib: usize,
    /// Blocks `apply` while closed.
    pub(crate) apply_gate: Gate,
}

impl Counter {
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::SeqCst)
    }
}

impl StateMachine for Counter {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        self.apply_gate.wait();
        self.count.fetch_add(commands.len() as u64, Ordering::SeqCst);
        vec![Bytes::new(); commands.len()]
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        let stored = self.database.as_ref().map(|database| *database.lock().unwrap());
        self.count.store(stored.unwrap_or_default().0, Ordering::SeqCst);
        Ok(stored.map(|(_, applied)| Checkpoint::new(applied)))
    }

    fn commit_checkpoint(&mut self, checkpoint: &Checkpoint) -> io::Result<()> {
        *self.database.as_ref().unwrap().lock().unwrap() = (self.count(), checkpoint.applied);
        Ok(())
    }

    fn snapshot(&self) -> SnapshotWriter {
        let count = self.count();
        let padding_mib = self.padding_mib;
        Box::new(move |out| {
            out.write_all(&count.to_le_bytes())?;
            (0..padding_mib).try_for_each(|_| out.write_all(&vec![0; 1 << 20]))
        })
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        let mut count = [0; 8];
        state.read_exact(&mut count)?;
        self.count.store(u64::from_le_bytes(count), Ordering::SeqCst);
        Ok(())
    }
}

/// Blocks threads while closed. Starts open. It would block a paused runtime, which has no other threads.
#[derive(Clone, Default)]
pub(crate) struct Gate {
    closed: Arc<Mutex<bool>>,
    opened: Arc<Condvar>,
    waiting: Arc<AtomicUsize>,
}

impl Gate {
    pub(crate) fn close(&self) {
        *self.closed.lock().unwrap() = true;
    }

    pub(crate) fn open(&self) {
        *self.closed.lock().unwrap() = false;
        self.opened.notify_all();
    }

    /// Blocks until the gate is open.
    pub(crate) fn wait(&self) {
        let closed = self.closed.lock().unwrap();
        let blocked = usize::from(*closed);
        self.waiting.fetch_add(blocked, Ordering::SeqCst);
        drop(self.opened.wait_while(closed, |closed| *closed).unwrap());
        self.waiting.fetch_sub(blocked, Ordering::SeqCst);
    }

    /// Waits until the gate blocks a thread.
    pub(crate) async fn reached(&self) {
        wait_until("a thread at the gate", || self.waiting.load(Ordering::SeqCst) > 0).await;
    }
}

/// A log whose writes block while the gate is closed.
pub(crate) struct GatedLog<L>(pub(crate) L, pub(crate) Gate);

impl<L: LogStore> LogStore for GatedLog<L> {
    fn recover(&mut self) -> Result<Recovered, StorageError> {
        self.0.recover()
    }

    fn write(&mut self, writes: &[Write]) -> Result<(), StorageError> {
        self.1.wait();
        self.0.write(writes)
    }
}
