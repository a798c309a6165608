//! The trait of a typed state that is kept in a database.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::replicated::Context;

/// The result of a call to the database. An error in a transaction stops this server until it is restarted.
pub type DatabaseResult<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// A database that is changed by commands. After a restart the server continues from its last commit.
/// `docs/guides/durable-state.md` is the guide.
///
/// The node has one transaction open at a time, and any number of views beside it. Commands, responses and rows are
/// encoded and checked like the values of a [`Replicated`](crate::Replicated) state.
#[expect(clippy::missing_errors_doc, reason = "`DatabaseResult` describes them")]
pub trait Durable: Send + Sync + 'static {
    /// A change of the state.
    type Command: Serialize + DeserializeOwned;
    /// What the proposer of a command gets.
    type Response: Serialize + DeserializeOwned;
    /// The unit of snapshots and digests, such as a key with its value. For several tables, use an enum.
    type Row: Serialize + DeserializeOwned;
    /// A write transaction. Dropping it must discard its changes.
    type Transaction: Send;
    /// A read transaction.
    type View: Send;

    /// Begins a transaction.
    fn begin(&self) -> DatabaseResult<Self::Transaction>;

    /// Applies a command. It must be deterministic, because every server runs it. Reject an invalid command in the
    /// response, and return an error only for a local failure, such as a full disk.
    fn apply(
        transaction: &mut Self::Transaction,
        command: Self::Command,
        context: &Context,
    ) -> DatabaseResult<Self::Response>;

    /// Updates the checkpoint, and commits durably. The checkpoint is the node's own table of opaque keys and values,
    /// in which `None` deletes a key.
    fn commit(
        &self,
        transaction: Self::Transaction,
        checkpoint: &[(&[u8], Option<&[u8]>)],
    ) -> DatabaseResult<()>;

    /// Returns the state as of the last commit. Later commits must neither show in the view nor wait for it.
    fn view(&self) -> DatabaseResult<Self::View>;

    /// Returns all keys and values of the checkpoint.
    fn checkpoint(view: &Self::View) -> DatabaseResult<Vec<(Vec<u8>, Vec<u8>)>>;

    /// Emits all of the state, without the checkpoint. The order does not count in the digest.
    fn export(view: &Self::View, emit: impl FnMut(Self::Row) -> DatabaseResult<()>) -> DatabaseResult<()>;

    /// Replaces all of the state, but not the checkpoint. The rows are in the order of their export.
    fn import(
        transaction: &mut Self::Transaction,
        rows: impl Iterator<Item = Self::Row>,
    ) -> DatabaseResult<()>;

    /// See [`Replicated::required_format`](crate::Replicated::required_format).
    fn required_format(command: &Self::Command) -> u32 {
        let _ = command;
        0
    }
}
