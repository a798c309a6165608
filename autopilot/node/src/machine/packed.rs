//! Packs several commands into one log entry. Each keeps its own extensions, which name its client session, so retries
//! are still deduplicated.
//!
//! ```text
//! extensions   "APb1"
//! data         for each command: extensions, data
//! response     for each command: its response
//! ```
//! Each byte string is preceded by its length, a little-endian `u32`.
//!
//! Client sessions and the check that a command decodes to itself cost throughput, and packing concurrent commands wins most
//! of it back (`cargo bench -p autopilot-node --bench propose` measures it). Refusals stay independent, as retries do.
//! Applications use a command's index as an id, so they get a [`CommandIndex`](crate::CommandIndex), which includes the
//! position in the entry.

use bytes::Bytes;
use raft::core::Entry;

use crate::machine::control::encoding::{DecodeError, Reader, put_bytes};

/// The extensions that mark an entry as packed.
pub(crate) const PACKED: &[u8] = b"APb1";
/// The most commands in an entry.
pub(crate) const COMMANDS_MAX: usize = 1000;

/// Returns the commands as entries with the same id.
pub(super) fn unpack(entry: &Entry) -> Result<Vec<Entry>, DecodeError> {
    let mut reader = Reader::new(entry.data.clone());
    let mut commands = Vec::new();
    while !reader.is_empty() && commands.len() < COMMANDS_MAX {
        let extensions = reader.bytes("extensions", usize::MAX)?;
        let data = reader.bytes("command", usize::MAX)?;
        commands.push(Entry { id: entry.id, kind: entry.kind.clone(), data, extensions });
    }
    reader.finish().map(|()| commands)
}

pub(super) fn join_responses(responses: &[Bytes]) -> Bytes {
    let mut out = Vec::with_capacity(responses.iter().map(|response| 4 + response.len()).sum());
    responses.iter().for_each(|response| put_bytes(&mut out, response));
    out.into()
}

pub(crate) fn split_responses(joined: Bytes) -> impl Iterator<Item = Bytes> {
    let mut reader = Reader::new(joined);
    std::iter::from_fn(move || reader.bytes("response", usize::MAX).ok())
}
