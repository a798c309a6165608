//! Read-only accessors of `RaftCore`, the Raft algorithm without I/O, for applications that drive it themselves.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_types::{Configuration, EntryId, Incarnation, LogIndex, ServerId, Term, Time};

use super::io::{HardState, Peer, Role, Sequence};
use super::message::{Entry, Features, SnapshotMeta};
use super::progress::{Mode, Progress};
use super::role::RoleState;
use super::state::RaftCore;

/// A server's state at a moment, see [`RaftCore::status`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// This server's id and address.
    pub me: Peer,
    /// The current role.
    pub role: Role,
    /// Term and vote.
    pub hard_state: HardState,
    /// The leader of the term, if known.
    pub leader: Option<Peer>,
    /// The last entry of the log.
    pub last: EntryId,
    /// The last entry known to be durable here.
    pub durable: LogIndex,
    /// The last entry known to be committed.
    pub commit: LogIndex,
    /// The last entry reported as applied.
    pub applied: LogIndex,
    /// The newest durable snapshot.
    pub snapshot: Option<SnapshotMeta>,
    /// The latest configuration, committed or not.
    pub configuration: Configuration,
    /// The log index of that configuration.
    pub configuration_index: LogIndex,
    /// The target of the leadership transfer in progress.
    pub transfer_to: Option<ServerId>,
    /// Replication progress per follower; empty unless this server is the leader.
    pub followers: BTreeMap<ServerId, FollowerView>,
}

/// A follower's replication progress, as seen by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FollowerView {
    /// The last entry known to be durable on the follower and to match the leader's log.
    pub matched: EntryId,
    /// The next entry to send.
    pub next: LogIndex,
    /// The last contact: the send time of the latest request that the follower responded to.
    pub contact: Time,
    /// Whether the follower has responded in this term.
    pub heard: bool,
    /// Whether the logs are known to agree up to `matched`, so that requests are pipelined.
    pub replicating: bool,
    /// Whether a snapshot is being sent to the follower.
    pub snapshotting: bool,
    /// The follower's incarnation; `None` until it responds in this term.
    pub incarnation: Option<Incarnation>,
    /// Whether its incarnation matches the one in the configuration. Only then does a voter count towards quorums.
    pub counted: bool,
    /// The number of append requests in flight.
    pub requests_in_flight: usize,
    /// The total size of the entries in flight.
    pub bytes_in_flight: usize,
    /// The shortest recent response time of a heartbeat; `None` before the first.
    pub round_trip: Option<Duration>,
    /// The recent time to acknowledge new entries, minus `round_trip`; `None` until both are measured.
    pub sync_time: Option<Duration>,
    /// How far the follower's log reached when it started, if it has reported that in this term.
    pub start_index: Option<LogIndex>,
    /// Whether the follower has reported in this term that its state machine has no snapshot header.
    pub lacks_snapshot_header: bool,
}

impl RaftCore {
    /// This server's id and address.
    #[must_use]
    pub const fn me(&self) -> &Peer {
        &self.me
    }

    /// The incarnation under which this server votes and acknowledges entries.
    #[must_use]
    pub const fn incarnation(&self) -> Incarnation {
        self.hard_state.incarnation
    }

    /// The current role.
    #[must_use]
    pub const fn role(&self) -> Role {
        self.role.role()
    }

    /// The highest term seen.
    #[must_use]
    pub const fn term(&self) -> Term {
        self.hard_state.term
    }

    /// Term and vote as they are in memory.
    #[must_use]
    pub const fn hard_state(&self) -> &HardState {
        &self.hard_state
    }

    /// The leader of the current term, if known.
    #[must_use]
    pub const fn leader(&self) -> Option<&Peer> {
        self.leader.as_ref()
    }

    /// The time of the last contact with the current leader; `None` on the leader itself.
    #[must_use]
    pub const fn leader_contact(&self) -> Option<Time> {
        self.leader_contact
    }

