//! Adapts a [`Replicated`] state, which works on serde types, to Raft's byte-level state machine.
//!
//! ```text
//! command         the value; the extensions end with the command's metadata
//! initial state   0xc1, the value; the extensions are "APi1"
//! response        the value, then index:u64le if the command has metadata; or 0xc1 and the text of an error
//! snapshot        the value, "APt1" unix_ms:u64le initialized:u8
//! ```
//! Values are encoded as `MessagePack`, in which no value starts with 0xc1. The extensions are the metadata bytes of a
//! log entry. Release 0.1.0 neither reads nor writes the bytes that follow a value.

use std::io::{self, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use parking_lot::RwLock;
use raft::core::Entry;
use raft::{Digester, SnapshotWriter, StateMachine};
use serde::de::DeserializeOwned;

use super::command_meta::CommandMeta;
use super::progress::{Progress, Recording};
use super::replicated::{CommandIndex, Context, Replicated, missing_apply};
use crate::codec::{self, Encoder, SequenceOrder, UnverifiedEncoding};

/// The extensions of the entry that holds the initial state.
pub(crate) const INITIAL_STATE: &[u8] = b"APi1";
const NO_VALUE: u8 = 0xc1;
const TRAILER: &[u8] = b"APt1";

pub(crate) struct CommandEncoder<S: Replicated>(pub(crate) Encoder<S::Command>);

pub(crate) struct SerdeStateMachine<S> {
    state: Arc<RwLock<S>>,
    encoder: Arc<Encoder<S>>,
    /// The status that the state machine shares with the rest of the server.
    progress: Arc<Progress>,
    /// The checksum of this server's executable. A command from the same build needs no check for unknown fields.
    build_id: u32,
    /// The time and the index of the last command.
    unix_ms: u64,
    index: CommandIndex,
}

impl<S: Replicated> SerdeStateMachine<S> {
    pub(crate) fn new(state: Arc<RwLock<S>>, progress: Arc<Progress>, build_id: u32) -> Self {
        state.write().after_load();
        let typed = Self {
            state,
            encoder: Arc::default(),
            progress,
            build_id,
            unix_ms: 0,
            index: CommandIndex::default(),
        };
        typed.restart_recording(&typed.state.read());
        typed
    }

    /// Returns the entry that makes the current state the initial state of a cluster.
    pub(crate) fn initial_state(&self) -> io::Result<Bytes> {
        Ok([&[NO_VALUE][..], &self.encoder.encode(&self.state.read())?].concat().into())
    }

    /// In a test cluster, starts a new recording of the applied commands, so that a test can replay them.
    fn restart_recording(&self, state: &S) {
        if let Some(recording) = &self.progress.recording {
            *recording.lock() =
                Recording { before: codec::encode(state).unwrap_or_default(), ..Recording::default() };
        }
    }

    fn decode_state(&self, bytes: &[u8]) -> io::Result<S> {
        let mut state: S = codec::decode_lossless(bytes).map_err(|error| {
            self.progress.fail(format!(
                "this version cannot decode the stored state ({error}); the data is intact: start the version that wrote it, or see \"Change a field\" in docs/guides/node.md"
            ))
        })?;
        state.after_load();
        Ok(state)
    }

    fn initialize(&self, state: &mut S, entry: &Entry) -> io::Result<()> {
        if !self.progress.is_initialized.load(Ordering::Acquire) {
            let initial = self.decode_state(entry.data.get(1..).unwrap_or_default())?;
            // If the states are equal, keep the current one, so that its non-serialized fields are preserved.
            if !matches!(codec::difference(state, &initial, SequenceOrder::Significant), Ok(None)) {
                *state = initial;
                self.restart_recording(state);
            }
        }
        Ok(())
    }

    fn apply_command(&mut self, state: &mut S, entry: &Entry) -> io::Result<Bytes> {
        let (index, meta) = (self.index, CommandMeta::split(&entry.extensions).1);
        let is_same_build = meta.is_some_and(|meta| meta.build_id == self.build_id);
        let command =
            if is_same_build { codec::decode(&entry.data) } else { codec::decode_lossless(&entry.data) };
        // Skipping it would make this replica differ from the others for ever.
        let command = command.map_err(|error| {
            self.progress.fail(format!(
                "this version cannot decode the command at log index {} ({error}); the data is intact: upgrade this server", entry.id.index
            ))
        })?;
        self.unix_ms = self.unix_ms.max(meta.map_or(0, |meta| meta.unix_ms));
        let time = SystemTime::UNIX_EPOCH + Duration::from_millis(self.unix_ms);
        // The format is the active version of the application's commands and rules.
        let context = Context { index, term: entry.id.term, format: self.progress.format(), time };
        let response = encode_response(&state.apply_with(command, &context), meta.map(|_| index));
        if let Some(recording) = &self.progress.recording {
            recording
                .lock()
                .push(&entry.data, context, &response, || codec::encode(state).unwrap_or_default());
        }
        Ok(response)
    }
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

/// Returns the index of the command that has this response; `None` if the leader runs release 0.1.0.
pub(crate) fn index_of_response(bytes: &[u8]) -> Option<CommandIndex> {
    codec::trailing_bytes(bytes).try_into().ok().map(u64::from_le_bytes).map(CommandIndex::from)
}

impl<S: Replicated> StateMachine for SerdeStateMachine<S> {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        self.try_apply(commands).expect("the state machine failed")
    }

    fn try_apply(&mut self, commands: &[Entry]) -> io::Result<Vec<Bytes>> {
        let state = Arc::clone(&self.state);
        let (mut state, mut responses) = (state.write(), Vec::with_capacity(commands.len()));
        for entry in commands {
            let shares_entry = self.index.log_index() == entry.id.index;
            self.index = if shares_entry {
                (self.index.get() + 1).into()
            } else {
                CommandIndex::first_in(entry.id.index)
            };
            // After a panic the server stops, and the next start rebuilds the state.
            let response = catch_unwind(AssertUnwindSafe(|| match entry.extensions == INITIAL_STATE {
                true => self.initialize(&mut state, entry).map(|()| Bytes::new()),
                false => self.apply_command(&mut state, entry),
            }));
            let location = || format!("command {} at log index {}", self.index, entry.id.index);
            responses.push(match response {
                // It has changed nothing, on any server.
                Err(panic) if panic.downcast_ref() == Some(&missing_apply::<S>()) => {
                    error_response(&missing_apply::<S>())
                }
                response => response.map_err(|panic| self.progress.panicked(&location(), &*panic))??,
            });
            self.progress.is_initialized.store(true, Ordering::Release);
        }
        Ok(responses)
    }

    fn snapshot(&self) -> SnapshotWriter {
        let encoded = UnverifiedEncoding::new(&*self.state.read());
        let is_initialized = self.progress.is_initialized.load(Ordering::Acquire);
        let trailer = [TRAILER, &self.unix_ms.to_le_bytes(), &[is_initialized.into()]].concat();
        let (state, encoder) = (Arc::clone(&self.state), Arc::clone(&self.encoder));
        Box::new(move |out| {
            // If the round trip fails, build the error from the current state, which most likely fails the same way.
            out.write_all(&encoder.verify(encoded?, || codec::round_trip_error(&*state.read()))?)?;
            out.write_all(&trailer)
        })
    }

    fn digest(&self) -> Option<Digester> {
        let state = self.state.read();
        let digest = match self.progress.is_initialized.load(Ordering::Acquire) {
            true => Replicated::digest(&*state).map_or_else(|| codec::replica_digest(&*state), Ok),
            // Each server still has its own initial value.
            false => Ok(0),
        };
        Some(Box::new(|| digest.map_err(io::Error::other)))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        snapshot.read_to_end(&mut bytes)?;
        let restored = self.decode_state(&bytes)?;
        let trailer = codec::trailing_bytes(&bytes).strip_prefix(TRAILER).and_then(<[u8]>::split_first_chunk);
        self.index = CommandIndex::default();
        self.unix_ms = trailer.map_or(0, |(unix_ms, _)| u64::from_le_bytes(*unix_ms));
        self.progress.is_initialized.store(trailer.is_none_or(|(_, rest)| rest != [0]), Ordering::Release);
        let mut state = self.state.write();
        *state = restored;
        self.restart_recording(&state);
        Ok(())
    }
}

/// Fails for a snapshot that this version cannot restore completely.
pub(crate) fn check_snapshot<S: Replicated>(snapshot: &mut dyn Read) -> io::Result<()> {
    let mut bytes = Vec::new();
    snapshot.read_to_end(&mut bytes)?;
    codec::decode_lossless::<S>(&bytes).map(drop)
}
