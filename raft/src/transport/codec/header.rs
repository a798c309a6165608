//! The header of every message: the sender, plus extensions that identify the intended receiver. Its fields are keys of
//! the message's MessagePack map, as in the Go library hashicorp/raft.

use bytes::{Bytes, BytesMut};

use super::msgpack::{MsgpackError, Reader, put_raw, put_raw_or_nil, put_signed};
use super::{put_bytes, put_number};

/// The header of every message. Fields other than the version, ID and address are extensions: they are
/// omitted when zero or absent, and Go servers neither send nor read them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Header {
    pub protocol_version: i64,
    pub id: Option<Bytes>,
    pub addr: Option<Bytes>,
    /// In requests, the ID of the intended receiver. This crate always sets it.
    pub to: Option<Bytes>,
    /// In requests, the incarnation expected of the receiver; in responses, the responder's own.
    pub incarnation: u64,
    /// The match index: in requests, the last log index that the receiver is known to have.
    pub held: u64,
    /// The cluster ID of the sender, in requests.
    pub epoch: u64,
    /// In the response to a pre-vote, whether the responder has no state.
    pub is_empty: bool,
}

impl Header {
    /// Reads the value of the map key `name`. Returns false if that key is not a header field.
    pub(super) fn read_field(&mut self, name: &[u8], from: &mut Reader) -> Result<bool, MsgpackError> {
        match name {
            b"ProtocolVersion" => self.protocol_version = from.signed()?,
            b"ID" => self.id = from.raw()?,
            b"Addr" => self.addr = from.raw()?,
            b"To" => self.to = from.raw()?,
            b"Incarnation" => self.incarnation = from.unsigned()?,
            b"Held" => self.held = from.unsigned()?,
            b"Empty" => self.is_empty = from.unsigned()? != 0,
            b"Epoch" => self.epoch = from.unsigned()?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    pub(super) fn put_addr(&self, out: &mut BytesMut) {
        put_raw(out, b"Addr");
        put_raw_or_nil(out, self.addr.as_deref());
    }

    pub(super) fn put_id(&self, out: &mut BytesMut) {
        put_raw(out, b"ID");
        put_raw_or_nil(out, self.id.as_deref());
    }

    /// How many keys [`Header::put_extensions`] writes.
    pub(super) fn extension_count(&self) -> u8 {
        let numbers = [self.is_empty.into(), self.epoch, self.held, self.incarnation];
        u8::from(self.to.is_some()) + numbers.map(|number| u8::from(number != 0)).iter().sum::<u8>()
    }

    /// Writes the extension fields, after the standard ones.
    pub(super) fn put_extensions(&self, out: &mut BytesMut) {
        let numbers: [(&[u8], u64); 4] = [
            (b"Empty", self.is_empty.into()),
            (b"Epoch", self.epoch),
            (b"Held", self.held),
            (b"Incarnation", self.incarnation),
        ];
        for (name, number) in numbers.into_iter().filter(|(_, number)| *number != 0) {
            put_number(out, name, number);
        }
        if self.to.is_some() {
            put_bytes(out, b"To", self.to.as_deref());
        }
    }

    pub(super) fn put_version(&self, out: &mut BytesMut) {
        put_raw(out, b"ProtocolVersion");
        put_signed(out, self.protocol_version);
    }
}
