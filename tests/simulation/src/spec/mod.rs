//! The executable specification: Raft as plain state and named actions, written for clarity rather than speed.
//!
//! **Model.** [`State`] holds all servers and every message ever sent. An [`Action`] is a possible next step. Each one
//! restates a rule of the Raft paper (figure 2, section 6) or the dissertation (chapters 3 and 4) with sets and
//! counting, and shares no code with `raft::core`.
//!
//! **Uses.** [`trace`] maps every event of a simulated run to actions, and rejects those that the rules forbid.
//! [`explore`] searches all interleavings of a small cluster, and checks the [`invariants`] in every state.
//!
//! **No compaction.** A log always starts at index 1. A snapshot is a prefix of the [committed](State::committed)
//! entries, and installing one adopts that prefix.
//!
//! **Restores.** Restoring a backup is modelled as an entry that replaces the whole state. Only snapshots carry that
//! entry, never append requests, and [`GAP`] entries fill the indexes skipped before it. The restoring leader treats
//! the restore as committed at once, but it is globally committed only when a majority holds an entry after it. If a
//! server has the restore and a later leader does not, the server *abandons* the restore and installs that leader's
//! snapshot, which may end at a lower index.
//!
//! **Messages are never removed.** They may be lost, delayed, duplicated and reordered, so the specification records
//! only which were ever sent, and a server may receive any of them at any time. A leader only appends within its term,
//! so the longest log that it sent represents all its requests. Likewise, the highest acknowledged index represents all
//! of a follower's acknowledgements in a term.
//!
//! **Not modelled.** Time, and therefore pre-vote, check-quorum, leases and reads. They decide when a server acts, not
//! what it may do, so they are stuttering steps here.

pub mod action;
pub mod explore;
mod incarnations;
pub mod invariants;
mod preconditions;
pub mod trace;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raft::Term;

pub use action::Action;

/// A server's number.
pub type Node = usize;

/// A set of servers, numbered below 64.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Nodes(pub u64);

impl std::fmt::Debug for Nodes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

impl Nodes {
    /// The servers with these numbers.
    #[must_use]
    pub fn of(nodes: impl IntoIterator<Item = Node>) -> Self {
        nodes.into_iter().fold(Self::default(), Self::with)
    }

    /// This set with `node` added.
    #[must_use]
    pub const fn with(self, node: Node) -> Self {
        Self(self.0 | 1 << node)
    }

    /// This set with `node` removed.
    #[must_use]
    pub const fn without(self, node: Node) -> Self {
        Self(self.0 & !(1 << node))
    }

    /// Whether the set contains `node`.
    #[must_use]
    pub const fn contains(self, node: Node) -> bool {
        self.0 & (1 << node) != 0
    }

    /// Whether the set is empty.
    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The number of servers.
    #[must_use]
    pub const fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    /// The servers in ascending order.
    pub fn iter(self) -> impl Iterator<Item = Node> {
        let end = 64 - self.0.leading_zeros() as usize;
        (0..end).filter(move |node| self.contains(*node))
    }

    /// The servers that are in exactly one of the two sets.
    #[must_use]
    pub const fn symmetric_difference(self, other: Self) -> Self {
        Self(self.0 ^ other.0)
    }
}

/// A configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Members {
    /// The voters; in a joint configuration, the new ones.
    pub voters: Nodes,
    /// The old voters of a joint configuration; otherwise empty.
    pub outgoing: Nodes,
    /// The non-voters.
    pub learners: Nodes,
}

impl Members {
    /// A configuration of voters that is not joint.
    #[must_use]
    pub fn of(voters: Nodes) -> Self {
        Self { voters, ..Self::default() }
    }

    /// Whether two sets of voters must agree.
    #[must_use]
    pub const fn is_joint(self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Whether a server votes in either set.
    #[must_use]
    pub const fn is_voter(self, node: Node) -> bool {
        self.voters.contains(node) || self.outgoing.contains(node)
    }

    /// Whether the servers that satisfy `predicate` are a majority of the voters and, if joint, of the outgoing voters
    /// (Raft paper, section 6).
    #[must_use]
    pub fn has_quorum(self, rules: Rules, predicate: impl Fn(Node) -> bool) -> bool {
        let majority_of = |set: Nodes| set.iter().filter(|node| predicate(*node)).count() * 2 > set.len();
        majority_of(self.voters)
            && (!self.is_joint() || !rules.joint_needs_both || majority_of(self.outgoing))
    }
}

/// The content of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Content {
    /// Anything but a configuration, identified by a fingerprint.
    Data(u64),
    /// A configuration, in force as soon as it is in the log.
    Members(Members),
}

