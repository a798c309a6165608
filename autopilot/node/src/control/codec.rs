//! The field encoding of commands and snapshots: integers are little-endian, and byte strings have a 32-bit length.

#![allow(
    clippy::missing_errors_doc,
    reason = "every read fails with the `DecodeError` that describes the bytes"
)]

use bytes::{Buf, BufMut, Bytes};
use thiserror::Error;

/// What the state machine answers to a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The condition held; the change was made.
    Applied,
    /// The condition did not hold; nothing was changed.
    Refused,
    /// The command is none that this version reads back, so it was not replicated, and nothing was changed. Or the answer
    /// is not of this version.
    Unknown,
}

impl Outcome {
    /// The answer's bytes.
    #[must_use]
    pub const fn encode(self) -> Bytes {
        Bytes::from_static(match self {
            Self::Applied => &[1],
            Self::Refused => &[0],
            Self::Unknown => &[2],
        })
    }

    /// Reads an answer.
    #[must_use]
    pub const fn decode(bytes: &[u8]) -> Self {
        match bytes {
            [1] => Self::Applied,
            [0] => Self::Refused,
            _ => Self::Unknown,
        }
    }
}

/// Why bytes are no command or snapshot. Nothing was changed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum DecodeError {
    /// The bytes end too early.
    #[error("the bytes end in the middle of a field")]
    Short,
    /// Bytes are left over.
    #[error("{count} bytes are left over")]
    Trailing {
        /// How many.
        count: usize,
    },
    /// A format version or a tag that this version does not know.
    #[error("unknown {what} {value}")]
    Unknown {
        /// Which field.
        what: &'static str,
        /// Its value.
        value: u8,
    },
    /// A length above its limit.
    #[error("{what}: the length is {length}, the limit is {limit}")]
    TooLong {
        /// Which field.
        what: &'static str,
        /// Its length: bytes, or parts.
        length: usize,
        /// The limit.
        limit: usize,
    },
    /// Text that is not UTF-8.
    #[error("{what} is not UTF-8")]
    NotUtf8 {
        /// Which field.
        what: &'static str,
    },
    /// Text that is not the JSON of this version.
    #[error("{what} cannot be read: {problem}")]
    Malformed {
        /// Which field.
        what: &'static str,
        /// What is wrong with it.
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
    // Keys and values are limited long before 4 GiB.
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

/// Takes fields off the front of some bytes.
#[derive(Debug)]
pub struct Reader {
    rest: Bytes,
}

impl Reader {
    /// Starts to read.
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

    /// How many parts follow; refused above the limit, before anything is made for them.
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
