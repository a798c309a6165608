//! RPC messages and log entries. The transport pairs each response with its request.
//!
//! The requests map to the five RPCs of the hashicorp/raft wire protocol, plus `ReadIndex`. A response does
//! not echo its request: the core numbers and tracks the requests it sends, so late, duplicate or unrelated
//! responses are not mistaken for acknowledgements.
//!
//! The sender does the numbering because the wire format has no field that identifies a request. The transport returns
//! the number with the response or the failure.
#![allow(missing_docs, reason = "shared fields are documented on the enums")]

use std::time::Duration;

use bytes::Bytes;
use raft_types::{Configuration, EntryId, History, Incarnation, LogIndex, Term};

/// The type of a log entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum EntryKind {
    /// A client's command for the state machine.
    Command,
    /// A new leader's first entry; the state machine does not see it.
    Noop,
    /// Completes once all earlier entries are applied; the state machine does not see it.
    Barrier,
    /// A configuration. It takes effect as soon as it is appended.
    Configuration(Configuration),
}

/// One entry of the log. Cheap to clone: the payload is shared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Term and index.
    pub id: EntryId,
    /// The entry's type.
    pub kind: EntryKind,
    /// The command; empty for other kinds.
    pub data: Bytes,
    /// Opaque bytes beside the command, for middleware (hashicorp/raft `Log.Extensions`).
    pub extensions: Bytes,
}

impl Entry {
    /// An entry without extensions.
    #[must_use]
    pub const fn new(id: EntryId, kind: EntryKind, data: Bytes) -> Self {
        Self { id, kind, data, extensions: Bytes::new() }
    }

    /// The size used for byte limits: the payload plus a fixed overhead.
    #[must_use]
    pub fn size(&self) -> usize {
        let members = match &self.kind {
            EntryKind::Configuration(c) => (c.servers().len() + c.outgoing().len()) * 64,
            EntryKind::Command | EntryKind::Noop | EntryKind::Barrier => 0,
        };
        self.data.len() + self.extensions.len() + members + 48
    }
}

/// Snapshot metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// The last entry included in the snapshot.
    pub last: EntryId,
    /// The newest committed configuration at that entry.
    pub configuration: Configuration,
    /// The log index of that configuration.
    pub configuration_index: LogIndex,
    /// The size of the snapshot data in bytes.
    pub size: u64,
    /// What the state machine [keeps beside that data](crate::StateMachine::snapshot_annex). A store may drop it.
    pub annex: Bytes,
}

impl SnapshotMeta {
    pub(crate) fn new(
        history: History,
        configuration: &Configuration,
        configuration_index: LogIndex,
    ) -> Self {
        let last = history.last();
        let history = history.in_cluster(configuration.cluster());
        Self {
            last,
            configuration: configuration.clone().with_history(Some(history)),
            configuration_index,
            size: 0,
            annex: Bytes::new(),
        }
    }

    /// The history of the snapshot. Earlier releases and other implementations record only its last entry.
    #[must_use]
    pub fn history(&self) -> History {
        let cluster = self.configuration.cluster();
        match self.configuration.history().filter(|history| history.last() == self.last) {
            Some(history) => history.clone().in_cluster(cluster),
            None => History::new(cluster, self.last).tentative(true),
        }
    }

    /// Whether this metadata is valid for a snapshot sent by the leader of `term`. Never store an invalid
    /// one: startup loads the newest snapshot unchecked.
    #[must_use]
    pub fn is_valid_in(&self, term: Term) -> bool {
        self.last.index > LogIndex::ZERO
            && self.last.term <= term
            && self.configuration_index <= self.last.index
            && self.configuration.voters().next().is_some()
    }
}

/// An RPC request. Unless documented otherwise, `term` is the sender's term and `last` its last log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Asks whether the receiver would grant a vote, without changing its state (Raft dissertation, section
    /// 9.6).
    PreVote {
        /// The term that the sender would campaign in: its current term plus one.
        term: Term,
        last: EntryId,
    },
    /// Requests a vote.
    Vote {
        term: Term,
        last: EntryId,
        /// The election is part of a leadership transfer, so a live leader is no reason to reject it.
        transfer: bool,
    },
    /// Append these entries after `prev`.
    Append {
        term: Term,
        /// The entry just before the first of `entries`.
        prev: EntryId,
        /// Consecutive entries; may be empty.
        entries: Vec<Entry>,
        commit: LogIndex,
    },
    /// Asserts leadership. It carries no log position, so a successful response does not advance the match
    /// index.
    Heartbeat { term: Term, features: Features },
    /// Replaces the receiver's log with a snapshot. The data is sent separately, and is already durable when
    /// the receiver's core sees the request.
    InstallSnapshot { term: Term, meta: SnapshotMeta },
    /// Leadership transfer: tells the receiver to start an election immediately.
    TimeoutNow {
        /// The leader's term; absent from a hashicorp/raft leader.
        term: Option<Term>,
    },
    /// Asks the leader for a read index for a follower read. Sent only to a leader that has advertised
    /// [`Features::READ_INDEX`]. It carries no term, so that a read can never depose a leader.
    ReadIndex,
}

