//! Decides which of two sides continues. It reads no clock and does no I/O.
//!
//! A recovery or rolled-back disks can leave two *sides*, whose logs begin alike and then differ. A *fence* stops one of
//! them: its servers keep their data, but do not lead, vote or acknowledge. In a *meeting*, two servers show each other their
//! [`Side`], with the [`History`] of the log, and [`Side::after_meeting`] sets the fences. Two sides are *undecided* once
//! only an operator may fence one of them.
//!
//! The application passes the result of `Raft::side` to `Raft::meet` of other servers, at least of those in
//! `Metrics::rivals`, and calls `Raft::record_acknowledgements`. `autopilot-node` records them when it meets another side,
//! after a leave, and every 30 s while the log grows. Without meetings, a server is fenced once a member refuses it
//! as part of a cluster that [replaces](Side::replaces) its own; a node first waits 30 s for a meeting.
//!
//! # Which side is fenced
//!
//! The first row that applies decides. A node considers a [`Contact`] to have lasted after 10 s.
//!
//! | [`Reason`] | condition | fenced side | undecided instead if that side has a quorum, and |
//! |---|---|---|---|
//! | `Chosen` | an operator has [kept](Side::kept) one side; the latest choice counts | the other, and every other that parts at the same index | |
//! | `Copy` | the original has a quorum by the time the contact has lasted, and its log records that the recovered server stored later entries or had left | the recovered one | has a client's write |
//! | `Recovered` | the recovered side has had a leader, and the original meets it at a known address. A server that a later recovery has fenced counts too | the original | has acknowledged a client's write since the split, and since its servers last started |
//! | `Moved` | the original has a quorum, the recovered side has never had a leader, and the contact has lasted | the recovered one | has got a leader meanwhile |
//!
//! The third row requires a leader and a known address, because a copy of a disk that is recovered for a test must not stop
//! production. After a rejoin, the addresses of the side that the server [has left](Side::has_left) no longer count as known.
//! A quorum that has only met a recovery at a new address is undecided once the contact has lasted.
//!
//! Terms, random ids and the age of a process say nothing about which side has the writes. So without proof there is no
//! fence, as after a rollback or two separate recoveries. A rollback is noticed
//! reliably if there have been at most 256 leaders since. A server that crashes forgets that its last entries were
//! committed, so a rollback of only those goes unnoticed, and a count of its entries or writes may be a range.
//!
//! # Undecided sides
//!
//! A server that withholds a fence logs an error, lists the other side in `Metrics::undecided`, and as a leader appends a barrier
//! that tells its followers. From then on, only [`Side::kept`] or `Raft::supersede` fences one of the two.
//!
//! A side is *in use* if it has the writes that the table names. Every command is a client's write, except those that autopilot
//! and the node write by themselves, with the extensions `APLEDGR1`, `APc1` or `APi1`. A restore is one too, and so is every entry
//! from before release 0.1.5. Small commands that a node packs into one entry count as one. An election, or one server that is cut
//! off, does not end the original's use, but a server without a leader for 25 election timeouts no longer knows of it.
//!
//! Addresses and timers can only guess which side is right. A wrong guess against an idle side costs nothing, but one
//! against a side with clients stops them, and then serves old data. Letting the side with more writes win would be another
//! guess, so use only withholds a fence and never causes one.
//!
//! # Waiting for a choice
//!
//! Where neither side is fenced, a side *waits* once a meeting shows that the other has a quorum, and has acknowledged a
//! client's write since the split and since its servers started. The commands of a [leader task](LEADER_TASK) do not count.
//! If both sides have such writes, both wait.
//!
//! A waiting side keeps its leader and its members, but refuses clients' writes, restores and all reads that need the leader.
//! Each server stores the wait, and the leader appends a barrier that tells its followers. It ends with a fence between the
//! two sides, which [`Side::kept`] sets even if the other side is gone.
//!
//! # How fences spread
//!
//! A fenced cluster cannot commit, so the decision cannot live in either log. Each server keeps the fences that it knows in
//! its snapshot store, and for each pair of clusters the highest [`Reason`] wins. Servers therefore agree in whatever order
//! they meet, and a quorum with proof releases a follower that yielded on its own. Opposite fences of equal rank cancel
//! out: if operators keep both sides at once, either one side continues, or a command fails and both serve. After a
//! rollback both sides have one id, so a choice names the histories to keep and to drop, and each server derives its own
//! fence from that.
//!
//! A server [rejoins](Side::side_to_join) the side that it was fenced for, or a later recovery of it. A server without a
//! fence needs exactly one other side that serves.

