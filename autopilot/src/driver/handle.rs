//! The handle of a running autopilot.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use raft_types::{Clock, LogIndex, ServerAddress, ServerId, Term, Time};
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::builder::Builder;
use super::command::{Command, Join, Request};
use super::error::{AddServerError, ApplyError, PruneError, RemoveServerError, RequestError};
use crate::core::{Explanation, Proposal, Record, RecordedRound, explain};
use crate::model::{
    Actor, AddServerOutcome, ApplyReport, Event, Finding, Hand, Plan, PruneReport, ServerHealth, State,
};
use crate::ports::{ApplicationIntegration, Cluster};

/// Whether autopilot runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// It does not, and holds no state.
    NotRunning,
    /// It watches, and acts unless that is switched off.
    Running,
    /// It was told to stop and is about to.
    ShuttingDown,
}

/// A handle to one run of autopilot on the leader. Cheap to clone; dropping it does not stop anything.
#[derive(Clone)]
pub struct Autopilot {
    pub(super) shared: Arc<Shared>,
    pub(super) by: Actor,
}

/// When every run begins, by its own clock: so late that what an earlier leader left lies before it, however
/// old it is.
const BEGIN: Time = Time::from_millis(Hand::SPAN_MAX.as_secs() * 1_000 * 10);

/// What the handles share with the task: channels and flags only.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) term: Term,
    pub(super) clock: Clock,
    /// Its moment that everything else knows as [`BEGIN`].
    pub(super) epoch: Time,
    pub(super) cancel: CancellationToken,
    pub(super) reconciliation: AtomicBool,
    pub(super) requests: mpsc::Sender<Request>,
    pub(super) state: watch::Receiver<Arc<State>>,
    pub(super) plan: watch::Receiver<Arc<Plan>>,
    pub(super) status: watch::Receiver<Status>,
    pub(super) hand: watch::Receiver<Arc<Hand>>,
    pub(super) findings: watch::Receiver<Arc<[Finding]>>,
    pub(super) events: broadcast::Sender<Event>,
}

impl Shared {
    pub(super) fn now(&self) -> Time {
        BEGIN + self.clock.now().since(self.epoch)
    }
}

impl fmt::Debug for Autopilot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Autopilot")
            .field("term", &self.shared.term)
            .field("status", &self.status())
            .finish_non_exhaustive()
    }
}

impl Autopilot {
    /// Prepares an autopilot for this engine and this application. Either may be an `Arc` that is shared.
    ///
    /// Given a clone of a `raft::Raft`, it does not keep the server running: that stops with the last handle
    /// of the program, and with it ends what [`supervise`](crate::supervise()) has started. An application
    /// that needs the server holds a `raft::WeakRaft`; a `raft::Raft` in it is a handle of the program. Given
    /// the only handle there is, it keeps it.
    pub fn builder(cluster: impl Cluster, application: impl ApplicationIntegration) -> Builder {
        Builder::new(Arc::new(cluster), Arc::new(application))
    }

    /// The newest state; empty after a stop. Waits for nothing.
    #[must_use]
    pub fn state(&self) -> Arc<State> {
        self.shared.state.borrow().clone()
    }

    /// Follows the state. The channel closes when autopilot has stopped.
    #[must_use]
    pub fn state_changes(&self) -> watch::Receiver<Arc<State>> {
        self.shared.state.clone()
    }

    /// What the last round decided; empty after a stop.
    #[must_use]
    pub fn last_plan(&self) -> Arc<Plan> {
        self.shared.plan.borrow().clone()
    }

    /// Returns what needs an operator's attention as of the last round: the engine's alarms, why failure
    /// tolerance is lower than it could be (`low-tolerance`), and slow disks (`slow-disk`). Empty after a stop.
    #[must_use]
    pub fn findings(&self) -> Arc<[Finding]> {
        self.shared.findings.borrow().clone()
    }

    /// Follows what happens from now on. A reader that is more than [`Autopilot::EVENTS_MAX`] events behind
    /// misses the oldest and is told how many.
    #[must_use]
    pub fn events(&self) -> broadcast::Receiver<Event> {
        self.shared.events.subscribe()
    }

    /// How many events are held for slow readers.
    pub const EVENTS_MAX: usize = 256;

