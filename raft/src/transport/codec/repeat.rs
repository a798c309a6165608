//! One byte stands for a message that equals the previous one on its connection, as most do in an idle cluster.
//!
//! The byte 0xc1 repeats the previous message in its direction, if that had at most 1,024 bytes. A sender uses it once a
//! response on that connection has had the feature flag 512. The receiver may then use it for its responses too.

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// It is no RPC type, and `MessagePack` never uses it.
const REPEAT: u8 = 0xc1;
/// Longer messages have no short form.
const BYTES_MAX: usize = 1024;

/// The previous message in one direction of a connection, unless it was long.
#[derive(Debug, Default)]
pub(crate) struct PreviousMessage(Vec<u8>);

impl PreviousMessage {
    pub(super) fn set(&mut self, message: &[u8]) {
        self.0.clear();
        if message.len() <= BYTES_MAX {
            self.0.extend_from_slice(message);
        }
    }

    /// Appends the message that `encode` writes, or its short form if the receiver `is_able` to read that.
    pub(crate) fn put(&mut self, out: &mut BytesMut, is_able: bool, encode: impl FnOnce(&mut BytesMut)) {
        let start = out.len();
        encode(out);
        if is_able && out[start..] == self.0 {
            out.truncate(start);
            out.put_u8(REPEAT);
        } else {
            self.set(&out[start..]);
        }
    }

    /// Whether `bytes` begin with the short form of this message.
    pub(super) fn is_repeated(&self, bytes: &[u8]) -> bool {
        bytes.first() == Some(&REPEAT) && !self.0.is_empty()
    }

    pub(super) fn take_repeated(&self, bytes: &mut BytesMut) -> Option<Bytes> {
        self.is_repeated(bytes).then(|| {
            bytes.advance(1);
            Bytes::copy_from_slice(&self.0)
        })
    }
}
