//! The parts of a simulated server: state machine, disk and transport.

use std::io::{self, Read};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use raft::core::{Entry, ExpectedPeer, Peer, Request, Sequence, Write};
use raft::storage::{FileLog, LogStore, Recovered, StorageError};
use raft::testing::{CrashChoice, Kept, Torn};
use raft::transport::{Inbox, MemoryTransport, SnapshotState, Transport};
use raft::{Operation, ServerAddress, ServerId, SnapshotWriter, StateMachine};
use rand::RngExt;

use super::Random;
use super::checker::{Checker, lock};

/// The state machine of one server process: the list of all applied commands. It reports each to the `Checker`.
#[derive(Clone)]
pub(crate) struct CheckedMachine {
    pub(crate) id: &'static str,
    pub(crate) checker: Arc<Checker>,
    pub(crate) values: Arc<Mutex<Vec<u64>>>,
}

impl StateMachine for CheckedMachine {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        let mut values = lock(&self.values);
        let apply = |entry: &Entry| {
            let value = entry.data.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
            let position = values.len();
            self.checker.applied(self.id, position, value);
            values.push(value);
            Bytes::from(position.to_string())
        };
        commands.iter().map(apply).collect()
    }

    fn snapshot(&self) -> SnapshotWriter {
        let values = lock(&self.values).clone();
        Box::new(move |out: &mut dyn io::Write| {
            values.iter().try_for_each(|value| out.write_all(&value.to_le_bytes()))
        })
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        state.read_to_end(&mut bytes)?;
        let restored: Vec<u64> =
            bytes.as_chunks::<8>().0.iter().map(|bytes| u64::from_le_bytes(*bytes)).collect();
        for (position, value) in restored.iter().enumerate() {
            self.checker.applied(self.id, position, *value);
        }
        *lock(&self.values) = restored;
        Ok(())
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

/// A transport that reports every outgoing request to the checker.
pub(crate) struct RecordingTransport {
    pub(crate) inner: MemoryTransport,
    pub(crate) id: ServerId,
    pub(crate) checker: Arc<Checker>,
    /// The maximum interval between a leader's heartbeats. Only checked on a simulated clock.
    pub(crate) heartbeat_gap_max: Option<Duration>,
}

impl RecordingTransport {
    fn record_event(&self, to: &Peer, sequence: Sequence, request: &Request) {
        self.checker.record_event(&format!("{} {} {sequence:?} {request:?}", self.id, to.id));
        if let (Request::Heartbeat { term, .. }, Some(heartbeat_gap_max)) = (request, self.heartbeat_gap_max)
        {
            self.checker.heartbeat(&self.id, *term, heartbeat_gap_max);
        }
    }
}

impl Transport for RecordingTransport {
    fn start(&self, local: Peer, inbox: Inbox) {
        self.inner.start(local, inbox);
    }

    fn local_address(&self) -> ServerAddress {
        self.inner.local_address()
    }

    fn send(&self, to: &Peer, sequence: Sequence, request: Request, expected_peer: ExpectedPeer) {
        self.record_event(to, sequence, &request);
        self.inner.send(to, sequence, request, expected_peer);
    }

    fn send_snapshot(
        &self,
        to: &Peer,
        sequence: Sequence,
        request: Request,
        expected_peer: ExpectedPeer,
        state: SnapshotState,
        checksum: Option<u64>,
    ) {
        self.record_event(to, sequence, &request);
        self.inner.send_snapshot(to, sequence, request, expected_peer, state, checksum);
    }

    fn retain(&self, members: &[ServerId]) {
        self.inner.retain(members);
    }

    fn shutdown(&self) {
        self.inner.shutdown();
    }
}
