//! The stored form of rows in snapshots and backups.
//!
//! ```text
//! [table: str, values: bin]
//! ```
//! The values of consecutive rows follow each other as `MessagePack`: nil, int, float 64, str or bin. A str may hold any
//! bytes, as SQLite's text does.

use std::fmt;

use autopilot_node::DatabaseResult;
use rmp::{Marker, decode, encode};
use rusqlite::types::ValueRef;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// Consecutive rows of one table: the unit of snapshots and digests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rows(pub(crate) String, pub(crate) Values);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Values(pub(crate) Vec<u8>);

impl Values {
    pub(crate) fn push(&mut self, value: ValueRef<'_>) -> DatabaseResult<()> {
        let out = &mut self.0;
        match value {
            ValueRef::Null => encode::write_nil(out)?,
            ValueRef::Integer(number) => encode::write_sint(out, number).map(drop)?,
            ValueRef::Real(number) => encode::write_f64(out, number)?,
            ValueRef::Blob(bytes) => encode::write_bin(out, bytes)?,
            ValueRef::Text(bytes) => {
                encode::write_str_len(out, bytes.len().try_into()?)?;
                out.extend_from_slice(bytes);
            }
        }
        Ok(())
    }

    pub(crate) fn decode(&self) -> DatabaseResult<Vec<ValueRef<'_>>> {
        let mut input = &self.0[..];
        let mut values = Vec::new();
        while !input.is_empty() {
            values.push(take_value(&mut input).ok_or("the snapshot has a malformed value")?);
        }
        Ok(values)
    }
}

fn take_value<'a>(input: &mut &'a [u8]) -> Option<ValueRef<'a>> {
    match Marker::from_u8(*input.first()?) {
        Marker::Null => input.split_off_first().map(|_| ValueRef::Null),
        Marker::F64 => decode::read_f64(input).ok().map(ValueRef::Real),
        Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
            let length = decode::read_str_len(input).ok()?;
            input.split_off(..length as usize).map(ValueRef::Text)
        }
        Marker::Bin8 | Marker::Bin16 | Marker::Bin32 => {
            let length = decode::read_bin_len(input).ok()?;
            input.split_off(..length as usize).map(ValueRef::Blob)
        }
        _ => decode::read_int(input).ok().map(ValueRef::Integer),
    }
}

impl Serialize for Values {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Values {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_bytes(ValuesVisitor)
    }
}

struct ValuesVisitor;

impl de::Visitor<'_> for ValuesVisitor {
    type Value = Values;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the values of SQLite rows")
    }

    fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Values, E> {
        Ok(Values(bytes.to_vec()))
    }
}
