//! Checks that the committed log only grows, and is the same on all servers (invariant S8 in
//! `tests/simulation/README.md`). A committed entry is durable on a quorum (of both sets of voters, if joint), and the
//! last entry that a leader commits is from its own term (S9).

use std::collections::{BTreeMap, BTreeSet};

use raft::core::Role;
use raft::{Configuration, EntryId, LogIndex, Term, Time};

use super::membership::is_quorum;
use super::{Step, Verdict};

/// Every committed entry.
///
/// Restoring a backup starts a new *history*, identified by the entry id of its snapshot; the initial history has the
/// zero id. A restore counts as committed once an entry after its snapshot is committed. From then on, nothing more is
/// committed in the previous history.
#[derive(Debug)]
pub struct CommittedLog {
    /// The entries in commit order.
    entries: Vec<Committed>,
    /// For each entry, the term of the leader that committed it. Never decreases.
    commit_terms: Vec<Term>,
    /// The position in `entries` of each index of each history.
    positions: BTreeMap<(EntryId, LogIndex), usize>,
    /// For each restore, the history that it would replace.
    restores: BTreeMap<EntryId, EntryId>,
    /// The restores that were reported as complete.
    acknowledged_restores: BTreeSet<EntryId>,
    /// The committed histories in order, with the time at which each began.
    histories: Vec<(EntryId, Time)>,
    /// The first configuration with a cluster id.
    first_with_id: Option<Configuration>,
}

/// A committed entry and its history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Committed {
    /// Its term and index.
    pub id: EntryId,
    /// The history in which it was committed.
    pub history: EntryId,
}

impl Default for CommittedLog {
    fn default() -> Self {
        Self {
            entries: Vec::new(),
            commit_terms: Vec::new(),
            positions: BTreeMap::new(),
            restores: BTreeMap::new(),
            acknowledged_restores: BTreeSet::new(),
            histories: vec![(EntryId::default(), Time::ZERO)],
            first_with_id: None,
        }
    }
}

impl CommittedLog {
    /// The newest committed entry.
    #[must_use]
    pub fn last(&self) -> Option<EntryId> {
        self.entries.last().map(|last| last.id)
    }

    /// The newest entry that a leader committed in a term before this one.
    #[must_use]
    pub fn before(&self, term: Term) -> Option<Committed> {
        let count = self.commit_terms.partition_point(|commit_term| *commit_term < term);
        count.checked_sub(1).map(|last| self.entries[last])
    }

