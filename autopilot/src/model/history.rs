//! The state that is carried from one round to the next, and its updates after a step.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft_types::{LogIndex, ServerId, Term, Time};
use serde::{Deserialize, Serialize};

use super::{
    Action, Actor, CHANGES_REMEMBERED_MAX, CopyOnWrite, Metadata, Reason, ServerStats, Step, SuspensionCause,
    Tombstone, duration_text,
};

/// State carried from one round to the next, until autopilot stops.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    /// When the first state was computed.
    pub first_state_at: Option<Time>,
    /// When the latest state was computed.
    pub last_state_at: Option<Time>,
    /// The health history of each member, and the flap counts of servers removed as unresponsive.
    pub servers: BTreeMap<ServerId, ServerHistory>,
    /// The number of voters, less those that autopilot has since removed or demoted as unresponsive.
    pub voters: usize,
    /// The [`State::stable_size`](super::State::stable_size) of the latest round.
    pub stable_size: Option<usize>,
    /// The current suspension of removals and demotions, if any.
    pub suspended: Option<Suspension>,
    /// When autopilot took its last steps, oldest first.
    pub changes: Vec<Time>,
    /// When servers were removed, automatically or on request; oldest first.
    pub removals: Vec<Time>,
    /// When a voter was last removed or demoted as unhealthy.
    pub voter_removed_at: Option<Time>,
    /// The records of removed servers; the oldest are evicted. A server that autopilot removed as unresponsive stays
    /// here, even after it rejoins, until it is a voter again.
    pub tombstones: CopyOnWrite<BTreeMap<ServerId, Tombstone>>,
    /// The refusals of the previous round, so that each is reported once.
    pub refused: Vec<Refusal>,
    /// The servers whose drain has been reported as complete.
    pub drained: CopyOnWrite<Vec<ServerId>>,
}

/// The health history of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerHistory {
    /// The last name that the application gave it.
    pub name: Arc<str>,
    /// The last version that the application reported.
    pub version: Arc<str>,
    /// The last metadata that the application gave it.
    pub meta: Metadata,
    /// Whether it was healthy.
    pub healthy: bool,
    /// When its health last changed.
    pub since: Time,
    /// An offset to `since`. If healthy: how long an earlier leader had observed it healthy before `since`. If
    /// unhealthy: how long after `since` the application still did not report it as dead.
    #[serde(with = "duration_text")]
    pub credit: Duration,
    /// The newest measurement.
    pub stats: ServerStats,
    /// When that was made, if ever.
    pub stats_at: Option<Time>,
    /// A bitmap of recent measurements, the newest in the lowest bit; 1 is a failed check.
    pub samples: u32,
    /// When the newest of them was taken, if any was.
    pub sampled_at: Option<Time>,
    /// The flap count as of `flaps_at`. Each transition to unhealthy adds 1,000, and the count decays over time.
    pub flaps: u32,
    /// The time up to which decay has been applied to `flaps`.
    pub flaps_at: Time,
    /// Whether the count reached the flap limit and has not decayed enough since.
    pub flapping: bool,
    /// Whether it has ever been healthy.
    pub proven: bool,
    /// While it is joining or behind: when it last made progress, or was first seen behind.
    pub progress_at: Option<Time>,
}

impl ServerHistory {
    /// Returns the earliest time from which an unhealthy server counts as dead.
    pub(crate) fn dead_since(&self) -> Time {
        self.since + self.credit
    }
}

/// A period without removals and demotions, because the leader itself may be faulty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the remaining fields are self-explanatory")]
pub struct Suspension {
    pub until: Time,
    pub cause: SuspensionCause,
}

/// A refusal that has already been reported.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Refusal {
    /// The affected server.
    pub server: ServerId,
    /// The refused action.
    pub action: Action,
    /// The reason code.
    pub code: String,
}

/// The actor, time and result of an applied step.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "the remaining fields are self-explanatory")]
pub struct Performed<'a> {
    pub at: Time,
    pub term: Term,
    pub by: &'a Actor,
    pub why: &'a Reason,
    /// The log index of the resulting configuration.
    pub index: Option<LogIndex>,
    /// The incarnation of a removed server, if known.
    pub incarnation: Option<u64>,
}

