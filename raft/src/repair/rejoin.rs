//! What a server that cannot start from its own data takes from another.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use raft_types::{ClusterId, History, Relation, ServerId, Time};

use super::sources::{Failure, PATIENCE_MAX, Sources};
use crate::core::{RestoreError, SnapshotMeta};
use crate::recovery::remains::Remains;

/// How long a rejoin waits for a source. After that the start fails, and a process supervisor has to repeat it.
const TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Ends a rejoin even if discovery keeps returning new addresses.
const SOURCES_MAX: usize = 1024;
const ERRORS_MAX: usize = 32;

/// In a rejoin, a server that cannot start from its own data copies another's state. This is what is left of its data.
#[derive(Clone, Debug)]
pub struct Rejoin {
    pub remains: Remains,
    /// A directory from an early release does not record its cluster.
    pub cluster: Option<ClusterId>,
    /// This server and those that it knew.
    pub known: Vec<ServerId>,
}

impl Rejoin {
    pub const FORKED: &str = "its history has forked from this server's";

    /// Whether the server keeps its log and its vote, and needs only some committed state from which the log continues.
    /// Otherwise it has forgotten its promises: it needs the state of a leader with a quorum, and a new incarnation.
    #[must_use]
    pub const fn keeps_log(&self) -> bool {
        self.remains.log.is_some()
    }

    /// # Errors
    /// Why this snapshot of another server does not help.
    pub fn check(&self, meta: &SnapshotMeta) -> Result<(), &'static str> {
        let is_own_cluster = match self.cluster {
            Some(_) => meta.configuration.cluster() == self.cluster,
            None => self.known.iter().any(|id| meta.configuration.server(id).is_some()),
        };
        if !is_own_cluster {
            return Err("it belongs to another cluster");
        }
        if conflicts(&self.remains, &meta.history()) {
            return Err(Self::FORKED);
        }
        let Some((base, _)) = self.remains.log else { return Ok(()) };
        RestoreError::check(base, meta.last).map_err(|_| "its state is older than this server's log")
    }
}

/// A snapshot may replace an uncommitted tail, unless a term was used twice.
fn conflicts(Remains { log, committed, disputed }: &Remains, snapshot: &History) -> bool {
    let relation = |part: &History| part.clone().in_cluster(snapshot.cluster()).compare(snapshot);
    let includes = |index| {
        committed
            .iter()
            .any(|it| it.last().index >= index && matches!(relation(it), Relation::Same | Relation::Behind))
    };
    log.as_ref().is_some_and(|(_, history)| history.reused_term(snapshot).is_some())
        || committed.iter().any(|part| matches!(relation(part), Relation::Forked { .. }))
        || disputed.is_some_and(|index| !includes(index))
}

/// Decides which source a rejoin asks next, and when it gives up.
///
/// It gives up only once every source has failed after the deadline, so that a source that fails slowly cannot use up
/// the time of the others.
#[derive(Clone, Debug)]
pub struct RejoinAttempts {
    sources: Sources,
    deadline: Time,
    not_before: Time,
    /// The sources that have failed after the deadline.
    exhausted: BTreeSet<String>,
    errors: BTreeSet<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RejoinStep<'a, T> {
    /// Store this source's snapshot if it passes [`Rejoin::check`], which ends the rejoin. Otherwise call
    /// [`RejoinAttempts::failed`].
    Fetch {
        source: &'a T,
        patience: Duration,
    },
    Wait(Duration),
    /// No other server is known, and none can be discovered.
    Alone,
    GiveUp {
        errors: Vec<String>,
    },
}

impl RejoinAttempts {
    #[must_use]
    pub fn new(now: Time) -> Self {
        Self {
            sources: Sources::default(),
            deadline: now + TIMEOUT,
            not_before: now,
            exhausted: BTreeSet::new(),
            errors: BTreeSet::new(),
        }
    }

