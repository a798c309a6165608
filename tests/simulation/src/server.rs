//! One simulated server: its Raft core, its disk, its state machine, and the state that the production driver would
//! keep.

use std::collections::{BTreeMap, VecDeque};

use raft::core::{
    Entry, ExpectedPeer, Peer, RaftCore, ReplyToken, Request, RequestId, Role, Sequence, WriteId,
};
use raft::{EntryId, Incarnation, LogIndex, ServerId, Term, Time};

use crate::clock::Clock;
use crate::disk::{Disk, LogImage};
use crate::linearizable::Key;
use crate::state_machine::{Snapshot, StateMachine};

/// A summary of a core's state, captured before or after a step.
#[derive(Clone, Copy, Debug)]
pub struct CoreState {
    /// Its role.
    pub role: Role,
    /// Its term.
    pub term: Term,
    /// Its commit index.
    pub commit: LogIndex,
    /// Its applied index.
    pub applied: LogIndex,
    /// Its last entry.
    pub last: EntryId,
    /// The index of the active configuration.
    pub configuration: LogIndex,
}

impl CoreState {
    /// Captures the state of a core.
    #[must_use]
    pub fn of(core: &RaftCore) -> Self {
        Self {
            role: core.role(),
            term: core.term(),
            commit: core.commit_index(),
            applied: core.applied_index(),
            last: core.last(),
            configuration: core.configuration_index(),
        }
    }
}

/// A received request that has no response yet.
#[derive(Clone, Debug)]
pub struct ReceivedRequest {
    /// The sender.
    pub from: usize,
    /// The sender's process generation.
    pub generation: u64,
    /// The sender's sequence number.
    pub sequence: Sequence,
    /// Kept so that the checkers can compare the response with it.
    pub request: Request,
    /// The identity that the sender expects the receiver to have.
    pub expected_peer: Option<ExpectedPeer>,
}

/// An appended proposal that a client is waiting for.
#[derive(Clone, Copy, Debug)]
pub struct PendingProposal {
    /// The term in which it was proposed.
    pub term: Term,
    /// The client's request.
    pub request: RequestId,
    /// The unique value that identifies the command; `None` for a barrier.
    pub value: Option<u64>,
}

/// A confirmed read that waits for its index to be applied.
#[derive(Clone, Copy, Debug)]
pub struct PendingRead {
    /// The index that must be applied first.
    pub index: LogIndex,
    /// The lowest index that the read must reflect.
    pub min_index: LogIndex,
    /// The register to read.
    pub key: Key,
    /// When the client sent it.
    pub began: Time,
    /// The interval in which it may be served, by the server's clock. It is unbounded except for lease reads.
    pub lease: (Time, Time),
}

/// A backup that is being stored for a restore.
#[derive(Clone, Copy, Debug)]
pub struct PendingRestore {
    /// The request that waits for the restore to finish.
    pub request: RequestId,
    /// The entry id assigned to the backup.
    pub last: EntryId,
}

/// An attempt to replace a diverged state.
#[derive(Clone, Debug)]
pub struct Rebuild {
    /// The server whose state is copied.
    pub source: usize,
    /// When the current step times out.
    pub deadline: Time,
    /// The steps that remain; `None` until a first barrier has shown whether the cluster commits.
    pub plan: Option<raft::internals::repair::RebuildPlan>,
    /// The leader's last index before the barrier that is in progress.
    pub barrier: Option<LogIndex>,
    /// The state of the source, once it is fetched.
    pub snapshot: Option<Snapshot>,
}

/// The contents of a disk that was lost or rolled back. Its acknowledgements may still count towards a quorum.
#[derive(Clone, Debug)]
pub struct LostDisk {
    /// The incarnation under which it acknowledged entries.
    pub incarnation: Incarnation,
    /// The durable term.
    pub term: Term,
    /// The durable log.
    pub log: LogImage,
    /// The newest durable snapshot.
    pub snapshot: EntryId,
}

impl LostDisk {
    /// Captures the current contents of a disk.
    #[must_use]
    pub fn of(disk: &Disk) -> Self {
        Self {
            incarnation: disk.hard_state.incarnation,
            term: disk.hard_state.term,
            log: disk.log.clone(),
            snapshot: disk.newest_snapshot().map_or_else(EntryId::default, |snapshot| snapshot.meta.last),
        }
    }

    /// Whether the disk contained this entry, in its log or snapshot.
    #[must_use]
    pub fn contained(&self, id: EntryId) -> bool {
        self.snapshot >= id || self.log.contains(id)
    }
}

