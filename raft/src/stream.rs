//! Committed commands as a stream, for applications that own their state.
//!
//! In the style of the MIT 6.824 labs: the application reads [`ApplyMessage`]s in order, and periodically
//! passes a serialized copy of its state (a *capture*) to [`ApplyStream::compact`]. Later commands are kept
//! here, so a snapshot of this server always consists of the last capture and the commands since.
//!
//! A proposal's response is empty. It means that the command is in the stream, not that the application has
//! read it.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use raft_types::{EntryId, LogIndex};
use tokio::sync::Notify;

use crate::core::Entry;
use crate::state_machine::{SnapshotWriter, StateMachine};

const SNAPSHOT_MAGIC: &[u8; 4] = b"RSm1";
/// The largest length that a snapshot may declare for one command or capture.
const PART_BYTES_MAX: u64 = 1 << 40;

/// An item of an [`ApplyStream`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ApplyMessage {
    /// A committed command.
    Command {
        /// Its entry.
        id: EntryId,
        /// The proposed command.
        command: Bytes,
    },
    /// Replace the state with this capture, even if the state is newer; the later commands follow. Sent after
    /// a start, after a snapshot from the leader, and after a restore of an external snapshot, whose captures
    /// have their own indexes.
    Snapshot {
        /// The last entry in the capture.
        index: LogIndex,
        /// The state passed to [`ApplyStream::compact`] on any server.
        state: Bytes,
    },
}

#[derive(Debug, Default)]
struct Shared {
    queue: VecDeque<ApplyMessage>,
    /// The application's last capture, and the commands since.
    capture: (LogIndex, Bytes),
    tail: VecDeque<(EntryId, Bytes)>,
    /// The last entry that the application has read since the latest snapshot.
    read: LogIndex,
    /// The index of the snapshot that was read last; cleared once a later command is read.
    offered_snapshot: Option<LogIndex>,
    /// How many snapshots have replaced the state.
    restores: u64,
    machine_dropped: bool,
    stream_dropped: bool,
}

/// The application's position in its [`ApplyStream`]. Invalid once a snapshot has replaced the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    index: LogIndex,
    restores: u64,
}

#[derive(Debug)]
struct Channel {
    shared: Mutex<Shared>,
    capacity: usize,
    not_full: Condvar,
    not_empty: Notify,
}

impl Channel {
    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Creates a state machine that forwards everything to an [`ApplyStream`]. The stream buffers at most
/// `capacity` commands (at least one); nothing is applied while it is full.
#[must_use]
pub fn channel(capacity: usize) -> (ChannelStateMachine, ApplyStream) {
    let channel = Arc::new(Channel {
        shared: Mutex::default(),
        capacity: capacity.max(1),
        not_full: Condvar::new(),
        not_empty: Notify::new(),
    });
    (ChannelStateMachine(Arc::clone(&channel)), ApplyStream(channel))
}

/// The server's end of [`channel`].
#[derive(Debug)]
pub struct ChannelStateMachine(Arc<Channel>);

/// The application's end of [`channel`]. Dropping it discards further messages; the server keeps running.
#[derive(Debug)]
pub struct ApplyStream(Arc<Channel>);

impl ApplyStream {
    /// The next message. `None` once the server has stopped and everything was read. Cancel safe.
    pub async fn next(&mut self) -> Option<ApplyMessage> {
        loop {
            // Register before checking the queue, so that no notification is missed.
            let not_empty = self.0.not_empty.notified();
            {
                let mut shared = self.0.lock();
                if let Some(message) = shared.queue.pop_front() {
                    match &message {
                        ApplyMessage::Command { id, .. } => {
                            shared.read = id.index;
                            shared.offered_snapshot = None;
                        }
                        ApplyMessage::Snapshot { index, .. } => shared.offered_snapshot = Some(*index),
                    }
                    self.0.not_full.notify_one();
                    return Some(message);
                }
                if shared.machine_dropped {
                    return None;
                }
            }
            not_empty.await;
        }
    }

