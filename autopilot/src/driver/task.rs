//! The one task: wake, gather, run a round, perform its step, answer requests.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raft_types::{ServerId, Time};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior};

use super::changes::{Asked, UnderWay};
use super::command::Request;
use super::handle::{Shared, Status};
use super::isolate::CallError;
use super::ports::Ports;
use super::probing::Probing;
use super::propose::Records;
use super::timeline::Timeline;
use crate::core::{
    Conditions, Gathered, Inputs, Mode, News, Round, Run, SilentPromoter, Spare, everybody_answered,
};
use crate::model::{
    Actor, ClusterError, ClusterView, Config, EventKind, Finding, Hand, KnownServer, Plan, Reason, State,
    Verdict,
};
use crate::promoter::{Promoter, StablePromoter};

/// How long a start waits for the first state.
const FIRST_STATE_WAIT: Duration = Duration::from_secs(1);
/// How much of that a new leader waits for the first answers of the other voters.
const FIRST_CONTACT_WAIT: Duration = Duration::from_millis(400);
/// How often it looks for them.
const FIRST_CONTACT_PAUSE: Duration = Duration::from_millis(20);
/// How soon it looks again while a server is back whose vote is missed.
const RETURN_PAUSE: Duration = Duration::from_millis(100);

/// What the task shows to the handles. Emptied when the task ends, however it ends.
#[derive(Debug)]
pub(super) struct Published {
    state: watch::Sender<Arc<State>>,
    plan: watch::Sender<Arc<Plan>>,
    status: watch::Sender<Status>,
    hand: watch::Sender<Arc<Hand>>,
    findings: watch::Sender<Arc<[Finding]>>,
}

/// What the handles read of it.
pub(super) struct Shown {
    pub(super) state: watch::Receiver<Arc<State>>,
    pub(super) plan: watch::Receiver<Arc<Plan>>,
    pub(super) status: watch::Receiver<Status>,
    pub(super) hand: watch::Receiver<Arc<Hand>>,
    pub(super) findings: watch::Receiver<Arc<[Finding]>>,
}

