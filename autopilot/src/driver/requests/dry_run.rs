//! Computes, previews and applies dry-run plans. Applying a plan runs a fresh round for each step.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::handler::Handler;
use crate::core::{DryRunPlan, Mode, Preview};
use crate::driver::handle::command::PreviewSettings;
use crate::model::{AppliedStep, ApplyReport, ClusterError, ClusterView, Config, Reason, State};
use crate::model::{ApplyError, RequestError};
use crate::promoter::Promoter;

/// How long and how often a preview of health thresholds samples the cluster.
const SAMPLING_TIME: Duration = Duration::from_millis(300);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(7);

impl Handler<'_> {
    /// Gathers inputs and runs a round without recording or publishing it.
    pub(super) async fn compute_state(&mut self) -> Result<Arc<State>, ClusterError> {
        let (inputs, evidence) = self.task.fresh_inputs(Mode::Watch).await?;
        self.task.cx.run.history_mut().clone_from(inputs.history());
        let (_, mut round) = self.task.compute_round(inputs, &evidence).await;
        self.task.cx.conditions.apply(&mut round.state);
        Ok(Arc::new(round.state))
    }

    pub(super) async fn dry_run(&mut self) -> Result<DryRunPlan, RequestError> {
        // Until the operator overrides are loaded, the plan would be empty.
        self.ensure_ready().await?;
        let (inputs, evidence) = self.task.fresh_inputs(Mode::Reconcile).await?;
        self.task.cx.run.history_mut().clone_from(inputs.history());
        let decide = move |promoter: &dyn Promoter| DryRunPlan::decide(&inputs, &evidence, promoter);
        let result = self.task.promoter.call(&self.task.cx.external, decide).await;
        result.map_err(|error| RequestError::Promoter { fault: error.to_string() })
    }

    /// Predicts what autopilot would do with other settings, without changing anything.
    pub(super) async fn preview(&mut self, settings: PreviewSettings) -> Result<Preview, RequestError> {
        self.ensure_ready().await?;
        let (mut inputs, evidence) = self.task.fresh_inputs(Mode::Reconcile).await?;
        self.task.cx.run.history_mut().clone_from(inputs.history());
        let current = inputs.config.replace(settings.config.clone()).unwrap_or_default();
        let thresholds = |it: &Config| (it.last_contact_threshold, it.max_trailing_logs, it.health.clone());
        let same_health = thresholds(&current) == thresholds(&settings.config);
        if !same_health {
            // Evaluate health as if the new thresholds had long been in force.
            Preview::settle_health_with(&mut inputs, &evidence, &self.sample_views().await);
        }
        let compute = move |promoter: &dyn Promoter| Preview::decide(&inputs, &evidence, promoter);
        let preview = match settings.promoter {
            Some(promoter) => self.task.cx.external.try_promoter(promoter, compute).await,
            None => self.task.promoter.call(&self.task.cx.external, compute).await,
        };
        let mut preview = preview.map_err(|error| RequestError::Promoter { fault: error.to_string() })?;
        if let Some(fault) = preview.promoter_fault {
            return Err(RequestError::Promoter { fault });
        }
        if !same_health {
            preview.proposal.failure_tolerance = self.task.cx.state().failure_tolerance;
        }
        Ok(preview)
    }

    /// Polls Raft across several heartbeats, because the time since the last contact varies within a heartbeat
    /// interval.
    async fn sample_views(&self) -> Vec<ClusterView> {
        let mut views = Vec::new();
        let deadline = Instant::now() + SAMPLING_TIME.min(self.task.cx.external.intervals.query);
        while Instant::now() < deadline {
            views.extend(self.task.cx.external.view().await);
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
        views
    }

    /// Executes the steps that are due, each only if a fresh round chooses the same step.
    pub(super) async fn apply(&mut self, plan: &DryRunPlan) -> Result<ApplyReport, ApplyError> {
        if plan.term != self.task.cx.shared.term() {
            return Err(ApplyError::OtherTerm { proposed: plan.term, current: self.task.cx.shared.term() });
        }
        let proposed = plan.configuration_index;
        let current = self.task.cx.leader_view().await?.configuration_index;
        if current != proposed {
            return Err(ApplyError::Stale { proposed, current });
        }
        let report = self.perform_due(plan).await;
        self.task.cx.notify_application().await;
        if !report.performed.is_empty() {
            self.refresh_state().await;
            self.store_tombstones().await;
        }
        Ok(report)
    }

    async fn perform_due(&mut self, plan: &DryRunPlan) -> ApplyReport {
        let mut expected = plan.configuration_index;
        let mut report = ApplyReport { left: plan.steps.len(), ..ApplyReport::default() };
        for proposed in plan.due() {
            let round = match self.task.run_approved_round().await {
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
            match self.task.execute_step(planned, Mode::Reconcile, &self.caller).await {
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
}
