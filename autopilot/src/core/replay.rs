//! Recorded rounds, decided again: would another configuration or another promoter have done something else?

use std::borrow::Borrow;
use std::sync::Arc;

use raft_types::Time;
use serde::{Deserialize, Serialize};

use super::inputs::{Inputs, Mode, Round};
use crate::model::{BlockedBy, Config, Decision, Memory, PlannedStep};
use crate::promoter::Promoter;

/// One round as it was.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// What went into it.
    pub inputs: Inputs,
    /// The step that it chose, if any.
    pub step: Option<PlannedStep>,
}

/// One round as it was, with the policy that decided it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordedRound {
    /// The round.
    pub record: Arc<Record>,
    /// How the policy was set, if it says so ([`Promoter::settings`]).
    pub settings: Option<Arc<str>>,
}

/// One round decided again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplayedRound {
    /// When the round was.
    pub at: Time,
    /// What it was for.
    pub mode: Mode,
    /// The step that was chosen then.
    pub then: Option<PlannedStep>,
    /// The step that is chosen in the replay.
    pub replayed: Option<PlannedStep>,
    /// What the replay decided about the servers of both steps.
    pub decisions: Vec<Decision>,
    /// What keeps the server of the step that was chosen then from voting in the replay, if it does not vote.
    #[serde(default)]
    pub blocked_by: Option<BlockedBy>,
}

impl ReplayedRound {
    /// Whether the replay does something else.
    #[must_use]
    pub fn differs(&self) -> bool {
        let step = |planned: &Option<PlannedStep>| planned.as_ref().map(|planned| planned.step.clone());
        step(&self.then) != step(&self.replayed)
    }
}

/// Decides every record again, in order, under the configuration that `under` makes of the recorded one:
/// `Config::clone` for the same, `|_| config.clone()` for another. Rounds that were decided under different
/// policies are for [`Replay`].
///
/// Each round sees the cluster as it was then, also after a round in which the replay would have done
/// something else: what the cluster would have become cannot be known. So what was done counts, with the
/// limits that it used up. Health history is carried from round to round by the replay's own judgement, so
/// records must be consecutive; where a new run of autopilot begins among them, or a ledger is taken over, it
/// starts afresh.
#[must_use]
pub fn replay<R: Borrow<Record>>(
    records: impl IntoIterator<Item = R>,
    under: impl Fn(&Config) -> Config,
    promoter: &dyn Promoter,
) -> Vec<ReplayedRound> {
    let mut replay = Replay::default();
    records.into_iter().map(|record| replay.decide(record.borrow(), &under, promoter)).collect()
}

/// Decides recorded rounds again one by one, each under its own configuration and policy. What is said of
/// [`replay`] holds here too.
#[derive(Debug, Default)]
pub struct Replay {
    history: Option<History>,
}

impl Replay {
    /// Decides the next record, under what `under` makes of its configuration.
    #[must_use]
    pub fn decide(
        &mut self,
        record: &Record,
        under: impl FnOnce(&Config) -> Config,
        promoter: &dyn Promoter,
    ) -> ReplayedRound {
        let mut inputs = record.inputs.clone();
        if let Some(history) = self.history.take().filter(|history| history.goes_on(&inputs.memory)) {
            inputs.memory = history.within(&inputs.memory);
        }
        inputs.config = inputs.config.as_ref().map(under);
        let mut round = Round::run(&inputs, promoter);
        self.history = Some(History {
            recorded: Round::run(&record.inputs, promoter).memory,
            own: std::mem::take(&mut round.memory),
        });
        let (then, replayed) = (record.step.clone(), round.plan.step.take());
        let ids: Vec<_> = then.iter().chain(&replayed).map(|planned| planned.step.id().clone()).collect();
        let about = round.plan.decisions.into_iter().filter(|decision| ids.contains(&decision.server));
        let decisions = about.collect();
        let server = then.as_ref().and_then(|planned| round.state.servers.get(planned.step.id()));
        let blocked_by = server.and_then(|server| server.blocked_by.clone());
        ReplayedRound { at: inputs.now, mode: inputs.mode, then, replayed, decisions, blocked_by }
    }
}

/// What a round left behind.
#[derive(Debug)]
struct History {
    /// As it was recorded, by its own configuration.
    recorded: Memory,
    /// As the replay judges.
    own: Memory,
}

impl History {
    /// Whether the next record begins with what this one left behind: the same run, and nothing from
    /// elsewhere.
    fn goes_on(&self, next: &Memory) -> bool {
        let about_health = |memory: &Memory| (memory.first_state_at, memory.stable_size);
        // A probe moves the stall timer between two rounds.
        let servers = |memory: &Memory| {
            let mut servers = memory.servers.clone();
            servers.values_mut().for_each(|seen| seen.progress_at = None);
            servers
        };
        about_health(&self.recorded) == about_health(next) && servers(&self.recorded) == servers(next)
    }

    /// The replay's judgement, and what was done before the next record. Where the replay judged as it was
    /// judged then, that is what the next record begins with, to the last detail.
    fn within(self, next: &Memory) -> Memory {
        if self.own == self.recorded {
            return next.clone();
        }
        Memory {
            // Later than the last look by the time in which the run was busy.
            last_state_at: next.last_state_at,
            // Without those that were removed since.
            voters: next.voters,
            changes: next.changes.clone(),
            removals: next.removals.clone(),
            voter_removed_at: next.voter_removed_at,
            tombstones: next.tombstones.clone(),
            ..self.own
        }
    }
}