impl Published {
    pub(super) fn new() -> (Self, Shown) {
        let (state, states) = watch::channel(Arc::default());
        let (plan, plans) = watch::channel(Arc::default());
        let (status, statuses) = watch::channel(Status::Running);
        let (hand, hands) = watch::channel(Arc::default());
        let findings = watch::Sender::new(Arc::default());
        let shown = Shown {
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
    pub(super) hand: Hand,
    pub(super) conditions: Conditions,
    pub(super) periodic_probe: Option<Probing>,
    pub(super) timeline: Timeline,
    /// The tunables of the last round.
    pub(super) config: Config,
    /// The policy that decides on the last look, or why none was ever had.
    policy: Result<Arc<dyn Promoter>, CallError>,
    /// How the policy of the last round was set.
    settings: Option<Arc<str>>,
    pub(super) records: Records,
    /// Whether everything that earlier leaders committed is applied on this server.
    pub(super) caught_up: bool,
    /// Why the ledger of an earlier leader is not read, until it is.
    pub(super) unread: Option<String>,
    /// Whether the application has yet to store what was ordered.
    pub(super) unstored: bool,
    /// The change that the engine was asked for.
    pub(super) under_way: Option<UnderWay>,
    /// Changes of unknown outcome, which a later look may show.
    pub(super) unsettled: Vec<Asked>,
    /// Whether the application has yet to hear of the newest state.
    untold: bool,
    /// What nobody holds any more, for the next round to fill again.
    spare: Spare,
}

impl Task {
    pub(super) fn new(
        ports: Ports,
        shared: Arc<Shared>,
        requests: mpsc::Receiver<Request>,
        published: Published,
    ) -> Self {
        let run = Run::new(shared.term, shared.now(), ports.intervals.update, ports.intervals.reconcile);
        Self {
            ports,
            shared,
            requests,
            published,
            run,
            hand: Hand::default(),
            conditions: Conditions::default(),
            periodic_probe: None,
            timeline: Timeline::default(),
            config: Config::default(),
            policy: Err(CallError::Blocked),
            settings: None,
            records: Records::default(),
            caught_up: false,
            unread: Some(String::from("nobody asked for it yet")),
            unstored: false,
            under_way: None,
            unsettled: Vec::new(),
            untold: false,
            spare: Spare::default(),
        }
    }

    /// Starts the task and waits for the first state, not for long.
    pub(super) async fn launch(self) {
        let (ready, first_state) = oneshot::channel();
        tokio::spawn(self.live(ready));
        // Without a first state the run goes on and tries again at the next update.
        let _ = tokio::time::timeout(FIRST_STATE_WAIT, first_state).await;
    }

    async fn live(mut self, ready: oneshot::Sender<()>) {
        let cancel = self.shared.cancel.clone();
        tracing::info!(term = %self.shared.term, "autopilot starts");
        // Whatever is under way is dropped on a stop, so that a stop never waits for the engine or the
        // application.
        let _ = cancel.run_until_cancelled(self.first_look()).await;
        let _ = ready.send(());
        let _ = cancel.run_until_cancelled(self.serve()).await;
        self.periodic_probe = None;
        self.settle_last().await;
        self.published.clear();
        self.ports.notify(Arc::default(), self.timeline.take_untold()).await;
        tracing::info!(term = %self.shared.term, "autopilot has stopped");
    }

    async fn serve(&mut self) {
        let update = self.ports.intervals.update;
        let mut updates = tokio::time::interval_at(Instant::now() + update, update);
        updates.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let awaits = self.run.awaits_vote(&self.shared.state.borrow().clone(), self.now());
            tokio::select! {
                Some(request) = self.requests.recv() => self.answer(request).await,
                _ = updates.tick() => self.update().await,
                () = Probing::due(self.periodic_probe.as_mut()) => self.poll_periodic_probe().await,
                () = tokio::time::sleep(RETURN_PAUSE), if awaits => self.welcome().await,
            }
        }
    }

    /// One update, which is a reconcile as well when that is due.
    async fn update(&mut self) {
        self.run.check_leader(&self.shared.state.borrow().clone());
        let watches = self.run.mode(self.now()) == Mode::Watch;
        let seen = match watches {
            true => self.look(Mode::Watch).await.is_ok(),
            false => self.reconcile().await.is_ok(),
        };
        // The failure is already logged.
        if !seen {
            return;
        }
        if !watches {
            self.keep_history().await;
        }
        self.finish_joint_change().await;
        self.begin_periodic_probe().await;
    }

    /// Looks out of turn, because a server is back whose vote is missed.
    async fn welcome(&mut self) {
        if self.reconcile().await == Ok(true) {
            self.keep_history().await;
        }
    }

    /// Looks, and takes the step that is due. Tells whether there was one.
    async fn reconcile(&mut self) -> Result<bool, ClusterError> {
        let plan = self.consider(Mode::Reconcile).await?;
        self.run.reconciled(self.now());
        let taken = match plan.step.clone() {
            Some(planned) => self.execute(&plan, planned, &Actor::AUTOPILOT).await.is_ok(),
            None => false,
        };
        self.notify().await;
        if taken {
            self.reconcile_soon();
            self.refresh().await;
        }
        Ok(taken)
    }

    /// Makes the next update a reconcile: after a step the next one need not wait for the whole interval.
    pub(super) fn reconcile_soon(&mut self) {
        self.run.reconcile_soon(self.now());
    }

    /// Shows what a change made of the cluster. When that fails, the next update does it.
    pub(super) async fn refresh(&mut self) {
        let _ = self.look(Mode::Watch).await;
    }

    /// Gathers, runs one round, publishes it and tells the application.
    pub(super) async fn look(&mut self, mode: Mode) -> Result<Arc<Plan>, ClusterError> {
        let plan = self.consider(mode).await?;
        self.notify().await;
        Ok(plan)
    }

    /// The same for a plan whose step may be taken: an application that takes its time to listen must not
    /// make it too old. It is told afterwards, with [`Task::notify`].
    pub(super) async fn consider(&mut self, mode: Mode) -> Result<Arc<Plan>, ClusterError> {
        let inputs = self.inputs(mode).await?;
        let (inputs, round) = self.round(inputs).await;
        Ok(self.publish(inputs, round))
    }

    /// Tells the application of the newest state, if it was not told, and of what happened.
    pub(super) async fn notify(&mut self) {
        if std::mem::take(&mut self.untold) {
            let state = self.shared.state.borrow().clone();
            self.ports.notify(state, self.timeline.take_untold()).await;
        }
    }

    /// Gathers and runs one round of which nothing is kept.
    pub(super) async fn compute_state(&mut self) -> Result<Arc<State>, ClusterError> {
        let inputs = self.inputs(Mode::Watch).await?;
        self.run.memory = inputs.memory.clone();
        let (_, mut round) = self.round(inputs).await;
        self.conditions.apply(&mut round.state);
        Ok(Arc::new(round.state))
    }

    /// Runs a round. Where the promoter does not answer in time, it is one without it.
    pub(super) async fn round(&mut self, inputs: Inputs) -> (Inputs, Round) {
        let inputs = Arc::new(inputs);
        let (asked, mut spare) = (inputs.clone(), std::mem::take(&mut self.spare));
        let judged = self.judge(move |promoter| {
            let settings = catch_unwind(AssertUnwindSafe(|| promoter.settings()));
            (Round::run_with(&asked, promoter, &mut spare), settings.ok().flatten())
        });
        match judged.await {
            Ok((round, settings)) => {
                // Seldom another one, so that all rounds share it.
                if self.settings.as_deref() != settings.as_deref() {
                    self.settings = settings.map(Arc::from);
                }
                (Arc::unwrap_or_clone(inputs), round)
            }
            Err(error) => {
                // It is not asked for its name either.
                let name = Some(self.shared.state.borrow().promoter.clone()).filter(|name| !name.is_empty());
                let name = name.unwrap_or_else(|| String::from("unnamed"));
                tracing::warn!(promoter = name, %error, "the promoter did not answer");
                let mut inputs = Arc::unwrap_or_clone(inputs);
                inputs.silent_promoter = Some(SilentPromoter { name, fault: error.to_string() });
                let round = Round::run(&inputs, &StablePromoter);
                (inputs, round)
            }
        }
    }

    /// Asks the policy that decides on the last look.
    pub(super) async fn judge<T: Send + 'static>(
        &self,
        question: impl FnOnce(&dyn Promoter) -> T + Send + 'static,
    ) -> Result<T, CallError> {
        self.ports.judge(self.policy.clone()?, question).await
    }

