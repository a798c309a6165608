//! The entries that a [`History`] is made from. Their extensions are, in little-endian order:
//!
//! ```text
//! a leader's first entry       │APm1│mark u32│mark of the previous entry's term u32│
//! recorded acknowledgements    │APa1│(incarnation u64│index u64│length u16│server id ..)*│     in a barrier
//! an undecided side            │APu1│cluster id u64│                                          in a barrier
//! a wait                       │APw1│cluster id u64│(index u64│term u64│mark u32)?│           in a barrier
//! ```
//!
//! Earlier releases and other implementations store and replicate them unread.

use bytes::{Buf, BufMut, Bytes};
use raft_types::{ClusterId, EntryId, History, Incarnation, LogIndex, ServerId, Term};

use super::message::{Entry, EntryKind};
use crate::fence::Wait;

const MARKS: &[u8] = b"APm1";
const ACKNOWLEDGEMENTS: &[u8] = b"APa1";
const UNDECIDED: &[u8] = b"APu1";
const WAIT: &[u8] = b"APw1";
/// The extensions of the commands that a cluster writes without any client: autopilot's ledger, and a node's control
/// state and initial state.
const MANAGEMENT: [&[u8]; 3] = [b"APLEDGR1", b"APc1", b"APi1"];

pub(crate) fn is_client_write(kind: &EntryKind, extensions: &[u8]) -> bool {
    *kind == EntryKind::Command && !MANAGEMENT.contains(&extensions)
}

pub(super) fn encode_undecided(other: ClusterId) -> Bytes {
    [UNDECIDED, &other.0.to_le_bytes()].concat().into()
}

pub(super) fn undecided(entry: &Entry) -> Option<ClusterId> {
    let mut rest = entry.extensions.strip_prefix(UNDECIDED).filter(|_| entry.kind == EntryKind::Barrier)?;
    rest.try_get_u64_le().ok().map(ClusterId)
}

pub(super) fn encode_wait(wait: Wait) -> Bytes {
    let mut out = WAIT.to_vec();
    out.put_u64_le(wait.other.0);
    if let Some((at, (term, mark))) = wait.branch {
        out.put_u64_le(at.0);
        out.put_u64_le(term.0);
        out.put_u32_le(mark);
    }
    out.into()
}

/// Returns the wait that an entry of the cluster `own` records.
pub(super) fn wait(entry: &Entry, own: Option<ClusterId>) -> Option<Wait> {
    let mut rest = entry.extensions.strip_prefix(WAIT).filter(|_| entry.kind == EntryKind::Barrier)?;
    let other = ClusterId(rest.try_get_u64_le().ok()?);
    let mut branch = || {
        let (at, term) = (rest.try_get_u64_le().ok()?, rest.try_get_u64_le().ok()?);
        Some((LogIndex(at), (Term(term), rest.try_get_u32_le().ok()?)))
    };
    Some(Wait { own: own?, other, branch: branch() })
}

pub(super) fn encode_marks(own: u32, previous: u32) -> Bytes {
    [MARKS, &own.to_le_bytes(), &previous.to_le_bytes()].concat().into()
}

/// Returns the mark of the term that this entry begins, and that of the term before it.
pub(super) fn marks(kind: &EntryKind, extensions: &[u8]) -> Option<(u32, u32)> {
    let mut rest = extensions.strip_prefix(MARKS).filter(|_| *kind == EntryKind::Noop)?;
    Some((rest.try_get_u32_le().ok()?, rest.try_get_u32_le().ok()?))
}

pub(super) fn encode_acknowledgements<'a>(
    all: impl Iterator<Item = (&'a ServerId, Incarnation, LogIndex)>,
) -> Bytes {
    let mut out = ACKNOWLEDGEMENTS.to_vec();
    for (id, incarnation, index) in all {
        let Ok(length) = u16::try_from(id.as_str().len()) else { continue };
        out.put_u64_le(incarnation.0);
        out.put_u64_le(index.0);
        out.put_u16_le(length);
        out.put_slice(id.as_str().as_bytes());
    }
    out.into()
}

fn next_acknowledgement(rest: &mut &[u8]) -> Option<(ServerId, Incarnation, LogIndex)> {
    let incarnation = Incarnation(rest.try_get_u64_le().ok()?);
    let index = LogIndex(rest.try_get_u64_le().ok()?);
    let length = usize::from(rest.try_get_u16_le().ok()?);
    Some((str::from_utf8(rest.split_off(..length)?).ok()?.into(), incarnation, index))
}

/// Whether a history needs this entry even if it does not begin a term.
pub(crate) fn is_needed(entry: &Entry) -> bool {
    matches!(entry.kind, EntryKind::Configuration(_))
        || (entry.kind == EntryKind::Barrier && entry.extensions.starts_with(ACKNOWLEDGEMENTS))
}

/// Extends a history with its next entry.
pub(crate) fn append(history: &mut History, id: EntryId, kind: &EntryKind, extensions: &[u8]) {
    append_landmark(history, id, kind, extensions);
    history.record_write(is_client_write(kind, extensions));
}

/// Like [`append`], if entries before this one were left out. The caller records the writes.
pub(super) fn append_landmark(history: &mut History, id: EntryId, kind: &EntryKind, extensions: &[u8]) {
    history.append(id, marks(kind, extensions).map_or(0, |(mark, _)| mark));
    if let EntryKind::Configuration(configuration) = kind {
        configuration.all_servers().for_each(|server| history.readmit(&server.id));
    }
    // They cover only committed entries, so they hold even if this entry is truncated.
    if let Some(mut rest) = extensions.strip_prefix(ACKNOWLEDGEMENTS).filter(|_| *kind == EntryKind::Barrier)
    {
        while let Some(acknowledgement) = next_acknowledgement(&mut rest) {
            history.acknowledge(acknowledgement);
        }
    }
}