    /// `may_discover` is whether a later call may have other candidates.
    #[must_use]
    pub fn next<'a, T: fmt::Display>(
        &self,
        now: Time,
        candidates: &'a [T],
        may_discover: bool,
    ) -> RejoinStep<'a, T> {
        if candidates.is_empty() && !may_discover {
            return RejoinStep::Alone;
        }
        if now < self.not_before {
            return RejoinStep::Wait(self.not_before.since(now));
        }
        let remaining: Vec<&T> =
            candidates.iter().filter(|source| !self.exhausted.contains(&source.to_string())).collect();
        match self.sources.next(&remaining).filter(|_| self.exhausted.len() < SOURCES_MAX) {
            Some((&source, patience)) => RejoinStep::Fetch { source, patience },
            None if now < self.deadline => RejoinStep::Wait(RETRY_PAUSE),
            None => RejoinStep::GiveUp { errors: self.errors.iter().cloned().collect() },
        }
    }

    pub fn failed(&mut self, now: Time, source: &impl fmt::Display, failure: Failure) {
        if failure.timed_out && self.sources.patience(source) < PATIENCE_MAX {
            // It may need longer to take its snapshot.
            self.deadline = now + TIMEOUT;
            self.exhausted.clear();
        } else if now >= self.deadline {
            self.exhausted.insert(source.to_string());
        }
        self.sources.failed(source, &failure);
        self.not_before = now + RETRY_PAUSE;
        if self.errors.len() < ERRORS_MAX {
            self.errors.insert(failure.text);
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_types::{Configuration, EntryId, LogIndex, Server};

    use super::*;

    /// Has ten entries for each term and mark.
    fn history(terms: &[(u64, u32)]) -> History {
        let mut history = History::default();
        for (term, mark) in terms.iter().flat_map(|term| [*term; 10]) {
            history.append(EntryId::new(term, history.last().index.0 + 1), mark);
        }
        history
    }

    #[test]
    fn kept_log_refuses_a_snapshot_of_a_forked_history() {
        let members = Configuration::new(vec![Server::voter("a", "a")]);
        for (committed, second_term, is_accepted) in [
            (EntryId::new(2, 15), (2, 6), true),
            (EntryId::new(2, 15), (2, 0), true),
            (EntryId::new(2, 15), (3, 7), false),
            (EntryId::new(1, 10), (3, 7), true),
            (EntryId::new(1, 10), (2, 7), false),
        ] {
            let log = history(&[(1, 5), (2, 6)]);
            let mut part = log.clone();
            part.truncate_after(committed);
            let remains =
                Remains { log: Some((EntryId::new(1, 5), log)), committed: vec![part], disputed: None };
            let rejoin = Rejoin { remains, cluster: None, known: vec!["a".into()] };
            let meta = SnapshotMeta::new(history(&[(1, 5), second_term, (4, 8)]), &members, LogIndex(1));
            assert_eq!(rejoin.check(&meta).is_ok(), is_accepted, "{committed} {second_term:?}");
        }
    }

    #[test]
    fn damaged_log_with_a_conflict_needs_proof_that_the_snapshot_has_that_entry() {
        let snapshot = history(&[(1, 5), (2, 6)]);
        for (disputed, is_refused) in [(None, false), (Some(10), false), (Some(11), true)] {
            let remains =
                Remains { log: None, committed: vec![history(&[(1, 5)])], disputed: disputed.map(LogIndex) };
            assert_eq!(conflicts(&remains, &snapshot), is_refused, "{disputed:?}");
        }
    }

    /// Returns the attempts of a rejoin in which each fails after `seconds`, and when it gives up.
    fn turns(candidates: &[&str], seconds: u64, timed_out: bool) -> (String, Time) {
        let mut now = Time::default();
        let mut attempts = RejoinAttempts::new(now);
        let mut turns = Vec::new();
        loop {
            match attempts.next(now, candidates, true) {
                RejoinStep::Fetch { source, patience } => {
                    turns.push(format!("{source}{}", patience.as_secs()));
                    now = now + Duration::from_secs(seconds);
                    attempts.failed(now, source, Failure { text: String::new(), timed_out });
                }
                RejoinStep::Wait(pause) => now = now + pause,
                RejoinStep::Alone | RejoinStep::GiveUp { .. } => return (turns.join(" "), now),
            }
        }
    }

    #[test]
    fn every_source_gets_a_turn_after_the_deadline() {
        assert_eq!(turns(&["a", "b", "c"], 60, false).0, "a20 b20 c20");
        assert_eq!(turns(&["a", "b", "c"], 10, false).0, "a20 b20 c20 a20");
    }

    #[test]
    fn timeouts_extend_a_rejoin_up_to_a_limit() {
        assert_eq!(turns(&["a"], 20, true).0, "a20 a40 a80 a160 a320 a640 a1280");
    }

    #[test]
    fn rejoin_without_sources_waits_only_for_discovery() {
        let start = Time::default();
        assert_eq!(turns(&[], 0, false).1, start + TIMEOUT);
        assert_eq!(RejoinAttempts::new(start).next::<&str>(start, &[], false), RejoinStep::Alone);
    }
}
