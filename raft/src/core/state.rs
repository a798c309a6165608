//! The state of the core in every role. The modules that handle its inputs add their methods to [`RaftCore`].

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use raft_types::{ClusterId, Configuration, EntryId, History, Incarnation, LogIndex, ServerId, Term, Time};
use rand::rngs::Xoshiro256PlusPlus;

use super::configurations::Configurations;
use super::fetch::Cache;
use super::io::{Effect, HardState, Peer, RequestId, Sequence};
use super::log::Log;
use super::message::{Features, Promise, SnapshotMeta};
use super::role::RoleState;
use super::summary::LogSummary;
use super::writes::Writes;
use crate::config::{Config, SnapshotSchedule};
use crate::fence::{Fence, Record};

/// One server's consensus state.
#[derive(Debug)]
pub struct RaftCore {
    pub(super) me: Peer,
    pub(super) config: Config,
    pub(super) rng: Xoshiro256PlusPlus,
    pub(super) now: Time,
    pub(super) hard_state: HardState,
    pub(super) role: RoleState,
    pub(super) leader: Option<Peer>,
    /// The time of the last contact with the current leader.
    pub(super) leader_contact: Option<Time>,
    /// The cluster id that a member reported when it refused this server.
    pub(super) reported_cluster: Option<ClusterId>,
    pub(super) election_deadline: Time,
    /// After a leadership transfer, the election timer starts no earlier than this, unless a leader is known by then.
    pub(super) successor_deadline: Time,
    /// The last term in which a leader was known.
    pub(super) last_leader_term: Term,
    /// The number of elections since then that this server voted in and that ended without a leader.
    pub(super) failed_elections: u32,
    pub(super) lease: Lease,
    pub(super) log: Log,
    pub(super) cache: Cache,
    /// The history of the whole log, committed or not.
    pub(super) history: History,
    pub(super) commit: LogIndex,
    pub(super) applied: LogIndex,
    pub(super) apply_target: ApplyTarget,
    pub(super) snapshot: Option<SnapshotMeta>,
    pub(super) compaction: Compaction,
    pub(super) restore: Restore,
    pub(super) configurations: Configurations,
    pub(super) writes: Writes,
    pub(super) saved_match_indexes: SavedMatchIndexes,
    pub(super) follower_reads: FollowerReads,
    /// The last leader that this server followed, if it advertised support for joint consensus.
    pub(super) joint_leader: Option<ServerId>,
    /// The candidates to which this process has granted a pre-vote while it had no state.
    pub(super) first_candidates: std::collections::BTreeSet<ServerId>,
    /// The latest entry of an [`Input::Committed`](super::Input::Committed), which may not have arrived yet.
    pub(super) known_commit: EntryId,
    pub(super) freshness: Freshness,
    /// With this index applied, the server [has its cluster's state](RaftCore::has_cluster_state).
    pub(super) state_index: Option<LogIndex>,
    /// The sequence number of the next outgoing request, which its response carries too.
    pub(super) next_sequence: u64,
    /// The last index of the log at the start, lowered when entries from then are replaced.
    pub(super) start_index: LogIndex,
    /// Whether the driver has said that the state machine has no snapshot header.
    pub(super) lacks_snapshot_header: bool,
    pub(super) storage_failed: bool,
    pub(super) integrity: Integrity,
    /// Why this server stepped down, until the driver has taken it.
    pub(super) step_down_reason: Option<&'static str>,
    /// The effects of the current step.
    pub(super) out: Vec<Effect>,
}

/// Each peer's match index when this server last led. Kept across terms, but not across restarts.
pub(super) type SavedMatchIndexes = BTreeMap<ServerId, (Incarnation, LogIndex)>;

/// The index that the state machine must reach next, and when it was set.
#[derive(Debug)]
pub(super) struct ApplyTarget {
    pub(super) through: LogIndex,
    pub(super) since: Time,
}

