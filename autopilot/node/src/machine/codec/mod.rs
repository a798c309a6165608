//! Encodes an application's commands, responses and state as `MessagePack` with field names.
//!
//! Two rules keep the replicas identical. First, a value is encoded only if it decodes to the same value. Second, a
//! version of the application may ignore an unknown field only if that field has its default value.

mod checked;
mod defaults;
mod digest;
mod encoded;
mod fields;
mod lossless;
mod msgpack;
mod portable;
#[cfg(test)]
mod tests;
mod unchecked;

pub(crate) use checked::{Encoder, UnverifiedEncoding, encode_checked, round_trip_error};
pub(crate) use defaults::used_fields;
pub(crate) use digest::{SequenceOrder, difference, mix, mix_bytes, replica_digest};
pub(crate) use encoded::Encoded;
pub(crate) use fields::Fields;
pub(crate) use lossless::{decode_encoded, decode_lossless};
pub(crate) use msgpack::{trailing_bytes, value_len};
pub(crate) use portable::{Captured, PortableHasher};
pub(crate) use unchecked::{decode, encode};