mod choice;
mod wait;

use raft_types::{ClusterId, History, Incarnation, LogIndex, Relation, ServerId};
use serde::{Deserialize, Serialize};

use self::choice::Choice;
pub(crate) use self::wait::Wait;

/// Begin the extensions of a command with this if the leader proposes it by itself, as when a timer fires. Such a command
/// makes no other side [wait](self#waiting-for-a-choice).
pub const LEADER_TASK: &[u8] = b"APk1";
const FENCES_MAX: usize = 32;

/// The decision between two sides. After a rollback, both have the same cluster id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Fence {
    /// The cluster that stops.
    pub fenced: ClusterId,
    /// The cluster that continues.
    pub continues: ClusterId,
    /// Why it is that one.
    pub reason: Reason,
    /// Where they part; `None` if only their ids were compared.
    pub split: Option<Split>,
    /// Release 0.1.5 stored this with [`Reason::Copy`], and needs it after a rollback.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_original_in_use: bool,
}

/// Why a cluster is fenced, from the weakest reason to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Reason {
    /// The other cluster has a quorum, and this one has never had a leader. Before release 0.1.6, a recovery at a new address
    /// was fenced for this reason too.
    Moved,
    /// It was replaced by a recovery, at a member's or a join address.
    Recovered,
    /// It was recovered from a copy: the server whose log it has went on in the original, or had left it.
    Copy,
    /// An operator chose the other cluster. Each choice between the two has a higher number.
    Chosen(u32),
}

/// Where two clusters part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Split {
    /// The first index that they do not share.
    pub at: LogIndex,
    /// The number of entries that the fenced cluster had committed from there on, when they met.
    pub fenced_entries: u64,
    /// The same for the cluster that continues.
    pub continuing_entries: u64,
    /// The servers on which the fenced cluster was recovered. Empty if it is not the original.
    recovered_on: Vec<(ServerId, Incarnation)>,
}

/// What a server shows to another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Side {
    /// Its history, as far as it is known to be committed.
    pub history: History,
    /// Whether it leads or follows a leader.
    pub has_leader: bool,
    /// The fences that it knows.
    pub fences: Vec<Fence>,
    /// The number of entries after `history`; `None` if it is unknown.
    #[serde(default)]
    pub(crate) uncommitted: Option<u64>,
    /// See [`RaftCore::conflict`](crate::core::RaftCore::conflict).
    #[serde(default)]
    pub(crate) conflict: Option<LogIndex>,
    #[serde(default)]
    pub(crate) choice: Option<Choice>,
    #[serde(default)]
    pub(crate) usage: Usage,
    /// See [`RaftCore::undecided`](crate::core::RaftCore::undecided).
    #[serde(default)]
    pub(crate) undecided: Vec<ClusterId>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) waits: Vec<Wait>,
    /// See [`Record::left`].
    #[serde(skip)]
    pub(crate) left: Option<ClusterId>,
}

/// What shows that clients use a side.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Usage {
    /// The last entry of the log that may be a client's write. After a crash, even an uncommitted one may be acknowledged.
    pub(crate) last_write: Option<LogIndex>,
    /// The last committed write, if it is from after the servers last started. `None` too once this server has had no
    /// leader for longer than an election takes.
    pub(crate) recent_write: Option<LogIndex>,
    /// From this index on, only [leader tasks](LEADER_TASK) are known to have written. Release 0.1.6 cannot tell.
    pub(crate) only_tasks_from: Option<LogIndex>,
}

/// How another server was met.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contact {
    is_at_known_address: bool,
    has_lasted: bool,
}

impl Contact {
    /// A known address is that of a member, now or before, or a join address. A contact has lasted once there was time
    /// to elect a leader and to meet the other cluster's remaining servers.
    #[must_use]
    pub const fn new(is_at_known_address: bool, has_lasted: bool) -> Self {
        Self { is_at_known_address, has_lasted }
    }
}

