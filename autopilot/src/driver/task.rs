//! The autopilot task: gathers inputs, runs a round, executes its step and handles requests.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raft_types::{ServerId, Time};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior};

use super::changes::{ChangeRequest, InFlight, PendingRemoval};
use super::command::Request;
use super::handle::{Shared, Status};
use super::isolate::CallError;
use super::ports::Ports;
use super::probing::RunningProbe;
use super::propose::Records;
use super::timeline::Timeline;
use crate::core::{
    Conditions, Gathered, Inputs, Mode, Round, RoundBuffers, RoundEvent, Run, Trigger, UnresponsivePromoter,
};
use crate::model::{
    ClusterError, ClusterView, Config, EventKind, Finding, KnownServer, Overrides, Plan, Reason, State,
    Verdict,
};
use crate::promoter::{Promoter, StablePromoter};

/// How long `start` waits for the first state.
const FIRST_STATE_WAIT: Duration = Duration::from_secs(1);
/// Why the ledger is not loaded at the start of a term.
const UNREAD: &str = "it has not been requested yet";

/// The values that the task publishes to handles. Cleared when the task exits, even by a panic.
#[derive(Debug)]
pub(super) struct Published {
    state: watch::Sender<Arc<State>>,
    plan: watch::Sender<Arc<Plan>>,
    status: watch::Sender<Status>,
    hand: watch::Sender<Arc<Overrides>>,
    findings: watch::Sender<Arc<[Finding]>>,
}

/// The receiving ends of [`Published`].
pub(super) struct Subscriptions {
    pub(super) state: watch::Receiver<Arc<State>>,
    pub(super) plan: watch::Receiver<Arc<Plan>>,
    pub(super) status: watch::Receiver<Status>,
    pub(super) hand: watch::Receiver<Arc<Overrides>>,
    pub(super) findings: watch::Receiver<Arc<[Finding]>>,
}

impl Published {
    pub(super) fn new() -> (Self, Subscriptions) {
        let (state, states) = watch::channel(Arc::default());
        let (plan, plans) = watch::channel(Arc::default());
        let (status, statuses) = watch::channel(Status::Running);
        let (hand, hands) = watch::channel(Arc::default());
        let findings = watch::Sender::new(Arc::default());
        let shown = Subscriptions {
            state: states,
            plan: plans,
            status: statuses,
            hand: hands,
            findings: findings.subscribe(),
        };
        (Self { state, plan, status, hand, findings }, shown)
    }

    fn clear(&self) {
        self.state.send_replace(Arc::default());
        self.plan.send_replace(Arc::default());
        self.findings.send_replace(Arc::default());
    }
}

impl Drop for Published {
    fn drop(&mut self) {
        self.clear();
        self.hand.send_replace(Arc::default());
        self.status.send_replace(Status::NotRunning);
    }
}

/// Everything that one run of autopilot owns.
pub(super) struct Task {
    pub(super) ports: Ports,
    pub(super) shared: Arc<Shared>,
    requests: mpsc::Receiver<Request>,
    published: Published,
    pub(super) run: Run,
    pub(super) hand: Overrides,
    pub(super) conditions: Conditions,
    pub(super) periodic_probe: Option<RunningProbe>,
    pub(super) timeline: Timeline,
    /// The configuration used in the last round.
    pub(super) config: Config,
    /// The policy for the latest observation, or the error if none has been obtained yet.
    policy: Result<Arc<dyn Promoter>, CallError>,
    /// The policy settings of the last round.
    settings: Option<Arc<str>>,
    pub(super) records: Records,
    /// Whether everything that earlier leaders committed is applied on this server.
    pub(super) caught_up: bool,
    /// Why the previous leader's ledger is not loaded yet; `None` once it is.
    pub(super) unread: Option<String>,
    /// Whether there are overrides that the application has not stored yet.
    pub(super) unstored: bool,
    /// Whether the request in progress skips the gate.
    pub(super) forced: bool,

    /// The findings of the last round, without the application's faults.
    cluster_findings: Vec<Finding>,
    /// The requested removal in progress. Removing the leader stops this run, and the caller gets a reply even then.
    pub(super) removal: Option<PendingRemoval>,
    /// The change that the engine is executing.
    pub(super) in_flight: Option<InFlight>,
    /// Changes with an unknown outcome, which a later observation may resolve.
    pub(super) unsettled: Vec<ChangeRequest>,
    /// Whether the application has yet to be notified of the latest state.
    notify_pending: bool,
    /// Allocations that the next round can reuse.
    spare: RoundBuffers,
}