/// A log entry. Its index is its position in the log, starting at one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Entry {
    /// The term of the leader that created it.
    pub term: Term,
    /// What distinguishes it from other entries.
    pub content: Content,
}

/// A server's role in its term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Follows a leader, or waits for one.
    #[default]
    Follower,
    /// Requests votes.
    Candidate,
    /// Leads.
    Leader,
}

/// A change to a server's persistent state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Sets the term and vote.
    Vote(Term, Option<Node>),
    /// Truncates the log to this length.
    Truncate(usize),
    /// Appends an entry.
    Append(Entry),
    /// Replaces the log with a snapshot's entries.
    Replace(SnapshotPrefix),
}

/// The content of the indexes that a restore skips.
pub const GAP: Content = Content::Data(0x006e_6f74);
/// The content of a restore's entry.
pub const RESTORE: Content = Content::Data(0x6f75_7473);

/// The log prefix that a snapshot represents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotPrefix {
    /// The number of entries.
    pub through: usize,
    /// The term and index of the restore that ends the prefix, unless the prefix is globally committed.
    pub restore: Option<(Term, usize)>,
}

/// All logs of which a snapshot can be a prefix.
#[derive(Clone, Copy, Debug)]
pub struct KnownLogs<'a> {
    /// The committed entries.
    pub committed: &'a [Entry],
    /// The log up to and including each restore.
    pub restores: &'a BTreeMap<(Term, usize), Vec<Entry>>,
}

impl<'a> KnownLogs<'a> {
    /// The entries that a snapshot represents.
    #[must_use]
    pub fn entries(self, prefix: SnapshotPrefix) -> &'a [Entry] {
        let log =
            prefix.restore.and_then(|key| self.restores.get(&key)).map_or(self.committed, Vec::as_slice);
        &log[..prefix.through]
    }

    /// The term and index of a snapshot's last entry. Snapshots are ordered by term first, whatever their index.
    #[must_use]
    pub fn end(self, prefix: SnapshotPrefix) -> (Term, usize) {
        last(self.entries(prefix))
    }

    /// The prefix that ends in this entry; `None` if no server can have taken such a snapshot.
    #[must_use]
    pub fn prefix_ending_in(self, end: (Term, usize)) -> Option<SnapshotPrefix> {
        let committed = self.committed.get(..end.1).filter(|committed| last(committed) == end);
        let restore = self.restores.get(&end).map(|_| end);
        (committed.is_some() || restore.is_some())
            .then_some(SnapshotPrefix { through: end.1, restore: restore.filter(|_| committed.is_none()) })
    }
}

/// A server's disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Disk {
    /// The durable term.
    pub term: Term,
    /// The durable vote in that term.
    pub voted_for: Option<Node>,
    /// The durable log.
    pub log: Vec<Entry>,
    /// The newest installed snapshot that is durable.
    pub snapshot: SnapshotPrefix,
    /// Durable snapshots that are not installed: being restored, just received, or refused and not deleted yet. A
    /// restart would install the newest, unless the log supersedes it.
    pub pending_snapshots: Vec<SnapshotPrefix>,
    /// Changes that are not durable yet. A crash keeps any prefix of them.
    pub unsynced: VecDeque<Change>,
}

impl Disk {
    /// The log that a restart recovers: the durable one, unless it conflicts with the newest snapshot (Raft paper,
    /// figure 13).
    #[must_use]
    pub fn recovered<'a>(&'a self, known_logs: KnownLogs<'a>) -> &'a [Entry] {
        let stored = known_logs.entries(self.newest(known_logs));
        let matches_snapshot = stored.is_empty() || self.log.get(stored.len() - 1) == stored.last();
        if matches_snapshot { &self.log } else { stored }
    }

    /// The newest snapshot that a restart would use.
    #[must_use]
    pub fn newest(&self, known_logs: KnownLogs<'_>) -> SnapshotPrefix {
        let others =
            self.pending_snapshots.iter().copied().filter(|other| !self.supersedes(known_logs.end(*other)));
        let newest = others.max_by_key(|other| known_logs.end(*other));
        newest.filter(|other| known_logs.end(*other) > known_logs.end(self.snapshot)).unwrap_or(self.snapshot)
    }

