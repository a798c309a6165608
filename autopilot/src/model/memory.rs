//! What one round hands to the next, and what is added to it when a step was performed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft_types::{LogIndex, ServerId, Term, Time};
use serde::{Deserialize, Serialize};

use super::{
    Action, Actor, CHANGES_REMEMBERED_MAX, CopyOnWrite, Metadata, Reason, ServerStats, Step, SuspensionCause,
    Tombstone, duration_text,
};

/// What one round hands to the next of the same run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Memory {
    /// When the first state of the run was computed.
    pub first_state_at: Option<Time>,
    /// When the newest was.
    pub last_state_at: Option<Time>,
    /// What was seen of each member, and how often those fell silent that were removed for it.
    pub servers: BTreeMap<ServerId, ServerMemory>,
    /// How many servers voted, less those that autopilot has removed for their silence since.
    pub voters: usize,
    /// The largest number of voters that was seen all stable, which nobody has lowered on purpose since.
    pub stable_size: Option<usize>,
    /// Until when nothing is taken away.
    pub suspended: Option<Suspension>,
    /// When autopilot took its last steps, oldest first.
    pub changes: Vec<Time>,
    /// When servers were removed, or lost their vote for being unhealthy, whoever asked for it; oldest first.
    pub removals: Vec<Time>,
    /// When a voter was last.
    pub voter_removed_at: Option<Time>,
    /// Who was removed; the oldest are forgotten. One that autopilot removed for its silence stays here until
    /// it votes again, also while it is a member.
    pub tombstones: CopyOnWrite<BTreeMap<ServerId, Tombstone>>,
    /// What was refused in the round before, so that a refusal is told once.
    pub refused: Vec<Refusal>,
    /// Which drained servers were said to be done.
    pub drained: CopyOnWrite<Vec<ServerId>>,
}

/// What was seen of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerMemory {
    /// The last name that the application gave it.
    pub name: Arc<str>,
    /// The last version that the application reported.
    pub version: Arc<str>,
    /// The last metadata that the application gave it.
    pub meta: Metadata,
    /// Whether it was healthy.
    pub healthy: bool,
    /// Since when it has been like that.
    pub since: Time,
    /// Time in its favour. If healthy: how long an earlier leader had seen it healthy before `since`. If
    /// unhealthy: how long after `since` the application still did not report it as dead.
    #[serde(with = "duration_text")]
    pub credit: Duration,
    /// The newest measurement.
    pub stats: ServerStats,
    /// When that was made, if ever.
    pub stats_at: Option<Time>,
    /// Its last measurements, the newest in the lowest bit; 1 is one that broke a rule.
    pub samples: u32,
    /// When the newest of them was taken, if any was.
    pub sampled_at: Option<Time>,
    /// How often it turned unhealthy, in thousandths, decayed up to `flaps_at`.
    pub flaps: u32,
    /// See `flaps`.
    pub flaps_at: Time,
    /// Whether that made it count as flapping, and it has not decayed enough since.
    pub flapping: bool,
    /// Whether it was ever seen healthy.
    pub proven: bool,
    /// While it is joining or behind: when it last made progress, or was first seen behind.
    pub progress_at: Option<Time>,
}

impl ServerMemory {
    /// Returns the time from which an unhealthy server can have been dead.
    pub(crate) fn dead_since(&self) -> Time {
        self.since + self.credit
    }
}

/// Nothing is taken away for a while.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names of the other fields say all")]
pub struct Suspension {
    pub until: Time,
    pub cause: SuspensionCause,
}

/// A refusal that was told.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Refusal {
    /// About whom.
    pub server: ServerId,
    /// What was refused.
    pub action: Action,
    /// Why, as a code.
    pub code: String,
}

/// Who performed a step, when, and to what effect.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "the names of the other fields say all")]
pub struct Performed<'a> {
    pub at: Time,
    pub term: Term,
    pub by: &'a Actor,
    pub why: &'a Reason,
    /// Where the configuration that came of it stands.
    pub index: Option<LogIndex>,
    /// In which of its lives a removed server was, if the application counts them.
    pub incarnation: Option<u64>,
}

impl Memory {
    /// How many removed servers are remembered.
    pub const TOMBSTONES_MAX: usize = 256;

    /// Notes that a step was performed, whoever asked for it. The rate limit counts only what autopilot did
    /// on its own; the removal budget and the tombstones count everything.
    pub fn performed(&mut self, step: &Step, how: &Performed<'_>) {
        if *how.by == Actor::AUTOPILOT {
            push(&mut self.changes, how.at);
        }
        match step {
            Step::Remove { id, class } => {
                self.removed(id, class.is_voter(), how);
                if class.is_voter() && self.is_missed(id) {
                    self.voters = self.voters.saturating_sub(1);
                }
            }
            Step::Swap { out: id, class: Some(_), .. } => self.removed(id, true, how),
            Step::Demote { id } => {
                if self.servers.get(id).is_some_and(|seen| !seen.healthy) {
                    self.note_removal(true, how.at);
                }
            }
            // A swap that only demotes leaves as many members and voters as before.
            Step::Swap { class: None, .. } | Step::Promote { .. } | Step::Transfer { .. } => {}
        }
    }

    /// Notes that a server was removed, whoever asked for it, and whether it voted.
    pub fn removed(&mut self, id: &ServerId, voted: bool, how: &Performed<'_>) {
        self.note_removal(voted, how.at);
        self.bury(id, how);
    }

    /// Notes that a server is a member again, and tells whether it had been removed. One that was removed for
    /// its silence alone is still known by that: it may get its vote sooner than a newcomer.
    pub fn readmitted(&mut self, id: &ServerId) -> bool {
        let removed = self.tombstones.contains_key(id);
        if removed && !self.is_missed(id) {
            self.tombstones.remove(id);
        }
        removed
    }

    /// Notes that somebody does not want a server back that was removed for its silence: nobody misses it any
    /// more. False where no such one was removed.
    pub fn dismissed(&mut self, id: &ServerId, by: &Actor) -> bool {
        let Some(stone) = self.tombstones.get(id).filter(|stone| stone.is_for_silence()) else {
            return false;
        };
        let stone = Tombstone { by: by.clone(), why: Reason::Requested, ..stone.clone() };
        self.tombstones.insert(id.clone(), stone);
        let voters = self.voters;
        self.stable_size = self.stable_size.map(|size| size.saturating_sub(1).max(voters));
        true
    }

    fn is_missed(&self, id: &ServerId) -> bool {
        self.tombstones.get(id).is_some_and(Tombstone::is_for_silence)
    }

    fn note_removal(&mut self, voted: bool, at: Time) {
        push(&mut self.removals, at);
        if voted {
            self.voter_removed_at = Some(at);
        }
    }

    fn bury(&mut self, id: &ServerId, how: &Performed<'_>) {
        let tombstone = Tombstone {
            id: id.clone(),
            incarnation: how.incarnation,
            by: how.by.clone(),
            why: how.why.clone(),
            at: how.at,
            term: how.term,
            index: how.index,
        };
        self.tombstones.insert(id.clone(), tombstone);
        while self.tombstones.len() > Self::TOMBSTONES_MAX {
            let oldest = self.tombstones.values().min_by_key(|stone| stone.at).map(|stone| stone.id.clone());
            let Some(oldest) = oldest else { return };
            self.tombstones.remove(&oldest);
        }
    }
}

fn push(times: &mut Vec<Time>, at: Time) {
    if times.len() >= CHANGES_REMEMBERED_MAX {
        times.remove(0);
    }
    times.push(at);
}
