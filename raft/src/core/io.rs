//! Inputs and effects of [`RaftCore::step`](super::RaftCore::step).
//!
//! Effects form one ordered list. The core holds a message back until the writes it depends on are reported
//! durable, so a driver may reorder effects as long as those of each kind stay in order.
#![allow(missing_docs, reason = "fields are documented where their names are not enough")]

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use raft_types::{
    Configuration, ConfigurationChange, ConfigurationError, EntryId, Incarnation, LogIndex, ServerAddress,
    ServerId, Term, Time,
};

use super::message::{Entry, ExpectedPeer, Request, Response, SnapshotMeta};

/// A server's id and address, as given in a request header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub id: ServerId,
    pub address: ServerAddress,
}

/// Identifies a client request (a proposal, read or membership change). Chosen by the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// Identifies an incoming RPC until it is answered. Chosen by the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplyToken(pub u64);

/// The sequence number of an outgoing RPC, unique across all peers. It matches a response or failure to its request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Sequence(pub u64);

/// Sequence number of a storage write. Completions are reported in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId(pub u64);

/// An event for the core to process.
#[derive(Clone, Debug)]
pub enum Input {
    /// Time passed; due timers run. Every other input runs them too.
    Tick,
    /// An RPC request from a peer.
    Request {
        from: Peer,
        request: Request,
        reply: ReplyToken,
        /// The identity that the sender expects this server to have. `None` from other Raft implementations.
        regard: Option<ExpectedPeer>,
    },
    /// An RPC response from a peer.
    Response { from: ServerId, sequence: Sequence, response: Response },
    /// An RPC failed (refused, timed out or disconnected). The peer may still have processed it.
    SendFailed { to: ServerId, sequence: Sequence },
    /// All writes up to this one are durable.
    Persisted { through: WriteId },
    /// Storage has failed or stalled, so later writes cannot be trusted. The server must be restarted.
    StorageFailed,
    /// The state machine has applied all entries up to this one.
    Applied { index: LogIndex },
    /// The leader has said that this entry is committed, outside of Raft's messages, as in the response to a forwarded
    /// command. A follower that has the entry need not wait for the next append request to learn that.
    Committed { id: EntryId },
    /// A snapshot of the local state machine is durable.
    SnapshotTaken {
        /// The snapshot's metadata.
        meta: SnapshotMeta,
    },
    /// Bootstrap the cluster: write the initial configuration to an empty log.
    Bootstrap { request: RequestId, configuration: Configuration },
    /// Replicate these commands, in this order, as one batch.
    Propose {
        request: RequestId,
        /// The commands, each with its extensions.
        commands: Vec<(Bytes, Bytes)>,
    },
    /// Append a barrier entry, which completes once all earlier entries are applied.
    Barrier { request: RequestId },
    /// Get a read index for a linearizable read. A follower asks the leader for it.
    Read { request: RequestId },
    /// Confirm leadership with a quorum. Resolves like [`Input::Read`].
    VerifyLeader { request: RequestId },
    /// Like [`Input::Read`], but needs no round trip while the leader lease is valid.
    LeaseRead { request: RequestId },
    /// Change one member.
    Change {
        request: RequestId,
        change: ConfigurationChange,
        /// If set, reject the request unless the latest configuration has this index.
        expected: Option<LogIndex>,
    },
    /// Change several members at once. Uses joint consensus if more than one voter is added or removed.
    ChangeMembership {
        request: RequestId,
        /// The changes, applied in order.
        changes: Vec<ConfigurationChange>,
        /// If set, reject the request unless the latest configuration has this index.
        expected: Option<LogIndex>,
    },
    /// Promote a server to voter once it has caught up; an unknown server is first added as a non-voter.
    /// Rejected if it does not catch up. For an existing voter this is the same as [`Input::Change`].
    AddVoter {
        request: RequestId,
        id: ServerId,
        address: ServerAddress,
        /// If set, reject the request unless the latest configuration has this index.
        expected: Option<LogIndex>,
    },
    /// Prepare to replace the state of the whole cluster with an external snapshot.
    BeginRestore {
        request: RequestId,
        /// The snapshot gets an index above this one: the highest that its state refers to, or zero.
        above: LogIndex,
    },
    /// Reports whether the snapshot of [`Outcome::RestoreBegun`] was stored durably, or is not on disk and
    /// never will be. If the core rejects a stored snapshot, the driver must delete it and report again with
    /// `size: None`. Until then this server acknowledges nothing.
    RestoreStored {
        /// The request to resolve when the restore finishes.
        request: RequestId,
        last: EntryId,
        /// The size in bytes if it was stored; `None` once it is certain that no restart will find it.
        size: Option<u64>,
    },
    /// Start an election now, with a pre-vote round if that is enabled. Has no effect on a leader, on a
    /// server that may not vote, or while another server's lease may depend on this one
    /// ([`Config::lease_reads`](crate::Config::lease_reads)).
    Campaign,
    /// Forget the current leader, so that this server can vote for another one immediately. Has no effect on
    /// a leader or with [`Config::lease_reads`](crate::Config::lease_reads).
    ForgetLeader,
    /// Transfer leadership.
    Transfer {
        request: RequestId,
        /// The target; `None` selects the voter with the longest log.
        to: Option<ServerId>,
    },
}

