//! The identity of a log, which tells a copy from its original once either has committed on its own.

use crate::writes::ClientWrites;
use crate::{ClusterId, EntryId, Incarnation, LogIndex, ServerId, Term};

/// The number of terms whose marks are kept.
const TERMS_MAX: usize = 256;
const ACKNOWLEDGEMENTS_MAX: usize = 128;

/// How a log came to be, up to one of its entries.
///
/// Copies share their ids, and after a rollback they reuse terms and indexes. So each leader puts a random number, the
/// *mark* of its term, into its first entry. A history has the marks of the latest terms, and every recovery.
#[derive(Clone, Debug, Default, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(default))]
pub struct History {
    cluster: Option<ClusterId>,
    last: EntryId,
    /// Each term's first known index and its mark, oldest first. The mark is zero if it is unknown.
    terms: Vec<(Term, LogIndex, u32)>,
    /// Oldest first.
    forks: Vec<Fork>,
    /// Oldest first. They refer to the log of `cluster`.
    acknowledgements: Vec<Acknowledgement>,
    is_tentative: bool,
    writes: ClientWrites,
}

impl PartialEq for History {
    /// Ignores the writes, because two servers with the same log may know different amounts about them.
    fn eq(&self, other: &Self) -> bool {
        let Self { cluster, last, terms, forks, acknowledgements, is_tentative, writes: _ } = self;
        (cluster, last, terms, forks) == (&other.cluster, &other.last, &other.terms, &other.forks)
            && (acknowledgements, is_tentative) == (&other.acknowledgements, &other.is_tentative)
    }
}

/// A server, its incarnation, and an index that it is known to have stored. [`History::LEFT`] in place of the index
/// means that it left on request.
type Acknowledgement = (ServerId, Incarnation, LogIndex);

/// A recovery from quorum loss, which started a new cluster from the log of another.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Fork {
    /// The cluster that was recovered.
    pub parent: Option<ClusterId>,
    /// The last entry that was taken over from it.
    pub last: EntryId,
    /// The servers whose log was kept.
    pub servers: Vec<(ServerId, Incarnation)>,
    /// Whether the parent cluster did not list them at these addresses, as with a copy.
    pub moved: bool,
}

/// How one [`History`] relates to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Relation {
    /// Both have the same entries.
    Same,
    /// It has all entries of the other, and more.
    Ahead,
    /// The other has all of its entries, and more.
    Behind,
    /// Each has entries that the other lacks.
    Forked {
        /// The first index at which they are known to differ.
        at: LogIndex,
    },
    /// They have no common origin.
    Unrelated,
    /// A mark is missing, because it is too old, or was handled by an earlier release or another implementation.
    Unknown,
}

impl History {
    /// Describes a log of which only the last entry is known. A term of zero is unknown.
    #[must_use]
    pub fn new(cluster: Option<ClusterId>, last: EntryId) -> Self {
        let mut history = Self { cluster, ..Self::default() };
        history.append(last, 0);
        history
    }

    /// The cluster that the last entry belongs to.
    #[must_use]
    pub const fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    /// The last entry.
    #[must_use]
    pub const fn last(&self) -> EntryId {
        self.last
    }

    /// The id of the origin, then the id after each recovery.
    pub fn clusters(&self) -> impl DoubleEndedIterator<Item = ClusterId> {
        self.forks.iter().filter_map(|fork| fork.parent).chain(self.cluster)
    }

    /// Returns how this history relates to `other`.
    #[must_use]
    pub fn compare(&self, other: &Self) -> Relation {
        if self.cluster != other.cluster && self.common_cluster(other).is_none() {
            return match self.cluster.zip(other.cluster) {
                Some((own, theirs)) if own.generations_after(theirs).is_none() => Relation::Unrelated,
                _ => Relation::Unknown,
            };
        }
        let end = |it: &Self, other: &Self| it.fork_from(other).map_or(it.last, |fork| fork.last).index;
        let shared = end(self, other).min(end(other, self));
        let at = |index| self.mark_at(index).zip(other.mark_at(index));
        let differs = |index: &LogIndex| {
            at(*index).is_some_and(|(own, theirs)| own.0 != theirs.0 || marks_differ(own.1, theirs.1))
        };
        let starts = self.terms.iter().chain(&other.terms).map(|(_, first, _)| *first);
        if let Some(at) = starts.filter(|first| *first <= shared).filter(differs).min() {
            return Relation::Forked { at };
        }
        let is_proven =
            shared == LogIndex::ZERO || at(shared).is_some_and(|(own, theirs)| own.1 != 0 && theirs.1 != 0);
        match (self.last.index > shared, other.last.index > shared) {
            (true, true) => Relation::Forked { at: shared.next() },
            _ if !is_proven => Relation::Unknown,
            (true, false) => Relation::Ahead,
            (false, true) => Relation::Behind,
            (false, false) => Relation::Same,
        }
    }

    /// The recovery by which this history left the last cluster that it shares with `other`.
    #[must_use]
    pub fn fork_from(&self, other: &Self) -> Option<&Fork> {
        self.forks_from(other).next()
    }

