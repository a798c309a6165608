//! The bytes of a typed state's log entries and responses.
//!
//! ```text
//! command         the value; the extensions end with the command's metadata
//! initial state   0xc1, then the value if the state is in memory; the extensions are "APi1"
//! response        the value, then index:u64le if the command has metadata; or 0xc1 and the text of an error
//! ```
//! Values are encoded as `MessagePack`, in which no value starts with 0xc1. The bytes that follow a value are optional.

use std::io;

use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::codec::{self, PortableHasher};
use super::replicated::CommandIndex;

/// The extensions of the entry that holds the initial state.
pub(crate) const INITIAL_STATE: &[u8] = b"APi1";
pub(super) const NO_VALUE: u8 = 0xc1;

/// Any two rejections are the same result, whatever their texts.
pub(super) const REJECTED: u64 = 0;
/// How `Result::Err` begins.
const ERR: &[u8] = b"\x81\xa3Err";

/// Also returns the result by which the members compare the response.
pub(super) fn encode_response<R: serde::Serialize + DeserializeOwned>(
    response: &R,
    index: Option<CommandIndex>,
    hasher: &PortableHasher,
) -> (Bytes, u64) {
    let encoded = codec::encode_checked(response).and_then(|mut bytes| {
        let result = if bytes.starts_with(ERR) { REJECTED } else { hasher.response(response, &bytes)? };
        bytes.extend(index.iter().flat_map(|it| it.get().to_le_bytes()));
        Ok((bytes.into(), result))
    });
    encoded.unwrap_or_else(|error| (error_response(&error.to_string()), REJECTED))
}

/// The proposer gets an error, and the cluster keeps running.
pub(super) fn error_response(text: &str) -> Bytes {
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
