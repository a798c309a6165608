//! A state machine for serde types.

use std::io::{self, BufReader, Read};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;
use raft::core::Entry;
use raft::{SnapshotWriter, StateMachine};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A state that is kept in memory and changed by commands.
///
/// Commands, responses and snapshots are `MessagePack` with field names. A new field needs `#[serde(default)]`. Propose a
/// new command only when every server runs a version that knows it: a server stops at one that it cannot decode.
///
/// # Cost
/// A snapshot serializes the whole state into memory while no command is applied, so writes pause for that long. For a
/// state of more than some tens of megabytes, use [`Node::raw_builder`](crate::Node::raw_builder).
pub trait Replicated: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// A change of the state.
    type Command: Serialize + DeserializeOwned;
    /// What the proposer of a command gets.
    type Response: Serialize + DeserializeOwned;

    /// Applies a command. It must be deterministic and must not panic, because every server runs it: reject an invalid
    /// command in the response.
    fn apply(&mut self, command: Self::Command) -> Self::Response;
}

pub(crate) fn encode(value: &impl Serialize) -> io::Result<Bytes> {
    rmp_serde::to_vec_named(value).map(Bytes::from).map_err(io::Error::other)
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    rmp_serde::from_slice(bytes).map_err(io::Error::other)
}

pub(crate) fn read<T: DeserializeOwned>(snapshot: &mut dyn Read) -> io::Result<T> {
    rmp_serde::from_read(BufReader::new(snapshot)).map_err(io::Error::other)
}

pub(crate) struct Typed<S>(pub(crate) Arc<RwLock<S>>);

impl<S: Replicated> StateMachine for Typed<S> {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        self.try_apply(commands).expect("a command cannot be decoded")
    }

    fn try_apply(&mut self, commands: &[Entry]) -> io::Result<Vec<Bytes>> {
        let mut state = self.0.write();
        let apply = |entry: &Entry| {
            // Skipping it would make this replica differ from the others for ever.
            let command = decode(&entry.data).map_err(|error| {
                let index = entry.id.index;
                io::Error::other(format!(
                    "this version cannot decode the command at index {index} ({error}); upgrade this server"
                ))
            })?;
            // No MessagePack value is empty, so the proposer gets an error, and the cluster keeps running.
            Ok(encode(&state.apply(command)).unwrap_or_default())
        };
        commands.iter().map(apply).collect()
    }

    fn snapshot(&self) -> SnapshotWriter {
        let state = encode(&*self.0.read());
        Box::new(move |out| out.write_all(&state?))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()> {
        let state = read(snapshot)?;
        *self.0.write() = state;
        Ok(())
    }
}