/// What a server stores so that a restart does not change which side it is on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    pub(crate) fences: Vec<Fence>,
    /// See [`RaftCore::conflict`](crate::core::RaftCore::conflict).
    pub(crate) conflict: Option<LogIndex>,
    /// The history of the snapshot that replaces all other data as soon as it is stored.
    pub(crate) rejoining: Option<History>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) choice: Option<Choice>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) undecided: Vec<ClusterId>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) waits: Vec<Wait>,
    /// The cluster that the server was in before its last rejoin.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) left: Option<ClusterId>,
}

impl Record {
    /// Whether an operator has chosen another side over this cluster's.
    #[must_use]
    pub fn is_chosen_against(&self, cluster: ClusterId) -> bool {
        self.fences.iter().any(|it| it.fenced == cluster && it.is_chosen())
    }

    /// What still applies once the server's data is replaced.
    #[cfg(feature = "tokio")]
    pub(crate) fn for_new_data(&self) -> Self {
        let fences = self.fences.iter().filter(|it| !it.is_within_cluster()).cloned().collect();
        Self { fences, conflict: None, rejoining: None, ..self.clone() }
    }

    /// What still applies once the server has joined another side. That side's members tell it what is undecided there.
    #[cfg(feature = "tokio")]
    pub(crate) fn for_other_side(&self) -> Self {
        Self { undecided: Vec::new(), waits: Vec::new(), ..self.for_new_data() }
    }

    /// The index of an entry of this server that another side of its cluster is known to lack.
    pub(crate) fn disputed_index(&self) -> Option<LogIndex> {
        let fence = self.fences.iter().find(|it| it.is_within_cluster());
        self.conflict.or_else(|| Some(fence?.split.as_ref()?.at))
    }
}

impl Split {
    fn between(fenced: &History, continuing: &History) -> Option<Self> {
        let at = fenced.parts_at(continuing)?;
        let recovery = continuing.fork_from(fenced).filter(|fork| fork.parent == fenced.cluster());
        Some(Self {
            at,
            fenced_entries: fenced.entries_from(at),
            continuing_entries: continuing.entries_from(at),
            recovered_on: recovery.map(|fork| fork.servers.clone()).unwrap_or_default(),
        })
    }
}

impl Fence {
    pub(crate) const fn recovered(fenced: ClusterId, continues: ClusterId) -> Self {
        Self { fenced, continues, reason: Reason::Recovered, split: None, is_original_in_use: false }
    }

    /// Whether both sides have the same cluster id.
    #[must_use]
    pub fn is_within_cluster(&self) -> bool {
        self.fenced == self.continues
    }

    fn involves(&self, cluster: ClusterId) -> bool {
        self.fenced == cluster || self.continues == cluster
    }

    fn is_between(&self, one: ClusterId, other: ClusterId) -> bool {
        self.involves(one) && self.involves(other)
    }

    /// Whether an operator has decided it.
    #[must_use]
    pub const fn is_chosen(&self) -> bool {
        matches!(self.reason, Reason::Chosen(_))
    }

    /// Whether a write at this index is the side's own. Without a known split, any may be.
    fn follows_split(&self, write: Option<LogIndex>) -> bool {
        write.is_some_and(|index| self.split.as_ref().is_none_or(|split| index >= split.at))
    }

    fn reversed(self, reason: Reason) -> Self {
        let split = self.split.map(|split| Split {
            at: split.at,
            fenced_entries: split.continuing_entries,
            continuing_entries: split.fenced_entries,
            recovered_on: Vec::new(),
        });
        Self { reason, split, ..Self::recovered(self.continues, self.fenced) }
    }

    /// Whether the original's history shows that the cluster that continues was recovered from a copy.
    fn is_disproved_by(&self, original: &History) -> bool {
        self.reason == Reason::Recovered
            && Some(self.fenced) == original.cluster()
            && self.split.as_ref().is_some_and(|Split { at, recovered_on, .. }| {
                !recovered_on.is_empty() && recovered_on.iter().all(|it| original.has_acknowledged(it, *at))
            })
    }

