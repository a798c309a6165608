//! Carries out the operations of the update loop and the reconcile loop, whose order [`Sequence`] decides. The main one
//! is a round: gather the inputs, compute a state and a plan, and publish them.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::mpsc;
use tokio::time::Instant;

use super::calls::promoter::CurrentPromoter;
use super::handle::command::{Command, Reply};
use super::state::context::Context;
use super::state::ledger::LedgerStore;
use super::state::probing::Prober;
use super::state::readmission::Readmission;
use super::state::submit::{Submitter, finish_joint_change};
use crate::core::requests::{RequestSequence, Response};
use crate::core::{
    Gathered, Inputs, Mode, Operation, Outcome, Published, Round, RoundBuffers, RoundEvent, Run, Sequence,
    Trigger, UnresponsivePromoter,
};
use crate::model::{Actor, ClusterError, EventKind, Modes, PlannedStep};
use crate::promoter::StablePromoter;

/// Everything that one run of autopilot owns.
pub(crate) struct Task {
    /// Dropped before `cx`, so that the queue is closed by the time that handles see the task as stopped.
    pub(super) requests: mpsc::Receiver<Command>,
    /// The request under way, which gets its reply even if the run stops.
    pub(super) request: Option<(RequestSequence, Option<Reply<Response>>)>,
    pub(super) cx: Context,
    pub(super) promoter: CurrentPromoter,
    pub(super) ledger: LedgerStore,
    pub(super) prober: Prober,
    pub(super) submitter: Submitter,
    pub(super) readmission: Readmission,
    /// Allocations that the next round can reuse.
    buffers: RoundBuffers,
}

impl Task {
    pub(super) fn new(cx: Context, requests: mpsc::Receiver<Command>) -> Self {
        Self {
            requests,
            request: None,
            cx,
            promoter: CurrentPromoter::new(),
            ledger: LedgerStore::new(),
            prober: Prober::default(),
            submitter: Submitter::default(),
            readmission: Readmission::default(),
            buffers: RoundBuffers::default(),
        }
    }

    /// Runs one pass of the update loop, and within it one of the reconcile loop if that is due.
    pub(super) async fn run_update(&mut self, trigger: Trigger) {
        let mut sequence = self.with_latest(|run, latest| Sequence::update(run, trigger, latest));
        let mut outcome = Outcome::Done;
        while let Some(operation) = self.with_latest(|run, latest| sequence.next(run, latest, &outcome)) {
            outcome = Outcome::Done;
            match operation {
                Operation::Round(mode) => outcome = self.run_round(mode, |_| ()).await.into(),
                Operation::Notify => self.cx.notify_application().await,
                Operation::Probe(purpose) => {
                    outcome = match self.prober.run(&mut self.cx, purpose).await {
                        Ok(probe) => Outcome::Probed(probe),
                        other => other.into(),
                    };
                }
                Operation::Defer { planned: PlannedStep { step, .. }, reason, refused } => {
                    self.cx.publisher.defer_step(&reason);
                    if refused {
                        self.cx.publisher.emit(EventKind::Refused, step.id().clone(), reason);
                    } else {
                        tracing::info!(%step, reason = %crate::model::one_line::OneLine(&reason), "step deferred");
                    }
                }
                Operation::Perform(_) => {
                    let permit = sequence.take_permit();
                    outcome = self.submitter.submit(&mut self.cx, permit, &Actor::AUTOPILOT).await.into();
                }
                Operation::StoreLedger => {
                    if let Some(PlannedStep { step, reason }) = sequence.next_transfer() {
                        self.cx.publisher.audit_transfer(step.id(), reason, &Actor::AUTOPILOT);
                    }
                    self.ledger.store_if_changed(&mut self.cx).await;
                }
                Operation::FinishJointChange => {
                    finish_joint_change(&mut self.cx, sequence.take_joint_permit()).await;
                }
                Operation::BeginPeriodicProbe => self.prober.begin_periodic(&mut self.cx).await,
            }
        }
    }