impl ApplyTarget {
    pub(super) const fn new(through: LogIndex, since: Time) -> Self {
        Self { through, since }
    }
}

/// Measures staleness: the latest time for which this server has applied everything that the leader had committed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Freshness {
    /// The latest time whose commit index is applied.
    reached: Option<Time>,
    /// A later time and the commit index at that time. It is kept until that index is applied; otherwise a
    /// server that always lags slightly would never advance.
    next: Option<(Time, LogIndex)>,
}

impl Freshness {
    pub(super) fn record(&mut self, at: Time, commit: LogIndex, applied: LogIndex) {
        if self.next.is_none_or(|(_, index)| index <= applied) {
            self.reached = self.as_of(applied);
            self.next = Some((at, commit));
        }
    }

    pub(super) fn as_of(&self, applied: LogIndex) -> Option<Time> {
        self.next.filter(|(_, index)| *index <= applied).map_or(self.reached, |(at, _)| Some(at))
    }
}

/// Describes the log prefix that is not loaded at startup: the part between the snapshot and the entries of a
/// [`Persisted`](super::Persisted).
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Prefix {
    /// The checkpoint, if it is later than the snapshot.
    pub checkpoint: Option<SnapshotMeta>,
    /// The size of the [evicted](RaftCore::evict_applied) entries, which the driver applies from the disk.
    pub evicted_bytes: usize,
    /// The configurations among those entries.
    pub configurations: Vec<(LogIndex, Configuration)>,
    /// The committed entries that were not loaded. The core [fetches](RaftCore::set_cache_limit) those after
    /// [`Persisted::base`](super::Persisted::base), and takes only the history from evicted ones.
    pub summary: LogSummary,
    /// The stored [`RaftCore::fence_record`].
    pub fence: Record,
    /// The stored [`RaftCore::longest_promise`]. Without it, a restart must not shorten `election_timeout` or turn off
    /// `lease_reads`.
    pub promise: Duration,
}

#[derive(Debug)]
pub(super) struct Compaction {
    /// The origin, if it is not the snapshot.
    pub(super) checkpoint: Option<SnapshotMeta>,
    /// Entries up to this index may be evicted.
    pub(super) evicted: LogIndex,
    /// Bytes of the evicted entries after the origin.
    pub(super) evicted_bytes: usize,
    /// The entries up to this one were submitted for deletion from the disk.
    pub(super) disk_base: LogIndex,
    /// Bytes of the applied entries after the origin.
    pub(super) bytes: usize,
    /// The target of incremental compaction, and when its next step is due.
    pub(super) target: LogIndex,
    pub(super) due: Time,
    pub(super) chosen_schedule: Option<SnapshotSchedule>,
}

impl Compaction {
    pub(super) fn new(prefix: Prefix, base: LogIndex, now: Time) -> Self {
        let (evicted, disk_base) =
            if prefix.evicted_bytes > 0 { (base, LogIndex::ZERO) } else { (LogIndex::ZERO, base) };
        let (checkpoint, bytes) = (prefix.checkpoint, prefix.evicted_bytes);
        Self {
            checkpoint,
            evicted,
            evicted_bytes: bytes,
            disk_base,
            bytes,
            target: LogIndex::ZERO,
            due: now,
            chosen_schedule: None,
        }
    }

    /// Resets the state for an empty log that starts after `base`.
    pub(super) fn reset(&mut self, base: LogIndex) {
        *self =
            Self { chosen_schedule: self.chosen_schedule, ..Self::new(Prefix::default(), base, self.due) };
    }
}

