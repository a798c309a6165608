//! Wraps an application's state machine, adding client sessions and the control state.
//!
//! ```text
//! log entry    extensions "APc1": a control command; "APb1": packed commands; anything else goes to the sessions
//! snapshot     "APNSNAP1" length:u32le control; then the sessions; then the application's state
//! checkpoint   the record "APc1": control; "APf1": index:u64le of the last change of format; "APv1": revision:u32le of the
//!              last command; "APr1" index:u64le: a rejected command
//! control      its records, each behind its length:u32le
//! ```
//!
//! The control state shares the application's log, because a second Raft group for autopilot's configuration and ledger would
//! double the elections, and could have a different leader. So the entry's extensions mark the control commands. The agent's
//! formats predate this wrapper, so its state machine applies those commands itself.

use std::io::{self, Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use autopilot_operator::internals::unix_ms;
use bytes::{Buf, Bytes};
use parking_lot::RwLock;
use raft::core::Entry;
use raft::internals::repair::{Doubt, DoubtKind};
use raft::sessions::SessionStateMachine;
use raft::{Checkpoint, Configuration, Digester, EntryId, LogIndex, SnapshotWriter, StateMachine};

use super::SnapshotCheck;
use super::doubts::Question;
use super::format_change::FormatChange;
use super::migration::{Migrate, Migration};
use super::packed::{self, PACKED};
use super::progress::Progress;
use super::replicated::CommandIndex;
use crate::config::application::Application;
use crate::machine::control::encoding::{DecodeError, Outcome, Reader, put_bytes};
use crate::machine::control::{
    CONTROL_MARKER, ControlCommand, ControlState, ControlStore, StagedBackup, StateError, notes,
};
use crate::system::disk::volume::SpaceCheckedWriter;
use crate::system::scripts::Scripts;

const FORMAT_INDEX: &[u8] = b"APf1";
const REVISION: &[u8] = b"APv1";
const MAGIC: &[u8; 8] = b"APNSNAP1";
/// More than the largest control state.
const CONTROL_BYTES_MAX: usize = 4 << 20;

/// Gets the state, and its last entry, before a snapshot replaces it.
pub(crate) type BeforeRestore = Box<dyn Fn(&dyn StateMachine, EntryId) + Send>;

pub(crate) struct Envelope<M> {
    inner: SessionStateMachine<M>,
    before_restore: BeforeRestore,
    /// The entry of the last checkpoint.
    committed: EntryId,
    /// The last applied entry, until its checkpoint is committed.
    uncommitted: Option<EntryId>,
    control: Arc<RwLock<ControlState>>,
    /// Whether the control state changed since the last checkpoint.
    changed: bool,
    /// The revision in the checkpoint.
    stored_revision: u32,
    /// If so, readers see a command only once its checkpoint is committed.
    has_checkpoints: bool,
    progress: Arc<Progress>,
    application: Application,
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
        application: Application,
        data_dir: &Path,
        before_restore: BeforeRestore,
    ) -> (Self, EnvelopeStore) {
        let control = Arc::default();
        let store = EnvelopeStore { control: Arc::clone(&control), check };
        // The leader stamps each attempt with its time.
        let inner = SessionStateMachine::new(inner).without_checksums();
        (
            Self {
                inner,
                before_restore,
                committed: EntryId::default(),
                control,
                uncommitted: None,
                changed: false,
                stored_revision: 0,
                has_checkpoints: false,
                progress,
                application,
                data_dir: data_dir.to_owned(),
            },
            store,
        )
    }

    fn check_support(&self, in_force: u32) -> io::Result<()> {
        let supported = self.application.format;
        if in_force > supported {
            return Err(self.progress.fail(format!(
                "the cluster uses format {in_force}, and this version supports only format {supported}; the data is intact: upgrade this server"
            )));
        }
        Ok(())
    }

    /// Fails unless this build can serve data with this control state. Data without a record of its scripts gets one.
    fn adopt(&self, mut control: ControlState) -> io::Result<ControlState> {
        let format = control.format.unwrap_or(0);
        self.check_support(format)?;
        let checked = self.application.scripts.check_and_remember(&control.scripts, &self.data_dir);
        checked.map_err(|reason| self.progress.fail(format!("{reason}; the data is intact")))?;
        if control.scripts.is_empty() {
            control.scripts = self.application.scripts.record(format).into();
        }
        Ok(control)
    }

    fn publish_format(&self) {
        let format = self.control.read().format;
        self.progress.format.store(format.unwrap_or(0), Ordering::Release);
        self.progress.has_format_entry.store(format.is_some(), Ordering::Release);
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
        self.inner.get_mut().settle()?;
        if let Some(change) = FormatChange::decode(&entry.data) {
            return self.raise_format(entry.id, change);
        }
        match ControlCommand::decode(&entry.data) {
            Ok(ControlCommand::RaiseFormat(format)) => {
                self.raise_format(entry.id, FormatChange { format, ..FormatChange::default() })
            }
            Ok(command) => {
                self.changed = true;
                let mut control = self.control.write();
                let before = notes::revision(&control);
                let outcome = control.apply(index.0, command);
                if let Some(revision) = notes::revision(&control).filter(|it| Some(*it) != before) {
                    self.progress.revision.store(revision, Ordering::Relaxed);
                }
                Ok(outcome.encode())
            }
            Err(error) => Err(self.progress.fail(format!(
                "this version cannot decode the control command at index {index} ({error}); upgrade this server"
            ))),
        }
    }

    /// Puts a format in force if its migration succeeds. An entry that repeats the format in force runs the trial that
    /// this server has requested, if any.
    fn raise_format(&mut self, at: EntryId, change: FormatChange) -> io::Result<Bytes> {
        self.check_support(change.format)?;
        let from = self.progress.format();
        let is_higher = change.format > from;
        if is_higher
            && !change.is_for(self.application.build_id)
            && self.progress.has_other_build.load(Ordering::Acquire)
        {
            let reason =
                format!("this build came after format {from}, and may lack the code for its commands");
            self.confirm(at, DoubtKind::Replay, false, reason)?;
        }
        if let Some(previous) = self.uncommitted.filter(|_| self.has_checkpoints) {
            self.commit_checkpoint(&Checkpoint::new(previous))?;
        }
        let trial = self.progress.migrations.requested_trial.lock().take();
        if let Some(to) = trial.filter(|to| !is_higher && *to > from) {
            let trial =
                Migration { at, from, to, unix_ms: Some(unix_ms()), revision: u32::MAX, is_trial: true };
            self.progress.migrations.run(self.inner.get_mut(), trial)?;
        }
        let is_raised = is_higher && (!self.has_checkpoints || self.migrate(at, &change)?);
        // No command precedes the first format of a cluster.
        if is_higher && (!is_raised || self.progress.is_initialized.load(Ordering::Acquire)) {
            self.progress.format_index.store(at.index.0, Ordering::Release);
        }
        let mut control = ControlState { format: Some(from), ..self.control.read().clone() };
        if is_raised {
            self.progress.revision.store(change.revision, Ordering::Relaxed);
            control.format = Some(change.format);
            control.scripts = change.scripts.into();
        }
        *self.control.write() = self.adopt(control)?;
        self.changed = true;
        if self.has_checkpoints {
            self.commit_checkpoint(&Checkpoint::new(at))?;
        }
        self.publish_format();
        Ok(Outcome::Applied.encode())
    }

    /// Returns false if the cluster rejects the migration.
    fn migrate(&mut self, at: EntryId, change: &FormatChange) -> io::Result<bool> {
        let (from, to) = (self.progress.format(), change.format);
        let migration =
            Migration { at, from, to, unix_ms: change.unix_ms, revision: change.revision, is_trial: false };
        let (reason, is_author) = match self.application.scripts.check(&change.scripts) {
            Err(reason) => (reason, false),
            Ok(()) => match self.progress.migrations.run(self.inner.get_mut(), migration)? {
                Some(reason) => (reason, change.is_for(self.application.build_id)),
                None => return Ok(true),
            },
        };
        self.confirm(at, DoubtKind::Migration, is_author, reason).map(|()| false)
    }

    fn confirm(&self, at: EntryId, kind: DoubtKind, is_author: bool, reason: String) -> io::Result<()> {
        let (index, doubt) = (CommandIndex::first_in(at.index), Doubt::new(kind, at.term, is_author));
        self.progress.confirm(&Question { index, doubt, meter: None, reason })
    }
}

