//! Computes and applies proposals, and records rounds for replay.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::command::Candidate;
use super::error::{ApplyError, RequestError};
use super::task::Task;
use crate::core::{DryRunPlan, Inputs, Mode, Preview, Record, RecordedRound, Round};
use crate::model::{
    Actor, AppliedStep, ApplyReport, ClusterError, ClusterView, Config, CopyOnWrite, History, PlannedStep,
    Reason,
};
use crate::promoter::Promoter;

/// How long and how often a preview of health thresholds samples the cluster.
const SAMPLING: Duration = Duration::from_millis(300);
const SAMPLE_PAUSE: Duration = Duration::from_millis(7);

/// The latest rounds, for replay. Bounded by count (about half an hour) and by size.
#[derive(Debug, Default)]
pub(super) struct Records {
    ring: VecDeque<RecordedRound>,
    /// The total of servers, overrides and tombstones. Data shared by consecutive rounds counts once.
    held: usize,
}

impl Records {
    const ROUNDS_MAX: usize = 1_024;
    /// Bounds memory use with very large clusters or thousands of overrides.
    const HELD_MAX: usize = 32_768;

    /// Records a round. Returns the `History` of an evicted round for reuse, unless it is still shared.
    pub(super) fn push(
        &mut self,
        inputs: Inputs,
        step: Option<PlannedStep>,
        settings: Option<Arc<str>>,
    ) -> Option<History> {
        self.held += Self::weight(&inputs, self.ring.back());
        self.ring.push_back(RecordedRound { record: Arc::new(Record { inputs, step }), settings });
        let mut spare = None;
        while self.ring.len() > 1 && (self.ring.len() > Self::ROUNDS_MAX || self.held > Self::HELD_MAX) {
            let Some(oldest) = self.ring.pop_front() else { break };
            self.held -= Self::weight(&oldest.record.inputs, self.ring.front());
            spare = Arc::try_unwrap(oldest.record).ok().map(|record| record.inputs.memory);
        }
        spare
    }

    pub(super) fn list(&self) -> Vec<RecordedRound> {
        self.ring.iter().cloned().collect()
    }

    pub(super) fn newest(&self) -> Option<&Arc<Record>> {
        self.ring.back().map(|round| &round.record)
    }

    /// The size of a round, excluding data shared with the adjacent round.
    fn weight(inputs: &Inputs, beside: Option<&RecordedRound>) -> usize {
        fn own<T>(held: &CopyOnWrite<T>, other: Option<&CopyOnWrite<T>>, len: usize) -> usize {
            if other.is_some_and(|other| held.is_shared_with(other)) { 0 } else { len }
        }
        let servers = inputs.view.configuration.servers().len().max(inputs.known.servers.len());
        let (hand, stones) = (&inputs.hand, &inputs.memory.tombstones);
        let other = beside.map(|round| &round.record.inputs);
        let its = other.map(|inputs| &inputs.hand);
        servers
            + own(stones, other.map(|inputs| &inputs.memory.tombstones), stones.len())
            + own(&hand.cordoned, its.map(|hand| &hand.cordoned), hand.cordoned.len())
            + own(&hand.drained, its.map(|hand| &hand.drained), hand.drained.len())
            + own(&hand.windows, its.map(|hand| &hand.windows), hand.windows.len())
            + own(&hand.leaving, its.map(|hand| &hand.leaving), hand.leaving.len())
    }
}

impl Task {
    pub(super) async fn propose(&mut self) -> Result<DryRunPlan, RequestError> {
        // Until the overrides are loaded, the proposal would be empty.
        self.ready().await?;
        let inputs = self.inputs(Mode::Reconcile).await?;
        self.run.memory = inputs.memory.clone();
        let answer = self.call_promoter(move |promoter| DryRunPlan::compute(&inputs, promoter)).await;
        answer.map_err(|error| RequestError::Promoter { fault: error.to_string() })
    }

    pub(super) async fn preview(&mut self, candidate: Candidate) -> Result<Preview, RequestError> {
        self.ready().await?;
        let mut inputs = self.inputs(Mode::Reconcile).await?;
        self.run.memory = inputs.memory.clone();
        let current = inputs.config.replace(candidate.config.clone()).unwrap_or_default();
        let thresholds = |it: &Config| (it.last_contact_threshold, it.max_trailing_logs, it.health.clone());
        let same_health = thresholds(&current) == thresholds(&candidate.config);
        if !same_health {
            Preview::settle_health(&mut inputs, &self.sample_views().await);
        }
        let compute = move |promoter: &dyn Promoter| Preview::compute(&inputs, promoter);
        let preview = match candidate.promoter {
            Some(promoter) => self.ports.call_promoter(promoter, compute).await,
            None => self.call_promoter(compute).await,
        };
        let mut preview = preview.map_err(|error| RequestError::Promoter { fault: error.to_string() })?;
        if !same_health {
            preview.proposal.failure_tolerance = self.shared.state.borrow().failure_tolerance;
        }
        Ok(preview)
    }