/// A follower's pending reads.
#[derive(Debug, Default)]
pub(super) struct FollowerReads {
    /// Not confirmed yet, oldest first.
    pub(super) waiting: VecDeque<QueuedRead>,
    /// How many reads at the front of `waiting` the in-flight request covers.
    pub(super) requested: usize,
    pub(super) in_flight: Option<Sequence>,
    /// Confirmed at an index that is not committed here yet. Neither indexes nor deadlines decrease.
    pub(super) confirmed: VecDeque<(LogIndex, QueuedRead)>,
    /// The current leader's features; `None` until its first heartbeat, which may arrive after an append.
    pub(super) features: Option<Features>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct QueuedRead {
    pub(super) request: RequestId,
    pub(super) deadline: Time,
}

impl FollowerReads {
    /// The earliest deadline of any pending read.
    pub(super) fn deadline(&self) -> Time {
        let first = |read: Option<&QueuedRead>| read.map_or(Time::NEVER, |read| read.deadline);
        first(self.waiting.front()).min(first(self.confirmed.front().map(|(_, read)| read)))
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len() + self.confirmed.len()
    }

    /// Takes the reads that the in-flight request covers.
    pub(super) fn take_requested(&mut self) -> Vec<QueuedRead> {
        self.in_flight = None;
        self.waiting.drain(..std::mem::take(&mut self.requested)).collect()
    }

    /// Takes all unconfirmed reads.
    pub(super) fn take_unconfirmed(&mut self) -> Vec<QueuedRead> {
        self.requested = 0;
        self.in_flight = None;
        self.waiting.drain(..).collect()
    }

    /// Takes the reads whose index is committed.
    pub(super) fn take_committed(&mut self, commit: LogIndex) -> Vec<(LogIndex, QueuedRead)> {
        let count = self.confirmed.iter().take_while(|(index, _)| *index <= commit).count();
        self.confirmed.drain(..count).collect()
    }

    pub(super) fn take_expired(&mut self, now: Time) -> Vec<QueuedRead> {
        let due = |read: &&QueuedRead| read.deadline <= now;
        let count = self.waiting.iter().take_while(due).count();
        self.requested = self.requested.saturating_sub(count);
        if self.requested == 0 {
            // No read needs that response any more.
            self.in_flight = None;
        }
        let mut expired: Vec<QueuedRead> = self.waiting.drain(..count).collect();
        let count = self.confirmed.iter().take_while(|(_, read)| due(&read)).count();
        expired.extend(self.confirmed.drain(..count).map(|(_, read)| read));
        expired
    }
}

/// After this many election timeouts of silence, a rival may have changed sides, and a leader is not merely being replaced.
pub(super) const MEMORY: u32 = 25;

#[derive(Debug, Default)]
pub(super) struct Integrity {
    pub(super) record: Record,
    /// The fence in the record that stops this server.
    pub(super) fence: Option<Fence>,
    pub(super) meeting_timeout: Duration,
    pub(super) rivals: BTreeMap<ServerId, Rival>,
    /// Until then, another side is taken to have this cluster's id.
    pub(super) shared_id_until: Time,
    /// The current leader has confirmed the marks up to this term.
    pub(super) confirmed: Term,
    pub(super) restored: LogIndex,
    /// The first term in which this process has known a leader. Writes from then on show that the side is in use.
    pub(super) first_led_term: Option<Term>,
    pub(super) had_leader_at: Time,
    /// The last write that this process has appended, other than by a leader task.
    pub(super) client_write: Option<LogIndex>,
}

/// A server that may belong to another side.
#[derive(Debug)]
pub(super) struct Rival {
    pub(super) peer: Peer,
    /// When it is forgotten.
    pub(super) until: Time,
    /// The term in which it leads with a log that conflicts with this server's.
    pub(super) forked_in: Option<Term>,
    /// The recovered cluster for which it refuses this server, and since when without a meeting.
    pub(super) successor: Option<(ClusterId, Time)>,
}

/// This server's promises to leaders, and the state of its own lease while it leads.
#[derive(Debug)]
pub(super) struct Lease {
    /// What this server promises in each response.
    pub(super) promise: Promise,
    /// The longest promise of an earlier process.
    pub(super) inherited: Duration,
    /// When this server last became leader.
    pub(super) elected: Time,
    /// No vote is granted before this time, except in a leadership transfer.
    pub(super) vote_after: Time,
    /// The leader that this server last responded to, and until when that leader's lease may depend on the
    /// response. Neither a higher term nor this server's own campaign revokes it.
    pub(super) promised: Option<(ServerId, Time)>,
    /// The clock is behind its highest reading, so any duration measured with it lasts too long.
    pub(super) clock_behind: bool,
    /// This leader has no lease for the rest of its term: its clock went backwards, or it sent `TimeoutNow`,
    /// which may arrive at any time and starts an election that bypasses leases.
    pub(super) revoked: bool,
    /// The latest expiry of any lease read granted by this leader or, as an upper bound, by an earlier one.
    pub(super) reads_granted_until: Time,
}

impl Lease {
    pub(super) const fn new(promise: Promise, inherited: Duration) -> Self {
        Self {
            promise,
            inherited,
            elected: Time::ZERO,
            vote_after: Time::ZERO,
            promised: None,
            clock_behind: false,
            revoked: false,
            reads_granted_until: Time::ZERO,
        }
    }

