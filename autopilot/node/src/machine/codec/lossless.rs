//! Decodes `MessagePack` that another version of the application wrote, and fails if that would drop a field's value.
//!
//! The writer flags each field that has its default value; only those may be dropped.
//!
//! Ignoring all unknown fields would make replicas differ. Refusing them all would stop every rolling upgrade that adds a
//! field, because serde writes the new field into each command. With a schema, the leader could check a command alone, but
//! serde cannot describe tagged enums or flattened structs. So the leader asks the members to decode it.

use std::any::type_name;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::encoded::Encoded;
use super::msgpack;

/// The limit on the number of possibly dropped fields (candidates) to test, since each test decodes the whole value.
/// It is reached only if the type's decoder rewrites map keys.
const CANDIDATES_MAX: usize = 64;

/// Decodes the first value in `bytes`. It may have fields that `T` lacks only if the writer flagged them as defaults.
pub(crate) fn decode_lossless<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    decode_encoded(&bytes.into())
}

/// Like [`decode_lossless`], for a value that may be in a file.
pub(crate) fn decode_encoded<T: Serialize + DeserializeOwned>(bytes: &Encoded<'_>) -> io::Result<T> {
    let value = bytes.decode()?;
    let written = hash_field_paths(bytes);
    if written != 0 {
        let reencoded = bytes.sibling().with_value(&value)?;
        if hash_field_paths(&reencoded) != written
            && let Some(name) = ignored_field::<T>(bytes, &reencoded)
        {
            let name = String::from_utf8_lossy(&name);
            let owner = type_name::<T>();
            return Err(io::Error::other(format!(
                "{owner} has no field `{name}`, so its value would be lost"
            )));
        }
    }
    bytes.check_reads().map(|()| value)
}

/// A hash of the paths of all fields; zero without fields.
fn hash_field_paths(bytes: &Encoded<'_>) -> u64 {
    let mut sum = 0_u64;
    msgpack::fields(bytes, |_| true, |field| sum = sum.wrapping_add(field.path));
    sum
}

/// Returns a field that is in `written` but not in `reencoded`, and that the decoder does not read under another name.
/// Each candidate is replaced with an invalid value; if decoding still succeeds, the decoder ignores that field.
///
/// A wrapper around the decoder would miss the fields of tagged enums and flattened structs, which serde buffers.
fn ignored_field<T: DeserializeOwned>(written: &Encoded<'_>, reencoded: &Encoded<'_>) -> Option<Vec<u8>> {
    let mut missing: HashMap<u64, i32> = HashMap::new();
    for (bytes, count) in [(written, 1), (reencoded, -1)] {
        msgpack::fields(bytes, |_| true, |field| *missing.entry(field.path).or_default() += count);
    }
    let mut candidates: BTreeMap<_, Vec<_>> = BTreeMap::new();
    msgpack::fields(
        written,
        |_| true,
        |field| {
            if !field.is_default && missing.get(&field.path) > Some(&0) {
                candidates.entry((field.depth, field.name.clone())).or_default().push(field.invalidate());
            }
        },
    );
    let mut candidates: Vec<_> = candidates.into_iter().collect();
    // Prefer names that occur more than once: the others may be keys of a map rather than fields of a struct.
    candidates.sort_by_key(|(_, edits)| Reverse(edits.len() > 1));
    candidates.truncate(CANDIDATES_MAX);
    candidates.sort_by(|one, other| one.0.cmp(&other.0));
    candidates
        .into_iter()
        .find_map(|((_, name), edits)| msgpack::decode_edited::<T>(written, edits).map(|_| name.into_owned()))
}
