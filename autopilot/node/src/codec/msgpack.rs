//! Finds and rewrites the fields of a `MessagePack` value without knowing its Rust type.
//!
//! A field is flagged as having its default value by encoding its name with the `Str16` marker, although a shorter one
//! would do.

use std::ops::Range;

use rmp::Marker;

use super::digest::{mix, mix_bytes};

/// Deeper values are not examined. The decoder has the same limit.
const DEPTH_MAX: usize = 1024;
/// Names of this length or more cannot be flagged, because they need `Str16` anyway.
const NAME_BYTES_MAX: usize = 256;

/// An entry of a map with a text key. Structs and enum variants are encoded as such maps.
pub(super) struct Field<'a> {
    pub(super) name: &'a [u8],
    /// A hash of its name and the names of the enclosing fields.
    pub(super) path: u64,
    pub(super) depth: usize,
    /// Whether the writer flagged it, or an enclosing field, as having its default value.
    pub(super) is_default: bool,
    /// The number of entries in its map.
    pub(super) siblings: u32,
    pub(super) value: Range<usize>,
    key_start: usize,
    map_header: Range<usize>,
}

/// Bytes that replace a range.
pub(super) type Edit = (Range<usize>, Vec<u8>);

impl Field<'_> {
    /// Flags the field as having its default value: its name gets a 16-bit length, which it does not need.
    pub(super) fn flag_as_default(&self) -> Option<Edit> {
        let length = u8::try_from(self.name.len()).ok()?;
        Some((self.key_start..self.value.start - self.name.len(), vec![Marker::Str16.to_u8(), 0, length]))
    }

    pub(super) fn remove(&self) -> [Edit; 2] {
        let header = [&[Marker::Map32.to_u8()][..], &(self.siblings - 1).to_be_bytes()].concat();
        [(self.map_header.clone(), header), (self.key_start..self.value.end, Vec::new())]
    }

    /// Replaces the value with an extension type, which a decoder accepts only if it ignores the field.
    pub(super) fn invalidate(&self) -> Edit {
        (self.value.clone(), vec![Marker::FixExt1.to_u8(), 127, 0])
    }
}

/// Applies edits that do not overlap.
pub(super) fn edit(bytes: &[u8], mut edits: Vec<Edit>) -> Vec<u8> {
    edits.sort_unstable_by_key(|(range, _)| range.start);
    let (mut out, mut copied) = (Vec::with_capacity(bytes.len() + 2 * edits.len()), 0);
    for (range, replacement) in edits {
        out.extend_from_slice(&bytes[copied..range.start]);
        out.extend_from_slice(&replacement);
        copied = range.end;
    }
    out.extend_from_slice(&bytes[copied..]);
    out
}

/// Returns the bytes that follow the first value.
pub(crate) fn trailing_bytes(bytes: &[u8]) -> &[u8] {
    fields(bytes, |_| false, |_| {}).map_or(&[], |end| &bytes[end..])
}

/// Visits each field of the first value whose key satisfies `is_name`, and returns the length of the value; `None` if
/// it is malformed. Other map keys are data rather than field names, so they all hash alike in [`Field::path`].
pub(super) fn fields<'a>(
    bytes: &'a [u8],
    is_name: impl Fn(&[u8]) -> bool,
    visit: impl FnMut(Field<'a>),
) -> Option<usize> {
    Walk { bytes, is_name, visit }.value(0, Position::default())
}

#[derive(Clone, Copy, Default)]
struct Position {
    path: u64,
    depth: usize,
    is_default: bool,
}

enum Header {
    Map(u32),
    Array(u32),
    Text(u32),
    /// Any other value, with the size of its remainder.
    Scalar(u32),
}

