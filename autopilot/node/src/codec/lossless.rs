//! Decodes `MessagePack` that another version of the application wrote, and fails if that would drop a field's value.
//!
//! The writer flags each field that has its default value; only those may be dropped.

use std::any::type_name;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{msgpack, unchecked};

/// The limit on the number of possibly dropped fields (candidates) to test, since each test decodes the whole value.
/// It is reached only if the type's decoder rewrites map keys.
const CANDIDATES_MAX: usize = 64;

/// Decodes the first value in `bytes`. It may have fields that `T` lacks only if the writer flagged them as defaults.
pub(crate) fn decode_lossless<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    let value = unchecked::decode(bytes)?;
    let written = hash_field_paths(bytes);
    if written != 0 {
        let reencoded = unchecked::encode(&value)?;
        if hash_field_paths(&reencoded) != written
            && let Some(name) = ignored_field::<T>(bytes, &reencoded)
        {
            let (name, owner) = (String::from_utf8_lossy(name), type_name::<T>());
            return Err(io::Error::other(format!(
                "{owner} has no field `{name}`, so its value would be lost"
            )));
        }
    }
    Ok(value)
}

/// A hash of the paths of all fields; zero without fields.
fn hash_field_paths(bytes: &[u8]) -> u64 {
    let mut sum = 0_u64;
    msgpack::fields(bytes, |_| true, |field| sum = sum.wrapping_add(field.path));
    sum
}

/// Returns a field that is in `written` but not in `reencoded`, and that the decoder does not read under another name.
/// Each candidate is replaced with an invalid value; if decoding still succeeds, the decoder ignores that field.
///
/// A wrapper around the decoder would miss the fields of tagged enums and flattened structs, which serde buffers.
fn ignored_field<'a, T: DeserializeOwned>(written: &'a [u8], reencoded: &[u8]) -> Option<&'a [u8]> {
    let mut missing: HashMap<u64, i32> = HashMap::new();
    for (bytes, count) in [(written, 1), (reencoded, -1)] {
        msgpack::fields(bytes, |_| true, |field| *missing.entry(field.path).or_default() += count);
    }
    let mut candidates: BTreeMap<_, Vec<_>> = BTreeMap::new();
    msgpack::fields(
        written,
        |_| true,
        |field| {
            if !field.is_default && missing[&field.path] > 0 {
                candidates.entry((field.depth, field.name)).or_default().push(field.invalidate());
            }
        },
    );
    let mut candidates: Vec<_> = candidates.into_iter().collect();
    // Prefer names that occur more than once: the others may be keys of a map rather than fields of a struct.
    candidates.sort_by_key(|(_, edits)| Reverse(edits.len() > 1));
    candidates.truncate(CANDIDATES_MAX);
    candidates.sort_by_key(|(key, _)| *key);
    candidates.into_iter().find_map(|((_, name), edits)| {
        rmp_serde::from_slice::<T>(&msgpack::edit(written, edits)).is_ok().then_some(name)
    })
}
