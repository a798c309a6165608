//! Keeps the [`History`] of the log, and a follower from mixing its log with one that has forked from it.
//!
//! Raft takes entries with the same term and index to be equal. After a majority was rolled back they are not, so a
//! follower accepts entries only once the leader has *confirmed* the mark of the term that they follow. An append has no
//! field for it. The leader's first entry carries it, which covers an election, and so does each heartbeat.
//!
//! A mark is a random 32-bit number. A history has those of the last 256 terms, and every snapshot and checkpoint carries
//! one, which a follower compares before it stores a snapshot. hashicorp/raft replicates marks but writes none, and its
//! snapshots have no history. Where a mark is unknown, terms and indexes decide.
//!
//! A *conflict* is a differing entry that the follower knows to be committed, or one term with two marks. The follower then
//! keeps its data and ignores that leader, so that it can elect one of its own history. The conflict ends when a leader has
//! that entry, or with `Raft::rejoin` or `Raft::recover`.

use bytes::Bytes;
use raft_types::internals::ClientWrites;
use raft_types::{EntryId, History, LogIndex, Relation, Term};
use rand::RngExt;

use super::landmark;
use super::message::{Entry, ExpectedPeer, Features, SnapshotMeta};
use super::state::RaftCore;

impl RaftCore {
    /// The history of the entries that are known to be committed.
    #[must_use]
    pub fn history(&self) -> History {
        self.history_at(self.commit).in_cluster(self.cluster())
    }

    /// The metadata for a snapshot or checkpoint of the state at `index`, which must be applied and not compacted.
    #[must_use]
    pub fn snapshot_meta(&self, index: LogIndex) -> SnapshotMeta {
        let (configuration_index, configuration) = self.configuration_at(index);
        SnapshotMeta::new(self.history_at(index), configuration, configuration_index)
    }

    pub(crate) fn history_at(&self, index: LogIndex) -> History {
        let mut history = self.history.clone();
        history.truncate_after(EntryId { term: self.log.term_at(index).unwrap_or_default(), index });
        history.tentative(index == self.commit && self.may_hold_uncommitted_restore())
    }

    /// Extends the origin's history with the landmarks among the entries on disk, and the entries in memory.
    pub(super) fn restore_history(&mut self, landmarks: &[Entry], writes: &ClientWrites) {
        let origin = self.history.last().index;
        for entry in landmarks.iter().filter(|entry| entry.id.index > origin) {
            landmark::append_landmark(&mut self.history, entry.id, &entry.kind, &entry.extensions);
        }
        self.history.record_writes(writes);
        if self.log.cache_base().index > origin {
            self.history.skip_to(self.log.cache_base());
        }
        for entry in self.log.iter_from(origin.next()) {
            landmark::append(&mut self.history, entry.id, entry.kind(), entry.extensions());
        }
    }

    /// The extensions of this leader's first entry.
    pub(super) fn new_mark(&self) -> Bytes {
        let previous = self.history.mark_at(self.log.last().index).map_or(0, |(_, mark)| mark);
        // Use a clone of the generator, so that election timeouts are unaffected.
        landmark::encode_marks(self.rng.clone().random_range(1..=u32::MAX), previous)
    }

    pub(super) fn confirm_by_heartbeat(&mut self, features: Features, expected_peer: Option<ExpectedPeer>) {
        match features.mark(self.hard_state.term) {
            _ if self.was_bootstrapped_separately(expected_peer) => {}
            Some((term, mark)) => _ = self.confirm(term, mark),
            None => self.confirm_without_mark(self.hard_state.term),
        }
    }

    /// Compares the leader's mark for a term with the local one. Returns false if they differ.
    fn confirm(&mut self, term: Term, mark: u32) -> bool {
        match self.history.mark_of(term) {
            None => {}
            Some((_, own)) if own == 0 || mark == 0 => self.confirm_without_mark(term),
            Some((_, own)) if own == mark => self.record_confirmed(term),
            Some((first, _)) => {
                self.record_conflict(first);
                return false;
            }
        }
        true
    }

    /// Trusts terms and indexes alone, unless they have already proved misleading.
    fn confirm_without_mark(&mut self, term: Term) {
        if self.conflict().is_none() {
            self.record_confirmed(term);
        }
    }

    pub(super) fn record_confirmed(&mut self, term: Term) {
        self.integrity.confirmed = self.integrity.confirmed.max(term);
    }

    /// Whether the log matching check can be trusted for this append.
    pub(super) fn is_confirmed(
        &mut self,
        prev: EntryId,
        entries: &[Entry],
        expected_peer: Option<ExpectedPeer>,
    ) -> bool {
        let term = self.hard_state.term;
        if expected_peer.is_none() {
            self.confirm_without_mark(term);
        }
        let previous_terms = std::iter::once(prev.term).chain(entries.iter().map(|entry| entry.id.term));
        for (before, entry) in previous_terms.zip(entries).filter(|(before, entry)| *before < entry.id.term) {
            match landmark::marks(&entry.kind, &entry.extensions) {
                Some((own, previous))
                    if !(self.confirm(before, previous) && self.confirm(entry.id.term, own)) =>
                {
                    return false;
                }
                // The leader runs an earlier release.
                None if entry.id.term == term => self.confirm_without_mark(term),
                _ => {}
            }
        }
        self.integrity.confirmed >= prev.term
            || self.history.mark_at(prev.index).is_none_or(|(term, mark)| term != prev.term || mark == 0)
    }

    /// Whether this snapshot of the leader may replace the local data. Ask before storing one, because a restart
    /// continues from the newest. If not, pass the request to the core without storing anything.
    #[must_use]
    pub fn accepts_snapshot(&self, meta: &SnapshotMeta) -> bool {
        let has_all_entries =
            || matches!(self.compare_with(&meta.history()), Relation::Same | Relation::Behind);
        self.conflict_with(meta).is_none() && (self.conflict().is_none() || has_all_entries())
    }

    pub(super) fn conflict_with(&self, meta: &SnapshotMeta) -> Option<LogIndex> {
        let theirs = meta.history();
        // Servers that were bootstrapped separately may have used the same terms.
        let reused = self.history.reused_term(&theirs).filter(|_| theirs.cluster() == self.cluster());
        reused.or(match self.compare_with(&theirs) {
            Relation::Forked { at } if !self.may_hold_uncommitted_restore() => Some(at),
            _ => None,
        })
    }

    fn compare_with(&self, snapshot: &History) -> Relation {
        // The cluster id was checked with the request, and may have been assigned since the snapshot.
        self.history().in_cluster(snapshot.cluster()).compare(snapshot)
    }
}
