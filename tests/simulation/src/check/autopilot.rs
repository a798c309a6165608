//! Checks autopilot's invariants. The checkers record the inputs of each round, and compute health, stabilization
//! times, grace periods and failure tolerance independently of the library. Violations are reported under the checker
//! names in `tests/simulation/README.md`, where `a_` stands for autopilot. The checkers keep separate state for each
//! autopilot task.
//!
//! * [`observations`] tracks the health of each member.
//! * [`decision`] and [`limits`] check every round.
//! * [`guarantees`] checks that operator overrides, rate limits, removal records and stop approvals outlast a failover.
//! * [`policies`] checks the built-in policies.
//! * [`accepted`] checks every change that Raft accepts.
//! * [`final_state`] checks the final state.

pub mod accepted;
pub mod decision;
pub mod final_state;
pub mod guarantees;
pub mod limits;
pub mod observations;
pub mod policies;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use autopilot::{LogIndex, ServerId, Step};
use raft::Time;

use crate::control_plane::operators::{StoredLedger, WitnessReport};
pub use limits::Flaps;
pub use observations::Observations;

/// The checkers' state for one autopilot task.
#[derive(Clone, Debug, Default)]
pub struct TaskChecks {
    /// The health of the members, derived from the task's inputs.
    pub observations: Observations,
    /// Whether the application returned its known servers in the last round.
    pub application_responded: bool,
    /// The last step that failed, and the earliest time for a retry.
    pub last_failure: Option<(Step, Time)>,
    /// The highest configuration index on which the task has decided a step.
    pub decided_index: LogIndex,
    /// The number of voters, and whether its last change was a promotion.
    pub voter_count: Option<(usize, bool)>,
    /// The voters removed since the set of dead voters last changed.
    pub removal_pass: RemovalPass,
    /// When the task imported an earlier leader's state, and how long each member had been healthy by then.
    pub inherited_health: Option<(Time, BTreeMap<ServerId, Duration>)>,
    /// The voter count at the last time that every voter was stable, or the lowest voter count since then if that is
    /// less.
    pub stable_size: Option<usize>,
    /// The number of voters that the promoter states, if it does.
    pub required_voters: Option<usize>,
    /// How often each member has recently become unhealthy.
    pub flaps: BTreeMap<ServerId, Flaps>,
    /// Until when removals and demotions are suspended.
    pub suspended_until: Time,
    /// What witnesses report in this round about servers that the application does not report as alive.
    pub witness_reports: BTreeMap<ServerId, Vec<WitnessReport>>,
}

impl TaskChecks {
    /// Imports the ledger of an earlier leader. With `trust_history`, the members that it recorded as healthy count as
    /// healthy until a round shows otherwise.
    pub fn inherit(&mut self, stored: &StoredLedger, trust_history: bool, now: Time) {
        self.stable_size = stored.stable_size;
        self.voter_count = stored.voter_count;
        if trust_history {
            self.observations.assume_healthy(stored.healthy_for.keys(), now);
            self.inherited_health = Some((now, stored.healthy_for.clone()));
        }
    }

    /// Whether a promotion has made the number of voters even, which pays for the demotion of a failed one.
    #[must_use]
    pub fn has_extra_voter(&self) -> bool {
        self.voter_count.is_some_and(|(voters, has_grown)| has_grown && voters.is_multiple_of(2))
    }

    /// How long this member has been continuously healthy, including the time inherited from earlier leaders.
    #[must_use]
    pub fn healthy_duration(&self, id: &ServerId, now: Time) -> Option<Duration> {
        let since = self.observations.members.get(id)?.healthy_since?;
        let inherited = self
            .inherited_health
            .as_ref()
            .filter(|(at, _)| *at == since || self.observations.has_caught_up_by(since))
            .and_then(|(_, durations)| durations.get(id));
        Some(now.since(since) + inherited.copied().unwrap_or_default())
    }

    /// [`Self::healthy_duration`] of every healthy member.
    #[must_use]
    pub fn healthy_for(&self, now: Time) -> BTreeMap<ServerId, Duration> {
        // A standby keeps its inherited time while it may still be catching up.
        let inherited = self.inherited_health.as_ref().filter(|_| self.observations.has_caught_up_by(now));
        let mut durations = inherited.map(|(_, durations)| durations.clone()).unwrap_or_default();
        durations.retain(|id, _| self.observations.nonvoters.contains(id));
        for id in self.observations.members.keys() {
            durations.extend(self.healthy_duration(id, now).map(|time| (id.clone(), time)));
        }
        durations
    }
}

/// A series of voter removals. It ends when the set of dead voters changes, or a server is promoted.
#[derive(Clone, Debug, Default)]
pub struct RemovalPass {
    /// The number of voters at the start.
    pub voters: usize,
    /// The dead voters.
    pub dead: BTreeSet<ServerId>,
    /// The number of voters removed so far.
    pub removed: usize,
}