    /// Records whether the clock is behind its highest reading. Returns true if it has just fallen behind.
    pub(super) const fn record_clock(&mut self, behind: bool) -> bool {
        let was_behind = std::mem::replace(&mut self.clock_behind, behind);
        self.revoked |= behind;
        behind && !was_behind
    }

    /// Ends this leader's lease for the rest of its term.
    pub(super) const fn revoke(&mut self) {
        self.revoked = true;
    }

    /// When all granted lease reads have expired.
    pub(super) const fn reads_granted_until(&self) -> Time {
        self.reads_granted_until
    }
}

/// An external snapshot that is being stored, or is on disk but has not become this server's state.
#[derive(Debug)]
pub(super) struct StoringSnapshot {
    pub(super) meta: SnapshotMeta,
    /// The request was already rejected because the snapshot was stored too late.
    pub(super) refused: bool,
}

/// State for restores, whether this server or another leader started them.
#[derive(Debug)]
pub(super) struct Restore {
    pub(super) storing: Option<StoringSnapshot>,
    /// The latest term whose leader revealed that the local state has diverged.
    pub(super) diverged_in: Term,
    /// The entry id of an abandoned restore, kept until the log ends in a newer entry.
    pub(super) abandoned: EntryId,
    /// The last index of the newest snapshot not taken locally. It may come from a restore that no quorum
    /// has.
    pub(super) installed_index: LogIndex,
    /// Whether that snapshot's history allows that.
    pub(super) is_tentative: bool,
    /// The latest term in which the log was verified to match the leader's.
    pub(super) matched_term: Term,
}

impl Restore {
    pub(super) fn new(origin: &History) -> Self {
        Self {
            storing: None,
            diverged_in: Term(0),
            abandoned: EntryId::default(),
            installed_index: origin.last().index,
            is_tentative: origin.is_tentative(),
            matched_term: Term(0),
        }
    }

    /// The index at which a snapshot last replaced the state. Lower read indexes do not apply to that state.
    pub(super) const fn installed_index(&self) -> LogIndex {
        self.installed_index
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn freshness_follows_applied_commit_index() {
        let time = |millis| Time::ZERO + Duration::from_millis(millis);
        let mut freshness = Freshness::default();
        assert_eq!(freshness.as_of(LogIndex(0)), None);
        freshness.record(time(10), LogIndex(5), LogIndex(3));
        freshness.record(time(20), LogIndex(6), LogIndex(4));
        assert_eq!(freshness.as_of(LogIndex(4)), None, "index 5 is not applied yet");
        assert_eq!(freshness.as_of(LogIndex(5)), Some(time(10)));
        freshness.record(time(30), LogIndex(9), LogIndex(5));
        assert_eq!(freshness.as_of(LogIndex(8)), Some(time(10)));
        assert_eq!(freshness.as_of(LogIndex(9)), Some(time(30)));
    }
}