    /// Whether the log has an entry of a newer term at or before a snapshot's end, which shows that the leader that
    /// sent the snapshot was deposed.
    fn supersedes(&self, (term, through): (Term, usize)) -> bool {
        self.log[..through.min(self.log.len())].last().is_some_and(|entry| entry.term > term)
    }

    /// Whether a snapshot with this end, or a newer one, is stored.
    #[must_use]
    pub fn has_snapshot(&self, known_logs: KnownLogs<'_>, end: (Term, usize)) -> bool {
        self.pending_snapshots.iter().chain([&self.snapshot]).any(|stored| known_logs.end(*stored) >= end)
    }

    /// Stores a snapshot. One within the server's commit index counts as installed at once.
    pub fn store(&mut self, known_logs: KnownLogs<'_>, prefix: SnapshotPrefix, commit: usize) {
        let is_committed = prefix.restore.is_none() && prefix.through <= commit;
        if is_committed && known_logs.end(prefix) > known_logs.end(self.snapshot) {
            self.snapshot = prefix;
        } else if !is_committed && !self.pending_snapshots.contains(&prefix) {
            self.pending_snapshots.push(prefix);
        }
    }

    /// Installs a pending snapshot.
    pub fn install(&mut self, known_logs: KnownLogs<'_>, end: (Term, usize)) {
        let Some(at) = self.pending_snapshots.iter().position(|other| known_logs.end(*other) == end) else {
            return;
        };
        let snapshot = self.pending_snapshots.swap_remove(at);
        if end > known_logs.end(self.snapshot) {
            self.snapshot = snapshot;
        }
    }

    /// The term that a restart recovers, which is at least that of the log and of the newest snapshot.
    #[must_use]
    pub fn recovered_term(&self, known_logs: KnownLogs<'_>) -> Term {
        self.term.max(last(&self.log).0).max(known_logs.end(self.newest(known_logs)).0)
    }

    /// Makes the oldest unsynced change durable. Returns false if there is none.
    pub fn sync_one(&mut self, known_logs: KnownLogs<'_>) -> bool {
        match self.unsynced.pop_front() {
            Some(Change::Vote(term, vote)) => {
                self.term = term;
                self.voted_for = vote;
            }
            Some(Change::Truncate(keep)) => self.log.truncate(keep),
            Some(Change::Append(entry)) => self.log.push(entry),
            Some(Change::Replace(prefix)) => self.log = known_logs.entries(prefix).to_vec(),
            None => return false,
        }
        true
    }
}

/// One server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Server {
    /// The current term.
    pub term: Term,
    /// Its vote in that term.
    pub voted_for: Option<Node>,
    /// Its log.
    pub log: Vec<Entry>,
    /// Its commit index.
    pub commit: usize,
    /// Its role.
    pub role: Role,
    /// The end of its log when it started its last campaign.
    pub campaign_last: (Term, usize),
    /// The index of the restore that it is storing or has not deleted yet, which a restart may find.
    pub restoring: Option<usize>,
    /// The term and index of a restore that the server has abandoned, until its log ends in a newer entry; zero if
    /// there is none. Until then it may lack entries that it acknowledged before the restore.
    pub abandoned_restore: (Term, usize),
    /// Its disk; `None` if every change is durable at once.
    pub disk: Option<Disk>,
}

/// The term and index of a log's last entry, by which candidates are compared (Raft paper, section 5.4.1).
#[must_use]
pub fn last(log: &[Entry]) -> (Term, usize) {
    (log.last().map_or(Term(0), |entry| entry.term), log.len())
}

/// The index and members of the newest configuration in a log.
#[must_use]
pub fn newest_members(log: &[Entry]) -> (usize, Members) {
    let found = log.iter().enumerate().rev().find_map(|(at, entry)| match entry.content {
        Content::Members(members) => Some((at + 1, members)),
        Content::Data(_) => None,
    });
    found.unwrap_or_default()
}