    fn with_latest<T>(&mut self, decide: impl FnOnce(&mut Run, Published<'_>) -> T) -> T {
        let cx = &mut self.cx;
        let (state, plan) = (cx.state(), cx.plan());
        let round = cx.recent_rounds.newest_round().map(|it| &it.record.inputs);
        let latest = Published::new(cx.now(), &state, &plan, &cx.overrides, &cx.conditions);
        decide(&mut cx.run, latest.with_round(round))
    }

    /// Gathers inputs, runs a round and publishes it. The caller notifies the application after executing the step, so
    /// that a slow application cannot make the plan stale.
    pub(super) async fn run_round(
        &mut self,
        mode: Mode,
        prepare: fn(&mut Inputs),
    ) -> Result<(), ClusterError> {
        let mut inputs = self.fresh_inputs(mode).await?;
        prepare(&mut inputs);
        let (inputs, round) = self.compute_round(inputs).await;
        self.publish(inputs, round);
        Ok(())
    }

    pub(super) async fn fresh_inputs(&mut self, mode: Mode) -> Result<Inputs, ClusterError> {
        let timeout = self.cx.external.intervals.query;
        self.ledger.catch_up(&mut self.cx, timeout).await?;
        self.gather_inputs(mode).await
    }

    async fn gather_inputs(&mut self, mode: Mode) -> Result<Inputs, ClusterError> {
        self.cx.expire_overrides();
        let requested_at = self.cx.now();
        let Context { external, run, .. } = &mut self.cx;
        let (gathered, ()) =
            tokio::join!(external.gather(requested_at, run), self.promoter.refresh(external));
        let (gathered, alarms) = gathered.inspect_err(|error| self.cx.on_view_error(error))?;
        self.cx.conditions.observe(requested_at, &gathered.view, alarms);
        // Settles the changes whose outcome was unknown. Must precede the round, which counts completed changes.
        self.submitter.resolve(&mut self.cx, &gathered.view).await;
        let gathered = Gathered {
            overrides: self.cx.overrides.clone(),
            reconciliation_enabled: self.cx.shared.is_reconciliation_enabled(),
            ..gathered
        };
        let mut inputs = self.cx.run.observe(requested_at, mode, gathered);
        self.ledger.load_once(&mut self.cx, &mut inputs).await;
        Ok(inputs)
    }

    /// Runs a round. If the promoter fails or times out, the round runs without it.
    pub(super) async fn compute_round(&mut self, inputs: Inputs) -> (Inputs, Round) {
        let inputs = Arc::new(inputs);
        let shared_inputs = inputs.clone();
        let mut buffers = std::mem::take(&mut self.buffers);
        let result = self.promoter.call_and_record(&self.cx.external, move |promoter| {
            Round::decide_in(&mut buffers, &shared_inputs, promoter)
        });
        match result.await {
            Ok(round) => (Arc::unwrap_or_clone(inputs), round),
            Err(error) => {
                // Do not call the failed promoter, even for its name.
                let name = Some(self.cx.state().promoter.clone()).filter(|name| !name.is_empty());
                let name = name.unwrap_or_else(|| String::from("unnamed"));
                tracing::warn!(promoter = name, %error, "the promoter failed");
                let mut inputs = Arc::unwrap_or_clone(inputs);
                inputs.unresponsive_promoter = Some(UnresponsivePromoter { name, fault: error.to_string() });
                let round = Round::decide(&inputs, &StablePromoter);
                (inputs, round)
            }
        }
    }

    fn publish(&mut self, inputs: Inputs, mut round: Round) {
        let Context { run, overrides, .. } = &mut self.cx;
        let (capacity, returned) = run.conclude(&inputs, &mut round, &self.promoter.requirements, overrides);
        for server in returned {
            tracing::info!(%server, "the server is back and healthy; its safe-to-stop hold has ended");
            self.cx.publish_overrides();
        }
        self.cx.publisher.published.set_capacity(capacity);
        for RoundEvent { what, server, reason } in round.events {
            self.cx.publisher.emit(what, server, reason);
        }
        let modes = self.cx.run.modes();
        if self.cx.shared.modes.lock().replace(modes) != Some(modes) {
            let Modes { health_rules, voter_floor, transfer_limit, fast_repair } = modes;
            tracing::info!(?health_rules, ?voter_floor, transfer_limit, fast_repair, "autopilot's modes");
        }
        let (step, settings) = (round.plan.step.clone(), self.promoter.settings.clone());
        let member_findings = inputs.evidence.findings(&round.state);
        // Reuse the allocations of an evicted record's history.
        self.buffers.history = self.cx.recent_rounds.push(inputs, step, settings).unwrap_or_default();
        self.cx.conditions.apply(&mut round.state);
        let mut findings = self.cx.conditions.findings(&round.state, &round.plan);
        findings.extend(member_findings);
        findings.extend_from_slice(self.cx.run.findings());
        findings.extend(self.readmission.findings(&self.cx.run, round.state.at));
        self.cx.publisher.cluster_findings = findings;
        self.cx.publish_findings();
        let previous_state = self.cx.publisher.publish_round(round.state, Arc::new(round.plan));
        self.buffers.state = Arc::try_unwrap(previous_state).unwrap_or_default();
    }

    /// Runs the first round. Repeats it for a short time until this server has caught up and the others have responded.
    pub(super) async fn first_round(&mut self) -> Result<(), ClusterError> {
        let deadline = Instant::now() + self.cx.run.first_round_wait();
        loop {
            self.ledger.catch_up(&mut self.cx, deadline.saturating_duration_since(Instant::now())).await?;
            let inputs = self.gather_inputs(Mode::Watch).await?;
            let (mut inputs, round) = self.compute_round(inputs).await;
            let complete =
                self.cx.run.is_first_round_complete(&inputs.view, &round.state, self.ledger.is_caught_up());
            if complete || Instant::now() >= deadline {
                self.publish(inputs, round);
                self.cx.notify_application().await;
                return Ok(());
            }
            self.cx.run.history = std::mem::take(&mut inputs.history);
            let pause = tokio::time::sleep(Run::FIRST_ROUND_PAUSE);
            let _ = tokio::time::timeout_at(deadline, pause).await;
        }
    }

    /// If autopilot is set to continue across terms and this server leads a later one, resets its state for that term.
    /// Another leader may have changed everything that autopilot knew.
    pub(super) async fn follow_term(&mut self) {
        // A supervisor starts a new autopilot for each term instead.
        if self.cx.shared.is_supervised || !self.cx.shared.follows_terms.load(Ordering::Relaxed) {
            return;
        }
        let Ok(view) = self.cx.external.view().await else { return };
        if !view.is_leader || view.term <= self.cx.shared.term() {
            return;
        }
        tracing::info!(term = %view.term, "autopilot continues in a new term");
        self.cx.begin_term(view.term);
        self.ledger = LedgerStore::new();
        self.submitter = Submitter::default();
        self.prober.cancel_periodic();
        // If this fails, the next update tries again.
        let _ = self.first_round().await;
    }
}
