//! Answers the requests that only read.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::core::requests::handler::check_ledger;
use crate::core::{DryRunPlan, Mode, Preview};
use crate::driver::handle::command::PreviewSettings;
use crate::driver::task::Task;
use crate::model::{ClusterError, ClusterView, Config, RequestError, State, Tombstone};
use crate::promoter::Promoter;

/// How long and how often a preview of health thresholds samples the cluster.
const SAMPLING_TIME: Duration = Duration::from_millis(300);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(7);

impl Task {
    /// Checks that this server leads, and knows the ledger and the members. Runs a round if it does not yet.
    pub(super) async fn ensure_ready(&mut self) -> Result<(), RequestError> {
        self.cx.leader_view().await?;
        if self.ledger.load_error().is_some() || self.cx.state().is_empty() {
            self.run_round(Mode::Watch, |_| ()).await?;
            self.cx.notify_application().await;
        }
        check_ledger(self.ledger.load_error(), &self.cx.state())
    }

    /// Ensures that the ledger is loaded. Before that, an empty list of overrides or removed servers would be wrong.
    pub(super) async fn ensure_ledger_loaded(&mut self) -> Result<(), RequestError> {
        if self.ledger.load_error().is_some() { self.ensure_ready().await } else { Ok(()) }
    }

    /// Returns the tombstones of the servers that have not rejoined.
    pub(super) async fn tombstones(&mut self) -> Result<Vec<Tombstone>, RequestError> {
        self.ensure_ledger_loaded().await?;
        let state = self.cx.state();
        let tombstones = self.cx.run.history.tombstones.values();
        Ok(tombstones.filter(|tombstone| state.server(&tombstone.id).is_none()).cloned().collect())
    }

    /// Gathers inputs and runs a round without recording or publishing it.
    pub(super) async fn compute_state(&mut self) -> Result<Arc<State>, ClusterError> {
        let inputs = self.fresh_inputs(Mode::Watch).await?;
        self.cx.run.history.clone_from(&inputs.history);
        let (_, mut round) = self.compute_round(inputs).await;
        self.cx.conditions.apply(&mut round.state);
        Ok(Arc::new(round.state))
    }

    pub(super) async fn dry_run(&mut self) -> Result<DryRunPlan, RequestError> {
        // Until the operator overrides are loaded, the plan would be empty.
        self.ensure_ready().await?;
        let inputs = self.fresh_inputs(Mode::Reconcile).await?;
        self.cx.run.history.clone_from(&inputs.history);
        let decide = move |promoter: &dyn Promoter| DryRunPlan::compute(&inputs, promoter);
        let result = self.promoter.call(&self.cx.external, decide).await;
        result.map_err(|error| RequestError::Promoter { fault: error.to_string() })
    }

    /// Predicts what autopilot would do with other settings, without changing anything.
    pub(super) async fn preview(&mut self, settings: PreviewSettings) -> Result<Preview, RequestError> {
        self.ensure_ready().await?;
        let mut inputs = self.fresh_inputs(Mode::Reconcile).await?;
        self.cx.run.history.clone_from(&inputs.history);
        let current = inputs.config.replace(settings.config.clone()).unwrap_or_default();
        let thresholds = |it: &Config| (it.last_contact_threshold, it.max_trailing_logs, it.health.clone());
        let same_health = thresholds(&current) == thresholds(&settings.config);
        if !same_health {
            // Evaluate health as if the new thresholds had long been in force.
            Preview::settle_health(&mut inputs, &self.sample_views().await);
        }
        let (roster, capacity) =
            (self.cx.run.roster().clone(), settings.capacity.unwrap_or(self.cx.run.capacity_config()));
        let compute =
            move |promoter: &dyn Promoter| Preview::with_capacity(&inputs, promoter, roster, capacity);
        let preview = match settings.promoter {
            Some(promoter) => self.cx.external.try_promoter(promoter, compute).await,
            None => self.promoter.call(&self.cx.external, compute).await,
        };
        let mut preview = preview.map_err(|error| RequestError::Promoter { fault: error.to_string() })?;
        if let Some(fault) = preview.promoter_fault {
            return Err(RequestError::Promoter { fault });
        }
        if !same_health {
            preview.proposal.failure_tolerance = self.cx.state().failure_tolerance;
        }
        Ok(preview)
    }

    /// Polls Raft across several heartbeats, because the time since the last contact varies within a heartbeat
    /// interval.
    async fn sample_views(&self) -> Vec<ClusterView> {
        let mut views = Vec::new();
        let deadline = Instant::now() + SAMPLING_TIME.min(self.cx.external.intervals.query);
        while Instant::now() < deadline {
            views.extend(self.cx.external.view().await);
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
        views
    }
}