impl Server {
    /// Restarts the server, with `kept` unsynced changes surviving and `commit` as the commit index on its disk.
    /// Returns whether the entries up to that index are in fact committed.
    fn restart(&mut self, known_logs: KnownLogs<'_>, kept: usize, commit: usize) -> bool {
        self.role = Role::Follower;
        self.restoring = None;
        self.commit = 0;
        self.abandoned_restore = <(Term, usize)>::default();
        let Some(disk) = &mut self.disk else { return true };
        (0..kept).for_each(|_| _ = disk.sync_one(known_logs));
        disk.unsynced.clear();
        disk.snapshot = disk.newest(known_logs);
        disk.pending_snapshots = Vec::new();
        self.term = disk.recovered_term(known_logs);
        self.voted_for = disk.voted_for.filter(|_| self.term == disk.term);
        let snapshot = disk.snapshot;
        let recovered = disk.recovered(known_logs).to_vec();
        self.commit = snapshot.through;
        if recovered == disk.log {
            self.log = recovered;
        } else {
            // Discard the log that conflicts with the snapshot.
            self.replace(snapshot, known_logs);
        }
        let stored = snapshot.through;
        self.commit = stored.max(commit.min(self.log.len()));
        self.commit == stored
            || known_logs.committed.get(stored..self.commit) == Some(&self.log[stored..self.commit])
    }

    /// The log up to and including a restore at this index.
    fn log_with_restore(&self, through: usize) -> Vec<Entry> {
        let mut history = self.log.clone();
        history.resize(through - 1, Entry { term: self.term, content: GAP });
        history.push(Entry { term: self.term, content: RESTORE });
        history
    }

    /// The index and members of the configuration in force, which is the last one in the log.
    #[must_use]
    pub fn members(&self) -> (usize, Members) {
        newest_members(&self.log)
    }

    fn record_change(&mut self, change: Change) {
        if let Some(disk) = &mut self.disk {
            disk.unsynced.push_back(change);
        }
    }

    pub(crate) fn vote(&mut self, term: Term, voted_for: Option<Node>) {
        self.term = term;
        self.voted_for = voted_for;
        self.record_change(Change::Vote(term, voted_for));
    }

    pub(crate) fn truncate(&mut self, keep: usize) {
        self.log.truncate(keep);
        self.record_change(Change::Truncate(keep));
    }

    /// Forgets the abandoned restore once the log has caught up with it.
    pub(crate) fn update_abandoned_restore(&mut self) {
        if last(&self.log) >= self.abandoned_restore {
            self.abandoned_restore = <(Term, usize)>::default();
        }
    }

    pub(crate) fn append(&mut self, entry: Entry) {
        self.log.push(entry);
        self.record_change(Change::Append(entry));
    }

    /// The oldest last entry that a candidate may have to get this server's vote.
    pub(crate) fn min_candidate_log(&self) -> (Term, usize) {
        last(&self.log).max(self.abandoned_restore)
    }

    /// Whether this server's committed log ends in a restore that the leader never adopted: the leader has a different
    /// entry at that index, or one of a newer term before it.
    fn must_abandon_restore(&self, sent: &SentLog) -> bool {
        let Some(at) = self.commit.checked_sub(1).filter(|at| self.log[*at].content == RESTORE) else {
            return false;
        };
        sent.log.get(at).map_or(last(&sent.log).0 > self.log[at].term, |entry| *entry != self.log[at])
    }

    /// Replaces a prefix of the log with a leader's snapshot, or the whole log if that abandons a restore. An abandoned
    /// restore stays on the disk, where a restart finds it unless the log supersedes it.
    fn install(&mut self, snapshot: SnapshotPrefix, known_logs: KnownLogs<'_>) {
        let through = snapshot.through;
        let end = known_logs.end(snapshot);
        let abandons_restore = through <= self.commit;
        if abandons_restore {
            self.abandoned_restore = last(&self.log[..self.commit]).max(self.abandoned_restore);
        }
        if abandons_restore || self.log.get(through - 1) != known_logs.entries(snapshot).last() {
            self.replace(snapshot, known_logs);
        }
        self.commit = through;
        self.update_abandoned_restore();
        let Some(disk) = &mut self.disk else { return };
        if abandons_restore {
            let abandoned = std::mem::replace(&mut disk.snapshot, snapshot);
            disk.pending_snapshots.retain(|other| *other != snapshot);
            disk.pending_snapshots.push(abandoned);
        } else {
            disk.install(known_logs, end);
        }
    }

    pub(crate) fn replace(&mut self, prefix: SnapshotPrefix, known_logs: KnownLogs<'_>) {
        self.log = known_logs.entries(prefix).to_vec();
        self.record_change(Change::Replace(prefix));
    }
}

/// Everything that a leader sent in its term. Each of its append requests is a slice of this log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SentLog {
    /// The leader.
    pub leader: Node,
    /// The longest log that it sent.
    pub log: Vec<Entry>,
    /// The highest commit index that it sent.
    pub commit: usize,
}