impl Request {
    /// Asks whether the receiver has data of the sender's cluster, in which case it responds with a term above zero.
    /// Every version responds to a pre-vote for term 0 without changing its state, and no log ends with this entry.
    #[cfg(feature = "tokio")]
    pub(crate) const IDENTIFY: Self = Self::PreVote { term: Term(0), last: EntryId::new(0, 1) };

    /// The sender's term, for a pre-vote the one it would campaign in.
    #[must_use]
    pub const fn term(&self) -> Option<Term> {
        match self {
            Self::PreVote { term, .. }
            | Self::Vote { term, .. }
            | Self::Append { term, .. }
            | Self::Heartbeat { term, .. }
            | Self::InstallSnapshot { term, .. } => Some(*term),
            Self::TimeoutNow { term } => *term,
            Self::ReadIndex => None,
        }
    }
}

/// The identity that the sender of a request expects the receiver to have. Other Raft implementations neither
/// send nor check it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExpectedPeer {
    /// The incarnation that the sender counts towards quorums.
    pub incarnation: Incarnation,
    /// The match index: that incarnation is known to have stored the log durably up to here, with no truncation
    /// since. A receiver with a shorter log has lost data.
    pub held: LogIndex,
    /// The sender's cluster id ([`Configuration::raw_cluster_id`]); zero if it has none.
    pub epoch: u64,
}

impl ExpectedPeer {
    pub(crate) const fn new(incarnation: Incarnation, match_index: LogIndex, cluster_id: u64) -> Self {
        Self { incarnation, held: match_index, epoch: cluster_id }
    }

    /// Expects only that the receiver belongs to this cluster.
    #[cfg(any(feature = "tokio", test))]
    pub(crate) const fn in_cluster(cluster_id: u64) -> Self {
        Self::new(Incarnation::BOOTSTRAP, LogIndex::ZERO, cluster_id)
    }

    pub(crate) const fn match_index(self) -> LogIndex {
        self.held
    }

    pub(crate) const fn raw_cluster_id(self) -> u64 {
        self.epoch
    }
}

/// Bit flags for extensions to the hashicorp/raft protocol. Other implementations set none.
///
/// In a response, the upper 48 bits hold the server's start index plus one, or zero if it reports none. In a
/// heartbeat, they hold the mark of the term that the next entries follow, and how many terms ago that was.
///
/// Bit 10 of a response says that the state machine has no snapshot header. Bits 11 to 15 hold the server's promise not to
/// vote: a code *n* above zero means (4 + *n* mod 4) × 2^⌊*n*/4⌋ × 6.25 ms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Features(pub u64);

/// How many bits of [`Features`] are reserved for flags.
const FLAG_BITS: u32 = 16;
/// The highest five of them hold the code of a promise.
const PROMISE_SHIFT: u32 = 11;

/// How long a server votes for no other server after it has responded to a leader.
///
/// Code 0 is no promise. The others run from 31 ms to 5.6 s, with four steps for each doubling.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Promise(u8);

impl Promise {
    pub(crate) const MAX: Self = Self(31);

    pub(crate) fn at_most(limit: Duration) -> Self {
        (0..=Self::MAX.0).map(Self).rfind(|promise| promise.duration() <= limit).unwrap_or_default()
    }

    pub(crate) const fn duration(self) -> Duration {
        let code = self.0 as u64;
        Duration::from_micros(if code == 0 { 0 } else { (6250 * (4 + code % 4)) << (code / 4) })
    }
}

impl Features {
    /// Supports joint consensus.
    pub const JOINT: Self = Self(1);
    /// Supports [`Request::ReadIndex`].
    pub const READ_INDEX: Self = Self(2);
    /// Can resume a snapshot transfer from a byte offset.
    pub const SNAPSHOT_OFFSET: Self = Self(4);
    /// Set only when rejecting entries: the follower's state has diverged from the leader's log after an
    /// uncommitted restore of a user snapshot, and it needs the leader's snapshot even if that is older. Other
    /// implementations neither set nor check it.
    pub const DIVERGED: Self = Self(8);
    /// Set in responses while the server has applied all entries it knows to be committed, so that it could
    /// serve immediately as leader.
    pub const APPLIED: Self = Self(16);
    /// Supports assigning a [`raft_types::ClusterId`] to a running cluster.
    pub const CLUSTER: Self = Self(32);
    /// Set in responses while the server has no unfinished write, so that a lack of progress is not due to its disk.
    pub const SYNCED: Self = Self(64);
    /// Set only when rejecting entries: the leader has not confirmed the mark of the term that they follow. It sends them
    /// again after a heartbeat.
    pub const UNCONFIRMED: Self = Self(128);
    /// Set in a heartbeat that carries a mark.
    const MARK: Self = Self(256);
    /// Set and removed by the TCP transport: this connection accepts the short form of a repeated request.
    #[cfg(feature = "tokio")]
    pub(crate) const REPEAT: Self = Self(512);
    /// Set in responses if the state machine has no [snapshot header](crate::StateMachine::snapshot_header).
    pub(super) const NO_HEADER: Self = Self(1024);
    /// All features that this version supports.
    pub const OURS: Self =
        Self(Self::JOINT.0 | Self::READ_INDEX.0 | Self::SNAPSHOT_OFFSET.0 | Self::CLUSTER.0);