    /// Adds this fence to those of a server of the cluster `own`, unless one of them outranks it.
    pub(crate) fn merge_into(self, fences: &mut Vec<Self>, own: ClusterId) {
        // Two opposite fences of equal rank prove nothing, so each side keeps the one that lets it continue.
        let rank = |it: &Self| (it.reason, it.continues == own, it.split.is_some());
        if self.is_within_cluster() {
            return;
        }
        match fences.iter_mut().find(|it| it.is_between(self.fenced, self.continues)) {
            // The fences of its earlier clusters stay current too, because it may rejoin their other side.
            Some(known) if rank(known) < rank(&self) => *known = self,
            None if self.involves(own) => fences.push(self),
            _ => {}
        }
        fences.sort_by_key(|it| std::cmp::Reverse((it.fenced == own, it.involves(own), it.reason)));
        fences.truncate(FENCES_MAX);
    }
}

impl Side {
    /// Describes a server of an earlier release, which knows no fences.
    #[must_use]
    pub const fn new(history: History, has_leader: bool) -> Self {
        Self {
            history,
            has_leader,
            fences: Vec::new(),
            uncommitted: None,
            conflict: None,
            choice: None,
            usage: Usage { last_write: None, recent_write: None, only_tasks_from: None },
            undecided: Vec::new(),
            waits: Vec::new(),
            left: None,
        }
    }

    /// The fence that stops this server, if any.
    #[must_use]
    pub fn fence(&self) -> Option<&Fence> {
        self.fences.iter().find(|it| Some(it.fenced) == self.history.cluster())
    }

    /// Whether the two are different sides with a common origin.
    #[must_use]
    pub fn is_relative(&self, other: &Self) -> bool {
        self.yielding_to(other).is_some() || self.is_other_branch(other)
    }

    /// Whether this side was recovered from `cluster`, and has had a leader since. No other recovery stops a cluster.
    #[must_use]
    pub fn replaces(&self, cluster: ClusterId) -> bool {
        self.has_had_leader() && self.descends_from(cluster)
    }

    fn has_had_leader(&self) -> bool {
        self.has_leader || self.uncommitted > Some(0) || !self.history.ends_with_recovery()
    }

    /// The cluster that has replaced `cluster`, as far as this side shows. A fenced side still shows that, unless it was
    /// fenced in favour of anything but its own later recovery.
    pub(crate) fn successor_of(&self, cluster: ClusterId) -> Option<ClusterId> {
        let own = self.history.cluster().filter(|_| self.replaces(cluster))?;
        let Some(fence) = self.fence() else { return Some(own) };
        match fence.reason {
            Reason::Moved => fence.involves(cluster).then_some(own),
            Reason::Copy => None,
            Reason::Recovered | Reason::Chosen(_) => {
                (fence.continues.generations_after(own) > Some(0)).then_some(fence.continues)
            }
        }
    }

    /// Whether this server has come from the other side by a rejoin. It still knows that side's addresses, so they prove
    /// nothing.
    #[must_use]
    pub fn has_left(&self, other: &Self) -> bool {
        let includes = |side: &Self, cluster| side.history.clusters().any(|it| it == cluster);
        self.left.is_some_and(|left| includes(other, left) && !includes(self, left))
    }

    /// Whether the two know the same fences, choices, undecided sides and waits.
    #[must_use]
    pub fn has_same_verdicts(&self, other: &Self) -> bool {
        (&self.fences, &self.choice, &self.undecided, &self.waits)
            == (&other.fences, &other.choice, &other.undecided, &other.waits)
    }

    /// Whether this server may have acknowledged writes that the other side lacks.
    #[must_use]
    pub fn may_have_unique_writes(&self, other: &Self) -> bool {
        let split = self.history.parts_at(&other.history);
        self.conflict.is_some() || split.is_some_and(|at| self.entries_at_most(at) != Some(0))
    }

    /// Whether this server has a longer log of the same history than another.
    #[must_use]
    pub fn is_ahead_of(&self, other: &Self) -> bool {
        let end = |it: &Self| it.history.last().index.0.saturating_add(it.uncommitted.unwrap_or(0));
        match self.history.compare(&other.history) {
            Relation::Ahead => end(self) > end(other),
            // Without a conflict of its own, its uncommitted entries may be those of the other side.
            Relation::Same | Relation::Behind => self.conflict.is_some() && end(self) > end(other),
            _ => false,
        }
    }

    /// The number of entries in the log from `index` on; `None` if it is unknown. A crash loses the latest commit index,
    /// so all of them may have been acknowledged.
    #[must_use]
    pub fn entries_at_most(&self, index: LogIndex) -> Option<u64> {
        Some(
            LogIndex(self.history.last().index.0.saturating_add(self.uncommitted?))
                .ahead_of(index.previous()),
        )
    }

