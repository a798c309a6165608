//! What the adapter of typed commands needs from the place that keeps the state.

use std::io::{self, Read};

use raft::{Checkpoint, ClusterId, Digester, SnapshotWriter};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::durable::Rejection;
use super::migration::{Migration, Outcome};
use super::replicated::Context;

/// A state with typed commands: a [`Replicated`](crate::Replicated) one, or one [`OnDisk`](crate::OnDisk). It cannot be
/// implemented directly.
#[expect(private_bounds, reason = "the trait is sealed")]
pub trait TypedState: Access<Self::Command, Self::View> + Send + Sync + 'static {
    /// A change of the state.
    type Command: Serialize + DeserializeOwned;
    /// What the proposer of a command gets.
    type Response: Serialize + DeserializeOwned;
    /// What a read sees.
    type View;
}

/// The side of a state that a [`Node`](crate::Node) uses.
pub(crate) trait Access<Command, View> {
    fn format_of(command: &Command) -> u32;

    fn with_view<T>(&self, query: impl FnOnce(&View) -> T) -> io::Result<T>;
}

/// The side of a state that the apply thread uses.
pub(crate) trait Store: Send + 'static {
    type Command: Serialize + DeserializeOwned;
    type Response: Serialize + DeserializeOwned;
    /// What commands are applied to.
    type Target;

    const IS_ON_DISK: bool = false;

    /// Returns what the first leader of a cluster stores in the log.
    fn initial_state(&self) -> io::Result<Vec<u8>>;

    /// Adopts the cluster's initial state. `None` means that the log begins with a command instead.
    fn initialize(&mut self, initial: Option<&[u8]>) -> io::Result<()>;

    /// Runs a batch of commands. Readers see none or all of them.
    fn write<T>(&mut self, batch: impl FnOnce(&mut Self::Target) -> io::Result<T>) -> io::Result<T>;

    fn apply(
        target: &mut Self::Target,
        command: Self::Command,
        context: &Context,
    ) -> io::Result<Self::Response>;

    fn required_format(command: &Self::Command) -> u32;

    fn rejection(_: &Self::Response, _: &Context) -> Option<Rejection> {
        None
    }

    /// Drops what was applied since the last commit.
    fn discard(&mut self) {}

    /// Handles the error of a batch that ended at this command.
    fn apply_failed(&mut self, _command: &str, error: io::Error) -> io::Error {
        error
    }

    /// See [`Migrate::migrate`](super::migration::Migrate::migrate).
    fn migrate(&mut self, _: Migration, _: &Context) -> io::Result<Outcome> {
        Ok(None)
    }

    /// Returns `None` if the state does not survive a restart.
    fn load(&mut self) -> io::Result<Option<(Checkpoint, Header)>> {
        Ok(None)
    }

    fn set_cluster(&mut self, _: ClusterId) {}

    fn commit(&mut self, _: &Checkpoint, _: Header) -> io::Result<()> {
        Ok(())
    }

    fn export(&self, header: Header) -> SnapshotWriter;

    fn import(&mut self, snapshot: &mut dyn Read) -> io::Result<Header>;

    /// Fails for a snapshot that this version cannot import completely.
    fn check(snapshot: &mut dyn Read, data_dir: &std::path::Path) -> io::Result<()>;

    fn digest(&self) -> Digester;

    /// A digest that a new field with a default does not change. Only a state in memory has one.
    fn portable_digest(&self) -> Option<Digester> {
        None
    }
}

/// The adapter's own part of the replicated state, encoded as `unix_ms:u64le initialized:u8`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Header {
    /// The time of the last command.
    pub(super) unix_ms: u64,
    pub(super) is_initialized: bool,
}

impl Header {
    pub(super) const BYTES: usize = 9;
    /// The header of a state whose time is unknown.
    pub(crate) const INITIALIZED: Self = Self { unix_ms: 0, is_initialized: true };

    /// Returns `unix_ms` as a little-endian `u64`, then a byte that says whether the state is initialized.
    pub(super) fn encode(self) -> Vec<u8> {
        [&self.unix_ms.to_le_bytes()[..], &[self.is_initialized.into()]].concat()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (unix_ms, rest) = bytes.split_first_chunk()?;
        Some(Self { unix_ms: u64::from_le_bytes(*unix_ms), is_initialized: rest != [0] })
    }
}
