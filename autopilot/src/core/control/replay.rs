//! Replays recorded rounds, to show whether another configuration or promoter would have decided differently.

use std::borrow::Borrow;
use std::sync::Arc;

use raft_types::Time;
use serde::{Deserialize, Serialize};

use super::round::Round;
use crate::core::input::evidence::Evidence;
use crate::core::input::inputs::{Inputs, Mode};
use crate::model::{BlockedBy, Config, Decision, History, InputsHash, MemoryEntries, PlannedStep};
use crate::promoter::Promoter;

/// A recorded round.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredRecord", into = "StoredRecord")]
pub struct Record {
    /// The round's inputs.
    pub inputs: Inputs,
    /// The step that it chose, if any.
    pub step: Option<PlannedStep>,
}

/// The evidence is stored beside the other inputs, or [among them](crate::core::input::stored).
#[derive(Serialize, Deserialize)]
struct StoredRecord {
    inputs: Inputs,
    evidence: Option<Evidence>,
    step: Option<PlannedStep>,
}

impl From<Record> for StoredRecord {
    fn from(Record { mut inputs, step }: Record) -> Self {
        Self { evidence: Some(std::mem::take(&mut inputs.evidence)), inputs, step }
    }
}

impl From<StoredRecord> for Record {
    fn from(StoredRecord { mut inputs, evidence, step }: StoredRecord) -> Self {
        match evidence {
            Some(evidence) => inputs.evidence = evidence,
            None => inputs.extract_evidence(),
        }
        Self { inputs, step }
    }
}

impl Borrow<Record> for RecordedRound {
    fn borrow(&self) -> &Record {
        &self.record
    }
}

/// A recorded round, with the settings of its promoter.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordedRound {
    /// Its inputs, and the step that it chose.
    pub record: Arc<Record>,
    /// The promoter's settings, if it reports them ([`Promoter::settings`]).
    pub settings: Option<Arc<str>>,
}

impl RecordedRound {
    /// Returns the hash with which events refer to this round.
    #[must_use]
    pub fn inputs_hash(&self) -> InputsHash {
        self.record.inputs.hash_of_all()
    }
}

/// The result of replaying one round.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplayedRound {
    /// The time of the round.
    pub at: Time,
    /// The kind of round.
    pub mode: Mode,
    /// The step that was originally chosen.
    pub then: Option<PlannedStep>,
    /// The step that is chosen in the replay.
    pub replayed: Option<PlannedStep>,
    /// The replay's decisions about the servers of both steps.
    pub decisions: Vec<Decision>,
    /// Why the server of the original step is not a voter in the replay, if it is not.
    #[serde(default)]
    pub blocked_by: Option<BlockedBy>,
}

impl ReplayedRound {
    /// Returns whether the replay chose a different step.
    #[must_use]
    pub fn differs(&self) -> bool {
        let step = |planned: &Option<PlannedStep>| planned.as_ref().map(|planned| planned.step.clone());
        step(&self.then) != step(&self.replayed)
    }
}

/// Replays rounds one at a time, each with its own configuration and promoter. See
/// [`replay`](crate::core::replay) for the semantics.
#[derive(Debug, Default)]
pub struct Replay {
    history: Option<PreviousRound>,
}

impl Replay {
    /// Replays the next record, with its configuration mapped by `map_config`.
    #[must_use]
    pub fn decide(
        &mut self,
        record: &Record,
        map_config: impl FnOnce(&Config) -> Config,
        promoter: &dyn Promoter,
    ) -> ReplayedRound {
        let mut recorded = Round::decide(&record.inputs, promoter);
        let mut inputs = record.inputs.clone();
        if let Some(mut previous) = self.history.take().filter(|it| it.continues_in(&inputs.history)) {
            if let Some(promoter_memory) = previous.promoter_memory.take() {
                inputs.evidence.promoter_memory = promoter_memory;
            }
            inputs.history = previous.merge_with(&inputs.history);
        }
        inputs.config = inputs.config.as_ref().map(map_config);
        let mut round = Round::decide(&inputs, promoter);
        let promoter_memory = round.state.promoter_memory();
        let has_own_memory =
            inputs.overrides_load_error.is_none() && promoter_memory != recorded.state.promoter_memory();
        self.history = Some(PreviousRound {
            recorded: recorded.take_history(),
            replayed: round.take_history(),
            promoter_memory: has_own_memory.then_some(promoter_memory.entries),
        });
        let then = record.step.clone();
        let replayed = round.plan.step.take();
        let ids: Vec<_> = then.iter().chain(&replayed).map(|planned| planned.step.id().clone()).collect();
        let relevant = round.plan.decisions.into_iter().filter(|decision| ids.contains(&decision.server));
        let decisions = relevant.collect();
        let server = then.as_ref().and_then(|planned| round.state.servers.get(planned.step.id()));
        let blocked_by = server.and_then(|server| server.blocked_by.clone());
        ReplayedRound { at: inputs.now, mode: inputs.mode, then, replayed, decisions, blocked_by }
    }
}

/// Replays the records in order. `map_config` maps each recorded configuration to the one to use: `Config::clone` for
/// the same, `|_| config.clone()` for another. Use [`Replay`] for rounds that were decided by different promoters.
///
/// Each round sees the cluster as recorded, even after the replay chose a different step, because the effect of
/// that step is unknown. The original steps therefore count, including against the rate limits. The replay computes
/// its own health history, so records must be consecutive. The history restarts where autopilot restarted or
/// imported the previous leader's state.
#[must_use]
pub fn replay<R: Borrow<Record>>(
    records: impl IntoIterator<Item = R>,
    map_config: impl Fn(&Config) -> Config,
    promoter: &dyn Promoter,
) -> Vec<ReplayedRound> {
    let mut replay = Replay::default();
    records.into_iter().map(|record| replay.decide(record.borrow(), &map_config, promoter)).collect()
}

/// The history after a round.
#[derive(Debug)]
struct PreviousRound {
    /// Under the recorded configuration.
    recorded: History,
    /// Under the replay's configuration.
    replayed: History,
    /// The promoter's memory in the replay, unless the next record has the right one.
    promoter_memory: Option<MemoryEntries>,
}

impl PreviousRound {
    /// Returns whether the next record continues from this one: with no restart or import in between.
    fn continues_in(&self, next: &History) -> bool {
        let health_summary = |history: &History| (history.first_state_at, history.stable_size);
        // Ignore the timer that detects stalled replication (`progress_at`), which a no-op write may start between two
        // rounds.
        let servers = |history: &History| {
            let mut servers = history.servers.clone();
            servers.values_mut().for_each(|history| history.progress_at = None);
            servers
        };
        health_summary(&self.recorded) == health_summary(next) && servers(&self.recorded) == servers(next)
    }

    /// Combines the replay's health history with the steps actually taken before the next record. If the replay
    /// matched the recording, returns the next record's history unchanged.
    fn merge_with(self, next: &History) -> History {
        if self.replayed == self.recorded {
            return next.clone();
        }
        History {
            // Includes the time for which autopilot was busy after the last round.
            last_state_at: next.last_state_at,
            // Excludes the voters that were removed after the last round.
            voters: next.voters,
            changes: next.changes.clone(),
            removals: next.removals.clone(),
            voter_removed_at: next.voter_removed_at,
            tombstones: next.tombstones.clone(),
            ..self.replayed
        }
    }
}