    /// The least and the greatest possible number of clients' writes that it has acknowledged from `index` on. The greatest
    /// is `None` if the end of its log is unknown.
    #[must_use]
    pub fn writes_from(&self, index: LogIndex) -> (u64, Option<u64>) {
        let (least, most) = self.history.writes_from(index);
        let committed = self.history.last().index.max(index.previous());
        let uncommitted = match self.usage.last_write {
            Some(last) => Some(last.ahead_of(committed)),
            // An earlier release shows no usage, and its history does not say which entries are writes.
            None if most > 0 => self.uncommitted,
            None => self.uncommitted.map(|_| 0),
        };
        (least, uncommitted.map(|count| most.saturating_add(count)))
    }

    /// Returns this side after meeting a server of the same or of another side.
    #[must_use]
    pub fn after_meeting(self, other: &Self, contact: Contact) -> Self {
        let mut side = self.with_fences_of(other, contact);
        side.update_waits(other);
        side
    }

    fn with_fences_of(mut self, other: &Self, contact: Contact) -> Self {
        let Some(own) = self.history.cluster() else { return self };
        self.obey(other.choice.clone(), own);
        for undecided in &other.undecided {
            match other.history.cluster() {
                Some(theirs) if theirs == own => self.leave_undecided(*undecided, own),
                Some(theirs) if *undecided == own => self.leave_undecided(theirs, own),
                _ => {}
            }
        }
        if let Some(fence) = other.fence_of_earlier_release().filter(|it| it.fenced == own)
            && !self.undecided.contains(&fence.continues)
        {
            fence.clone().merge_into(&mut self.fences, own);
        }
        // The strongest comes first, so that no fence is withheld that would not have counted.
        let mut fences = Vec::from_iter(other.fences.iter().cloned().chain(self.decide(other, contact)));
        fences.sort_by_key(|it| std::cmp::Reverse(it.reason));
        // A member that has restarted, or has missed the writes, takes the fence. An election may need its vote.
        let may_have_quorum = self.has_leader || other.history.cluster() == Some(own);
        for fence in fences {
            match fence.is_disproved_by(&self.history) {
                true if self.has_leader => self.adopt(fence.reversed(Reason::Copy), own, may_have_quorum),
                // An election must not be mistaken for the loss of the quorum.
                true if !contact.has_lasted => {}
                _ => self.adopt(fence, own, may_have_quorum),
            }
        }
        // An address that happens to become known later must not fence a side that has served beside the other.
        if let Some(theirs) = other.history.cluster().filter(|_| self.serves_beside(other, contact)) {
            self.leave_undecided(theirs, own);
        }
        self
    }

    /// Whether this side has a quorum, and has met a recovery at a new address for long enough, without a fence.
    fn serves_beside(&self, other: &Self, contact: Contact) -> bool {
        // If the other cluster was recovered in place, its survivor may yet be met.
        let has_moved = |it: &Self, from: &Self| it.history.forks_from(&from.history).any(|fork| fork.moved);
        let Some(Fence { fenced, continues, .. }) = self.yielding_to(other) else { return false };
        let has_fence = self.fences.iter().any(|it| it.is_between(fenced, continues));
        let are_both_serving =
            self.has_leader && other.has_had_leader() && self.fence().is_none() && other.fence().is_none();
        let is_at_new_address =
            !contact.is_at_known_address && has_moved(other, self) && !has_moved(self, other);
        contact.has_lasted && are_both_serving && is_at_new_address && !has_fence
    }

    /// A fence that this server would withhold today. It still holds, also for a member that has missed it.
    fn fence_of_earlier_release(&self) -> Option<&Fence> {
        self.fence().filter(|it| matches!(it.reason, Reason::Moved | Reason::Copy) && self.withholds(it))
    }

    /// Returns this side after a member has refused it as part of a recovered cluster, which it cannot meet.
    pub(crate) fn after_refusal(mut self, successor: ClusterId) -> Self {
        if let Some(own) = self.history.cluster() {
            self.adopt(Fence::recovered(own, successor), own, self.has_leader);
        }
        self
    }