impl Task {
    pub(super) fn new(
        ports: Ports,
        shared: Arc<Shared>,
        requests: mpsc::Receiver<Request>,
        published: Published,
    ) -> Self {
        let run = Self::new_run(&ports, &shared);
        Self {
            ports,
            shared,
            requests,
            published,
            run,
            hand: Overrides::default(),
            conditions: Conditions::default(),
            periodic_probe: None,
            timeline: Timeline::default(),
            config: Config::default(),
            policy: Err(CallError::Blocked),
            settings: None,
            records: Records::default(),
            caught_up: false,
            unread: Some(String::from(UNREAD)),
            unstored: false,
            forced: false,

            cluster_findings: Vec::new(),
            removal: None,
            in_flight: None,
            unsettled: Vec::new(),
            notify_pending: false,
            spare: RoundBuffers::default(),
        }
    }

    /// Spawns the task and waits up to [`FIRST_STATE_WAIT`] for the first state.
    pub(super) async fn launch(self) {
        let (ready, first_state) = oneshot::channel();
        tokio::spawn(self.run_until_stopped(ready));
        // On timeout the task keeps running and tries again at the next update.
        let _ = tokio::time::timeout(FIRST_STATE_WAIT, first_state).await;
    }

    async fn run_until_stopped(mut self, ready: oneshot::Sender<()>) {
        let cancel = self.shared.cancel.clone();
        tracing::info!(term = %self.shared.term(), "autopilot started");
        // A stop cancels the work in progress, so that it never waits for the engine or the application.
        let _ = cancel.run_until_cancelled(self.first_round()).await;
        let _ = ready.send(());
        let _ = cancel.run_until_cancelled(self.serve()).await;
        self.periodic_probe = None;
        self.settle_on_stop().await;
        self.reply_to_removal();
        self.published.clear();
        self.ports.notify(Arc::default(), self.timeline.take_undelivered()).await;
        tracing::info!(term = %self.shared.term(), "autopilot stopped");
    }

