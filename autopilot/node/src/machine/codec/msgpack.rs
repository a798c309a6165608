//! Finds and rewrites the fields of a `MessagePack` value without knowing its Rust type.
//!
//! A field is flagged as having its default value by encoding its name with the `Str16` marker, although a shorter one
//! would do.

use std::borrow::Cow;
use std::io::{self, Write};
use std::ops::Range;

use rmp::Marker;

use super::digest::{mix, mix_bytes};
use super::encoded::Encoded;

/// Deeper values are not examined. The decoder has the same limit.
const DEPTH_MAX: usize = 1024;
/// Names of this length or more cannot be flagged, because they need `Str16` anyway.
pub(super) const NAME_BYTES_MAX: usize = 256;

/// An entry of a map with a text key. Structs and enum variants are encoded as such maps.
pub(super) struct Field<'a> {
    pub(super) name: Cow<'a, [u8]>,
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
pub(super) struct Edit {
    range: Range<usize>,
    bytes: [u8; 5],
    length: usize,
}

impl Edit {
    fn new(range: Range<usize>, replacement: &[u8]) -> Self {
        let mut bytes = [0; 5];
        bytes[..replacement.len()].copy_from_slice(replacement);
        Self { range, bytes, length: replacement.len() }
    }
}

impl Field<'_> {
    /// Flags the field as having its default value: its name gets a 16-bit length, which it does not need.
    pub(super) fn flag_as_default(&self) -> Option<Edit> {
        let length = u8::try_from(self.name.len()).ok()?;
        Some(Edit::new(
            self.key_start..self.value.start - self.name.len(),
            &[Marker::Str16.to_u8(), 0, length],
        ))
    }

    pub(super) fn remove(&self) -> [Edit; 2] {
        let header = [&[Marker::Map32.to_u8()][..], &(self.siblings - 1).to_be_bytes()].concat();
        [Edit::new(self.map_header.clone(), &header), Edit::new(self.key_start..self.value.end, &[])]
    }

    /// Replaces the value with an extension type, which a decoder accepts only if it ignores the field.
    pub(super) fn invalidate(&self) -> Edit {
        Edit::new(self.value.clone(), &[Marker::FixExt1.to_u8(), 127, 0])
    }
}

/// Copies a value, with edits that do not overlap.
pub(super) struct Editor<'a> {
    bytes: &'a Encoded<'a>,
    out: &'a mut dyn Write,
    copied: usize,
    pub(super) edits: Vec<Edit>,
}

impl<'a> Editor<'a> {
    pub(super) fn new(bytes: &'a Encoded<'a>, out: &'a mut dyn Write, edits: Vec<Edit>) -> Self {
        Self { bytes, out, copied: 0, edits }
    }

    /// Applies the edits that start before `offset`. No later one may start there.
    pub(super) fn apply_before(&mut self, offset: usize) -> io::Result<()> {
        self.edits.sort_unstable_by_key(|edit| edit.range.start);
        for edit in self.edits.drain(..self.edits.partition_point(|edit| edit.range.start < offset)) {
            assert!(self.copied <= edit.range.start, "edits are applied in order");
            self.bytes.copy(self.copied..edit.range.start, self.out)?;
            self.out.write_all(&edit.bytes[..edit.length])?;
            self.copied = edit.range.end;
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> io::Result<()> {
        self.apply_before(usize::MAX)?;
        self.bytes.copy(self.copied..self.bytes.len(), self.out)
    }
}

/// Decodes an edited copy of a value.
pub(super) fn decode_edited<T: serde::de::DeserializeOwned>(
    bytes: &Encoded<'_>,
    edits: Vec<Edit>,
) -> Option<T> {
    let mut edited = bytes.sibling();
    Editor::new(bytes, &mut edited, edits).finish().ok()?;
    edited.try_decode()
}

/// Returns the length of the first value; `None` if it is malformed.
pub(crate) fn value_len(bytes: &Encoded<'_>) -> Option<usize> {
    fields(bytes, |_| false, |_| {})
}

/// Returns the bytes that follow the first value.
pub(crate) fn trailing_bytes(bytes: &[u8]) -> &[u8] {
    value_len(&bytes.into()).map_or(&[], |end| &bytes[end..])
}

/// Visits each field of the first value whose key satisfies `is_name`, and returns the length of the value; `None` if
/// it is malformed. Other map keys are data rather than field names, so they all hash alike in [`Field::path`].
pub(super) fn fields<'a>(
    bytes: &'a Encoded<'a>,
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
fn header(bytes: &Encoded<'_>, offset: usize) -> Option<(Header, usize)> {
    const HEADER_BYTES_MAX: usize = 5;
    let (header, length) = bytes.with(offset..bytes.len().min(offset + HEADER_BYTES_MAX), parse_header)??;
    Some((header, offset + length))
}

fn parse_header(bytes: &[u8]) -> Option<(Header, usize)> {
    let sized = |width: usize, header: fn(u32) -> Header| {
        let length = bytes.get(1..=width)?.iter().fold(0, |length, byte| length << 8 | u32::from(*byte));
        Some((header(length), 1 + width))
    };
    let extension = |length: u32| Header::Scalar(length.saturating_add(1));
    let header = match Marker::from_u8(*bytes.first()?) {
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
    Some((header, 1))
}

struct Walk<'a, N, V> {
    bytes: &'a Encoded<'a>,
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
        let (key, text) = header(self.bytes, key_start)?;
        let name = match key {
            Header::Text(_) => Some(self.bytes.get(text..start)?).filter(|name| (self.is_name)(name)),
            _ => None,
        };
        let Some(name) = name else {
            return self.value(start, Position { path: mix(position.path, 0), ..position });
        };
        let is_str16 = text - key_start == 3;
        let is_flagged = is_str16 && name.len() < NAME_BYTES_MAX;
        let position = Position {
            path: mix_bytes(position.path, &name),
            is_default: position.is_default || is_flagged,
            ..position
        };
        let end = self.value(start, position)?;
        let Position { path, depth, is_default } = position;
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