    /// The first look of a run. A leader that was elected a moment ago has heard from nobody, which says
    /// nothing about the others: it gives them a moment to answer before it calls them unhealthy, and its own
    /// state machine one to catch up.
    async fn first_look(&mut self) -> Result<(), ClusterError> {
        let patience = FIRST_CONTACT_WAIT.min(self.ports.intervals.update / 2);
        let deadline = Instant::now() + patience;
        loop {
            self.catch_up(deadline.saturating_duration_since(Instant::now())).await?;
            let inputs = self.ask_all(Mode::Watch).await?;
            let (inputs, round) = self.round(inputs).await;
            let ready = self.caught_up || !self.leads(&inputs.view);
            if Instant::now() >= deadline || (ready && everybody_answered(&round.state)) {
                self.publish(inputs, round);
                self.notify().await;
                return Ok(());
            }
            self.run.memory = inputs.memory;
            let pause = tokio::time::sleep(FIRST_CONTACT_PAUSE);
            let _ = tokio::time::timeout_at(deadline, pause).await;
        }
    }

    /// What the engine and the application say now.
    pub(super) async fn inputs(&mut self, mode: Mode) -> Result<Inputs, ClusterError> {
        self.catch_up(self.ports.intervals.query).await?;
        self.ask_all(mode).await
    }

