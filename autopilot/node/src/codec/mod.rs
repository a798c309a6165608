//! Encodes an application's commands, responses and state as `MessagePack` with field names.
//!
//! Two rules keep replicas equal. A value is encoded only if it decodes to the same value. And a version may ignore a
//! field that it does not know only if the field has its default value.

mod checked;
mod defaults;
mod digest;
mod lossless;
mod msgpack;
#[cfg(test)]
mod tests;
mod unchecked;

pub(crate) use checked::{Encoder, UnverifiedEncoding, encode_checked, round_trip_error};
pub(crate) use digest::{SequenceOrder, difference, digest};
pub(crate) use lossless::decode_lossless;
pub(crate) use msgpack::trailing_bytes;
pub(crate) use unchecked::{decode, encode};