    /// Returns the position after the last message read. Call it when a capture begins, before reading
    /// further; the capture itself may take longer.
    #[must_use]
    pub fn position(&self) -> Position {
        let shared = self.0.lock();
        Position { index: shared.read, restores: shared.restores }
    }

    /// Stores `state` as the capture of everything read up to `position`. The server's next snapshot contains
    /// it; [`crate::Raft::snapshot`] takes one immediately. Returns false, and changes nothing, if a later
    /// capture exists or a snapshot has replaced the captured state.
    pub fn compact(&self, position: Position, state: impl Into<Bytes>) -> bool {
        let Position { index, restores } = position;
        let mut shared = self.0.lock();
        if index <= shared.capture.0 || restores != shared.restores {
            return false;
        }
        shared.capture = (index, state.into());
        while shared.tail.front().is_some_and(|(id, _)| id.index <= index) {
            shared.tail.pop_front();
        }
        true
    }

    /// Whether the [`ApplyMessage::Snapshot`] that was read at `index` should replace the state. False if a
    /// later message has been read or another snapshot supersedes it. If true, the position moves to `index`.
    pub fn install_if_newer(&self, index: LogIndex) -> bool {
        let mut shared = self.0.lock();
        let newest = shared.offered_snapshot == Some(index);
        if newest {
            shared.read = index;
        }
        newest
    }
}

impl Drop for ApplyStream {
    fn drop(&mut self) {
        let mut shared = self.0.lock();
        shared.stream_dropped = true;
        shared.queue.clear();
        self.0.not_full.notify_one();
    }
}

impl Drop for ChannelStateMachine {
    fn drop(&mut self) {
        self.0.lock().machine_dropped = true;
        self.0.not_empty.notify_one();
    }
}

impl StateMachine for ChannelStateMachine {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        for entry in commands {
            let full = |shared: &mut Shared| shared.queue.len() >= self.0.capacity && !shared.stream_dropped;
            let shared = self.0.not_full.wait_while(self.0.lock(), full);
            let mut shared = shared.unwrap_or_else(PoisonError::into_inner);
            shared.tail.push_back((entry.id, entry.data.clone()));
            if !shared.stream_dropped {
                shared.queue.push_back(ApplyMessage::Command { id: entry.id, command: entry.data.clone() });
            }
            self.0.not_empty.notify_one();
        }
        vec![Bytes::new(); commands.len()]
    }

    fn snapshot(&self) -> SnapshotWriter {
        let shared = self.0.lock();
        let (index, state) = shared.capture.clone();
        let tail = shared.tail.clone();
        Box::new(move |out| {
            out.write_all(SNAPSHOT_MAGIC)?;
            write_record(out, index.0, &state)?;
            out.write_all(&(tail.len() as u64).to_le_bytes())?;
            for (id, command) in tail {
                out.write_all(&id.term.0.to_le_bytes())?;
                write_record(out, id.index.0, &command)?;
            }
            Ok(())
        })
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        if read_array::<4>(state)? != *SNAPSHOT_MAGIC {
            let text = "the snapshot was not written by a stream";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        let (index, capture) = read_record(state)?;
        let mut tail = VecDeque::new();
        for _ in 0..u64::from_le_bytes(read_array(state)?) {
            let term = u64::from_le_bytes(read_array(state)?);
            let (index, command) = read_record(state)?;
            tail.push_back((EntryId::new(term, index), command));
        }
        let mut shared = self.0.lock();
        shared.capture = (LogIndex(index), capture.clone());
        // Earlier positions refer to the replaced state and must not be accepted for captures of this one.
        shared.restores += 1;
        shared.read = LogIndex::ZERO;
        shared.offered_snapshot = None;
        if !shared.stream_dropped {
            // Ignores the capacity: the application cannot read before the server has started, and the
            // snapshot's size bounds the queue.
            shared.queue.clear();
            shared.queue.push_back(ApplyMessage::Snapshot { index: LogIndex(index), state: capture });
            let commands = tail.iter().cloned().map(|(id, command)| ApplyMessage::Command { id, command });
            shared.queue.extend(commands);
        }
        shared.tail = tail;
        self.0.not_empty.notify_one();
        Ok(())
    }

    /// Always true, because later snapshots are built from the capture and the commands of the restored one.
    fn needs_restore(&self) -> bool {
        true
    }
}

fn write_record(out: &mut dyn Write, index: u64, bytes: &[u8]) -> io::Result<()> {
    out.write_all(&index.to_le_bytes())?;
    out.write_all(&(bytes.len() as u64).to_le_bytes())?;
    out.write_all(bytes)
}

fn read_record(from: &mut dyn Read) -> io::Result<(u64, Bytes)> {
    let index = u64::from_le_bytes(read_array(from)?);
    let length = u64::from_le_bytes(read_array(from)?);
    if length > PART_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "a snapshot record exceeds the size limit"));
    }
    let mut bytes = Vec::new();
    if (from.take(length).read_to_end(&mut bytes)? as u64) < length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok((index, bytes.into()))
}

