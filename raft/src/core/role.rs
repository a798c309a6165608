//! Per-role state.

use std::collections::{BTreeMap, VecDeque};

use raft_types::{EntryId, Incarnation, LogIndex, ServerId, Time};

use super::io::{ReplyToken, RequestId, Role, Sequence};
use super::progress::Progress;

#[derive(Debug)]
pub(super) enum RoleState {
    Follower,
    Candidate(Candidate),
    Leader(Box<Leader>),
}

impl RoleState {
    pub(super) const fn role(&self) -> Role {
        match self {
            Self::Follower => Role::Follower,
            Self::Candidate(_) => Role::Candidate,
            Self::Leader(_) => Role::Leader,
        }
    }
}

/// One round of vote or pre-vote requests. Responses count only for the round that sent the request.
#[derive(Debug, Default)]
pub(super) struct Candidate {
    pub(super) pre_vote: bool,
    /// The servers that granted their vote, with their incarnations.
    pub(super) granted: BTreeMap<ServerId, Incarnation>,
    /// Those of them that have no state.
    pub(super) empty: Vec<ServerId>,
    /// The recipient of each request of this round.
    pub(super) requested: BTreeMap<Sequence, ServerId>,
    /// For a pre-vote round: the election of the current term, whose votes still count.
    pub(super) election: Option<Box<Self>>,
}

#[derive(Debug)]
pub(super) struct Leader {
    pub(super) followers: BTreeMap<ServerId, Progress>,
    /// The index of this leader's first entry.
    pub(super) first_index: LogIndex,
    /// Whether that entry is committed.
    pub(super) committed_in_term: bool,
    pub(super) heartbeat_due: Time,
    /// When to send the commit index separately, unless new entries carry it first.
    pub(super) commit_due: Time,
    /// Followers that were sent a lower commit index get an empty append request.
    pub(super) commit_to_announce: LogIndex,
    /// Bytes of the entries after the commit index, those of earlier terms included.
    pub(super) uncommitted_bytes: usize,
    /// The request and log index of the pending configuration change.
    pub(super) change: Option<(RequestId, LogIndex)>,
    /// The server that is catching up before its promotion.
    pub(super) catch_up: Option<CatchUp>,
    pub(super) transfer: Option<Transfer>,
    /// A restore of an external snapshot, such as a backup, that has not started yet, and the index that the snapshot
    /// must exceed.
    pub(super) restore_requested: Option<(RequestId, LogIndex)>,
    pub(super) restoring: Option<Restoring>,
    pub(super) reads: VecDeque<PendingRead>,
    /// The first sequence number of the read round in progress: the requests that confirm leadership for pending reads.
    pub(super) read_round: Option<Sequence>,
    /// Whether a leadership transfer was already attempted because the state machine stalled.
    pub(super) transferred_for_apply_stall: bool,
    /// The commit index that does not advance although the other voters could commit, and since when.
    pub(super) commit_stall: Option<(LogIndex, Time)>,
}

/// A pending promotion.
#[derive(Debug)]
pub(super) struct CatchUp {
    pub(super) request: RequestId,
    pub(super) server: ServerId,
    /// The configuration index required at promotion time.
    pub(super) expected: Option<LogIndex>,
    /// Whether the server must catch up, rather than just respond.
    pub(super) checked: bool,
    pub(super) rounds: u32,
    pub(super) round_end: LogIndex,
    pub(super) round_start: Time,
    /// The last round was short enough; only another pending change can delay the promotion.
    pub(super) done: bool,
    /// The server's match index at the last check.
    pub(super) matched: LogIndex,
    pub(super) last_progress: Time,
    /// The number of snapshots sent to the server, and whether one is in flight.
    pub(super) snapshots: u32,
    pub(super) receiving_snapshot: bool,
}

/// A restore that this leader has applied, but that is not yet known to be on a quorum. It is kept in the leader's
/// state, whereas `Restore` exists in every role.
#[derive(Debug)]
pub(super) struct Restoring {
    pub(super) last: EntryId,
    /// The request to resolve on completion.
    pub(super) request: RequestId,
}

#[derive(Debug)]
pub(super) struct Transfer {
    /// The client request; `None` if the leader started the transfer itself.
    pub(super) request: Option<RequestId>,
    pub(super) target: ServerId,
    pub(super) deadline: Time,
    /// The sequence number of the `TimeoutNow` request, once sent.
    pub(super) timeout_now: Option<Sequence>,
    /// Whether the target was seen in a higher term.
    pub(super) taken_over: bool,
}

#[derive(Debug)]
pub(super) struct PendingRead {
    pub(super) reader: Reader,
    pub(super) index: LogIndex,
    /// Responses from this sequence number on confirm the read. `None` until a round starts after its
    /// arrival.
    pub(super) round: Option<Sequence>,
}

/// The origin of a read.
#[derive(Clone, Copy, Debug)]
pub(super) enum Reader {
    /// A client of this server.
    Client(RequestId),
    /// A follower that requested a read index.
    Peer(ReplyToken),
}
