//! Runs a round: gathers the inputs, computes a state and a plan, and publishes them. A leader's first round also loads
//! the ledger.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::time::Instant;

use super::calls::isolate::CallError;
use super::handle::error::RequestError;
use super::state::context::Task;
use crate::core::{
    Evidence, Gathered, Inputs, Mode, Round, RoundBuffers, RoundEvent, Run, UnresponsivePromoter,
};
use crate::model::{ClusterError, Plan, State};
use crate::promoter::{Promoter, StablePromoter};

impl Task {
    /// Runs the first round. Repeats it for a short time until this server has caught up and the others have responded.
    pub(super) async fn first_round(&mut self) -> Result<(), ClusterError> {
        let deadline = Instant::now() + self.loop_state.first_round_wait();
        loop {
            self.catch_up(deadline.saturating_duration_since(Instant::now())).await?;
            let (inputs, evidence) = self.gather_inputs(Mode::Watch).await?;
            let (mut inputs, round) = self.compute_round(inputs, &evidence).await;
            let complete =
                self.loop_state.is_first_round_complete(&inputs.view, &round.state, self.caught_up);
            if complete || Instant::now() >= deadline {
                self.publish(inputs, evidence, round);
                self.notify_application().await;
                return Ok(());
            }
            *self.loop_state.history_mut() = std::mem::take(inputs.history_mut());
            let pause = tokio::time::sleep(Run::FIRST_ROUND_PAUSE);
            let _ = tokio::time::timeout_at(deadline, pause).await;
        }
    }

    /// Publishes the state after a change. If that fails, the next update does it.
    pub(super) async fn refresh_state(&mut self) {
        let _ = self.run_round_and_notify(Mode::Watch).await;
    }

    /// Gathers inputs, runs a round, publishes it and notifies the application.
    pub(super) async fn run_round_and_notify(&mut self, mode: Mode) -> Result<Arc<Plan>, ClusterError> {
        let plan = self.run_round(mode).await?;
        self.notify_application().await;
        Ok(plan)
    }

    /// Like [`Task::run_round_and_notify`], but the caller calls [`Task::notify_application`] after executing the
    /// step, so that a slow application cannot make the plan stale.
    pub(super) async fn run_round(&mut self, mode: Mode) -> Result<Arc<Plan>, ClusterError> {
        let (inputs, evidence) = self.fresh_inputs(mode).await?;
        let (inputs, round) = self.compute_round(inputs, &evidence).await;
        Ok(self.publish(inputs, evidence, round))
    }

    /// Runs a round for an operator-approved step, even if automatic changes are paused or disabled.
    pub(super) async fn run_approved_round(&mut self) -> Result<Round, ClusterError> {
        let (mut inputs, evidence) = self.fresh_inputs(Mode::Reconcile).await?;
        inputs.reconciliation_enabled = true;
        inputs.overrides_mut().paused = None;
        let (inputs, round) = self.compute_round(inputs, &evidence).await;
        self.publish(inputs, evidence, round.clone());
        Ok(round)
    }

    /// Gathers inputs and runs a round without recording or publishing it.
    pub(super) async fn compute_state(&mut self) -> Result<Arc<State>, ClusterError> {
        let (inputs, evidence) = self.fresh_inputs(Mode::Watch).await?;
        self.loop_state.history_mut().clone_from(inputs.history());
        let (_, mut round) = self.compute_round(inputs, &evidence).await;
        self.conditions.apply(&mut round.state);
        Ok(Arc::new(round.state))
    }

    /// If there is a new state, sends it and the pending events to the application.
    pub(super) async fn notify_application(&mut self) {
        if std::mem::take(&mut self.notify_pending) {
            let state = self.shared.state.borrow().clone();
            self.external.notify(state, self.event_log.take_undelivered()).await;
        }
    }

    /// Checks that this server is the leader, since only the leader knows the overrides. Runs a round if the
    /// ledger is not loaded or the state is empty: the next leader would reject a ledger without members as
    /// belonging to another cluster, and its overrides would be lost.
    pub(super) async fn ensure_ready(&mut self) -> Result<(), RequestError> {
        self.leader_view().await?;
        let no_members = |task: &Self| task.shared.state.borrow().is_empty();
        if self.ledger_load_error.is_some() || no_members(self) {
            self.run_round_and_notify(Mode::Watch).await?;
        }
        match &self.ledger_load_error {
            Some(why) => Err(RequestError::LedgerUnread { why: why.clone() }),
            None if no_members(self) => {
                Err(ClusterError::Unavailable { reason: String::from("the engine reports no members") }
                    .into())
            }
            None => Ok(()),
        }
    }

    /// Ensures that the ledger is loaded. Before that, an empty list of overrides or removed servers would be wrong.
    pub(super) async fn ensure_ledger_loaded(&mut self) -> Result<(), RequestError> {
        if self.ledger_load_error.is_some() { self.ensure_ready().await } else { Ok(()) }
    }

    pub(super) async fn fresh_inputs(&mut self, mode: Mode) -> Result<(Inputs, Arc<Evidence>), ClusterError> {
        self.catch_up(self.external.intervals.query).await?;
        self.gather_inputs(mode).await
    }