/// One simulated machine, across all of its processes and disks.
#[derive(Debug)]
pub struct SimServer {
    /// Its id and address.
    pub peer: Peer,
    /// The core; `None` while the server is down.
    pub core: Option<RaftCore>,
    /// A crash increments it too. An event carries the generation that it is meant
    /// for, so that events for an earlier process are dropped.
    pub generation: u64,
    /// The durable state and the pending writes.
    pub disk: Disk,
    /// The log as the core holds it, rebuilt from its writes.
    pub log: LogImage,
    /// The writes whose completion the core has not seen yet, with the local time at which it issued them.
    pub unconfirmed_writes: VecDeque<(WriteId, Time)>,
    /// The applied state, which a crash loses.
    pub state_machine: StateMachine,
    /// The state machine's hash after each recently applied entry, paired with the value that a fault injected to
    /// corrupt the state (zero if none).
    pub recent_hashes: BTreeMap<EntryId, (u64, u64)>,
    /// The repair core of the running process.
    pub repair: Option<raft::internals::repair::Repair>,
    /// What that core has stored.
    pub repair_record: raft::internals::repair::Record,
    /// Whether it refuses commands and reads, and sends no snapshots, because its state has diverged.
    pub is_quarantined: bool,
    /// Whether it is [blocked](raft::internals::repair::Blocked).
    pub is_blocked: bool,
    /// That of the running process.
    pub election_timeout: std::time::Duration,
    /// The attempts to repair its data, while that keeps it from starting.
    pub rejoin: Option<raft::internals::repair::RejoinAttempts>,
    /// The rebuild in progress.
    pub rebuild: Option<Rebuild>,
    /// Whether that rebuild has paused the state machine.
    pub is_apply_paused: bool,
    /// Committed entries that are not applied yet.
    pub to_apply: VecDeque<Entry>,
    /// Whether a batch is being applied.
    pub applying: bool,
    /// The state machine is stalled until this time.
    pub apply_stalled_until: Time,
    /// When the state machine began its latest batch.
    pub applying_since: Time,
    /// How many snapshots are being restored.
    pub restoring: u32,
    /// When the last of those restores ends.
    pub restoring_until: Time,
    /// Whether a snapshot is being written.
    pub snapshotting: bool,
    /// The backup that is being stored, or deleted after a failed restore.
    pub pending_restore: Option<PendingRestore>,
    /// Received requests that have no response yet.
    pub received: BTreeMap<ReplyToken, ReceivedRequest>,
    /// Sent requests that have no response yet, with their receivers.
    pub sent: BTreeMap<Sequence, usize>,
    /// Appended proposals that clients are waiting for.
    pub pending_proposals: BTreeMap<LogIndex, PendingProposal>,
    /// Confirmed reads that have not been served yet.
    pub pending_reads: Vec<PendingRead>,
    /// The next wake-up that is in the event queue.
    pub next_wake: Option<Time>,
    /// The process is paused until this time.
    pub paused_until: Time,
    /// Its clock.
    pub clock: Clock,
    /// Whether it is permanently down, because its disk was corrupted or its machine terminated.
    pub permanently_down: bool,
    /// Whether it has a new address that the others may not know yet.
    pub moved: bool,
    /// Whether it was lost and has been replaced.
    pub replaced: bool,
    /// Whether it lost data, and the leader has not yet accepted its new disk into the configuration.
    pub lost_data: bool,
    /// Whether a non-empty disk of this server was ever wiped.
    pub wiped: bool,
    /// The contents of its disk before each wipe or rollback.
    pub lost_disks: Vec<LostDisk>,
    /// An older copy of its disk.
    pub disk_copy: Option<Disk>,
    /// The highest term that it has reached, across restarts.
    pub highest_term: Term,
    /// The highest term that it has sent in a message. No crash may take it below this term (invariant S3 in
    /// `tests/simulation/README.md`).
    pub highest_sent_term: Term,
}

impl SimServer {
    /// Whether its state machine may apply entries and take snapshots.
    #[must_use]
    pub const fn may_apply(&self) -> bool {
        !self.is_apply_paused && !self.is_blocked
    }

    /// Creates a server that has never been started.
    #[must_use]
    pub fn new(number: usize) -> Self {
        let id = format!("s{number}");
        Self {
            peer: Peer { address: format!("{id}:7000").into(), id: id.into() },
            core: None,
            generation: 0,
            disk: Disk::default(),
            log: LogImage::default(),
            unconfirmed_writes: VecDeque::new(),
            state_machine: StateMachine::default(),
            recent_hashes: BTreeMap::new(),
            repair: None,
            repair_record: raft::internals::repair::Record::default(),
            is_quarantined: false,
            is_blocked: false,
            election_timeout: std::time::Duration::ZERO,
            rejoin: None,
            rebuild: None,
            is_apply_paused: false,
            to_apply: VecDeque::new(),
            applying: false,
            apply_stalled_until: Time::ZERO,
            applying_since: Time::ZERO,
            restoring: 0,
            restoring_until: Time::ZERO,
            snapshotting: false,
            pending_restore: None,
            received: BTreeMap::new(),
            sent: BTreeMap::new(),
            pending_proposals: BTreeMap::new(),
            pending_reads: Vec::new(),
            next_wake: None,
            paused_until: Time::ZERO,
            clock: Clock::default(),
            permanently_down: false,
            moved: false,
            replaced: false,
            lost_data: false,
            wiped: false,
            lost_disks: Vec::new(),
            disk_copy: None,
            highest_term: Term(0),
            highest_sent_term: Term(0),
        }
    }

    /// Its id.
    #[must_use]
    pub const fn id(&self) -> &ServerId {
        &self.peer.id
    }

    /// Whether the process is running.
    #[must_use]
    pub const fn is_up(&self) -> bool {
        self.core.is_some()
    }

    /// Whether it is running and is the leader.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.core.as_ref().is_some_and(|core| core.role() == Role::Leader)
    }

    /// Discards all volatile state, as a crash does.
    pub fn reset_volatile_state(&mut self) {
        self.core = None;
        self.generation += 1;
        self.state_machine = StateMachine::default();
        self.recent_hashes.clear();
        self.repair = None;
        self.rebuild = None;
        self.is_apply_paused = false;
        self.is_blocked = false;
        self.log = LogImage::default();
        self.unconfirmed_writes.clear();
        self.to_apply.clear();
        self.received.clear();
        self.sent.clear();
        self.pending_proposals.clear();
        self.pending_reads.clear();
        self.applying = false;
        self.snapshotting = false;
        self.restoring = 0;
        self.restoring_until = Time::ZERO;
        self.pending_restore = None;
        self.next_wake = None;
        self.paused_until = Time::ZERO;
        self.apply_stalled_until = Time::ZERO;
    }
}
