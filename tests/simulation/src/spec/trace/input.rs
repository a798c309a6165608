//! Translates the inputs of a Raft core for the executable specification.

use raft::Term;
use raft::core::{Entry as RealEntry, EntryKind, Input, Request, Response};

use super::super::incarnations::{Incarnations, number_of};
use super::super::{Content, Entry, Members, Node};
use super::term_and_index;
use crate::random::{hash_bytes, hash_number};

/// A core's input, in the terms of the specification.
#[derive(Clone, Debug)]
pub(super) enum SpecInput {
    /// An input that the specification does not model.
    Ignored,
    /// Any other message from a server in this term.
    Term(Term),
    Vote {
        voter: Node,
        term: Term,
    },
    VoteRequest {
        /// The candidate's server number, whatever its incarnation.
        candidate: usize,
        term: Term,
        /// The end of the candidate's log.
        last: (Term, usize),
    },
    Append(AppendRequest),
    Snapshot {
        /// The leader's term.
        term: Term,
        /// The snapshot's last entry.
        last: (Term, usize),
    },
    /// The initial configuration.
    Bootstrap(Members),
}

/// An append request: a slice of the leader's log, and its commit index.
#[derive(Clone, Debug)]
pub(super) struct AppendRequest {
    pub(super) leader: usize,
    pub(super) term: Term,
    /// The term and index of the entry before the first one.
    pub(super) after: (Term, usize),
    pub(super) entries: Vec<Entry>,
    pub(super) commit: usize,
}

impl AppendRequest {
    /// The index of the request's last entry.
    pub(super) const fn through(&self) -> usize {
        self.after.1 + self.entries.len()
    }
}

fn content_of(entry: &RealEntry, incarnations: &mut Incarnations) -> Content {
    let plain =
        |kind| Content::Data(hash_bytes(hash_bytes(hash_number(0, kind), &entry.data), &entry.extensions));
    match &entry.kind {
        EntryKind::Command => plain(1),
        EntryKind::Noop => plain(2),
        EntryKind::Barrier => plain(3),
        EntryKind::Configuration(configuration) => Content::Members(incarnations.members(configuration)),
    }
}

pub(super) fn entries_of(entries: &[RealEntry], incarnations: &mut Incarnations) -> Vec<Entry> {
    let entry_of =
        |entry: &RealEntry| Entry { term: entry.id.term, content: content_of(entry, incarnations) };
    entries.iter().map(entry_of).collect()
}

pub(super) fn append_request_of(
    leader: usize,
    request: &Request,
    incarnations: &mut Incarnations,
) -> Option<AppendRequest> {
    let Request::Append { term, prev, entries, commit } = request else { return None };
    Some(AppendRequest {
        leader,
        term: *term,
        after: term_and_index(*prev),
        entries: entries_of(entries, incarnations),
        commit: usize::try_from(commit.0).unwrap_or(usize::MAX),
    })
}

pub(super) fn translate(input: &Input, incarnations: &mut Incarnations) -> SpecInput {
    match input {
        Input::Request { from, request, .. } => {
            let server = number_of(&from.id);
            match request {
                Request::Vote { term, last, .. } => {
                    SpecInput::VoteRequest { candidate: server, term: *term, last: term_and_index(*last) }
                }
                Request::Append { .. } => append_request_of(server, request, incarnations)
                    .map_or(SpecInput::Ignored, SpecInput::Append),
                Request::Heartbeat { term, .. } => SpecInput::Term(*term),
                Request::InstallSnapshot { term, meta } => {
                    SpecInput::Snapshot { term: *term, last: term_and_index(meta.last) }
                }
                Request::PreVote { .. } | Request::TimeoutNow { .. } | Request::ReadIndex => {
                    SpecInput::Ignored
                }
            }
        }
        Input::Response { from, response, .. } => match response {
            Response::Vote { term, granted: true, incarnation } => {
                SpecInput::Vote { voter: incarnations.node_of(from, *incarnation), term: *term }
            }
            other => other.term().map_or(SpecInput::Ignored, SpecInput::Term),
        },
        Input::Bootstrap { configuration, .. } => SpecInput::Bootstrap(incarnations.members(configuration)),
        Input::Tick
        | Input::SendFailed { .. }
        | Input::Persisted { .. }
        | Input::StorageFailed
        | Input::Applied { .. }
        | Input::Committed { .. }
        | Input::SnapshotTaken { .. }
        | Input::Propose { .. }
        | Input::Barrier { .. }
        | Input::Read { .. }
        | Input::VerifyLeader { .. }
        | Input::LeaseRead { .. }
        | Input::Change { .. }
        | Input::ChangeMembership { .. }
        | Input::AddVoter { .. }
        | Input::BeginRestore { .. }
        | Input::RestoreStored { .. }
        | Input::Campaign
        | Input::ForgetLeader
        | Input::Transfer { .. } => SpecInput::Ignored,
    }
}

impl SpecInput {
    pub(super) const fn term(&self) -> Option<Term> {
        match self {
            Self::Term(term)
            | Self::Vote { term, .. }
            | Self::VoteRequest { term, .. }
            | Self::Append(AppendRequest { term, .. })
            | Self::Snapshot { term, .. } => Some(*term),
            Self::Ignored | Self::Bootstrap(_) => None,
        }
    }
}