fn read_array<const N: usize>(from: &mut dyn Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::EntryKind;

    fn commands(indexes: std::ops::RangeInclusive<u64>) -> Vec<Entry> {
        let entry = |index: u64| {
            Entry::new(EntryId::new(1, index), EntryKind::Command, Bytes::from(index.to_string()))
        };
        indexes.map(entry).collect()
    }

    fn message(index: u64) -> ApplyMessage {
        ApplyMessage::Command { id: EntryId::new(1, index), command: Bytes::from(index.to_string()) }
    }

    #[tokio::test]
    async fn snapshot_holds_last_capture_and_later_commands() {
        let (mut machine, mut stream) = channel(16);
        machine.apply(&commands(1..=6));
        assert!(!stream.compact(stream.position(), "nothing"), "nothing was read yet");
        for index in 1..=3 {
            assert_eq!(stream.next().await, Some(message(index)));
        }
        let older = stream.position();
        assert_eq!(stream.next().await, Some(message(4)));
        assert!(stream.compact(stream.position(), "one to four"));
        assert!(!stream.compact(older, "one to three"), "a later capture exists");
        let mut bytes = Vec::new();
        machine.snapshot()(&mut bytes).expect("in-memory I/O");

        let (mut other, mut restored) = channel(1);
        other.apply(&commands(1..=1));
        other.restore(&mut &bytes[..]).expect("a valid snapshot");
        let first = restored.next().await;
        let capture =
            ApplyMessage::Snapshot { index: LogIndex(4), state: Bytes::from_static(b"one to four") };
        assert_eq!(first, Some(capture));
        assert!(restored.install_if_newer(LogIndex(4)));
        assert_eq!(restored.next().await, Some(message(5)));
        assert!(!restored.install_if_newer(LogIndex(4)), "something newer was read");
        assert_eq!(restored.next().await, Some(message(6)));
        drop(other);
        assert_eq!(restored.next().await, None);
        for length in 0..bytes.len() {
            let (mut other, _stream) = channel(1);
            assert!(other.restore(&mut &bytes[..length]).is_err(), "{length} of {} bytes", bytes.len());
        }
    }

    #[test]
    fn snapshot_reports_each_failed_write() {
        /// Fails only the write at which it has counted down to zero.
        struct Flaky(i32);
        impl Write for Flaky {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                self.0 -= 1;
                if self.0 == 0 { Err(io::ErrorKind::Other.into()) } else { Ok(bytes.len()) }
            }
            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }
        let (mut machine, _stream) = channel(1);
        machine.apply(&commands(1..=1));
        for mut out in (1..20).map(Flaky) {
            assert_eq!(machine.snapshot()(&mut out).is_ok(), out.0 > 0);
        }
    }

    #[test]
    fn oversized_capture_is_rejected_before_it_is_read() {
        for (excess, expected) in [(0, io::ErrorKind::UnexpectedEof), (1, io::ErrorKind::InvalidData)] {
            let bytes = [&SNAPSHOT_MAGIC[..], &[0; 8], &(PART_BYTES_MAX + excess).to_le_bytes()].concat();
            assert_eq!(channel(1).0.restore(&mut &bytes[..]).unwrap_err().kind(), expected);
        }
    }

    /// Builds another server's snapshot: a capture at `capture`, and the commands up to `through`.
    async fn snapshot(capture: u64, name: &'static str, through: u64) -> Vec<u8> {
        let (mut machine, mut stream) = channel(256);
        machine.apply(&commands(1..=through));
        for index in 1..=capture {
            assert_eq!(stream.next().await, Some(message(index)));
        }
        assert!(stream.compact(stream.position(), name));
        let mut bytes = Vec::new();
        machine.snapshot()(&mut bytes).expect("in-memory I/O");
        bytes
    }

    /// The leader's capture is older than what was read here. The state reverts to it, so that no command is applied
    /// twice.
    #[tokio::test]
    async fn snapshot_replaces_state_ahead_of_its_capture() {
        let (mut machine, mut stream) = channel(256);
        machine.apply(&commands(1..=95));
        for index in 1..=95 {
            assert_eq!(stream.next().await, Some(message(index)));
        }
        machine.restore(&mut &snapshot(50, "one to fifty", 200).await[..]).expect("a valid snapshot");
        let capture =
            ApplyMessage::Snapshot { index: LogIndex(50), state: Bytes::from_static(b"one to fifty") };
        assert_eq!(stream.next().await, Some(capture));
        assert!(stream.install_if_newer(LogIndex(50)));
        for index in 51..=200 {
            assert_eq!(stream.next().await, Some(message(index)));
        }
        assert!(stream.compact(stream.position(), "all of it"));
    }

    /// A backup is restored while the application is capturing its previous state.
    #[tokio::test]
    async fn capture_from_before_restore_is_rejected() {
        let (mut machine, mut stream) = channel(256);
        machine.apply(&commands(1..=95));
        for index in 1..=95 {
            assert_eq!(stream.next().await, Some(message(index)));
        }
        let before = stream.position();
        let backup = snapshot(7, "the backup", 9).await;
        machine.restore(&mut &backup[..]).expect("a valid snapshot");
        assert!(!stream.compact(before, "the state before"));
        assert!(!stream.install_if_newer(LogIndex(7)), "not read yet");
        assert!(matches!(stream.next().await, Some(ApplyMessage::Snapshot { index: LogIndex(7), .. })));
        machine.restore(&mut &snapshot(3, "another", 4).await[..]).expect("a valid snapshot");
        assert!(!stream.install_if_newer(LogIndex(7)), "a newer snapshot is queued");
        assert!(matches!(stream.next().await, Some(ApplyMessage::Snapshot { index: LogIndex(3), .. })));
        assert!(!stream.compact(before, "the state before"));
        assert!(stream.install_if_newer(LogIndex(3)));
        assert_eq!(stream.next().await, Some(message(4)));
        // The log continues above all earlier indexes, so the old position looks like one that was read.
        machine.apply(&commands(1001..=1001));
        assert_eq!(stream.next().await, Some(message(1001)));
        assert!(!stream.compact(before, "the state before"));
        assert!(stream.compact(stream.position(), "another and two more"));
        let mut bytes = Vec::new();
        machine.snapshot()(&mut bytes).expect("in-memory I/O");
        assert!(bytes.windows(20).any(|part| part == b"another and two more"));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn full_stream_blocks_apply_until_dropped() {
        let (mut machine, mut stream) = channel(2);
        let applying = tokio::task::spawn_blocking(move || {
            machine.apply(&commands(1..=100));
            machine
        });
        for index in 1..=50 {
            assert_eq!(stream.next().await, Some(message(index)));
            assert!(stream.0.lock().queue.len() <= 2);
        }
        drop(stream);
        let machine = applying.await.expect("apply should finish");
        assert_eq!(machine.0.lock().tail.len(), 100, "the tail should keep every command");
    }
}
