//! The snapshot of a [`Durable`] state, which is streamed row by row.
//!
//! ```text
//! 0xc1 "APd1", the header, each row behind its length:u32le, a length of 0
//! ```
//!
//! A database exports typed rows, because opaque bytes would leave the framing, the digest, the check of a backup and the
//! rules for new fields to each application. With rows, the node does all four while it streams. The price is that each row
//! is decoded again when a snapshot is written.

use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};

use crate::machine::codec::{self, Encoder};
use crate::machine::durable::{Durable, Failure};
use crate::machine::store::Header;

/// Called for each row. An error cancels the work.
pub(crate) type Step<'a> = &'a mut dyn FnMut() -> io::Result<()>;

/// No state in memory can begin with the first byte.
pub(crate) const MAGIC: &[u8] = b"\xc1APd1";
const BUFFER_BYTES: usize = 64 << 10;

pub(super) fn other_kind() -> io::Error {
    io::Error::other(
        "the data is that of an in-memory or byte-level state machine, which a `Durable` one cannot read; to convert \
         it, see docs/guides/durable-state.md",
    )
}

/// Fails if `visit` does, even if the application ignores that error.
pub(super) fn for_each<D: Durable>(
    view: &D::View,
    mut visit: impl FnMut(&D::Row) -> io::Result<()>,
) -> io::Result<()> {
    let mut failure = None;
    let exported =
        D::export(view, |row| visit(&row).map_err(|error| failure.insert(error).to_string().into()));
    failure.map_or_else(|| exported.map_err(Failure::of::<D>), Err)
}

pub(super) fn digest<D: Durable>(view: &D::View, step: Step<'_>) -> io::Result<u64> {
    let mut sum = 0_u64;
    for_each::<D>(view, |row| {
        sum = sum.wrapping_add(codec::replica_digest(row).map_err(io::Error::other)?);
        step()
    })?;
    Ok(sum)
}

pub(crate) fn write<D: Durable>(
    view: &D::View,
    header: Header,
    out: &mut dyn Write,
    step: Step<'_>,
) -> io::Result<()> {
    let mut out = BufWriter::with_capacity(BUFFER_BYTES, out);
    let encoder = Encoder::default();
    out.write_all(&[MAGIC, &header.encode()].concat())?;
    for_each::<D>(view, |row| {
        let bytes = encoder.encode(row)?;
        out.write_all(&u32::try_from(bytes.len()).map_err(io::Error::other)?.to_le_bytes())?;
        out.write_all(&bytes)?;
        step()
    })?;
    out.write_all(&0_u32.to_le_bytes())?;
    out.flush()
}

pub(crate) fn to_vec<D: Durable>(view: &D::View) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    write::<D>(view, Header::default(), &mut bytes, &mut || Ok(())).map(|()| bytes)
}

pub(crate) fn import<D: Durable>(
    transaction: &mut D::Transaction,
    snapshot: &mut dyn Read,
    decode: impl FnMut(&[u8]) -> io::Result<D::Row>,
) -> io::Result<Header> {
    read(snapshot, decode, |rows| D::import(transaction, rows).map_err(Failure::of::<D>))
}

/// Passes the rows to `import`, and fails unless it has taken all of them.
pub(crate) fn read<Row>(
    snapshot: &mut dyn Read,
    mut decode: impl FnMut(&[u8]) -> io::Result<Row>,
    import: impl FnOnce(&mut dyn Iterator<Item = Row>) -> io::Result<()>,
) -> io::Result<Header> {
    let mut input = BufReader::with_capacity(BUFFER_BYTES, snapshot);
    let mut bytes = Vec::new();
    input.by_ref().take((MAGIC.len() + Header::BYTES) as u64).read_to_end(&mut bytes)?;
    let header = bytes.strip_prefix(MAGIC).and_then(Header::decode).ok_or_else(other_kind)?;
    let mut next_row = || {
        read_frame(&mut input, &mut bytes)?;
        (!bytes.is_empty()).then(|| decode(&bytes)).transpose()
    };
    let mut failure = None;
    let mut rows = std::iter::from_fn(|| next_row().map_err(|error| failure = Some(error)).ok()?).fuse();
    let imported = import(&mut rows);
    let has_more = rows.next().is_some();
    failure.map_or(imported, Err)?;
    if has_more || !input.fill_buf()?.is_empty() {
        return Err(io::Error::other("the snapshot continues after the last row that was imported"));
    }
    Ok(header)
}

fn read_frame(input: &mut impl Read, frame: &mut Vec<u8>) -> io::Result<()> {
    let mut length = [0; 4];
    input.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length);
    frame.clear();
    // A damaged length must not allocate.
    if input.take(length.into()).read_to_end(frame)? < length as usize {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rows 7 and 8, at time 5.
    const SNAPSHOT: &[u8] = b"\xc1APd1\x05\0\0\0\0\0\0\0\x01\x01\0\0\0\x07\x01\0\0\0\x08\0\0\0\0";

    fn import(mut snapshot: &[u8], limit: usize) -> io::Result<(u64, Vec<u8>)> {
        let mut all = Vec::new();
        let header = read::<u8>(&mut snapshot, codec::decode, |rows| {
            all.extend(rows.take(limit));
            Ok(())
        })?;
        Ok((header.unix_ms, all))
    }

    #[test]
    fn only_a_complete_import_succeeds() {
        assert_eq!(import(SNAPSHOT, 3).unwrap(), (5, vec![7, 8]));
        assert!(import(SNAPSHOT, 1).is_err());
        assert!(import(&[SNAPSHOT, &[0]].concat(), 3).is_err());
        for length in 0..SNAPSHOT.len() {
            assert!(import(&SNAPSHOT[..length], 3).is_err(), "{length} bytes");
        }
    }
}
