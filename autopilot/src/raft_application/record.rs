//! The stored form of the ledger and the servers' tags.
//!
//! ```text
//! record       the tags, the ledger, or both in that order
//! tags         "APTAGS01" length:u64le, then JSON: [[id, {key: value} or null], ...]
//! ledger       unix_ms:u64le, then the encoded ledger
//! log entry    extensions "APLEDGR1", with a record of what changes as its data
//! checkpoint   the record under the key "APLEDGR1"
//! snapshot     the header "APLEDGR1" length:u64le record, then the user's state
//! ```
//!
//! A snapshot has no header while the record is empty, unless the user's state begins with the marker.

use std::io::{self, Read, Write};

use bytes::Bytes;
use raft_types::ServerId;

use crate::model::Metadata;

pub(super) const MARKER: &[u8] = b"APLEDGR1";
const TAGS_MARKER: &[u8] = b"APTAGS01";
/// The prefix of an encoded ledger of any version.
const LEDGER_PREFIX: &[u8] = b"autopilot ledger ";
/// How much of a record shows that it is one.
const RECORD_PREFIX_BYTES: usize = size_of::<u64>() + LEDGER_PREFIX.len();
/// How many servers keep their tags. Removed ones do too, because they may be readmitted.
const TAGGED_MAX: usize = 512;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    /// In the order in which they are forgotten. In a change, `None` keeps a server's tags and moves them to the end.
    pub(super) tags: Vec<(ServerId, Option<Metadata>)>,
    /// Empty if there is none.
    pub(super) ledger: Bytes,
}

impl Record {
    pub(super) fn is_empty(&self) -> bool {
        self.tags.is_empty() && self.ledger.is_empty()
    }

    pub(super) fn apply(&mut self, change: Self) {
        if !change.ledger.is_empty() {
            self.ledger = change.ledger;
        }
        for (id, new) in change.tags {
            let old =
                self.tags.iter().position(|(known, _)| *known == id).and_then(|at| self.tags.remove(at).1);
            if let Some(tags) = new.or(old).filter(|tags| !tags.is_empty()) {
                self.tags.push((id, Some(tags)));
            }
        }
        self.tags.drain(..self.tags.len().saturating_sub(TAGGED_MAX));
    }

    /// Omits an empty list of tags, so that servers without support for tags can read the record.
    pub(super) fn encode(&self) -> Bytes {
        if self.tags.is_empty() && is_ledger(&self.ledger) {
            return self.ledger.clone();
        }
        let tags = serde_json::to_vec(&self.tags).expect("strings always serialize to JSON");
        [TAGS_MARKER, &(tags.len() as u64).to_le_bytes(), &tags, &self.ledger].concat().into()
    }

    /// Malformed bytes count as the ledger, which autopilot then reports as unreadable.
    pub(super) fn decode(bytes: Bytes) -> Self {
        let with_tags = || {
            let (length, rest) = bytes.strip_prefix(TAGS_MARKER)?.split_first_chunk()?;
            let (tags, ledger) = rest.split_at_checked(u64::from_le_bytes(*length).try_into().ok()?)?;
            Some(Self { tags: serde_json::from_slice(tags).ok()?, ledger: bytes.slice_ref(ledger) })
        };
        with_tags().unwrap_or(Self { tags: Vec::new(), ledger: bytes })
    }

    fn header(&self) -> Vec<u8> {
        let record = self.encode();
        [MARKER, &(record.len() as u64).to_le_bytes(), &record].concat()
    }

    /// Returns a snapshot's record, and the prefix of the user's state that was read with it. That prefix is at least as
    /// long as the marker, if the state is.
    pub(super) fn read_header(snapshot: &mut dyn Read) -> io::Result<(Self, Vec<u8>)> {
        let mut bytes = Vec::new();
        snapshot
            .take((MARKER.len() + size_of::<u64>() + RECORD_PREFIX_BYTES) as u64)
            .read_to_end(&mut bytes)?;
        // A state that was stored without this wrapper may begin with the marker too.
        let header = bytes.strip_prefix(MARKER).and_then(<[u8]>::split_first_chunk);
        let Some((length, rest)) =
            header.filter(|(_, rest)| rest.starts_with(TAGS_MARKER) || is_ledger(rest))
        else {
            return Ok((Self::default(), bytes));
        };
        let length = u64::from_le_bytes(*length);
        let mut record = rest.to_vec();
        snapshot.take(length).read_to_end(&mut record)?;
        let Some(length) = usize::try_from(length).ok().filter(|length| *length <= record.len()) else {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the snapshot ends within the ledger"));
        };
        let state = record.split_off(length);
        Ok((Self::decode(record.into()), state))
    }

    /// Writes a snapshot, with a header if it needs one.
    pub(super) fn write_snapshot(
        &self,
        out: &mut dyn Write,
        state: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut writer = HeaderWriter { record: self, prefix: Some(Vec::new()), out };
        state(&mut writer)?;
        writer.release()
    }
}

fn is_ledger(record: &[u8]) -> bool {
    record.get(size_of::<u64>()..RECORD_PREFIX_BYTES) == Some(LEDGER_PREFIX)
}

/// Holds back the prefix of the user's state until it is known whether that is the marker.
struct HeaderWriter<'a> {
    record: &'a Record,
    prefix: Option<Vec<u8>>,
    out: &'a mut dyn Write,
}

impl HeaderWriter<'_> {
    fn release(&mut self) -> io::Result<()> {
        let Some(prefix) = self.prefix.take() else { return Ok(()) };
        if !self.record.is_empty() || prefix == MARKER {
            self.out.write_all(&self.record.header())?;
        }
        self.out.write_all(&prefix)
    }
}

impl Write for HeaderWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(prefix) = &mut self.prefix else { return self.out.write(bytes) };
        let (held, rest) = bytes.split_at(bytes.len().min(MARKER.len() - prefix.len()));
        prefix.extend_from_slice(held);
        if prefix.len() == MARKER.len() {
            self.release()?;
            self.out.write_all(rest)?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_of_members_outlast_those_of_removed_servers() {
        let tags = Some(Metadata::new([("rack".to_owned(), "a".to_owned())].into()));
        let mut record = Record { tags: vec![("member".into(), tags.clone())], ledger: "any".into() };
        for number in 0..TAGGED_MAX {
            let tags = vec![("member".into(), None), (format!("n{number}").into(), tags.clone())];
            record.apply(Record { tags, ..Record::default() });
        }
        assert_eq!(record.tags.len(), TAGGED_MAX);
        assert_eq!(record.tags[0].0.as_str(), "n1");
        assert!(record.tags.contains(&("member".into(), tags)));
        assert_eq!(Record::decode(record.encode()), record);
    }
}