    /// The health of one member, if it is one.
    #[must_use]
    pub fn server_health(&self, id: &ServerId) -> Option<ServerHealth> {
        self.shared.state.borrow().server(id).map(|server| server.health.clone())
    }

    /// The present on the clock of [`State::at`] and the other times.
    #[must_use]
    pub fn now(&self) -> Time {
        self.shared.now()
    }

    /// The Raft term in which it was started. In any other it decides nothing.
    #[must_use]
    pub fn term(&self) -> Term {
        self.shared.term
    }

    /// Whether it runs.
    #[must_use]
    pub fn status(&self) -> Status {
        let status = *self.shared.status.borrow();
        if status == Status::Running && self.shared.cancel.is_cancelled() {
            return Status::ShuttingDown;
        }
        status
    }

    /// Lets it change members on its own again. Requests such as [`Autopilot::add_server`] are not affected.
    pub fn enable_reconciliation(&self) {
        self.shared.reconciliation.store(true, Ordering::Relaxed);
    }

    /// Makes it watch only: no promotion, demotion, removal or transfer on its own.
    pub fn disable_reconciliation(&self) {
        self.shared.reconciliation.store(false, Ordering::Relaxed);
    }

    /// Whether it changes members on its own.
    #[must_use]
    pub fn is_reconciliation_enabled(&self) -> bool {
        self.shared.reconciliation.load(Ordering::Relaxed)
    }

    /// Adds a server without a vote; it gets its vote when the promoter finds it fit. A known id at a new
    /// address keeps its suffrage and gets the address; members with the same address under another id are
    /// removed first, as far as the quorum allows.
    ///
    /// # Errors
    /// See [`AddServerError`]. Dropping the future does not undo anything.
    pub async fn add_server(
        &self,
        id: impl Into<ServerId>,
        address: impl Into<ServerAddress>,
    ) -> Result<AddServerOutcome, AddServerError> {
        let (id, address) = (id.into(), address.into());
        self.ask(|reply| Command::AddServer { join: Join { id, address, wanted: Ok(()) }, reply }).await
    }

    /// Adds a server that comes by itself, and not because somebody wants it. Otherwise like
    /// [`Autopilot::add_server`]: but one that was removed stays out, and is told by whom and why, until
    /// somebody adds it or it has started again, which shows by a higher `incarnation`.
    ///
    /// # Errors
    /// See [`AddServerError`]. Dropping the future does not undo anything.
    pub async fn admit(
        &self,
        id: impl Into<ServerId>,
        address: impl Into<ServerAddress>,
        incarnation: Option<u64>,
    ) -> Result<AddServerOutcome, AddServerError> {
        let join = Join { id: id.into(), address: address.into(), wanted: Err(incarnation) };
        self.ask(|reply| Command::AddServer { join, reply }).await
    }

    /// Removes a member because somebody says so: no rule but the engine's own stands against it. Returns
    /// where the configuration without it stands. One that autopilot removed already for its silence is not
    /// missed any more.
    ///
    /// # Errors
    /// See [`RemoveServerError`]. Dropping the future does not undo anything.
    pub async fn remove_server(&self, id: impl Into<ServerId>) -> Result<LogIndex, RemoveServerError> {
        let id = id.into();
        self.ask(|reply| Command::RemoveServer { id, reply }).await
    }

    /// Hands leadership to another voter because somebody says so: to the one named, or to the healthy one
    /// that serves best and is not held back by an order. Returns to whom, once this server no longer leads.
    /// The transfer is refused unless the target and a quorum persist a test write.
    ///
    /// # Errors
    /// See [`RequestError`]. Members are never changed by this. After an error this server may or may not
    /// lead. Dropping the future does not undo anything.
    pub async fn transfer_leadership(&self, to: Option<ServerId>) -> Result<ServerId, RequestError> {
        self.ask(|reply| Command::Transfer { to, reply }).await
    }

    /// Removes every dead server that may go, one after the other, now, also while automatic removal or
    /// reconciliation is switched off; all rules of safety hold. Tells who went and why the others stay.
    ///
    /// # Errors
    /// See [`PruneError`]. Dropping the future does not undo anything.
    pub async fn remove_dead_servers(&self) -> Result<PruneReport, PruneError> {
        self.ask(|reply| Command::RemoveDead { reply }).await
    }

