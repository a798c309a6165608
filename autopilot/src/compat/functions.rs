//! The functions of releases up to 0.1.1, which take no [`Evidence`]. Each finds it [in its inputs](super::evidence) and
//! calls the core, so that it still decides as autopilot does.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::time::Duration;

use raft_types::{ServerId, Time};

use super::departures::{Leave, plan_leave};
use super::refusal;
use crate::core::control::dry_run::{DryRunPlan, Preview};
use crate::core::control::ledger::Takeover;
use crate::core::control::replay::{Record, Replay, ReplayedRound};
use crate::core::control::round::Round;
use crate::core::control::run::{Gathered, Run};
use crate::core::input::evidence::Evidence;
use crate::core::input::inputs::{Inputs, Mode};
use crate::core::input::reuse::RoundBuffers;
use crate::core::reconcile::add::check_evictions;
use crate::core::reconcile::successor::successors;
use crate::model::{
    ClusterView, Config, History, Latency, Ledger, LedgerError, Links, MemberReport, Overrides, Reason, State,
};
use crate::promoter::{Promoter, StablePromoter};

impl Round {
    /// Like [`Round::decide`], for the inputs of [`Run::inputs`] or of a [`Record`].
    #[must_use]
    pub fn run(inputs: &Inputs, promoter: &dyn Promoter) -> Self {
        Self::run_with(inputs, promoter, &mut RoundBuffers::default())
    }

    /// Like [`Round::run`], but reuses the allocations in `buffers`.
    #[must_use]
    pub fn run_with(inputs: &Inputs, promoter: &dyn Promoter, buffers: &mut RoundBuffers) -> Self {
        let mut round = Self::decide(inputs, &Evidence::embedded_in(inputs), promoter, buffers);
        refusal::write(&mut round.memory, &round.state.promoter_memory().entries);
        round
    }
}

impl Run {
    /// Like [`Run::observe`], but returns inputs that hold the evidence, for [`Round::run`].
    pub fn inputs(&mut self, requested_at: Time, mode: Mode, gathered: Gathered) -> Inputs {
        let (mut inputs, evidence) = self.observe(requested_at, mode, gathered);
        Evidence { promoter_memory: refusal::read(inputs.history()), ..evidence }.embed_in(&mut inputs);
        inputs
    }

    /// Like [`Run::reported`], for members that report only their round trips.
    pub fn measured(&mut self, latencies: BTreeMap<ServerId, Latency>, links: Links) {
        let reports = links.into_iter().map(|(id, row)| (id, MemberReport::with_round_trips(row)));
        self.reported(latencies, reports.collect());
    }

    /// Does nothing. Call [`Run::import`] instead.
    pub const fn imported(&mut self, _: &Inputs) {}
}

impl Ledger {
    /// Creates a ledger from the leader's current state.
    #[must_use]
    pub fn export(
        state: &State,
        history: &History,
        overrides: &Overrides,
        config: &Config,
        now: Time,
    ) -> Self {
        Self::new(state, history.clone(), overrides, config, now)
            .with_promoter_memory(&refusal::read(history))
    }

    /// Like [`Ledger::import_between`], for a known age.
    ///
    /// # Errors
    /// As for [`Run::import`].
    pub fn import(&self, inputs: &Inputs, age: Duration) -> Result<Takeover, LedgerError> {
        self.import_between(inputs, age, age)
    }

    /// Like [`Run::import`], but changes nothing. The history of the result is for [`Round::run`].
    ///
    /// # Errors
    /// As for [`Run::import`].
    pub fn import_between(
        &self,
        inputs: &Inputs,
        age_min: Duration,
        age: Duration,
    ) -> Result<Takeover, LedgerError> {
        let (mut takeover, promoter_memory) = self.take_over(inputs, age_min, age)?;
        refusal::write(&mut takeover.memory, &promoter_memory);
        Ok(takeover)
    }
}

impl DryRunPlan {
    /// Simulates rounds from these inputs. It does so even if automatic changes are paused or disabled, because an
    /// operator decides whether to apply the plan.
    #[must_use]
    pub fn compute(inputs: &Inputs, promoter: &dyn Promoter) -> Self {
        Self::decide(inputs, &Evidence::embedded_in(inputs), promoter)
    }
}

impl Preview {
    /// Simulates rounds from these inputs, as [`DryRunPlan::compute`] does.
    #[must_use]
    pub fn compute(inputs: &Inputs, promoter: &dyn Promoter) -> Self {
        Self::decide(inputs, &Evidence::embedded_in(inputs), promoter)
    }

    /// Brings the health in `inputs` to its steady state, for a preview of different health thresholds.
    ///
    /// The recorded health checks used the old thresholds, so they are discarded. Each server gets the upper quartile
    /// of its last contact and lag in `views`, and a history in which all checks had the same result.
    pub fn settle_health(inputs: &mut Inputs, views: &[ClusterView]) {
        Self::settle_health_with(inputs, &Evidence::embedded_in(inputs), views);
    }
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
        self.decide_with(record, None, map_config, promoter)
    }

    /// Like [`Replay::decide`], for a record whose evidence is separate, if it is given.
    #[must_use]
    pub fn decide_with(
        &mut self,
        record: &Record,
        evidence: Option<&Evidence>,
        map_config: impl FnOnce(&Config) -> Config,
        promoter: &dyn Promoter,
    ) -> ReplayedRound {
        let evidence = evidence.cloned().unwrap_or_else(|| Evidence::embedded_in(&record.inputs));
        self.next_round(record, evidence, map_config, promoter)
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

/// Returns the best target for a leadership transfer, without regard to a promoter.
#[must_use]
pub fn successor(inputs: &Inputs, state: &State) -> Option<ServerId> {
    successors(inputs, &Evidence::embedded_in(inputs), state, &StablePromoter).ok()?.into_iter().next()
}

/// Like [`plan_leave`], for inputs that hold the evidence.
#[must_use]
pub fn leave(inputs: &Inputs, state: &State, server: &ServerId) -> Leave {
    plan_leave(inputs, &Evidence::embedded_in(inputs), state, server)
}

/// Like [`check_evictions`], for inputs that hold the evidence.
///
/// # Errors
/// The member that must stay, and the reason.
pub fn may_evict(
    inputs: &Inputs,
    state: &State,
    evicted: &[ServerId],
    is_automatic: bool,
) -> Result<(), (ServerId, Reason)> {
    check_evictions(inputs, &Evidence::embedded_in(inputs), state, evicted, is_automatic)
}
