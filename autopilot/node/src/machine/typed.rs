//! Adapts typed commands and responses to Raft's byte-level state machine, wherever the state is kept.
//!
//! ```text
//! command         the value; the extensions end with the command's metadata
//! initial state   0xc1, then the value if the state is in memory; the extensions are "APi1"
//! response        the value, then index:u64le if the command has metadata; or 0xc1 and the text of an error
//! ```
//! Values are encoded as `MessagePack`, in which no value starts with 0xc1. The bytes that follow a value are optional.

use std::any::TypeId;
use std::io::{self, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use raft::core::Entry;
use raft::{Checkpoint, Configuration, Digester, LogIndex, SnapshotWriter, StateMachine};
use serde::de::DeserializeOwned;

use super::command_meta::{CommandMeta, LeaderMeta};
use super::doubts::Doubt;
use super::durable::Rejection;
use super::migration::{Migrate, Migration, Outcome};
use super::progress::Progress;
use super::replicated::{CommandIndex, Context, MissingApply};
use super::store::{Header, Store, TypedState};
use crate::machine::codec::{self, Encoder};

/// The extensions of the entry that holds the initial state.
pub(crate) const INITIAL_STATE: &[u8] = b"APi1";
const NO_VALUE: u8 = 0xc1;

pub(crate) struct CommandEncoder<S: TypedState>(pub(crate) Encoder<S::Command>);

pub(crate) struct TypedMachine<S> {
    store: S,
    applier: Applier,
}

/// Decodes each command, and gives it its [`Context`].
struct Applier {
    progress: Arc<Progress>,
    /// A command from the same build needs no check for unknown fields.
    build_id: u32,
    /// The highest format that this program supports.
    format: u32,
    /// The time and the index of the last command.
    unix_ms: u64,
    index: CommandIndex,
}

impl<S: Store> TypedMachine<S> {
    pub(crate) fn new(store: S, progress: Arc<Progress>, build_id: u32, format: u32) -> Self {
        Self {
            store,
            applier: Applier { progress, build_id, format, unix_ms: 0, index: CommandIndex::default() },
        }
    }

    /// Returns the entry that makes the current state the initial state of a cluster.
    pub(crate) fn initial_state(&self) -> io::Result<Bytes> {
        Ok([&[NO_VALUE][..], &self.store.initial_state()?].concat().into())
    }
}

impl Applier {
    fn header(&self) -> Header {
        Header { unix_ms: self.unix_ms, is_initialized: self.progress.is_initialized.load(Ordering::Acquire) }
    }

    fn reset(&mut self, header: Header) {
        self.index = CommandIndex::default();
        self.unix_ms = header.unix_ms;
        self.progress.is_initialized.store(header.is_initialized, Ordering::Release);
    }

    fn apply<S: Store>(&mut self, target: &mut S::Target, entry: &Entry) -> io::Result<Bytes> {
        if entry.extensions == INITIAL_STATE {
            return Ok(Bytes::new());
        }
        let shares_entry = self.index.log_index() == entry.id.index;
        self.index =
            if shares_entry { (self.index.get() + 1).into() } else { CommandIndex::first_in(entry.id.index) };
        // After a panic the server stops, and the next start rebuilds the state.
        catch_unwind(AssertUnwindSafe(|| self.decode_and_apply::<S>(target, entry))).unwrap_or_else(|panic| {
            match panic.downcast_ref::<MissingApply>() {
                // It has changed nothing, on any server.
                Some(missing) if missing.state == TypeId::of::<S::Target>() => {
                    Ok(error_response(&missing.message))
                }
                _ => Err(self.progress.panicked(&self.location(), &*panic, S::IS_ON_DISK)),
            }
        })
    }

    fn location(&self) -> String {
        format!("command {} at log index {}", self.index, self.index.log_index())
    }

    fn decode<C: serde::Serialize + DeserializeOwned>(
        &self,
        entry: &Entry,
        is_same_build: bool,
    ) -> io::Result<C> {
        let command = if is_same_build {
            codec::decode(&entry.data)
        } else {
            self.progress.has_other_build.store(true, Ordering::Release);
            codec::decode_lossless(&entry.data)
        };
        // Skipping it would make this replica differ from the others for ever.
        command.map_err(|error| match (entry.id.index, self.progress.format()) {
            (index, format) if format < self.format => {
                self.progress.block(index, &format!("this build cannot decode a command of format {format} ({error})"))
            }
            (index, _) => self.progress.fail(format!(
                "this version cannot decode the command at log index {index} ({error}); the data is intact: upgrade this server"
            )),
        })
    }

    /// Fails unless the rejection of the current command is the cluster's result.
    fn check_rejection(&self, rejection: Rejection, is_author: bool) -> io::Result<()> {
        let Self { progress, index, .. } = self;
        let format = progress.format();
        let (doubt, reason) = match rejection {
            Rejection::Schema(reason) if format < self.format => (Doubt::Rare { is_author }, reason),
            Rejection::Data(reason) if format < self.format => (Doubt::Common, reason),
            Rejection::Budget if !is_author => {
                let reason = "a command of another build is near or over its budget";
                return progress.confirm_rejection(*index, Doubt::Rare { is_author }, reason);
            }
            _ => {
                progress.doubts.record_rejection(*index);
                return Ok(());
            }
        };
        let reason = format!("a command of this build does not fit the schema of format {format} ({reason})");
        let confirmed = progress.confirm_rejection(*index, doubt, &reason);
        confirmed.inspect_err(|_| *progress.unsupported.lock() = Some((format, reason)))
    }

    fn decode_and_apply<S: Store>(&mut self, target: &mut S::Target, entry: &Entry) -> io::Result<Bytes> {
        let index = self.index;
        let (rest, meta) = CommandMeta::split(&entry.extensions);
        let is_same_build = meta.is_some_and(|meta| meta.build_id == self.build_id);
        let command = self.decode(entry, is_same_build)?;
        if let Err(reason) = self.progress.check_format(S::required_format(&command)) {
            // The proposer has checked the format too, but the restore of a backup may have overtaken it.
            return match is_same_build {
                true => self
                    .progress
                    .confirm_rejection(index, Doubt::Rare { is_author: true }, &reason)
                    .map(|()| error_response(&reason)),
                false => Err(self.progress.block(entry.id.index, &reason)),
            };
        }
        let leader = LeaderMeta::decode(rest).unwrap_or_default();
        let is_author = leader.build_id == self.build_id;
        // Another build may count differently, so near the limit it takes the leader's result.
        let budget = leader.budget.map(|budget| if is_author { budget } else { budget / 2 });
        self.progress.lacks_budget.store(budget.is_none(), Ordering::Relaxed);
        self.unix_ms = self.unix_ms.max(meta.map_or(0, |meta| meta.unix_ms));
        let (format, time) = (self.progress.format(), time_of(self.unix_ms));
        let context = Context { index, term: entry.id.term, format, time, budget, revision: 0 };
        let response = S::apply(target, command, &context)?;
        S::rejection(&response, &context)
            .map_or(Ok(()), |rejection| self.check_rejection(rejection, is_author))?;
        if S::IS_ON_DISK {
            self.progress.doubts.record_applied(index);
        }
        if format < self.format {
            self.progress.has_early_commands.store(true, Ordering::Release);
        }
        let response = encode_response(&response, meta.map(|_| index));
        if let Some(recording) = &self.progress.recording {
            recording.lock().push(&entry.data, context, &response);
        }
        Ok(response)
    }
}

fn time_of(unix_ms: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms)
}