    /// Adds a fence. Every fence that a server meets passes through here, so this alone protects a side in use.
    fn adopt(&mut self, fence: Fence, own: ClusterId, may_have_quorum: bool) {
        let other = if fence.fenced == own { fence.continues } else { fence.fenced };
        if fence.is_chosen() && fence.involves(own) {
            self.undecided.retain(|it| *it != other);
        } else if fence.involves(own) && self.undecided.contains(&other) {
            return;
        }
        let is_protected = fence.fenced == own && self.fence().is_none() && self.withholds(&fence);
        let mut fences = self.fences.clone();
        fence.merge_into(&mut fences, own);
        if !is_protected || fences.iter().all(|it| it.fenced != own) {
            self.fences = fences;
        } else if may_have_quorum {
            self.leave_undecided(other, own);
        }
        // Otherwise this server may be cut off or in an election. It waits to see whether its side has a quorum.
    }

    fn withholds(&self, fence: &Fence) -> bool {
        match fence.reason {
            Reason::Recovered => fence.follows_split(self.usage.recent_write),
            Reason::Moved => self.has_had_leader(),
            Reason::Copy => fence.follows_split(self.usage.last_write),
            Reason::Chosen(_) => false,
        }
    }

    fn leave_undecided(&mut self, other: ClusterId, own: ClusterId) {
        leave_undecided(own, other, &mut self.fences, &mut self.undecided);
    }

    /// Whether this server stops serving once it has met `kept`. It does not if its own side was chosen at the same time.
    #[must_use]
    pub fn yields_to_choice(&self, kept: &Self) -> bool {
        self.conflict.is_some() || self.clone().after_meeting(kept, Contact::default()).fence().is_some()
    }

    /// Returns the position of a server whose side this one may join, among servers of other sides that serve. There is
    /// none if its fences name another side, or leave several.
    #[must_use]
    pub fn side_to_join(&self, serving: &[Self]) -> Option<usize> {
        let own = self.history.cluster();
        let named =
            Vec::from_iter(self.fences.iter().filter(|it| Some(it.fenced) == own).map(|it| it.continues));
        let is_named = |side: &Self| side.history.cluster().is_some_and(|it| named.contains(&it));
        // The named cluster may have been recovered since. If it is an ancestor of this one, so may any copy, but only a
        // later recovery has inherited the fence.
        let follows_named = |side: &Self| {
            let has_fence = |id| side.fences.iter().any(|it| Some(it.fenced) == own && it.continues == id);
            side.history
                .clusters()
                .any(|id| named.contains(&id) && (!self.descends_from(id) || has_fence(id)))
        };
        let has_named = serving.iter().any(is_named);
        let is_candidate =
            |side: &Self| if has_named { is_named(side) } else { named.is_empty() || follows_named(side) };
        let first = serving.iter().position(is_candidate)?;
        let is_ambiguous = serving.iter().any(|it| is_candidate(it) && it.is_relative(&serving[first]));
        (!is_ambiguous).then_some(first)
    }

    /// Returns this side after an operator has chosen it over `others`, and over every side that it yields to, waits for or is
    /// undecided with. The choice takes effect on each server that meets the result. Begin with the servers that it stops.
    #[must_use]
    pub fn kept(mut self, others: &[Self]) -> Self {
        let Some(own) = self.history.cluster() else { return self };
        let latest = others.iter().chain([&self]).filter_map(Self::latest_choice).max();
        let number = latest.unwrap_or(0).saturating_add(1);
        let reason = Reason::Chosen(number);
        self.obey(self.choice_over(others, number), own);
        let mut lifted = Vec::from_iter(others.iter().filter_map(|other| self.yielding_to(other)));
        lifted.extend(self.fences.iter().filter(|it| it.fenced == own).cloned());
        lifted.extend(self.undecided.iter().map(|other| Fence::recovered(own, *other)));
        for wait in others.iter().chain([&self]).flat_map(|it| &it.waits) {
            if wait.own == own && wait.branch.is_none() {
                lifted.push(Fence::recovered(own, wait.other));
            }
        }
        for fence in lifted {
            self.adopt(fence.reversed(reason), own, self.has_leader);
        }
        self.drop_settled_waits();
        self
    }

