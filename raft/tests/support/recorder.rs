//! The default state machine of the tests, and the means to block it or the log.

use std::io::{self, Read};
use std::sync::{Arc, Condvar, Mutex};

use bytes::Bytes;
use raft::core::{Entry, Write};
use raft::storage::{LogStore, Recovered, StorageError};
use raft::{SnapshotWriter, StateMachine};

/// Records every command and responds with its zero-based position. Panics on the command `panic`.
///
/// Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct CommandRecorder {
    commands: Arc<Mutex<Vec<Bytes>>>,
    /// Blocks `apply` while closed.
    pub(crate) apply_gate: Gate,
}

impl CommandRecorder {
    /// The commands applied so far.
    pub(crate) fn commands(&self) -> Vec<String> {
        let commands = self.commands.lock().unwrap();
        commands.iter().map(|command| String::from_utf8_lossy(command).into_owned()).collect()
    }
}

impl StateMachine for CommandRecorder {
    fn apply(&mut self, entries: &[Entry]) -> Vec<Bytes> {
        self.apply_gate.wait();
        assert!(entries.iter().all(|entry| entry.data != "panic"), "injected panic");
        let mut commands = self.commands.lock().unwrap();
        let record = |entry: &Entry| {
            commands.push(entry.data.clone());
            Bytes::from((commands.len() - 1).to_string())
        };
        entries.iter().map(record).collect()
    }

    fn snapshot(&self) -> SnapshotWriter {
        let commands = self.commands();
        Box::new(move |out| commands.iter().try_for_each(|command| writeln!(out, "{command}")))
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        let text = io::read_to_string(state)?;
        *self.commands.lock().unwrap() = text.lines().map(|line| Bytes::from(line.to_owned())).collect();
        Ok(())
    }
}

/// Blocks threads while closed. Starts open.
#[derive(Clone, Default)]
pub(crate) struct Gate {
    closed: Arc<Mutex<bool>>,
    opened: Arc<Condvar>,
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
        drop(self.opened.wait_while(self.closed.lock().unwrap(), |closed| *closed).unwrap());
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