    /// [That recovery](Self::fork_from), and all later ones.
    pub fn forks_from(&self, other: &Self) -> impl Iterator<Item = &Fork> + use<'_> {
        let common = self.common_cluster(other);
        self.forks.iter().skip_while(move |fork| common.is_none() || fork.parent != common)
    }

    /// The first index at which the two differ, or will once the one that is behind commits on its own.
    #[must_use]
    pub fn parts_at(&self, other: &Self) -> Option<LogIndex> {
        if let Relation::Forked { at } = self.compare(other) {
            return Some(at);
        }
        let fork = self.fork_from(other).or_else(|| other.fork_from(self))?;
        Some(LogIndex(fork.last.index.0.saturating_add(1)))
    }

    /// The number of entries from `index` on.
    #[must_use]
    pub const fn entries_from(&self, index: LogIndex) -> u64 {
        self.last.index.0.saturating_add(1).saturating_sub(index.0)
    }

    /// The least and the greatest possible number of clients' writes from `index` on. Entries that only the cluster's own
    /// management adds do not count.
    #[must_use]
    pub fn writes_from(&self, index: LogIndex) -> (u64, u64) {
        self.writes.count(index, self.last.index)
    }

    fn common_cluster(&self, other: &Self) -> Option<ClusterId> {
        self.clusters().rev().find(|own| other.clusters().any(|theirs| theirs == *own))
    }
}

/// The `raft` crate maintains a history with these. They are not part of the stable API.
#[doc(hidden)]
impl History {
    pub const LEFT: LogIndex = LogIndex(u64::MAX);

    /// The term of the entry at `index`, and its mark.
    #[must_use]
    pub fn mark_at(&self, index: LogIndex) -> Option<(Term, u32)> {
        let (term, _, mark) = self.terms.iter().rev().find(|(_, first, _)| *first <= index)?;
        (index <= self.last.index).then_some((*term, *mark))
    }

    /// The first known index of `term`, and its mark.
    #[must_use]
    pub fn mark_of(&self, term: Term) -> Option<(LogIndex, u32)> {
        let (found, first, mark) = self.terms.iter().rev().find(|(known, ..)| *known <= term)?;
        (*found == term).then_some((*first, *mark))
    }

    /// The first index of a term that has another mark in `other`.
    #[must_use]
    pub fn reused_term(&self, other: &Self) -> Option<LogIndex> {
        self.terms
            .iter()
            .find_map(|(term, first, mark)| marks_differ(*mark, other.mark_of(*term)?.1).then_some(*first))
    }

    /// Extends the history to `last`. If that has a new term, it must be the term's first entry.
    pub fn append(&mut self, last: EntryId, mark: u32) {
        if last.term != self.last.term {
            self.terms.drain(..(self.terms.len() + 1).saturating_sub(TERMS_MAX));
            self.terms.push((last.term, last.index, mark));
        }
        self.last = last;
    }

    /// Records whether the last entry is a client's write.
    pub fn record_write(&mut self, is_write: bool) {
        let split = self.last_split();
        self.writes.record(self.last.index, is_write, split);
    }

    /// Takes over the writes among entries that were not recorded one by one.
    pub fn record_writes(&mut self, writes: &ClientWrites) {
        let split = self.last_split();
        self.writes.extend(writes, split);
    }

    /// The last entry up to `through` that may be a client's write.
    #[must_use]
    pub fn last_write(&self, through: LogIndex) -> Option<LogIndex> {
        self.writes.last(through.min(self.last.index))
    }

    fn last_split(&self) -> LogIndex {
        self.forks.last().map_or(LogIndex::ZERO, |fork| LogIndex(fork.last.index.0.saturating_add(1)))
    }

    /// Extends the history to `last`, across entries that are not known.
    pub fn skip_to(&mut self, last: EntryId) {
        if last.term != self.last.term {
            self.terms.clear();
        }
        self.append(last, 0);
    }

    pub fn truncate_after(&mut self, last: EntryId) {
        self.terms.retain(|(_, first, _)| *first <= last.index);
        self.writes.truncate_after(last.index);
        self.last = last;
    }

    #[must_use]
    pub fn in_cluster(self, cluster: Option<ClusterId>) -> Self {
        Self { cluster, ..self }
    }

    /// Whether the last entry is that of a recovery, so that no leader has added one since.
    #[must_use]
    pub fn ends_with_recovery(&self) -> bool {
        self.forks.last().is_some_and(|fork| self.last.index.ahead_of(fork.last.index) <= 1)
    }

    /// Whether the last entry may be a restore that never commits.
    #[must_use]
    pub const fn is_tentative(&self) -> bool {
        self.is_tentative
    }

    #[must_use]
    pub fn tentative(self, is_tentative: bool) -> Self {
        Self { is_tentative, ..self }
    }

