//! Wraps an application's state machine, adding client sessions and the control state.
//!
//! ```text
//! log entry    extensions "APc1": a control command; "APb1": packed commands; anything else goes to the sessions
//! snapshot     "APNSNAP1" length:u32le control; then the sessions; then the application's state
//! checkpoint   the record "APc1": control
//! control      its records, each behind its length:u32le
//! ```

use std::io::{self, Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::RwLock;
use raft::core::Entry;
use raft::sessions::SessionStateMachine;
use raft::{Checkpoint, Configuration, Digester, EntryId, LogIndex, SnapshotWriter, StateMachine};

use super::SnapshotCheck;
use super::migration::{Migrate, Migration};
use super::packed::{self, PACKED};
use super::progress::Progress;
use crate::machine::control::encoding::{DecodeError, Reader, put_bytes};
use crate::machine::control::{
    CONTROL_MARKER, ControlCommand, ControlState, ControlStore, StagedBackup, StateError,
};
use crate::system::disk::volume::SpaceCheckedWriter;

const MAGIC: &[u8; 8] = b"APNSNAP1";
/// More than the largest control state.
const CONTROL_BYTES_MAX: usize = 4 << 20;

pub(crate) struct Envelope<M> {
    inner: SessionStateMachine<M>,
    /// The last applied entry, until its checkpoint is committed.
    uncommitted: Option<EntryId>,
    control: Arc<RwLock<ControlState>>,
    /// Whether the control state changed since the last checkpoint.
    changed: bool,
    /// If so, readers see a command only once its checkpoint is committed.
    has_checkpoints: bool,
    progress: Arc<Progress>,
    /// The highest format that this program supports.
    format: u32,
    data_dir: PathBuf,
}

/// Gives the rest of the server access to the control state of an [`Envelope`].
pub(crate) struct EnvelopeStore {
    control: Arc<RwLock<ControlState>>,
    check: SnapshotCheck,
}

impl<M: Migrate> Envelope<M> {
    pub(crate) fn new(
        inner: M,
        check: SnapshotCheck,
        progress: Arc<Progress>,
        format: u32,
        data_dir: &Path,
    ) -> (Self, EnvelopeStore) {
        let control = Arc::default();
        let store = EnvelopeStore { control: Arc::clone(&control), check };
        let inner = SessionStateMachine::new(inner);
        (
            Self {
                inner,
                control,
                uncommitted: None,
                changed: false,
                has_checkpoints: false,
                progress,
                format,
                data_dir: data_dir.to_owned(),
            },
            store,
        )
    }

    /// Publishes the cluster's active format. Fails if this program is too old for it.
    fn adopt_format(&self, control: &ControlState) -> io::Result<()> {
        let in_force = control.format.unwrap_or(0);
        let supported = self.format;
        if in_force > supported {
            return Err(self.progress.fail(format!(
                "the cluster uses format {in_force}, and this version supports only format {supported}; the data is intact: upgrade this server"
            )));
        }
        self.progress.format.store(in_force, Ordering::Release);
        self.progress.has_format_entry.store(control.format.is_some(), Ordering::Release);
        Ok(())
    }

    fn publish(&self, applied: LogIndex) {
        self.progress.index.store(applied.0, Ordering::Release);
        self.progress.changed.notify_waiters();
    }

    fn apply_commands(&mut self, commands: &[Entry]) -> io::Result<Vec<Bytes>> {
        catch_unwind(AssertUnwindSafe(|| self.inner.try_apply(commands))).unwrap_or_else(|panic| {
            let (first, last) = (commands[0].id.index, commands[commands.len() - 1].id.index);
            let location = match first == last {
                true => format!("the command at log index {first}"),
                false => format!("one of the commands at log indexes {first} to {last}"),
            };
            Err(self.progress.panicked(&location, &*panic, self.has_checkpoints))
        })
    }

    fn apply_control(&mut self, entry: &Entry) -> io::Result<Bytes> {
        let index = entry.id.index;
        let command = ControlCommand::decode(&entry.data).map_err(|error| {
            self.progress.fail(format!(
                "this version cannot decode the control command at index {index} ({error}); upgrade this server"
            ))
        })?;
        match command {
            ControlCommand::RaiseFormat(format) if self.has_checkpoints && format <= self.format => {
                self.raise_format(entry.id, format)
            }
            command => self.change_control(index, command),
        }
    }

    fn change_control(&mut self, index: LogIndex, command: ControlCommand) -> io::Result<Bytes> {
        self.changed = true;
        let mut control = self.control.write();
        let outcome = control.apply(index.0, command);
        self.adopt_format(&control).map(|()| outcome.encode())
    }

    /// Puts a format in force if its migration succeeds. An entry that repeats the format in force runs the trial that
    /// this server has requested, if any.
    fn raise_format(&mut self, at: EntryId, format: u32) -> io::Result<Bytes> {
        if let Some(previous) = self.uncommitted {
            self.commit_checkpoint(&Checkpoint::new(previous))?;
        }
        let from = self.progress.format();
        let migrations = &self.progress.migrations;
        let is_trial = format <= from;
        let to = migrations.requested_trial.lock().take().filter(|_| is_trial).unwrap_or(format);
        let passed =
            to > from && migrations.run(self.inner.get_mut(), Migration { at, from, to, is_trial })?;
        let format = if passed { format } else { from };
        self.changed = true;
        let outcome = self.control.write().apply(at.index.0, ControlCommand::RaiseFormat(format));
        // Readers must find the migrated data once they see its format.
        self.commit_checkpoint(&Checkpoint::new(at))?;
        self.adopt_format(&self.control.read()).map(|()| outcome.encode())
    }
}

impl<M: Migrate> StateMachine for Envelope<M> {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        self.try_apply(commands).expect("the state machine failed")
    }

    fn try_apply(&mut self, commands: &[Entry]) -> io::Result<Vec<Bytes>> {
        let mut responses = Vec::with_capacity(commands.len());
        let is_plain = |entry: &Entry| entry.extensions != CONTROL_MARKER && entry.extensions != PACKED;
        for run in commands.chunk_by(|one, next| is_plain(one) && is_plain(next)) {
            match run {
                [entry] if entry.extensions == CONTROL_MARKER => responses.push(self.apply_control(entry)?),
                [entry] if entry.extensions == PACKED => {
                    let commands = packed::unpack(entry).map_err(io::Error::other)?;
                    responses.push(packed::join_responses(&self.apply_commands(&commands)?));
                }
                _ => responses.append(&mut self.apply_commands(run)?),
            }
            self.uncommitted = run.last().map(|entry| entry.id);
        }
        if let Some(last) = commands.last().filter(|_| !self.has_checkpoints) {
            self.publish(last.id.index);
        }
        Ok(responses)
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        let Some(mut checkpoint) = self.inner.load_checkpoint()? else { return Ok(None) };
        if let Some(record) = checkpoint.records.remove(CONTROL_MARKER).flatten() {
            *self.control.write() = decode(record).map_err(io::Error::other)?;
        }
        self.adopt_format(&self.control.read())?;
        self.has_checkpoints = true;
        Ok(Some(checkpoint))
    }

    fn commit_checkpoint(&mut self, checkpoint: &Checkpoint) -> io::Result<()> {
        self.uncommitted = None;
        let mut checkpoint = checkpoint.clone();
        if std::mem::take(&mut self.changed) {
            checkpoint
                .records
                .insert(Bytes::from_static(CONTROL_MARKER), Some(encode(&self.control.read()).into()));
        }
        self.inner.commit_checkpoint(&checkpoint).map(|()| self.publish(checkpoint.applied.index))
    }

    fn snapshot(&self) -> SnapshotWriter {
        let control = self.control.read().clone();
        let inner = self.progress.pauses.snapshot.measure(|| self.inner.snapshot());
        let shared_disk = self.has_checkpoints.then(|| self.data_dir.clone());
        Box::new(move |out| {
            out.write_all(&prefix(&control))?;
            match shared_disk {
                Some(data_dir) => inner(&mut SpaceCheckedWriter::new(out, &data_dir)),
                None => inner(out),
            }
        })
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()> {
        let control = read_prefix(snapshot)?;
        self.adopt_format(&control)?;
        self.inner.restore(snapshot)?;
        (*self.control.write(), self.changed) = (control, true);
        self.progress.changed.notify_waiters();
        Ok(())
    }

    fn digest(&self) -> Option<Digester> {
        let inner = self.progress.pauses.digest.measure(|| self.inner.digest())?;
        let progress = Arc::clone(&self.progress);
        let inner = Box::new(move || progress.pauses.digest_scan.measure(inner));
        Some(raft::digest::with_bytes(inner, encode(&self.control.read())))
    }

    fn needs_restore(&self) -> bool {
        true
    }

    fn configuration_committed(&mut self, index: LogIndex, configuration: &Configuration) {
        self.inner.configuration_committed(index, configuration);
    }
}

impl ControlStore for EnvelopeStore {
    fn control(&self) -> ControlState {
        self.control.read().clone()
    }

    fn format_in_use(&self) -> u32 {
        self.control.read().format.unwrap_or(0)
    }

    fn stage_backup(&self, snapshot: &mut dyn Read, out: &mut dyn Write) -> Result<StagedBackup, StateError> {
        let control = read_prefix(snapshot)?;
        let mut tee = Tee { from: snapshot, to: out, failure: None };
        let checked = SessionStateMachine::new(SnapshotChecker(Arc::clone(&self.check))).restore(&mut tee);
        let copied = checked.and_then(|()| io::copy(&mut tee, &mut io::sink()));
        tee.failure.map_or(Ok(()), |error| Err(StateError::Write(error)))?;
        copied?;
        let format = control.format.unwrap_or(0);
        Ok(StagedBackup::new(control, |control| Ok((prefix(control), Vec::new()))).with_format(format))
    }
}

fn encode(control: &ControlState) -> Vec<u8> {
    let mut out = Vec::new();
    control.records().iter().for_each(|record| put_bytes(&mut out, record));
    out
}

fn decode(bytes: Bytes) -> Result<ControlState, DecodeError> {
    let mut reader = Reader::new(bytes);
    let mut control = ControlState::default();
    while !reader.is_empty() {
        control.restore_record(&reader.bytes("record", CONTROL_BYTES_MAX)?)?;
    }
    Ok(control)
}

/// Encodes the first part of a snapshot: the magic bytes and the control state.
fn prefix(control: &ControlState) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    put_bytes(&mut out, &encode(control));
    out
}