    /// The number of committed entries.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.entries.len() as u64
    }

    /// Whether nothing is committed yet.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The first committed configuration with a cluster id.
    #[must_use]
    pub const fn first_with_id(&self) -> Option<&Configuration> {
        self.first_with_id.as_ref()
    }

    /// Records the start of a restore, which would replace the history `before`.
    pub fn record_restore(&mut self, history: EntryId, before: EntryId) {
        self.restores.insert(history, before);
    }

    /// Records that a restore was reported as complete.
    pub fn record_restore_completed(&mut self, history: EntryId) {
        self.acknowledged_restores.insert(history);
    }

    /// The current history.
    #[must_use]
    pub fn history(&self) -> EntryId {
        self.histories.last().map_or_else(EntryId::default, |(history, _)| *history)
    }

    /// Whether this is the current history or an earlier one.
    #[must_use]
    pub fn is_restore_committed(&self, history: EntryId) -> bool {
        self.histories.iter().any(|(known, _)| *known == history)
    }

    /// Whether a restore was started that has not committed, and may never.
    #[must_use]
    pub fn has_uncommitted_restore(&self) -> bool {
        self.restores.keys().any(|history| !self.is_restore_committed(*history))
    }

    /// When a history was replaced; `None` for the current one.
    #[must_use]
    pub fn replaced_at(&self, history: EntryId) -> Option<Time> {
        let at = self.histories.iter().position(|(known, _)| *known == history)?;
        self.histories.get(at + 1).map(|(_, since)| *since)
    }

    /// Whether `history` descends from a restore that replaced the entry `other`.
    #[must_use]
    pub fn supersedes(&self, history: EntryId, other: Committed) -> bool {
        let mut at = history;
        while let Some(before) = self.restores.get(&at) {
            if *before == other.history {
                return at.index > other.id.index;
            }
            at = *before;
        }
        false
    }

    /// Checks one step.
    ///
    /// # Errors
    /// A server commits a conflicting entry, or commits too early.
    pub fn check_step(&mut self, step: &Step<'_>) -> Verdict {
        let core = step.core();
        let committed_before = self.len();
        let log = &step.server().log;
        let history = step.server().state_machine.last_restore;
        for index in step.before.commit.0.max(log.last_compacted.index.0) + 1..=core.commit_index().0 {
            let Some(term) = log.term_at(LogIndex(index)) else {
                return Err(format!("{} commits {index}, which is not in its log", core.me().id));
            };
            let id = EntryId { term, index: LogIndex(index) };
            match self.positions.get(&(history, id.index)).map(|position| self.entries[*position].id) {
                Some(first) if first != id => {
                    return Err(format!("{} commits {id}, but {first} was committed", core.me().id));
                }
                Some(_) => {}
                None => {
                    self.append(Committed { id, history }, step.now)
                        .map_err(|message| format!("{} commits {id}, but {message}", core.me().id))?;
                    let members = core.configuration_at(id.index).1;
                    if self.first_with_id.is_none() && members.cluster().is_some() {
                        self.first_with_id = Some(members.clone());
                    }
                }
            }
        }
        for (through, in_force) in &step.commits {
            let count = self.positions.get(&(history, *through)).map_or(0, |position| position + 1);
            if count as u64 > committed_before {
                self.check_newly_committed(step, count, core.configuration_at(*in_force).1)?;
            }
        }
        if let Some(uncommitted) =
            self.acknowledged_restores.iter().find(|history| !self.is_restore_committed(**history))
        {
            return Err(format!(
                "{} reports restore {uncommitted} as complete before a quorum has it",
                core.me().id
            ));
        }
        if self.commit_terms.len() < self.entries.len() {
            return Err(format!(
                "{} commits through {} without a commit effect",
                core.me().id,
                core.commit_index()
            ));
        }
        Ok(())
    }

    /// Appends a newly committed entry, which must directly follow the last one.
    fn append(&mut self, next: Committed, now: Time) -> Verdict {
        let current = self.history();
        let last = self.entries.last().map_or(LogIndex::ZERO, |last| last.id.index);
        if next.history != current {
            let follows = self.restores.get(&next.history) == Some(&current);
            if !follows || self.is_restore_committed(next.history) {
                return Err(format!("history {} cannot follow the current history {current}", next.history));
            }
            if next.history.index <= last {
                return Err(format!("restore {} is not above the committed index {last}", next.history));
            }
            self.histories.push((next.history, now));
        }
        let base = if next.history == current { last } else { next.history.index };
        if next.id.index != base.next() {
            return Err(format!("the committed log ends at {base}"));
        }
        self.positions.insert((next.history, next.id.index), self.entries.len());
        self.entries.push(next);
        Ok(())
    }

    fn check_newly_committed(
        &mut self,
        step: &Step<'_>,
        count: usize,
        configuration: &Configuration,
    ) -> Verdict {
        let core = step.core();
        let Committed { id: last, history } = self.entries[count - 1];
        // A leader that commits its own removal has stepped down when the step ends.
        let term = match (core.role(), step.before.role) {
            (Role::Leader, _) => core.term(),
            (_, Role::Leader) => step.before.term,
            _ => {
                return Err(format!("{} is the first to commit {last}, but is not the leader", core.me().id));
            }
        };
        self.commit_terms.resize(count, term);
        // Figure 8 of the Raft paper shows why this is unsafe.
        if last.term != term {
            return Err(format!(
                "{} commits {last} by counting replicas in term {term} (figure 8)",
                core.me().id
            ));
        }
        // Only the disk whose incarnation is in the configuration counts.
        let durable = |id: &raft::ServerId| {
            let incarnation = configuration.voter_or_member(id).map(|server| server.incarnation);
            step.servers.iter().any(|server| {
                let disk = &server.disk;
                let in_snapshot = disk.newest_snapshot().is_some_and(|snapshot| {
                    snapshot.meta.last >= last && snapshot.state.last_restore == history
                });
                let on_current_disk = Some(disk.hard_state.incarnation) == incarnation
                    && (in_snapshot || disk.log.contains(last));
                // A server may have acknowledged the entry before it lost its disk.
                let on_lost_disk = server
                    .lost_disks
                    .iter()
                    .any(|lost| Some(lost.incarnation) == incarnation && lost.contained(last));
                server.peer.id == *id && (on_current_disk || on_lost_disk)
            })
        };
        if !is_quorum(configuration, durable) {
            let holders = configuration.all_servers().filter(|server| durable(&server.id));
            let holders: Vec<&str> = holders.map(|server| server.id.as_str()).collect();
            return Err(format!(
                "{} commits {last}, which is durable only on {holders:?}, in {configuration:?}",
                core.me().id,
            ));
        }
        Ok(())
    }
}
