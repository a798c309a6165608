//! A snapshot's history on the wire: `APh1` and JSON, after the encoded configuration. Other implementations and earlier
//! releases ignore those bytes.

use bytes::Bytes;
use raft_types::History;

/// UTF-8 never contains the first byte, so the JSON cannot contain the separator.
const SEPARATOR: &[u8] = b"\xffAPh1";

pub(super) fn attach(configuration: Bytes, history: Option<&History>) -> Bytes {
    match history.and_then(|history| serde_json::to_vec(history).ok()) {
        Some(json) => [&configuration, SEPARATOR, &json].concat().into(),
        None => configuration,
    }
}

pub(super) fn find(configuration: &[u8]) -> Option<History> {
    let start = configuration.iter().rposition(|byte| *byte == SEPARATOR[0])?;
    serde_json::from_slice(configuration[start..].strip_prefix(SEPARATOR)?).ok()
}