/// Begins a snapshot that has no sessions, and no control state but its format.
pub(crate) fn write_bare_head(format: u32, out: &mut dyn Write) -> io::Result<()> {
    out.write_all(&prefix(&ControlState { format: Some(format), ..ControlState::default() }))?;
    only_sessions().snapshot()(out)
}

/// Copies the sessions, which lie between the prefix of a snapshot and the application's state.
pub(crate) fn copy_sessions(snapshot: &mut dyn Read, out: &mut dyn Write) -> io::Result<()> {
    let mut sessions = only_sessions();
    sessions.restore(snapshot)?;
    sessions.snapshot()(out)
}

fn only_sessions() -> SessionStateMachine<SnapshotChecker> {
    SessionStateMachine::new(SnapshotChecker(Arc::new(|_| Ok(()))))
}

pub(crate) fn read_prefix(snapshot: &mut dyn Read) -> io::Result<ControlState> {
    let mut magic = [0; MAGIC.len()];
    let mut length = [0; 4];
    snapshot.read_exact(&mut magic)?;
    snapshot.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length) as usize;
    if magic != *MAGIC || length > CONTROL_BYTES_MAX {
        return Err(io::Error::other("the snapshot has an unknown format"));
    }
    let mut control = vec![0; length];
    snapshot.read_exact(&mut control)?;
    decode(control.into()).map_err(io::Error::other)
}

/// Stands in for the application while a backup is checked.
struct SnapshotChecker(SnapshotCheck);

impl StateMachine for SnapshotChecker {
    fn apply(&mut self, _: &[Entry]) -> Vec<Bytes> {
        unreachable!("it gets no commands")
    }

    fn snapshot(&self) -> SnapshotWriter {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()> {
        (self.0)(snapshot)
    }
}

/// Copies what is read through it.
struct Tee<'a> {
    from: &'a mut dyn Read,
    to: &'a mut dyn Write,
    /// The error of a failed write, which is not the backup's fault.
    failure: Option<io::Error>,
}

impl Read for Tee<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(buffer)?;
        self.to.write_all(&buffer[..count]).map_err(|error| self.failure.insert(error).kind())?;
        Ok(count)
    }
}
