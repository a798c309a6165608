//! The field encoding of commands and snapshots: integers are little-endian, and byte strings have a 32-bit length.

#![allow(
    clippy::missing_errors_doc,
    reason = "every read fails with the `DecodeError` that describes the bytes"
)]

use bytes::{Buf, BufMut, Bytes};
use thiserror::Error;

/// The state machine's response to a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The condition held; the change was made.
    Applied,
    /// The condition did not hold; nothing was changed.
    Refused,
    /// This version cannot decode the command, so it was not replicated and nothing was changed. Or the response is
    /// from another version.
    Unknown,
}

impl Outcome {
    /// Encodes the outcome.
    #[must_use]
    pub const fn encode(self) -> Bytes {
        Bytes::from_static(match self {
            Self::Applied => &[1],
            Self::Refused => &[0],
            Self::Unknown => &[2],
        })
    }

    /// Decodes an outcome.
    #[must_use]
    pub const fn decode(bytes: &[u8]) -> Self {
        match bytes {
            [1] => Self::Applied,
            [0] => Self::Refused,
            _ => Self::Unknown,
        }
    }
}

/// An error from decoding a command or snapshot. Nothing was changed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum DecodeError {
    /// The input is truncated.
    #[error("the input ends in the middle of a field")]
    Short,
    /// Bytes are left over.
    #[error("{count} trailing bytes")]
    Trailing {
        /// Their number.
        count: usize,
    },
    /// A format version or a tag that this version does not know.
    #[error("unknown {what} {value}")]
    Unknown {
        /// The name of the field that holds it.
        what: &'static str,
        /// Its value.
        value: u8,
    },
    /// A length above its limit.
    #[error("{what}: the length is {length}, the limit is {limit}")]
    TooLong {
        /// The name of the field that is too long.
        what: &'static str,
        /// Its length in bytes or elements.
        length: usize,
        /// The limit.
        limit: usize,
    },
    /// Text that is not UTF-8.
    #[error("{what} is not UTF-8")]
    NotUtf8 {
        /// The name of the field that holds the text.
        what: &'static str,
    },
    /// JSON that this version cannot parse.
    #[error("{what} cannot be read: {problem}")]
    Malformed {
        /// The name of the field that holds the JSON.
        what: &'static str,
        /// The parse error.
        problem: String,
    },
    /// The checksum does not match.
    #[error("the checksum does not match")]
    Checksum,
}

/// Appends a byte string.
///
/// # Panics
/// If it has 4 GiB or more.
pub fn put_bytes(out: &mut impl BufMut, bytes: &[u8]) {
    out.put_u32_le(u32::try_from(bytes.len()).expect("fields are limited to less than 4 GiB"));
    out.put_slice(bytes);
}

/// Appends an optional compare-and-set index.
pub fn put_cas(out: &mut impl BufMut, cas: Option<u64>) {
    match cas {
        Some(index) => {
            out.put_u8(1);
            out.put_u64_le(index);
        }
        None => out.put_u8(0),
    }
}

/// Decodes fields from the front of a buffer.
#[derive(Debug)]
pub struct Reader {
    rest: Bytes,
}

impl Reader {
    /// Creates a reader at the start of the buffer.
    #[must_use]
    pub const fn new(rest: Bytes) -> Self {
        Self { rest }
    }

    /// Returns whether all bytes have been read.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    fn take(&mut self, count: usize) -> Result<Bytes, DecodeError> {
        if self.rest.len() < count {
            return Err(DecodeError::Short);
        }
        Ok(self.rest.split_to(count))
    }

    /// Reads a byte.
    pub fn u8(&mut self) -> Result<u8, DecodeError> {
        Ok(self.take(1)?[0])
    }

    /// Reads a 32-bit integer.
    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        self.rest.try_get_u32_le().map_err(|_| DecodeError::Short)
    }

    /// Reads a 64-bit integer.
    pub fn u64(&mut self) -> Result<u64, DecodeError> {
        self.rest.try_get_u64_le().map_err(|_| DecodeError::Short)
    }

    /// Reads a byte that is 0 or 1.
    pub fn flag(&mut self, what: &'static str) -> Result<bool, DecodeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            value => Err(DecodeError::Unknown { what, value }),
        }
    }

    /// Reads a byte that must have this value.
    pub fn expect(&mut self, what: &'static str, expected: u8) -> Result<(), DecodeError> {
        let value = self.u8()?;
        if value == expected { Ok(()) } else { Err(DecodeError::Unknown { what, value }) }
    }

    /// Reads a byte string without copying it.
    pub fn bytes(&mut self, what: &'static str, limit: usize) -> Result<Bytes, DecodeError> {
        let length = self.u32()? as usize;
        if length > limit {
            return Err(DecodeError::TooLong { what, length, limit });
        }
        self.take(length)
    }

    /// Reads a UTF-8 string.
    pub fn text(&mut self, what: &'static str, limit: usize) -> Result<String, DecodeError> {
        let bytes = self.bytes(what, limit)?;
        String::from_utf8(bytes.to_vec()).map_err(|_| DecodeError::NotUtf8 { what })
    }

    /// Reads an element count, and checks the limit before anything is allocated.
    pub fn count(&mut self, what: &'static str, limit: usize) -> Result<usize, DecodeError> {
        let length = self.u32()? as usize;
        if length > limit { Err(DecodeError::TooLong { what, length, limit }) } else { Ok(length) }
    }

    /// Reads an optional compare-and-set index.
    pub fn cas(&mut self) -> Result<Option<u64>, DecodeError> {
        if self.flag("condition")? { self.u64().map(Some) } else { Ok(None) }
    }

    /// Checks that no bytes are left.
    pub fn finish(&self) -> Result<(), DecodeError> {
        if self.rest.is_empty() { Ok(()) } else { Err(DecodeError::Trailing { count: self.rest.len() }) }
    }
}
