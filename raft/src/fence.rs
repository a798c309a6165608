//! Decides which of two related clusters continues. It reads no clock and does no I/O.
//!
//! After a recovery, the original cluster may still run. A *fence* stops one of the two: its servers keep their data, but
//! do not lead, vote or acknowledge. When servers meet, each shows its [`Side`]. For each pair of clusters, both keep the
//! fence with the highest [`Reason`], so all servers agree in whatever order they meet.
//!
//! A server fences itself when a member responds as part of a recovered cluster. For everything else, the application
//! passes the result of `Raft::side` to `Raft::meet` of other servers, as `autopilot-node` does.

use raft_types::{ClusterId, History, Incarnation, LogIndex, Relation, ServerId};
use serde::{Deserialize, Serialize};

const FENCES_MAX: usize = 32;

/// The decision between two related clusters.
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
}

/// Why a cluster is fenced, from the weakest reason to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Reason {
    /// It was recovered at a new address that the other cluster, which has a quorum, does not know.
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
}

impl Fence {
    pub(crate) const fn recovered(fenced: ClusterId, continues: ClusterId) -> Self {
        Self { fenced, continues, reason: Reason::Recovered, split: None }
    }

    fn involves(&self, cluster: ClusterId) -> bool {
        self.fenced == cluster || self.continues == cluster
    }

    fn reversed(self, reason: Reason) -> Self {
        let split = self.split.map(|split| Split {
            at: split.at,
            fenced_entries: split.continuing_entries,
            continuing_entries: split.fenced_entries,
            recovered_on: Vec::new(),
        });
        Self { fenced: self.continues, continues: self.fenced, reason, split }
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
        let rank = |it: &Self| (it.reason, it.continues, it.split.is_some());
        if self.fenced == self.continues {
            return;
        }
        match fences.iter_mut().find(|it| it.involves(self.fenced) && it.involves(self.continues)) {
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
        Self { history, has_leader, fences: Vec::new() }
    }

    /// The fence that stops this server, if any.
    #[must_use]
    pub fn fence(&self) -> Option<&Fence> {
        self.fences.iter().find(|it| Some(it.fenced) == self.history.cluster())
    }

    /// Whether the two belong to different clusters with a common origin.
    #[must_use]
    pub fn is_relative(&self, other: &Self) -> bool {
        self.yielding_to(other).is_some()
    }

    /// Returns this side after meeting a server of the same or of a related cluster.
    #[must_use]
    pub fn after_meeting(mut self, other: &Self, contact: Contact) -> Self {
        let Some(own) = self.history.cluster() else { return self };
        for fence in other.fences.iter().cloned().chain(self.decide(other, contact)) {
            match fence.is_disproved_by(&self.history) {
                true if self.has_leader => fence.reversed(Reason::Copy).merge_into(&mut self.fences, own),
                // An election must not be mistaken for the loss of the quorum.
                true if !contact.has_lasted => {}
                _ => fence.merge_into(&mut self.fences, own),
            }
        }
        self
    }

    /// Returns this side after an operator has chosen it over `others` and over every cluster that it yields to. The
    /// choice takes effect on each server that meets the result. Begin with the servers that it stops.
    #[must_use]
    pub fn kept(mut self, others: &[Self]) -> Self {
        let Some(own) = self.history.cluster() else { return self };
        let known = self.fences.iter().chain(others.iter().flat_map(|other| &other.fences));
        let choices =
            known.filter_map(|it| if let Reason::Chosen(number) = it.reason { Some(number) } else { None });
        let reason = Reason::Chosen(choices.max().unwrap_or(0).saturating_add(1));
        let met = others.iter().filter_map(|other| self.yielding_to(other));
        let lifted: Vec<Fence> =
            met.chain(self.fences.iter().filter(|it| it.fenced == own).cloned()).collect();
        for fence in lifted {
            fence.reversed(reason).merge_into(&mut self.fences, own);
        }
        self
    }

    fn decide(&self, other: &Self, contact: Contact) -> Option<Fence> {
        let yielding = self.yielding_to(other)?;
        if contact.is_at_known_address {
            // Of two clusters that were recovered separately, the one with a leader continues, or else the higher id.
            let wins_tie = other.has_leader
                && if self.has_leader { yielding.continues > yielding.fenced } else { contact.has_lasted };
            let is_later = (yielding.continues.generations_after(yielding.fenced)?, wins_tie) > (0, false);
            let can_serve =
                other.fence().is_none_or(|it| it.reason == Reason::Moved && it.involves(yielding.fenced));
            return (is_later && can_serve).then_some(yielding);
        }
        if self.has_leader && yielding.is_disproved_by(&self.history) {
            return Some(yielding.reversed(Reason::Copy));
        }
        // If the other cluster was recovered in place, this one may be the copy.
        let has_moved = |it: &Self, from: &Self| it.history.forks_from(&from.history).any(|fork| fork.moved);
        let is_original = has_moved(other, self) && !has_moved(self, other);
        (self.has_leader && is_original && contact.has_lasted).then(|| yielding.reversed(Reason::Moved))
    }

    /// The fence by which this side would yield; `None` unless the two are relatives.
    fn yielding_to(&self, other: &Self) -> Option<Fence> {
        let (own, theirs) = (&self.history, &other.history);
        let (fenced, continues) = (own.cluster()?, theirs.cluster()?);
        let recovery = theirs.fork_from(own).filter(|fork| fork.parent == Some(fenced));
        let split = own.parts_at(theirs).map(|at| Split {
            at,
            fenced_entries: own.entries_from(at),
            continuing_entries: theirs.entries_from(at),
            recovered_on: recovery.map(|fork| fork.servers.clone()).unwrap_or_default(),
        });
        let are_relatives = fenced != continues && own.compare(theirs) != Relation::Unrelated;
        are_relatives.then_some(Fence { fenced, continues, reason: Reason::Recovered, split })
    }
}

#[cfg(test)]
mod tests;