    /// Looks at the cluster now instead of at the next interval and returns the state. Nothing is kept of it:
    /// neither
    /// [`Autopilot::state`] nor what the next round decides is different for it.
    ///
    /// # Errors
    /// See [`RequestError`]. Cancel safe.
    pub async fn compute_state(&self) -> Result<Arc<State>, RequestError> {
        self.ask(|reply| Command::ComputeState { reply }).await
    }

    /// Why a member is as it is, by the last round: its health, its vote, whether it stays. `None` for a
    /// server that is no member, and after a stop. Waits for nothing.
    #[must_use]
    pub fn explain(&self, server: &ServerId) -> Option<Explanation> {
        explain(&self.state(), &self.last_plan(), server)
    }

    /// Computes the steps to the policy's goal from a fresh look, and takes none.
    ///
    /// # Errors
    /// See [`RequestError`]. Cancel safe.
    pub async fn plan(&self) -> Result<Proposal, RequestError> {
        self.ask(|reply| Command::Plan { reply }).await
    }

    /// Performs the steps of a proposal that need no waiting, also while reconciliation is switched off. Each
    /// must be the very step that a round on a fresh look takes, so that all rules hold; at the first that is
    /// not, it ends.
    ///
    /// # Errors
    /// See [`ApplyError`]: nothing was changed. Dropping the future does not undo anything.
    pub async fn apply(&self, proposal: Proposal) -> Result<ApplyReport, ApplyError> {
        let proposal = Box::new(proposal);
        self.ask(|reply| Command::Apply { proposal, reply }).await
    }

    /// The last rounds of this run, oldest first, for [`replay`](crate::replay): at most 1,024, fewer in
    /// clusters of more than 32 servers and while thousands of orders change.
    ///
    /// # Errors
    /// See [`RequestError`]. Cancel safe.
    pub async fn records(&self) -> Result<Vec<Arc<Record>>, RequestError> {
        Ok(self.recorded_rounds().await?.into_iter().map(|round| round.record).collect())
    }

    /// The same rounds, each with how its policy was set, for a [`Replay`](crate::Replay) of rounds that were
    /// not all decided under one.
    ///
    /// # Errors
    /// See [`RequestError`]. Cancel safe.
    pub async fn recorded_rounds(&self) -> Result<Vec<RecordedRound>, RequestError> {
        self.ask(|reply| Command::Records { reply }).await
    }

    /// How many servers vote, asked of the engine now.
    ///
    /// # Errors
    /// See [`RequestError`]. Cancel safe.
    pub async fn voters_count(&self) -> Result<usize, RequestError> {
        self.ask(|reply| Command::VotersCount { reply }).await
    }

    /// Stops it and waits until it has stopped: no step is taken afterwards, and the state is empty. Bounded,
    /// also with an engine or an application that hangs. May be called more than once; cancel safe.
    ///
    /// A change that the engine was asked for a moment ago may still take effect.
    pub async fn stop(&self) {
        self.shared.cancel.cancel();
        self.ended().await;
    }

    /// Waits until it does not run any more, for whatever reason.
    pub(super) async fn ended(&self) {
        let mut status = self.shared.status.clone();
        // An error means that the task is gone, which is what is waited for.
        let _ = status.wait_for(|status| *status == Status::NotRunning).await;
    }

    /// Whether somebody told it to stop.
    pub(super) fn was_stopped(&self) -> bool {
        self.shared.cancel.is_cancelled()
    }

    pub(super) async fn ask<T, E: From<RequestError>>(
        &self,
        command: impl FnOnce(oneshot::Sender<Result<T, E>>) -> Command,
    ) -> Result<T, E> {
        if self.shared.cancel.is_cancelled() {
            return Err(RequestError::NotRunning.into());
        }
        let (reply, answer) = oneshot::channel();
        let request = Request { by: self.by.clone(), command: command(reply) };
        self.shared.requests.try_send(request).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => RequestError::Overloaded,
            mpsc::error::TrySendError::Closed(_) => RequestError::NotRunning,
        })?;
        answer.await.map_err(|_| RequestError::Stopped)?
    }
}