    /// Records a recovery, whose first entry is `first`. That inherits the last mark, so that equal logs stay equal.
    pub fn recover(&mut self, first: EntryId, servers: Vec<(ServerId, Incarnation)>, moved: bool) {
        self.forks.push(Fork { parent: self.cluster.take(), last: self.last, servers, moved });
        self.append(first, self.mark_at(self.last.index).map_or(0, |(_, mark)| mark));
        self.record_write(false);
        self.acknowledgements.clear();
        self.is_tentative = false;
    }

    pub fn acknowledge(&mut self, new: Acknowledgement) {
        let all = &mut self.acknowledgements;
        all.retain(|(id, incarnation, _)| *id != new.0 || *incarnation != new.1);
        all.drain(..(all.len() + 1).saturating_sub(ACKNOWLEDGEMENTS_MAX));
        all.push(new);
    }

    /// Forgets that a server had left, because it is a member again.
    pub fn readmit(&mut self, server: &ServerId) {
        self.acknowledgements.retain(|(id, _, index)| id != server || *index != Self::LEFT);
    }

    /// Whether this incarnation of a server is recorded to have stored `index`, or to have left on request.
    #[must_use]
    pub fn has_acknowledged(&self, server: &(ServerId, Incarnation), index: LogIndex) -> bool {
        self.acknowledgements.iter().any(|(id, incarnation, stored)| {
            *id == server.0 && (*stored == Self::LEFT || (*incarnation == server.1 && *stored >= index))
        })
    }
}

const fn marks_differ(one: u32, other: u32) -> bool {
    one != 0 && other != 0 && one != other
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORIGIN: ClusterId = ClusterId::bootstrapped(7 << 32);

    /// Appends `count` entries for each term and mark.
    fn extended(mut history: History, terms: &[(u64, u32, u64)]) -> History {
        for (term, mark, count) in terms {
            for _ in 0..*count {
                history.append(EntryId::new(*term, history.last.index.0 + 1), *mark);
            }
        }
        history
    }

    fn log(terms: &[(u64, u32, u64)]) -> History {
        extended(History::default().in_cluster(Some(ORIGIN)), terms)
    }

    fn recovered(mut history: History, hash: u64) -> History {
        let cluster = history.cluster.map(|id| id.successor(hash << 8));
        let last = history.last;
        history.recover(EntryId::new(last.term.0 + 100, last.index.0 + 1), Vec::new(), false);
        history.in_cluster(cluster)
    }

    #[test]
    fn comparison_finds_each_relation_from_both_sides() {
        use Relation::{Ahead, Behind, Same, Unknown, Unrelated};
        let forked = |at| Relation::Forked { at: LogIndex(at) };
        let base = || log(&[(1, 5, 10)]);
        let longer = || log(&[(1, 5, 10), (2, 6, 10)]);
        let many_terms: Vec<_> = (200..500).map(|term| (term, 9, 1)).collect();
        let cases = [
            (base(), base(), Same),
            (longer(), base(), Ahead),
            (longer(), log(&[]), Ahead),
            (longer(), log(&[(1, 5, 10), (2, 7, 10)]), forked(11)),
            (longer(), log(&[(1, 5, 8), (3, 0, 1)]), forked(9)),
            (longer(), log(&[(1, 5, 10), (2, 0, 10)]), Unknown),
            (longer(), History::new(Some(ORIGIN), EntryId::new(1, 15)), forked(15)),
            (longer(), History::new(Some(ORIGIN), EntryId::new(0, 15)), Unknown),
            (extended(base(), &many_terms), base(), Unknown),
            (recovered(base(), 1), base(), Ahead),
            (recovered(recovered(longer(), 1), 2), base(), Ahead),
            (recovered(base(), 1), recovered(base(), 1), Same),
            (recovered(base(), 1), recovered(base(), 2), forked(11)),
            (extended(recovered(base(), 1), &many_terms), longer(), forked(11)),
            (base(), base().in_cluster(Some(ORIGIN.successor(0))), Unknown),
            (base(), base().in_cluster(None), Unknown),
            (base(), base().in_cluster(Some(ClusterId::bootstrapped(8 << 32))), Unrelated),
        ];
        for (number, (one, other, expected)) in cases.into_iter().enumerate() {
            let reverse = if expected == Ahead { Behind } else { expected };
            assert_eq!((one.compare(&other), other.compare(&one)), (expected, reverse), "case {number}");
            assert!(one.terms.len() <= TERMS_MAX);
        }
    }

    #[test]
    fn acknowledgement_counts_for_one_incarnation_and_a_leave_until_readmission() {
        let mut history = History::default();
        let server = |incarnation| (ServerId::from("a"), Incarnation(incarnation));
        history.acknowledge(("a".into(), Incarnation(0), History::LEFT));
        assert!(history.has_acknowledged(&server(2), LogIndex(99)));
        history.readmit(&"a".into());
        history.acknowledge(("a".into(), Incarnation(1), LogIndex(5)));
        let known = [(1, 5), (1, 6), (2, 5)]
            .map(|(it, index)| history.has_acknowledged(&server(it), LogIndex(index)));
        assert_eq!(known, [true, false, false]);
    }
}