    /// Polls the engine across several heartbeats, since the last contact depends on the moment of the poll.
    async fn sample_views(&self) -> Vec<ClusterView> {
        let (mut views, deadline) = (Vec::new(), Instant::now() + SAMPLING.min(self.ports.intervals.query));
        while Instant::now() < deadline {
            views.extend(self.ports.view().await);
            tokio::time::sleep(SAMPLE_PAUSE).await;
        }
        views
    }

    /// Executes the steps that are due, each only if a fresh round chooses the same step.
    pub(super) async fn apply(
        &mut self,
        proposal: &DryRunPlan,
        by: &Actor,
    ) -> Result<ApplyReport, ApplyError> {
        if proposal.term != self.shared.term() {
            return Err(ApplyError::OtherTerm { proposed: proposal.term, current: self.shared.term() });
        }
        let (proposed, current) =
            (proposal.configuration_index, self.leading_view().await?.configuration_index);
        if current != proposed {
            return Err(ApplyError::Stale { proposed, current });
        }
        let report = self.perform_due(proposal, by).await;
        self.notify().await;
        if !report.performed.is_empty() {
            self.refresh().await;
            self.store_tombstones().await;
        }
        Ok(report)
    }

    async fn perform_due(&mut self, proposal: &DryRunPlan, by: &Actor) -> ApplyReport {
        let mut expected = proposal.configuration_index;
        let mut report = ApplyReport { left: proposal.steps.len(), ..ApplyReport::default() };
        for proposed in proposal.due() {
            let round = match self.approved_round().await {
                Ok(round) => round,
                Err(error) => {
                    report.stopped = Some(Reason::EngineRefused { error: error.to_string() });
                    break;
                }
            };
            let current = round.plan.configuration_index;
            let planned = round.plan.step.clone().filter(|planned| planned.step == proposed.planned.step);
            let (Some(planned), true) = (planned, current == expected) else {
                report.stopped = Some(Reason::Overtaken { index: current });
                break;
            };
            let step = planned.step.clone();
            match self.execute(planned, Mode::Reconcile, by).await {
                Ok(index) => {
                    expected = index.unwrap_or(expected);
                    report.performed.push(AppliedStep { step, index });
                    report.left -= 1;
                }
                Err(reason) => {
                    report.stopped = Some(reason);
                    break;
                }
            }
        }
        report
    }

    /// Runs a round for an operator-approved step, ignoring a pause and disabled reconciliation.
    pub(super) async fn approved_round(&mut self) -> Result<Round, ClusterError> {
        let mut inputs = self.inputs(Mode::Reconcile).await?;
        inputs.reconciliation_enabled = true;
        inputs.hand.paused = None;
        let (inputs, round) = self.round(inputs).await;
        self.publish(inputs, round.clone());
        Ok(round)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{OverrideRequest, Overrides};
    use crate::testing::Situation;

    fn cordoned(servers: usize) -> Situation {
        let mut situation = Situation::new("n1");
        for number in 0..servers {
            let server = format!("gone{number}").as_str().into();
            situation.apply_override(OverrideRequest::Cordon { server, why: String::new() });
        }
        situation
    }

    #[test]
    fn thousands_of_orders_that_stand_are_held_once() {
        let (situation, mut records) = (cordoned(Overrides::OVERRIDES_MAX), Records::default());
        for _ in 0..Records::ROUNDS_MAX * 2 {
            records.push(situation.inputs.clone(), None, None);
        }
        assert_eq!((records.ring.len(), records.held), (Records::ROUNDS_MAX, Records::ROUNDS_MAX + 4_096));
    }

    #[test]
    fn orders_that_change_in_every_round_take_the_place_of_older_rounds() {
        let (mut situation, mut records) = (cordoned(Overrides::OVERRIDES_MAX - 1), Records::default());
        for _ in 0..20 {
            let server = "n2".into();
            situation.apply_override(OverrideRequest::Cordon { server, why: String::new() });
            records.push(situation.inputs.clone(), None, None);
            situation.apply_override(OverrideRequest::Uncordon { server: "n2".into() });
        }
        assert_eq!(records.ring.len(), Records::HELD_MAX / (Overrides::OVERRIDES_MAX + 1));
        records.push(Situation::new("n1").inputs, None, None);
        (0..Records::ROUNDS_MAX).for_each(|_| drop(records.push(Situation::new("n1").inputs, None, None)));
        assert_eq!(records.held, Records::ROUNDS_MAX, "nothing of the old ones is counted any more");
    }
}