fn encode_response<R: serde::Serialize + DeserializeOwned>(
    response: &R,
    index: Option<CommandIndex>,
) -> Bytes {
    match codec::encode_checked(response) {
        Ok(mut bytes) => {
            if let Some(index) = index {
                bytes.extend_from_slice(&index.get().to_le_bytes());
            }
            bytes.into()
        }
        Err(error) => error_response(&error.to_string()),
    }
}

/// The proposer gets an error, and the cluster keeps running.
fn error_response(text: &str) -> Bytes {
    [&[NO_VALUE], text.as_bytes()].concat().into()
}

pub(crate) fn decode_response<R: DeserializeOwned>(bytes: &[u8]) -> io::Result<R> {
    match bytes {
        [NO_VALUE, text @ ..] => Err(io::Error::other(String::from_utf8_lossy(text))),
        _ => codec::decode(bytes),
    }
}

/// Returns the index of the command that has this response; `None` if the response has none.
pub(crate) fn index_of_response(bytes: &[u8]) -> Option<CommandIndex> {
    codec::trailing_bytes(bytes).try_into().ok().map(u64::from_le_bytes).map(CommandIndex::from)
}

impl<S: Store> StateMachine for TypedMachine<S> {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        self.try_apply(commands).expect("the state machine failed")
    }

    fn try_apply(&mut self, commands: &[Entry]) -> io::Result<Vec<Bytes>> {
        let Self { store, applier } = self;
        applier.progress.changes.fetch_add(1, Ordering::Release);
        if let Some(first) = commands.first().filter(|_| !applier.header().is_initialized) {
            store.initialize(first.data.get(1..).filter(|_| first.extensions == INITIAL_STATE))?;
            applier.progress.is_initialized.store(true, Ordering::Release);
        }
        store
            .write(|target| commands.iter().map(|entry| applier.apply::<S>(target, entry)).collect())
            .map_err(|error| store.apply_failed(&applier.location(), error))
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        let Some((checkpoint, header)) = self.store.load()? else { return Ok(None) };
        self.applier.reset(header);
        Ok(Some(checkpoint))
    }

    fn commit_checkpoint(&mut self, checkpoint: &Checkpoint) -> io::Result<()> {
        self.store.commit(checkpoint, self.applier.header())
    }

    fn configuration_committed(&mut self, _: LogIndex, configuration: &Configuration) {
        if let Some(cluster) = configuration.cluster() {
            self.store.set_cluster(cluster);
        }
    }

    fn snapshot(&self) -> SnapshotWriter {
        self.store.export(self.applier.header())
    }

    fn digest(&self) -> Option<Digester> {
        // Before that, each server still has its own initial value.
        Some(if self.applier.header().is_initialized { self.store.digest() } else { Box::new(|| Ok(0)) })
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()> {
        self.applier.progress.changes.fetch_add(1, Ordering::Release);
        self.store.import(snapshot).map(|header| self.applier.reset(header))
    }
}

impl<S: Store> Migrate for TypedMachine<S> {
    fn migrate(&mut self, migration: Migration) -> io::Result<Outcome> {
        self.applier.progress.changes.fetch_add(1, Ordering::Release);
        let Migration { at, to: format, .. } = migration;
        let index = CommandIndex::first_in(at.index);
        let unix_ms = self.applier.unix_ms.max(migration.unix_ms.unwrap_or(0));
        // An entry without a time may be from release 0.1.3.
        let budget = migration.unix_ms.map(|_| u32::MAX);
        let context = Context { index, term: at.term, format, time: time_of(unix_ms), budget, revision: 0 };
        let outcome = self.store.migrate(migration, &context)?;
        if outcome == Some(Ok(())) && !migration.is_trial {
            self.applier.unix_ms = unix_ms;
        }
        Ok(outcome)
    }
}