#[cfg(any(feature = "tokio", test))]
impl Input {
    pub(crate) const fn request(
        from: Peer,
        request: Request,
        reply: ReplyToken,
        expected_peer: Option<ExpectedPeer>,
    ) -> Self {
        Self::Request { from, request, reply, regard: expected_peer }
    }
}

/// The persistent term and vote, and the incarnation they belong to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The highest term seen.
    pub term: Term,
    /// The candidate that this server voted for in that term.
    pub voted_for: Option<ServerId>,
    /// The incarnation that the log, term and vote belong to.
    pub incarnation: Incarnation,
}

/// One storage write. Apply the fields in declaration order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Write {
    /// The write's id. Ids are consecutive.
    pub id: WriteId,
    /// The new term and vote.
    pub hard_state: Option<HardState>,
    /// Discard the whole log because a snapshot replaced it. The next entry follows this one.
    pub reset_to: Option<EntryId>,
    /// Remove the entries from this index on.
    pub truncate_from: Option<LogIndex>,
    /// Append these entries to the end of the log.
    pub entries: Vec<Entry>,
    /// The entries up to and including this one are in a durable snapshot and may be dropped. Needs no sync.
    pub compact_through: Option<EntryId>,
    /// The commit index, piggybacked on writes that happen anyway. It lets a restarted server apply entries
    /// without waiting for a leader (`RestoreCommittedLogs` in hashicorp/raft). `reset_to` invalidates any
    /// commit index stored earlier.
    pub commit: Option<LogIndex>,
}

