//! The connection for calls, an extension to hashicorp/raft.
//!
//! It opens with an identification, which hashicorp/raft can read since 1.7.0. A mark in its header asks for calls, and a
//! receiver that takes them repeats the mark in its response. Any other receiver is sent nothing more.
//!
//! After that, each message in either direction is two `MessagePack` values: the call's number, and its request or
//! response. Responses may arrive in any order.
//!
//! Calls cannot share Raft's connections, which respond in order, because the response to a forwarded proposal takes a
//! commit. A feature flag in heartbeats could not announce support: a new server has had no heartbeat, and a leader may have
//! been rolled back to an earlier release since its last. So each connection asks, at the cost of one round trip.

use bytes::{Bytes, BytesMut};

use super::msgpack::{Reader, put_raw, put_unsigned};
use super::{Header, WireError};

/// The mark is in [`Header::held`], which has no other meaning in an identification.
const MARK: u64 = 1;

pub(crate) const fn mark(header: &mut Header) {
    header.held = MARK;
}

pub(crate) const fn is_marked(header: &Header) -> bool {
    header.held == MARK
}

/// A request or a response.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CallFrame {
    pub(crate) number: u64,
    pub(crate) body: Bytes,
}

impl CallFrame {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        put_unsigned(out, self.number);
        put_raw(out, &self.body);
    }

    pub(super) fn decode(bytes: Bytes) -> Result<Self, WireError> {
        let mut from = Reader::new(bytes);
        Ok(Self { number: from.unsigned()?, body: from.raw()?.unwrap_or_default() })
    }
}