    async fn serve(&mut self) {
        let update = self.ports.intervals.update;
        let mut updates = tokio::time::interval_at(Instant::now() + update, update);
        updates.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let (state, plan) = self.latest();
            let early = self.run.early_update(&state, &plan, &self.hand, self.now());
            let (pause, trigger) = early.unwrap_or((update, Trigger::Interval));
            // The next round reuses the state's allocations if nothing else refers to it.
            drop(state);
            tokio::select! {
                Some(request) = self.requests.recv() => {
                    self.follow_term().await;
                    self.handle_request(request).await;
                }
                _ = updates.tick() => {
                    self.follow_term().await;
                    self.update(Trigger::Interval).await;
                }
                () = tokio::time::sleep(pause), if early.is_some() => self.update(trigger).await,
                () = RunningProbe::due(self.periodic_probe.as_mut()) => self.poll_periodic_probe().await,
            }
        }
    }

    /// If this server leads in a later term and the run follows terms, starts over in that term. Another leader may
    /// have changed everything that the run knew.
    async fn follow_term(&mut self) {
        if self.shared.is_supervised || !self.shared.follows_terms.load(Ordering::Relaxed) {
            return;
        }
        let Ok(view) = self.ports.view().await else { return };
        if !view.is_leader || view.term <= self.shared.term() {
            return;
        }
        tracing::info!(term = %view.term, "autopilot continues in a new term");
        self.shared.term.store(view.term.0, Ordering::Relaxed);
        self.run = Self::new_run(&self.ports, &self.shared);
        (self.hand, self.conditions, self.periodic_probe) = Default::default();
        (self.caught_up, self.unstored, self.unread) = (false, false, Some(String::from(UNREAD)));
        self.unsettled.clear();
        self.publish_overrides();
        // If this fails, the next update tries again.
        let _ = self.first_round().await;
    }

    fn new_run(ports: &Ports, shared: &Shared) -> Run {
        Run::new(shared.term(), shared.now(), ports.intervals.update, ports.intervals.reconcile)
            .with_fast_repair(ports.fast_repair)
    }

    /// Returns the published state and plan.
    pub(super) fn latest(&self) -> (Arc<State>, Arc<Plan>) {
        (self.shared.state.borrow().clone(), self.shared.plan.borrow().clone())
    }

    /// Makes the next update a reconcile, so that a follow-up step need not wait for the full interval.
    pub(super) fn reconcile_soon(&mut self) {
        self.run.reconcile_soon(self.now());
    }

    /// Publishes the state after a change. If that fails, the next update does it.
    pub(super) async fn refresh(&mut self) {
        let _ = self.observe(Mode::Watch).await;
    }

    /// Gathers inputs, runs a round, publishes it and notifies the application.
    pub(super) async fn observe(&mut self, mode: Mode) -> Result<Arc<Plan>, ClusterError> {
        let plan = self.plan_round(mode).await?;
        self.notify().await;
        Ok(plan)
    }

    /// Like [`Task::observe`], but the caller calls [`Task::notify`] after executing the step, so that a slow
    /// application cannot make the plan stale.
    pub(super) async fn plan_round(&mut self, mode: Mode) -> Result<Arc<Plan>, ClusterError> {
        let inputs = self.inputs(mode).await?;
        let (inputs, round) = self.round(inputs).await;
        Ok(self.publish(inputs, round))
    }

    /// If there is a new state, sends it and the pending events to the application.
    pub(super) async fn notify(&mut self) {
        if std::mem::take(&mut self.notify_pending) {
            let state = self.shared.state.borrow().clone();
            self.ports.notify(state, self.timeline.take_undelivered()).await;
        }
    }

    /// Gathers inputs and runs a round without recording or publishing it.
    pub(super) async fn compute_state(&mut self) -> Result<Arc<State>, ClusterError> {
        let inputs = self.inputs(Mode::Watch).await?;
        self.run.memory = inputs.memory.clone();
        let (_, mut round) = self.round(inputs).await;
        self.conditions.apply(&mut round.state);
        Ok(Arc::new(round.state))
    }

    /// Runs a round. If the promoter fails or times out, the round runs without it.
    pub(super) async fn round(&mut self, inputs: Inputs) -> (Inputs, Round) {
        let inputs = Arc::new(inputs);
        let (asked, mut spare) = (inputs.clone(), std::mem::take(&mut self.spare));
        let judged = self.call_promoter(move |promoter| {
            let settings = catch_unwind(AssertUnwindSafe(|| promoter.settings()));
            (Round::run_with(&asked, promoter, &mut spare), settings.ok().flatten())
        });
        match judged.await {
            Ok((round, settings)) => {
                // Settings rarely change, so rounds share one allocation.
                if self.settings.as_deref() != settings.as_deref() {
                    self.settings = settings.map(Arc::from);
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
                let round = Round::run(&inputs, &StablePromoter);
                (inputs, round)
            }
        }
    }

    /// Calls the policy for the latest observation.
    pub(super) async fn call_promoter<T: Send + 'static>(
        &self,
        question: impl FnOnce(&dyn Promoter) -> T + Send + 'static,
    ) -> Result<T, CallError> {
        self.ports.call_promoter(self.policy.clone()?, question).await
    }

    /// Runs the first round, and repeats it briefly until it is complete.
    async fn first_round(&mut self) -> Result<(), ClusterError> {
        let deadline = Instant::now() + self.run.first_round_wait();
        loop {
            self.catch_up(deadline.saturating_duration_since(Instant::now())).await?;
            let inputs = self.gather_inputs(Mode::Watch).await?;
            let (inputs, round) = self.round(inputs).await;
            let complete = self.run.is_first_round_complete(&inputs.view, &round.state, self.caught_up);
            if complete || Instant::now() >= deadline {
                self.publish(inputs, round);
                self.notify().await;
                return Ok(());
            }
            self.run.memory = inputs.memory;
            let pause = tokio::time::sleep(Run::FIRST_ROUND_PAUSE);
            let _ = tokio::time::timeout_at(deadline, pause).await;
        }
    }

    /// Gathers fresh inputs from the engine and the application.
    pub(super) async fn inputs(&mut self, mode: Mode) -> Result<Inputs, ClusterError> {
        self.catch_up(self.ports.intervals.query).await?;
        self.gather_inputs(mode).await
    }

    async fn gather_inputs(&mut self, mode: Mode) -> Result<Inputs, ClusterError> {
        self.expire_orders();
        let asked_at = self.now();
        let (gathered, policy) =
            tokio::join!(self.ports.gather(asked_at, &mut self.run), self.ports.policy());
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
        self.conditions.observe(asked_at, &gathered.view, alarms);
        // Must precede the round, which counts completed changes.
        self.settle(&gathered.view).await;
        let gathered = Gathered {
            hand: self.hand.clone(),
            reconciliation_enabled: self.shared.reconciliation.load(Ordering::Relaxed),
            ..gathered
        };
        let mut inputs = self.run.inputs(asked_at, mode, gathered);
        if self.unread.is_some() && self.caught_up && self.leads(&inputs.view) {
            self.load_ledger(&mut inputs).await;
        }
        inputs.orders_unread.clone_from(&self.unread);
        Ok(inputs)
    }

    pub(super) fn publish(&mut self, inputs: Inputs, mut round: Round) -> Arc<Plan> {
        for RoundEvent { what, server, reason } in round.events {
            if what == EventKind::Refused {
                tracing::info!(%server, %reason, "refused a membership change");
            }
            self.emit(self.event(what, server, reason));
        }
        self.config = inputs.config.clone().unwrap_or_default();
        let (step, settings) = (round.plan.step.clone(), self.settings.clone());
        self.spare.memory = self.records.push(inputs, step, settings).unwrap_or_default();
        self.run.memory = round.memory;
        self.conditions.apply(&mut round.state);
        self.cluster_findings = self.conditions.findings(&round.state, &round.plan);
        self.publish_findings();
        self.end_holds(&round.state);
        let plan = Arc::new(round.plan);
        let overtaken = self.published.state.send_replace(Arc::new(round.state));
        self.spare.state = Arc::try_unwrap(overtaken).unwrap_or_default();
        self.published.plan.send_replace(plan.clone());
        self.notify_pending = true;
        plan
    }

    /// Publishes the findings and logs the new ones.
    pub(super) fn publish_findings(&self) {
        let findings: Arc<[Finding]> =
            self.cluster_findings.iter().cloned().chain(self.ports.faults.findings()).collect();
        let before = self.published.findings.send_replace(findings.clone());
        for finding in findings.iter() {
            if !before.iter().any(|old| old.code == finding.code && old.server == finding.server) {
                tracing::warn!(code = finding.code, "{finding}");
            }
        }
    }

    /// Marks the step of the published plan as deferred, with the reason.
    pub(super) fn defer_step(&self, reason: &Reason) {
        self.published.plan.send_modify(|shown| {
            let plan = Arc::make_mut(shown);
            plan.step = None;
            let chosen = plan.decisions.iter_mut().filter(|decision| decision.verdict == Verdict::Chosen);
            chosen.for_each(|decision| {
                (decision.verdict, decision.reason) = (Verdict::Deferred, reason.clone());
            });
        });
    }

    /// Whether this server leads in the term of this run.
    pub(super) fn leads(&self, view: &ClusterView) -> bool {
        view.is_leader && view.term == self.shared.term()
    }

    /// Handles a failed engine query. The last state stays published until it is older than a measurement may be.
    pub(super) fn on_view_error(&self, error: &ClusterError) {
        tracing::warn!(%error, "failed to get the cluster view from the engine");
        let shown = self.published.state.borrow().clone();
        if !shown.is_empty() && self.now().since(shown.at) > self.run.age_max() {
            self.published.clear();
        }
    }

    pub(super) fn publish_overrides(&self) {
        let shown = self.published.hand.borrow().clone();
        if *shown != self.hand {
            self.published.hand.send_replace(Arc::new(self.hand.clone()));
        }
    }

    /// Records time spent in one of autopilot's own calls, capped at `at_most`.
    pub(super) fn was_busy(&mut self, since: Time, at_most: Duration) {
        self.run.was_busy(self.now().since(since).min(at_most));
    }

    pub(super) fn known_server(&self, id: &ServerId) -> Option<KnownServer> {
        self.run.known().servers.get(id).cloned()
    }

    pub(super) fn now(&self) -> Time {
        self.shared.now()
    }
}