impl Performed<'_> {
    pub(crate) fn tombstone(&self, id: &ServerId) -> Tombstone {
        let Self { at, term, by, why, index, incarnation } = *self;
        // A stored tombstone does not say whether the removal was forced.
        let why = if *why == Reason::Forced { Reason::Requested } else { why.clone() };
        Tombstone { id: id.clone(), incarnation, by: by.clone(), why, at, term, index }
    }
}

impl History {
    /// How many removed servers are remembered.
    pub const TOMBSTONES_MAX: usize = 256;

    /// Records an applied step. The rate limit counts only automatic steps; the removal budget and the tombstones also
    /// count requested ones.
    pub fn performed(&mut self, step: &Step, details: &Performed<'_>) {
        if *details.by == Actor::AUTOPILOT {
            push(&mut self.changes, details.at);
        }
        match step {
            Step::Remove { id, class } => {
                self.removed(id, class.is_voter(), details);
                if class.is_voter() && self.was_unresponsive(id) {
                    self.voters = self.voters.saturating_sub(1);
                }
            }
            Step::Swap { out: id, class: Some(_), .. } => self.removed(id, true, details),
            Step::Demote { id } => {
                let makes_room = matches!(details.why, Reason::MakesRoom { .. });
                if !makes_room && self.servers.get(id).is_some_and(|history| !history.healthy) {
                    self.voter_removed_at = Some(details.at);
                }
                // The server may return, so the stable size does not fall.
                if makes_room
                    || matches!(
                        details.why,
                        Reason::Down { .. } | Reason::Hung { .. } | Reason::Failed { .. } | Reason::Stale
                    )
                {
                    self.voters = self.voters.saturating_sub(1);
                }
            }
            // A swap that only demotes leaves as many members and voters as before.
            Step::Swap { class: None, .. } | Step::Promote { .. } | Step::Transfer { .. } => {}
        }
    }

    /// Records an automatic or requested removal, and whether the server was a voter.
    pub fn removed(&mut self, id: &ServerId, was_voter: bool, details: &Performed<'_>) {
        push(&mut self.removals, details.at);
        if was_voter {
            self.voter_removed_at = Some(details.at);
        }
        self.add_tombstone(details.tombstone(id));
    }

    /// Records that a server rejoined, and returns whether it had been removed. A server removed as unresponsive
    /// keeps its tombstone, so that it can be promoted sooner than a new server.
    pub fn readmitted(&mut self, id: &ServerId) -> bool {
        let removed = self.tombstones.contains_key(id);
        if removed && !self.was_unresponsive(id) {
            self.tombstones.remove(id);
        }
        removed
    }

    /// Makes the removal of an unresponsive server permanent, which lowers the stable size. Returns false if the
    /// server was not removed as unresponsive.
    pub fn dismissed(&mut self, id: &ServerId, by: &Actor) -> bool {
        let Some(tombstone) = self.tombstones.get(id).filter(|tombstone| tombstone.is_reversible()) else {
            return false;
        };
        let reduction = usize::from(tombstone.is_for_unresponsive());
        let tombstone = Tombstone { by: by.clone(), why: Reason::Requested, ..tombstone.clone() };
        self.tombstones.insert(id.clone(), tombstone);
        self.lower_stable_size(reduction);
        true
    }

    /// Records that this many former voters will not return.
    pub(crate) fn lower_stable_size(&mut self, reduction: usize) {
        self.stable_size = self.stable_size.map(|size| size.saturating_sub(reduction).max(self.voters));
    }

    pub(crate) fn was_unresponsive(&self, id: &ServerId) -> bool {
        self.tombstones.get(id).is_some_and(Tombstone::is_for_unresponsive)
    }

    pub(crate) fn add_tombstone(&mut self, tombstone: Tombstone) {
        self.tombstones.insert(tombstone.id.clone(), tombstone);
        while self.tombstones.len() > Self::TOMBSTONES_MAX
            && let Some(oldest) = self.tombstones.values().min_by_key(|it| it.at).map(|it| it.id.clone())
        {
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