    /// Whether this server is the leader and has committed an entry in its term.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        matches!(&self.role, RoleState::Leader(leader) if leader.committed_in_term)
    }

    /// The first entry that is not compacted; one after the last if there is none.
    #[must_use]
    pub fn first_index(&self) -> LogIndex {
        self.log.base().index.next()
    }

    /// The last entry of the log.
    #[must_use]
    pub fn last(&self) -> EntryId {
        self.log.last()
    }

    /// How far the log reached when this server started, not counting entries that were replaced since. Only a restart
    /// raises it, so it tells a restart from a network fault without a clock or a stored counter.
    #[must_use]
    pub(crate) const fn start_index(&self) -> LogIndex {
        self.start_index
    }

    /// The last entry known to be durable here.
    #[must_use]
    pub const fn durable_index(&self) -> LogIndex {
        self.writes.durable()
    }

    /// The shortest recent time for a write to become durable here; `None` before the first.
    #[must_use]
    pub fn sync_time(&self) -> Option<Duration> {
        self.writes.latency.get()
    }

    /// The last entry known to be committed.
    #[must_use]
    pub const fn commit_index(&self) -> LogIndex {
        self.commit
    }

    /// The last entry reported as applied.
    #[must_use]
    pub const fn applied_index(&self) -> LogIndex {
        self.applied
    }

    /// The newest durable snapshot.
    #[must_use]
    pub const fn snapshot(&self) -> Option<&SnapshotMeta> {
        self.snapshot.as_ref()
    }

    /// The active configuration: the latest one in the log, committed or not.
    #[must_use]
    pub fn configuration(&self) -> &Configuration {
        self.configurations.latest().1
    }

    /// The log index of the active configuration.
    #[must_use]
    pub fn configuration_index(&self) -> LogIndex {
        self.configurations.latest().0
    }

    /// The newest configuration at or below an index, and its log index.
    #[must_use]
    pub fn configuration_at(&self, index: LogIndex) -> (LogIndex, &Configuration) {
        self.configurations.at(index)
    }

    /// The term of the entry at an index; `None` if it is compacted or not there.
    #[must_use]
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.log.term_at(index)
    }

    /// The entries in `from..=through`, limited to `bytes`; none if `from` is not in memory. The first entry is
    /// returned even if it is larger.
    #[must_use]
    pub fn entries(&self, from: LogIndex, through: LogIndex, bytes: usize) -> Vec<Entry> {
        self.log.slice(from, through, usize::MAX, bytes)
    }

    /// Bytes of all entries in memory.
    #[must_use]
    pub const fn log_bytes(&self) -> usize {
        self.log.cached_bytes()
    }

    /// Whether [`Input::StorageFailed`](super::Input::StorageFailed) was seen.
    #[must_use]
    pub const fn storage_failed(&self) -> bool {
        self.storage_failed
    }

    /// Returns a copy of the server's state. The individual accessors are cheaper.
    #[must_use]
    pub fn status(&self) -> Status {
        let (transfer_to, followers) = match &self.role {
            RoleState::Leader(leader) => {
                let views = leader.followers.iter().map(|(id, progress)| (id.clone(), self.view(progress)));
                (leader.transfer.as_ref().map(|transfer| transfer.target.clone()), views.collect())
            }
            RoleState::Follower | RoleState::Candidate(_) => (None, BTreeMap::new()),
        };
        Status {
            me: self.me.clone(),
            role: self.role(),
            hard_state: self.hard_state.clone(),
            leader: self.leader.clone(),
            last: self.last(),
            durable: self.durable_index(),
            commit: self.commit,
            applied: self.applied,
            snapshot: self.snapshot.clone(),
            configuration: self.configuration().clone(),
            configuration_index: self.configuration_index(),
            transfer_to,
            followers,
        }
    }

    /// A follower's replication progress; `None` if this server is not the leader or `id` is unknown.
    #[must_use]
    pub fn follower(&self, id: &ServerId) -> Option<FollowerView> {
        let RoleState::Leader(leader) = &self.role else { return None };
        leader.followers.get(id).map(|progress| self.view(progress))
    }

    fn view(&self, progress: &Progress) -> FollowerView {
        let term = self.log.term_at(progress.matched).unwrap_or_default();
        let (requests_in_flight, bytes_in_flight) = progress.in_flight();
        let round_trip = progress.round_trip.get();
        FollowerView {
            matched: EntryId { term, index: progress.matched },
            next: progress.next,
            contact: progress.last_contact,
            heard: progress.acked_sequence > Sequence(0),
            replicating: progress.mode == Mode::Replicate,
            snapshotting: progress.mode == Mode::Snapshot,
            incarnation: progress.incarnation,
            counted: self
                .configuration()
                .voter_or_member(&progress.peer.id)
                .is_some_and(|server| progress.incarnation == Some(server.incarnation)),
            requests_in_flight,
            bytes_in_flight,
            start_index: progress.features.start_index(),
            lacks_snapshot_header: progress.features.contains(Features::NO_HEADER),
            round_trip,
            sync_time: progress
                .append_latency
                .get()
                .zip(round_trip)
                .map(|(total, network)| total.saturating_sub(network)),
        }
    }
}