impl<M: Migrate> StateMachine for Envelope<M> {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        self.try_apply(commands).expect("the state machine failed")
    }

    fn try_apply(&mut self, commands: &[Entry]) -> io::Result<Vec<Bytes>> {
        self.progress.runs.begin();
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
        self.inner.get_mut().settle()?;
        if let Some(last) = commands.last().filter(|_| !self.has_checkpoints) {
            self.publish(last.id.index);
        }
        Ok(responses)
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        let Some(mut checkpoint) = self.inner.load_checkpoint()? else { return Ok(None) };
        if let Some(record) = checkpoint.records.remove(CONTROL_MARKER).flatten() {
            *self.control.write() = self.adopt(decode(record).map_err(io::Error::other)?)?;
            self.changed = true;
        }
        self.publish_format();
        let record = checkpoint.records.remove(FORMAT_INDEX).flatten();
        // Without the record, any entry may have changed the format.
        let unknown = if self.progress.format() > 0 { checkpoint.applied.index.0 } else { 0 };
        let format_index = record.and_then(|mut record| record.try_get_u64_le().ok()).unwrap_or(unknown);
        self.progress.format_index.store(format_index, Ordering::Release);
        let record = checkpoint.records.remove(REVISION).flatten();
        let stored = record.and_then(|mut record| record.try_get_u32_le().ok());
        self.stored_revision = stored.unwrap_or(0);
        let revision = stored.or_else(|| notes::revision(&self.control.read()));
        self.progress.revision.store(revision.unwrap_or(0), Ordering::Relaxed);
        self.progress.doubts.load(&mut checkpoint);
        self.has_checkpoints = true;
        self.committed = checkpoint.applied;
        Ok(Some(checkpoint))
    }

    fn commit_checkpoint(&mut self, checkpoint: &Checkpoint) -> io::Result<()> {
        // A restore begins with an empty checkpoint.
        if checkpoint.applied == EntryId::default() {
            (self.before_restore)(self, self.committed);
        }
        self.committed = checkpoint.applied;
        self.uncommitted = None;
        let mut checkpoint = checkpoint.clone();
        if std::mem::take(&mut self.changed) {
            checkpoint
                .records
                .insert(Bytes::from_static(CONTROL_MARKER), Some(encode(&self.control.read()).into()));
            if self.application.format > 0 {
                let index = self.progress.format_index.load(Ordering::Acquire).to_le_bytes();
                checkpoint.records.insert(Bytes::from_static(FORMAT_INDEX), Some(index.to_vec().into()));
            }
        }
        let revision = self.progress.revision.load(Ordering::Relaxed);
        if std::mem::replace(&mut self.stored_revision, revision) != revision {
            checkpoint
                .records
                .insert(Bytes::from_static(REVISION), Some(revision.to_le_bytes().to_vec().into()));
        }
        self.progress.doubts.save(&mut checkpoint);
        self.inner.commit_checkpoint(&checkpoint)?;
        // Readers must find the migrated data once they see its format.
        self.publish_format();
        self.publish(checkpoint.applied.index);
        Ok(())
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
        let control = self.adopt(read_prefix(snapshot)?)?;
        if let Some(last) = self.uncommitted.filter(|_| !self.has_checkpoints) {
            (self.before_restore)(self, last);
        }
        self.inner.restore(snapshot)?;
        if let Some(revision) = notes::revision(&control) {
            self.progress.revision.store(revision, Ordering::Relaxed);
        }
        (*self.control.write(), self.changed) = (control, true);
        if !self.has_checkpoints {
            self.publish_format();
        }
        self.progress.format_index.store(0, Ordering::Release);
        self.progress.has_other_build.store(false, Ordering::Release);
        self.progress.doubts.forget();
        self.progress.results.forget();
        self.progress.index.store(0, Ordering::Release);
        self.progress.loss_accepted_through.store(0, Ordering::Release);
        self.stored_revision = 0;
        *self.progress.blocked.lock() = None;
        self.progress.changed.notify_waiters();
        Ok(())
    }

    fn digest(&self) -> Option<Digester> {
        let inner = self.progress.pauses.digest.measure(|| self.inner.digest())?;
        let progress = Arc::clone(&self.progress);
        let inner = Box::new(move || progress.pauses.digest_scan.measure(inner));
        // Each server adopts its own scripts for older data.
        let control = ControlState { scripts: Arc::default(), ..self.control.read().clone() };
        Some(raft::digest::with_bytes(inner, encode(&control)))
    }

    fn needs_restore(&self) -> bool {
        true
    }

    fn configuration_committed(&mut self, index: LogIndex, configuration: &Configuration) {
        self.progress.doubts.set_voters(configuration);
        self.inner.configuration_committed(index, configuration);
    }
}

impl<M> Drop for Envelope<M> {
    fn drop(&mut self) {
        self.progress.end_run();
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

/// Begins a snapshot that has no sessions, and no control state but its format and scripts.
pub(crate) fn write_bare_head(format: u32, scripts: &Scripts, out: &mut dyn Write) -> io::Result<()> {
    out.write_all(&prefix(&ControlState {
        format: Some(format),
        scripts: scripts.record(format).into(),
        ..ControlState::default()
    }))?;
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