/// Why a client request was rejected. Nothing was changed unless the variant says otherwise, except that
/// [`Input::AddVoter`] may have added its server as a non-voter.
#[doc(alias = "rejection")]
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Refusal {
    /// This server is not the leader. Retry on the leader, if one is known.
    NotLeader { leader: Option<Peer> },
    /// Leadership was lost while the request was pending. **It may still take effect.** Check before
    /// retrying.
    LeadershipLost,
    /// A leadership transfer is in progress. Retry after an election timeout.
    TransferInProgress,
    /// Too many requests are pending. Retry later.
    Overloaded,
    /// The leader has not committed an entry of its own term yet. Retry shortly.
    NotReady,
    /// An earlier change, at this index, is not committed yet. Retry later.
    ChangeInProgress { index: LogIndex },
    /// The latest configuration has this index, not the expected one. Read it again before retrying.
    ConfigurationMoved { index: LogIndex },
    /// The change would produce an invalid configuration.
    Invalid(ConfigurationError),
    /// Joint consensus is unsupported: this member has not advertised it. Change one server at a time.
    #[doc(alias = "JointConsensusUnsupported")]
    NotSpoken { server: ServerId },
    /// The server is too slow or does not respond. It was not promoted, but may have been added as a
    /// non-voter.
    NotCaughtUp { server: ServerId, behind: u64 },
    /// A snapshot restore is in progress. Retry later.
    RestoreInProgress,
    /// The external snapshot was not stored. Nothing was restored.
    RestoreFailed,
    /// Follower reads are unsupported: the leader has not advertised them. Read from the leader instead.
    #[doc(alias = "FollowerReadsUnsupported")]
    ReadNotSpoken { leader: Peer },
    /// Timed out waiting for the read index, or for the entries up to it. Retry.
    ReadUnconfirmed,
    /// Quorum unreachable: no quorum of the new configuration has responded to this leader with the expected
    /// incarnation, so the change might never commit. Retry once those voters respond.
    #[doc(alias = "QuorumUnreachable")]
    VotersUnheard,
    /// This server already has a log, snapshot or term, or was contacted by a running cluster.
    AlreadyBootstrapped,
    /// This server is not a voter in the bootstrap configuration. Nothing was changed.
    NotVoter,
    /// The transfer target is a non-voter, unknown, or the leader itself.
    InvalidTarget,
    /// The leadership transfer timed out. This server is still the leader.
    TransferFailed,
    /// Another side is in use, so this one [waits](crate::fence#waiting-for-a-choice). Nothing was changed.
    AwaitsChoice,
    /// Storage has failed. This server is out of service until it is restarted.
    StorageFailed,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader { leader: Some(peer) } => {
                write!(f, "not the leader; the leader is {} at {}", peer.id, peer.address)
            }
            Self::NotLeader { leader: None } => f.write_str("not the leader, and no leader is known"),
            Self::LeadershipLost => f.write_str("leadership was lost; the outcome is unknown"),
            Self::TransferInProgress => f.write_str("leadership transfer in progress"),
            Self::Overloaded => f.write_str("overloaded: too many pending requests"),
            Self::NotReady => f.write_str("the leader has not committed an entry of its own term yet"),
            Self::ChangeInProgress { index } => {
                write!(f, "the configuration change at index {index} is not committed yet")
            }
            Self::ConfigurationMoved { index } => {
                write!(f, "the configuration has changed; it now stands at index {index}")
            }
            Self::Invalid(error) => error.fmt(f),
            Self::NotSpoken { server } => {
                write!(f, "{server} is not known to support joint consensus")
            }
            Self::NotCaughtUp { server, behind } => {
                write!(f, "{server} is not catching up: it is {behind} entries behind")
            }
            Self::RestoreInProgress => f.write_str("a snapshot is being restored into the cluster"),
            Self::RestoreFailed => f.write_str("the snapshot was not stored"),
            Self::ReadNotSpoken { leader } => {
                write!(f, "the leader {} is not known to support follower reads", leader.id)
            }
            Self::ReadUnconfirmed => f.write_str("the leader did not confirm the read in time"),
            Self::VotersUnheard => f.write_str("too few of the voters that would remain have responded"),
            Self::AlreadyBootstrapped => f.write_str("this server already has Raft state"),
            Self::NotVoter => f.write_str("this server is not a voter in the configuration"),
            Self::InvalidTarget => f.write_str("leadership can only be transferred to another voter"),
            Self::TransferFailed => f.write_str("leadership transfer timed out"),
            Self::AwaitsChoice => f.write_str("another side is in use, so this one waits for an operator"),
            Self::StorageFailed => f.write_str("storage has failed; restart the server"),
        }
    }
}