/// Every message that was ever sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Messages {
    /// The terms that any message has carried as its sender's.
    pub terms: BTreeSet<Term>,
    /// Vote requests: the end of the candidate's log, by term and candidate.
    pub vote_requests: BTreeMap<(Term, Node), (Term, usize)>,
    /// Votes, as term, voter and candidate. They include each candidate's vote for itself.
    pub votes: BTreeSet<(Term, Node, Node)>,
    /// Append requests and snapshots, by term.
    pub appends: BTreeMap<Term, SentLog>,
    /// Acknowledgements: the highest acknowledged index, by term and follower.
    pub acknowledged: BTreeMap<(Term, Node), usize>,
}

/// The rules that can be disabled, to show that the search then finds a violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// A leader commits only entries of its own term by counting replicas (Raft paper, section 5.4.2).
    pub own_term_commit: bool,
    /// A leader changes the membership only after committing an entry of its own term (Ongaro, raft-dev 2015).
    pub own_term_before_change: bool,
    /// While joint, majorities of both sets of voters are needed (Raft paper, section 6).
    pub joint_needs_both: bool,
    /// A change waits until the one before it is committed (dissertation, section 4.1).
    pub one_change_at_a_time: bool,
    /// A change that is not joint adds or removes at most one voter (dissertation, section 4.1).
    pub one_server_at_a_time: bool,
    /// A voter refuses a candidate whose log is older than its own (Raft paper, section 5.4.1).
    pub newer_log_wins: bool,
}

impl Default for Rules {
    fn default() -> Self {
        Self {
            own_term_commit: true,
            own_term_before_change: true,
            joint_needs_both: true,
            one_change_at_a_time: true,
            one_server_at_a_time: true,
            newer_log_wins: true,
        }
    }
}

impl Rules {
    /// The names of the rules on the command line.
    pub const NAMES: [&'static str; 6] = [
        "own-term-commit",
        "own-term-before-change",
        "joint-needs-both",
        "one-change-at-a-time",
        "one-server-at-a-time",
        "newer-log-wins",
    ];

    /// These rules with one disabled; `None` if no rule has that name.
    #[must_use]
    pub fn without(mut self, name: &str) -> Option<Self> {
        let rule = match name {
            "own-term-commit" => &mut self.own_term_commit,
            "own-term-before-change" => &mut self.own_term_before_change,
            "joint-needs-both" => &mut self.joint_needs_both,
            "one-change-at-a-time" => &mut self.one_change_at_a_time,
            "one-server-at-a-time" => &mut self.one_server_at_a_time,
            "newer-log-wins" => &mut self.newer_log_wins,
            _ => return None,
        };
        *rule = false;
        Some(self)
    }
}

/// The state of the whole system.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// All servers.
    pub servers: Vec<Server>,
    /// All messages.
    pub messages: Messages,
    /// Every entry that any server has committed, in order. A history variable for the invariants, not part of Raft.
    pub committed: Vec<Entry>,
    /// The term of the leader that committed each of them.
    pub commit_terms: Vec<Term>,
    /// The log up to and including each restore, by the restore's term and index.
    pub restores: BTreeMap<(Term, usize), Vec<Entry>>,
    /// Whether two different entries were committed at one index, which violates state machine safety.
    pub commit_conflict: bool,
    /// The initial configuration, once a server is bootstrapped.
    pub initial_members: Option<Members>,
}

impl State {
    /// All logs of which a snapshot can be a prefix.
    #[must_use]
    pub fn known_logs(&self) -> KnownLogs<'_> {
        KnownLogs { committed: &self.committed, restores: &self.restores }
    }

    /// The log that a server is sure to recover after a crash.
    #[must_use]
    pub fn durable_log(&self, node: Node) -> &[Entry] {
        let server = &self.servers[node];
        server.disk.as_ref().map_or(&server.log, |disk| disk.recovered(self.known_logs()))
    }

    /// The term and vote that a server is sure to recover after a crash.
    #[must_use]
    pub fn durable_vote(&self, node: Node) -> (Term, Option<Node>) {
        let server = &self.servers[node];
        let Some(disk) = &server.disk else { return (server.term, server.voted_for) };
        let term = disk.recovered_term(self.known_logs());
        (term, disk.voted_for.filter(|_| term == disk.term))
    }
}