    async fn ask_all(&mut self, mode: Mode) -> Result<Inputs, ClusterError> {
        self.expire_orders();
        let asked_at = self.now();
        let (gathered, policy) =
            tokio::join!(self.ports.gather(asked_at, &mut self.run), self.ports.policy());
        match policy {
            Ok(policy) => self.policy = Ok(policy),
            Err(error) => {
                tracing::warn!(%error, "the application did not say which policy is in force");
                // The last one stands.
                self.policy = self.policy.clone().or(Err(error));
            }
        }
        let (gathered, alarms) = match gathered {
            Ok(gathered) => gathered,
            Err(error) => {
                self.blind(&error);
                return Err(error);
            }
        };
        self.conditions.observe(asked_at, &gathered.view, alarms);
        // Before the round, which counts what was changed.
        self.settle(&gathered.view).await;
        let gathered = Gathered {
            hand: self.hand.clone(),
            reconciliation_enabled: self.shared.reconciliation.load(Ordering::Relaxed),
            ..gathered
        };
        let mut inputs = self.run.inputs(asked_at, mode, gathered);
        if self.unread.is_some() && self.caught_up && self.leads(&inputs.view) {
            self.take_over(&mut inputs).await;
        }
        inputs.orders_unread.clone_from(&self.unread);
        Ok(inputs)
    }

    pub(super) fn publish(&mut self, inputs: Inputs, mut round: Round) -> Arc<Plan> {
        for News { what, server, reason } in round.events {
            if what == EventKind::Refused {
                tracing::info!(%server, %reason, "refused");
            }
            self.tell(self.event(what, server, reason));
        }
        self.config = inputs.config.clone().unwrap_or_default();
        let (step, settings) = (round.plan.step.clone(), self.settings.clone());
        self.spare.memory = self.records.push(inputs, step, settings).unwrap_or_default();
        self.run.memory = round.memory;
        self.conditions.apply(&mut round.state);
        self.publish_findings(self.conditions.findings(&round.state, &round.plan));
        self.end_holds(&round.state);
        let plan = Arc::new(round.plan);
        let overtaken = self.published.state.send_replace(Arc::new(round.state));
        self.spare.state = Arc::try_unwrap(overtaken).unwrap_or_default();
        self.published.plan.send_replace(plan.clone());
        self.untold = true;
        plan
    }

    /// Publishes the findings and logs the new ones.
    fn publish_findings(&self, findings: Vec<Finding>) {
        let findings: Arc<[Finding]> = findings.into();
        let before = self.published.findings.send_replace(findings.clone());
        for finding in findings.iter() {
            if !before.iter().any(|old| old.code == finding.code && old.server == finding.server) {
                tracing::warn!(code = finding.code, "{finding}");
            }
        }
    }

    /// Returns whether the latest round allows this run to write to the log without a request.
    pub(super) fn may_write(&self) -> bool {
        let Some(inputs) = self.records.newest().map(|record| &record.inputs) else { return false };
        self.leads(&inputs.view) && inputs.reconciliation_enabled && inputs.config.is_some()
    }

    /// Shows that the step of the newest plan is not taken after all, and why.
    pub(super) fn put_off(&self, reason: &Reason) {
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
        view.is_leader && view.term == self.shared.term
    }

    /// An engine that cannot be asked: the last state stands for as long as a measurement would, and then
    /// none does.
    pub(super) fn blind(&self, error: &ClusterError) {
        tracing::warn!(%error, "the engine did not show the cluster");
        let shown = self.published.state.borrow().clone();
        if !shown.is_empty() && self.now().since(shown.at) > self.run.age_max() {
            self.published.clear();
        }
    }

    pub(super) fn show_hand(&self) {
        let shown = self.published.hand.borrow().clone();
        if *shown != self.hand {
            self.published.hand.send_replace(Arc::new(self.hand.clone()));
        }
    }

    /// Notes that it waited for something of its own, which takes this long at most.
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