    /// Whether all flags in `flags` are set.
    #[must_use]
    pub const fn contains(self, flags: Self) -> bool {
        self.0 & flags.0 == flags.0
    }

    pub(super) const fn with_promise(self, promise: Promise) -> Self {
        Self(self.0 | (promise.0 as u64) << PROMISE_SHIFT)
    }

    pub(super) const fn promise(self) -> Promise {
        Promise((self.0 >> PROMISE_SHIFT).to_le_bytes()[0] & Promise::MAX.0)
    }

    /// Leaves out an index that does not fit.
    pub(super) fn with_start_index(self, index: LogIndex) -> Self {
        Self(self.0 | index.0.saturating_add(1).checked_mul(1 << FLAG_BITS).unwrap_or(0))
    }

    /// Leaves out a mark whose term is too long before `current`.
    pub(super) fn with_mark(self, current: Term, mark: Option<(Term, u32)>) -> Self {
        let bits = mark.and_then(|(term, mark)| {
            let age = u16::try_from(current.0.checked_sub(term.0)?).ok()?;
            Some(Self::MARK.0 | u64::from(age) << FLAG_BITS | u64::from(mark) << 32)
        });
        Self(self.0 | bits.unwrap_or(0))
    }

    pub(super) fn mark(self, current: Term) -> Option<(Term, u32)> {
        let term = current.0.checked_sub(self.0 >> FLAG_BITS & 0xffff)?;
        self.contains(Self::MARK).then_some((Term(term), u32::try_from(self.0 >> 32).ok()?))
    }

    pub(super) fn start_index(self) -> Option<LogIndex> {
        (self.0 >> FLAG_BITS).checked_sub(1).map(LogIndex)
    }
}

/// The response to the [`Request`] of the same name. `term`, `incarnation` and `features` are the
/// responder's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Response {
    /// Response to [`Request::PreVote`].
    PreVote {
        term: Term,
        /// Whether the responder would vote for the sender.
        granted: bool,
        incarnation: Incarnation,
        /// Whether the responder has no state. It may have lost its disk, so this counts only if every voter grants.
        is_empty: bool,
    },
    /// Response to [`Request::Vote`].
    Vote {
        term: Term,
        /// Whether it voted for the candidate; durable before this is sent.
        granted: bool,
        incarnation: Incarnation,
    },
    /// Response to [`Request::Append`] and [`Request::Heartbeat`], which share one wire message.
    Append {
        term: Term,
        /// Whether all entries of the request are durable in the responder's log. For a heartbeat, whether it
        /// accepts the sender as leader.
        success: bool,
        /// On success the responder's last index. On rejection, a hint: the leader need not try above this
        /// index.
        last_log: LogIndex,
        features: Features,
        incarnation: Incarnation,
    },
    /// Response to [`Request::InstallSnapshot`].
    InstallSnapshot {
        term: Term,
        /// Whether the responder now has the snapshot or newer state.
        success: bool,
        incarnation: Incarnation,
    },
    /// Response to [`Request::TimeoutNow`].
    TimeoutNow,
    /// Response to [`Request::ReadIndex`].
    ReadIndex {
        term: Term,
        /// A read is linearizable once this index is applied. `None` if the responder is not the leader, lost
        /// leadership before confirming the read, or has too many pending reads.
        index: Option<LogIndex>,
    },
}

impl Response {
    /// The responder's term.
    #[must_use]
    pub const fn term(&self) -> Option<Term> {
        match self {
            Self::PreVote { term, .. }
            | Self::Vote { term, .. }
            | Self::Append { term, .. }
            | Self::InstallSnapshot { term, .. }
            | Self::ReadIndex { term, .. } => Some(*term),
            Self::TimeoutNow => None,
        }
    }

    /// The responder's incarnation.
    #[must_use]
    pub const fn incarnation(&self) -> Option<Incarnation> {
        match self {
            Self::PreVote { incarnation, .. }
            | Self::Vote { incarnation, .. }
            | Self::Append { incarnation, .. }
            | Self::InstallSnapshot { incarnation, .. } => Some(*incarnation),
            Self::TimeoutNow | Self::ReadIndex { .. } => None,
        }
    }
}