/// Returns the header of the value at `offset`, and the offset just after that header.
fn header(bytes: &[u8], offset: usize) -> Option<(Header, usize)> {
    let sized = |width: usize, header: fn(u32) -> Header| {
        let length = bytes
            .get(offset + 1..offset + 1 + width)?
            .iter()
            .fold(0, |length, byte| length << 8 | u32::from(*byte));
        Some((header(length), offset + 1 + width))
    };
    let extension = |length: u32| Header::Scalar(length.saturating_add(1));
    let header = match Marker::from_u8(*bytes.get(offset)?) {
        Marker::FixMap(length) => Header::Map(length.into()),
        Marker::FixArray(length) => Header::Array(length.into()),
        Marker::FixStr(length) => Header::Text(length.into()),
        Marker::Map16 => return sized(2, Header::Map),
        Marker::Map32 => return sized(4, Header::Map),
        Marker::Array16 => return sized(2, Header::Array),
        Marker::Array32 => return sized(4, Header::Array),
        Marker::Str8 => return sized(1, Header::Text),
        Marker::Str16 => return sized(2, Header::Text),
        Marker::Str32 => return sized(4, Header::Text),
        Marker::Bin8 => return sized(1, Header::Scalar),
        Marker::Bin16 => return sized(2, Header::Scalar),
        Marker::Bin32 => return sized(4, Header::Scalar),
        Marker::Ext8 => return sized(1, extension),
        Marker::Ext16 => return sized(2, extension),
        Marker::Ext32 => return sized(4, extension),
        Marker::FixPos(_) | Marker::FixNeg(_) | Marker::Null | Marker::True | Marker::False => {
            Header::Scalar(0)
        }
        Marker::U8 | Marker::I8 => Header::Scalar(1),
        Marker::U16 | Marker::I16 | Marker::FixExt1 => Header::Scalar(2),
        Marker::FixExt2 => Header::Scalar(3),
        Marker::U32 | Marker::I32 | Marker::F32 => Header::Scalar(4),
        Marker::FixExt4 => Header::Scalar(5),
        Marker::U64 | Marker::I64 | Marker::F64 => Header::Scalar(8),
        Marker::FixExt8 => Header::Scalar(9),
        Marker::FixExt16 => Header::Scalar(17),
        Marker::Reserved => return None,
    };
    Some((header, offset + 1))
}

struct Walk<'a, N, V> {
    bytes: &'a [u8],
    is_name: N,
    visit: V,
}

impl<'a, N: Fn(&[u8]) -> bool, V: FnMut(Field<'a>)> Walk<'a, N, V> {
    /// Returns the end of the value that starts at `offset`.
    fn value(&mut self, offset: usize, position: Position) -> Option<usize> {
        let (header, next) = header(self.bytes, offset).filter(|_| position.depth < DEPTH_MAX)?;
        let inner = Position { depth: position.depth + 1, ..position };
        match header {
            Header::Text(size) | Header::Scalar(size) => {
                next.checked_add(size as usize).filter(|end| *end <= self.bytes.len())
            }
            Header::Array(length) => (0..length).try_fold(next, |start, _| self.value(start, inner)),
            Header::Map(length) => {
                (0..length).try_fold(next, |start, _| self.entry(start, inner, offset..next, length))
            }
        }
    }

    fn entry(
        &mut self,
        key_start: usize,
        position: Position,
        map_header: Range<usize>,
        siblings: u32,
    ) -> Option<usize> {
        let start = self.value(key_start, position)?;
        let name = match header(self.bytes, key_start)? {
            (Header::Text(_), text) => Some(&self.bytes[text..start]).filter(|name| (self.is_name)(name)),
            _ => None,
        };
        let Some(name) = name else {
            return self.value(start, Position { path: mix(position.path, 0), ..position });
        };
        let is_flagged = self.bytes[key_start] == Marker::Str16.to_u8() && name.len() < NAME_BYTES_MAX;
        let position = Position {
            path: mix_bytes(position.path, name),
            is_default: position.is_default || is_flagged,
            ..position
        };
        let (end, Position { path, depth, is_default }) = (self.value(start, position)?, position);
        (self.visit)(Field {
            name,
            path,
            depth,
            is_default,
            siblings,
            value: start..end,
            key_start,
            map_header,
        });
        Some(end)
    }
}