    async fn gather_inputs(&mut self, mode: Mode) -> Result<(Inputs, Arc<Evidence>), ClusterError> {
        self.expire_overrides();
        let requested_at = self.now();
        let (gathered, policy) =
            tokio::join!(self.external.gather(requested_at, &mut self.loop_state), self.external.policy());
        match policy {
            Ok(policy) => self.policy = Ok(policy),
            // Keep the previous policy.
            Err(error) => self.policy = self.policy.clone().or(Err(error)),
        }
        let (gathered, alarms) = match gathered {
            Ok(gathered) => gathered,
            Err(error) => {
                self.on_view_error(&error);
                return Err(error);
            }
        };
        self.conditions.observe(requested_at, &gathered.view, alarms);
        // Settles the changes whose outcome was unknown. Must precede the round, which counts completed changes.
        self.resolve_changes(&gathered.view).await;
        let gathered = Gathered {
            hand: self.overrides.clone(),
            reconciliation_enabled: self.shared.reconciliation.load(Ordering::Relaxed),
            ..gathered
        };
        let (mut inputs, mut evidence) = self.loop_state.observe(requested_at, mode, gathered);
        if self.ledger_load_error.is_some() && self.caught_up && self.leads(&inputs.view) {
            self.load_ledger(&mut inputs, &mut evidence).await;
        }
        // No change is made until the previous leader's overrides are loaded.
        inputs.orders_unread.clone_from(&self.ledger_load_error);
        Ok((inputs, Arc::new(evidence)))
    }

    /// Runs a round. If the promoter fails or times out, the round runs without it.
    async fn compute_round(&mut self, inputs: Inputs, evidence: &Arc<Evidence>) -> (Inputs, Round) {
        let (inputs, shared_evidence) = (Arc::new(inputs), Arc::clone(evidence));
        let (shared_inputs, mut buffers) = (inputs.clone(), std::mem::take(&mut self.buffers));
        let result = self.call_promoter(move |promoter| {
            let settings = catch_unwind(AssertUnwindSafe(|| promoter.settings()));
            let round = Round::decide(&shared_inputs, &shared_evidence, promoter, &mut buffers);
            (round, settings.ok().flatten(), promoter.requirements())
        });
        match result.await {
            Ok((round, settings, requirements)) => {
                self.requirements = requirements;
                // Settings rarely change, so rounds share one allocation.
                if self.policy_settings.as_deref() != settings.as_deref() {
                    self.policy_settings = settings.map(Arc::from);
                }
                (Arc::unwrap_or_clone(inputs), round)
            }
            Err(error) => {
                // Do not call the failed promoter, even for its name.
                let name = Some(self.shared.state.borrow().promoter.clone()).filter(|name| !name.is_empty());
                let name = name.unwrap_or_else(|| String::from("unnamed"));
                tracing::warn!(promoter = name, %error, "the promoter failed");
                let mut inputs = Arc::unwrap_or_clone(inputs);
                inputs.silent_promoter = Some(UnresponsivePromoter { name, fault: error.to_string() });
                let round = Round::decide(&inputs, evidence, &StablePromoter, &mut RoundBuffers::default());
                (inputs, round)
            }
        }
    }

    /// Calls the promoter that the application last returned.
    pub(super) async fn call_promoter<T: Send + 'static>(
        &self,
        call: impl FnOnce(&dyn Promoter) -> T + Send + 'static,
    ) -> Result<T, CallError> {
        self.external.call_promoter(self.policy.clone()?, call).await
    }

    fn publish(&mut self, inputs: Inputs, evidence: Arc<Evidence>, mut round: Round) -> Arc<Plan> {
        self.published.set_capacity(self.loop_state.track(&inputs, &evidence, &round, &self.requirements));
        self.loop_state.decided(&mut round);
        for RoundEvent { what, server, reason } in round.events {
            self.emit(self.new_event(what, server, reason));
        }
        self.config = inputs.config.clone().unwrap_or_default();
        let (step, settings) = (round.plan.step.clone(), self.policy_settings.clone());
        let member_findings = evidence.findings(&round.state);
        // Reuse the allocations of an evicted record's history.
        self.buffers.memory = self.recent_rounds.push(inputs, evidence, step, settings).unwrap_or_default();
        self.conditions.apply(&mut round.state);
        self.cluster_findings = self.conditions.findings(&round.state, &round.plan);
        self.cluster_findings.extend(member_findings);
        if self.cannot_readmit {
            self.cluster_findings.extend(self.loop_state.not_readmitted());
        }
        self.publish_findings();
        self.end_stop_holds(&round.state);
        let plan = Arc::new(round.plan);
        // Publish the plan first, so that a subscriber to the state sees the matching plan.
        self.published.plan.send_replace(plan.clone());
        let previous_state = self.published.state.send_replace(Arc::new(round.state));
        self.buffers.state = Arc::try_unwrap(previous_state).unwrap_or_default();
        self.notify_pending = true;
        plan
    }
}
