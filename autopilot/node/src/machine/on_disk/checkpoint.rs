//! The store's own records in the checkpoint.
//!
//! ```text
//! "APd1"   term:u64le index:u64le of the last applied entry, then the header
//! "APo1"   cluster:u64le, the id of the cluster that owns the database
//! "APs1"   the shape of the rows (their fields, and sample rows), as MessagePack
//! ```

use std::collections::BTreeMap;
use std::io;

use bytes::{Buf, Bytes};
use raft::{Checkpoint, EntryId};

use super::rows;
use crate::machine::durable::{Durable, Failure};
use crate::machine::store::Header;

pub(super) const POSITION: &[u8] = b"APd1";
pub(super) const OWNER: &[u8] = b"APo1";
pub(super) const SHAPE: &[u8] = b"APs1";

pub(super) fn encode_position(EntryId { term, index }: EntryId, header: Header) -> Vec<u8> {
    [&term.0.to_le_bytes()[..], &index.0.to_le_bytes(), &header.encode()].concat()
}

pub(crate) fn read<D: Durable>(view: &D::View) -> io::Result<(Checkpoint, Header)> {
    let records = D::checkpoint(view).map_err(Failure::of::<D>)?;
    if records.is_empty() {
        return Ok(Default::default());
    }
    let mut records: BTreeMap<Bytes, _> =
        records.into_iter().map(|(key, value)| (key.into(), Some(Bytes::from(value)))).collect();
    let decode = |mut record: Bytes| {
        let applied = EntryId::new(record.try_get_u64_le().ok()?, record.try_get_u64_le().ok()?);
        Some((Checkpoint::new(applied), Header::decode(&record)?))
    };
    let (mut checkpoint, header) =
        records.remove(POSITION).flatten().and_then(decode).ok_or_else(rows::other_kind)?;
    checkpoint.records = records;
    Ok((checkpoint, header))
}

/// Fails unless the view is at this entry. A server that restored its rows would apply some commands twice.
pub(super) fn check_position<D: Durable>(view: &D::View, applied: EntryId) -> io::Result<()> {
    let seen = read::<D>(view)?.0.applied;
    if seen != applied {
        return Err(io::Error::other(format!(
            "the view that was opened at entry {applied} shows entry {seen}; `commit` must store the checkpoint, and \
             `view` must begin a read transaction at once"
        )));
    }
    Ok(())
}