/// The result of a client request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The batch was appended as `count` consecutive entries starting at `first`. Each is complete once
    /// applied.
    Proposed { first: EntryId, count: u64 },
    /// A read at or after this applied index is linearizable.
    Read { index: LogIndex },
    /// Like [`Outcome::Read`], but based on the leader lease. Read the state first and then the clock: the
    /// read is valid only if the time is in `since..until`.
    LeaseRead {
        index: LogIndex,
        /// When the read was granted. An earlier time means that the clock went backwards and the lease
        /// cannot be trusted.
        since: Time,
        until: Time,
    },
    /// The configuration change at this index is committed. For a joint change, the final configuration is.
    Changed { index: LogIndex },
    /// Store the external snapshot with this metadata, then report [`Input::RestoreStored`].
    RestoreBegun {
        /// The snapshot's metadata. The size is not known yet.
        meta: SnapshotMeta,
    },
    /// The external snapshot is now the state of the cluster.
    Restored { last: EntryId },
    /// The first configuration is durable.
    Bootstrapped,
    /// Leadership was transferred: the target was sent `TimeoutNow` and was then seen in a higher term.
    Transferred,
    /// Nothing was done, unless the variant says otherwise.
    Refused(Refusal),
}

/// An output of the core: an action for the driver to perform.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Write this and report it with [`Input::Persisted`]. Writes are in order; several may share one sync.
    Persist(Write),
    /// Send an RPC. Report the result with [`Input::Response`] or [`Input::SendFailed`].
    Send {
        to: Peer,
        sequence: Sequence,
        /// The request. For a snapshot, the driver reads the data from the snapshot store.
        request: Request,
        /// The identity that the receiver should have.
        regard: ExpectedPeer,
    },
    /// Respond to an RPC.
    Respond { reply: ReplyToken, response: Response },
    /// Drop an RPC without responding.
    Ignore { reply: ReplyToken },
    /// Entries up to this index are committed: apply them in order and report [`Input::Applied`].
    Commit { through: LogIndex },
    /// Restore the state machine from this stored snapshot, then apply the entries after it. Pending reads
    /// confirmed at or below its index must not be served from it, because it may be an external snapshot. It
    /// may end before the applied index if the applied state came from a restore that never committed.
    Restore {
        /// The snapshot's metadata.
        meta: SnapshotMeta,
    },
    /// Complete a client request.
    Resolve { request: RequestId, outcome: Outcome },
    /// Fail the pending proposals, because leadership was lost. Unapplied proposals at or above this index have an
    /// unknown outcome.
    Abandon { from: LogIndex },
    /// Notify observers.
    Notify(Event),
}

impl Effect {
    pub(super) const fn send(
        to: Peer,
        sequence: Sequence,
        request: Request,
        expected_peer: ExpectedPeer,
    ) -> Self {
        Self::Send { to, sequence, request, regard: expected_peer }
    }
}

/// A server's Raft role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Follows a leader or waits for one.
    Follower,
    /// Requests votes or pre-votes.
    Candidate,
    /// Accepts proposals and replicates the log.
    Leader,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
        })
    }
}

/// A notification for observers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The role or the term changed.
    Role { role: Role, term: Term },
    /// The known leader changed.
    Leader { leader: Option<Peer> },
    /// The latest configuration changed.
    Configuration { index: LogIndex },
    /// Incarnation mismatch: a voter responded with a different one than the configuration records, so its disk was
    /// replaced since it was promoted. It does not count towards quorums until it is demoted and promoted again. The
    /// leader does that automatically if the other voters form a quorum.
    #[doc(alias = "IncarnationMismatch")]
    NotCounted { id: ServerId },
    /// New incarnation: this server started one because its storage is empty or has lost data. It does not vote
    /// or count towards quorums until the leader demotes it and promotes it again.
    #[doc(alias = "NewIncarnation")]
    StartedOver { incarnation: Incarnation },
    /// The leader has committed an entry in its term, and can now change membership and serve reads.
    Ready { term: Term },
    /// The monotonic clock went backwards. No timer fires until it has caught up, and a leader loses its
    /// lease for the rest of the term.
    ClockWentBack { by: Duration },
    /// The leader's state machine has not applied committed entries within
    /// [`Config::apply_stall_limit`](crate::Config), so leadership is being transferred to a voter that has.
    ApplyStalled {
        /// How long the state machine has been stalled.
        stalled: Duration,
        to: ServerId,
    },
}