    /// The fence that the two histories justify. Only the original has the proof and knows its addresses, so it decides,
    /// and the recovered side adopts the result.
    fn decide(&self, other: &Self, contact: Contact) -> Option<Fence> {
        let yielding = self.yielding_to(other)?;
        let own = yielding.fenced;
        if let Some(reason) = self.choice_that_drops(other, &yielding) {
            return Some(yielding.reversed(reason));
        }
        if self.has_leader && yielding.is_disproved_by(&self.history) {
            return Some(yielding.reversed(Reason::Copy));
        }
        if contact.is_at_known_address && other.replaces(own) && !self.has_left(other) {
            return other.successor_of(own).map(|continues| Fence { continues, ..yielding });
        }
        let is_unfinished = other.descends_from(own) && !other.has_had_leader();
        (self.has_leader && contact.has_lasted && is_unfinished).then(|| yielding.reversed(Reason::Moved))
    }

    /// The operator's choice of this cluster over a side that parts from it where `other` does.
    fn choice_that_drops(&self, other: &Self, yielding: &Fence) -> Option<Reason> {
        let is_own_choice = |it: &&Fence| it.is_chosen() && it.continues == yielding.fenced;
        // A server of this side that was recovered after the choice is no earlier branch, however short its log.
        let is_later_recovery = other.descends_from(yielding.fenced)
            && other
                .fences
                .iter()
                .filter(is_own_choice)
                .any(|it| other.history.clusters().all(|id| id != it.fenced));
        if is_later_recovery || self.fence().is_some() {
            return None;
        }
        // The split moves back if this side has since replaced uncommitted entries that the recovery kept.
        let mut indexes = Vec::from_iter(yielding.split.as_ref().map(|split| split.at));
        for fork in [other.history.fork_from(&self.history), self.history.fork_from(&other.history)] {
            indexes.extend(fork.map(|fork| fork.last.index.next()));
        }
        let parts_there = |it: &&Fence| it.split.as_ref().is_some_and(|split| indexes.contains(&split.at));
        self.fences.iter().filter(is_own_choice).filter(parts_there).map(|it| it.reason).max()
    }

    fn descends_from(&self, cluster: ClusterId) -> bool {
        // A recovery by a release without histories shows only in the id.
        let is_unrecorded =
            self.history.clusters().next().and_then(|it| it.generations_after(cluster)) > Some(0);
        is_unrecorded || self.history.clusters().rev().skip(1).any(|it| it == cluster)
    }

    /// Whether the two have the same cluster id, and different logs.
    fn is_other_branch(&self, other: &Self) -> bool {
        // The entry of a conflict may be uncommitted or too old for a history, and then shows in no comparison.
        let conflicts = |it: &Self, with: &Self| {
            let is_shared = |at| {
                at <= it.history.last().index
                    && matches!(it.history.compare(&with.history), Relation::Same | Relation::Behind)
            };
            with.has_leader && it.conflict.is_some_and(|at| !is_shared(at))
        };
        self.history.cluster() == other.history.cluster()
            && (are_branches(&self.history, &other.history)
                || conflicts(self, other)
                || conflicts(other, self))
    }

    /// The fence by which this side would yield; `None` unless the two are different clusters with a common origin.
    fn yielding_to(&self, other: &Self) -> Option<Fence> {
        let (own, theirs) = (&self.history, &other.history);
        let (fenced, continues) = (own.cluster()?, theirs.cluster()?);
        let have_common_origin = fenced != continues && own.compare(theirs) != Relation::Unrelated;
        have_common_origin
            .then(|| Fence { split: Split::between(own, theirs), ..Fence::recovered(fenced, continues) })
    }
}

/// Records that only an operator decides between two clusters, and lifts the fence between them, unless an operator has.
pub(crate) fn leave_undecided(
    own: ClusterId,
    other: ClusterId,
    fences: &mut Vec<Fence>,
    undecided: &mut Vec<ClusterId>,
) {
    if other == own || fences.iter().any(|it| it.is_between(own, other) && it.is_chosen()) {
        return;
    }
    fences.retain(|it| !it.is_between(own, other));
    if let Err(position) = undecided.binary_search(&other) {
        undecided.insert(position, other);
        undecided.truncate(FENCES_MAX);
    }
}

/// Whether two histories of one cluster have different committed entries.
fn are_branches(one: &History, other: &History) -> bool {
    one.cluster() == other.cluster()
        && !one.is_tentative()
        && !other.is_tentative()
        && matches!(one.compare(other), Relation::Forked { .. })
}

#[cfg(test)]
mod tests;
