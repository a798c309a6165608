//! The handle of a running autopilot.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raft_types::{Clock, LogIndex, ServerAddress, ServerId, Term, Time};
use tokio::runtime::Handle;
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::command::{Command, PreviewSettings, Reply};
use crate::core::requests::{Caller, Request, Response};
use crate::core::{DryRunPlan, Explanation, explain};
use crate::model::{
    Actor, AddServerError, AddServerOutcome, ApplyError, ApplyReport, AuditEntry, Capacity, Event, Finding,
    LeaveResponse, Modes, Overrides, Plan, PruneError, PruneReport, RemoveServerError, RequestError,
    ServerHealth, State, Tombstone,
};

/// The pause between the attempts of a request that waits for the ledger.
const LEDGER_RETRY: Duration = Duration::from_millis(250);

/// Has the core decide a request, and unwraps its kind of response.
macro_rules! decide {
    ($handle:expr, $request:expr, $kind:ident) => {
        match $handle.request($request).await? {
            Response::$kind(response) => response,
            other => unreachable!("the response to another request: {other:?}"),
        }
    };
}
pub(super) use decide;

/// Whether autopilot runs.
/// *Requires feature `tokio`.*
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// Not running, and holding no state.
    NotRunning,
    /// Monitoring the cluster, and making changes unless reconciliation is disabled.
    Running,
    /// A stop was requested and has not completed.
    ShuttingDown,
}

/// A handle to one run of autopilot on the leader. Cheap to clone; dropping it does not stop anything.
/// *Requires feature `tokio`.*
///
/// Get it from [`Supervisor::current`](crate::Supervisor::current) for each use: a handle from an earlier term stays
/// stopped.
///
/// # Methods by task
///
/// * **[Start](#start)**: [`builder`](Self::builder)
/// * **[Query health](#query-health)**: [`state`](Self::state), [`state_changes`](Self::state_changes),
///   [`server_health`](Self::server_health), [`explain`](Self::explain), [`findings`](Self::findings),
///   [`compute_state`](Self::compute_state), [`known_server`](Self::known_server),
///   [`voters_count`](Self::voters_count), [`now`](Self::now)
/// * **[Change membership and leadership](#change-membership-and-leadership)**: [`add_server`](Self::add_server),
///   [`admit`](Self::admit), [`remove_dead_servers`](Self::remove_dead_servers), [`leave`](Self::leave),
///   [`remove_server`](Self::remove_server), [`check_removal`](Self::check_removal),
///   [`transfer_leadership`](Self::transfer_leadership), [`force`](Self::force),
///   [`refuse_unknown_ids`](Self::refuse_unknown_ids), [`tombstones`](Self::tombstones)
/// * **[Control the run](#control-the-run)**: [`stop`](Self::stop), [`status`](Self::status), [`term`](Self::term),
///   [`enable_reconciliation`](Self::enable_reconciliation),
///   [`disable_reconciliation`](Self::disable_reconciliation),
///   [`is_reconciliation_enabled`](Self::is_reconciliation_enabled), [`modes`](Self::modes)
/// * **[Preview changes](#preview-changes)**: [`last_plan`](Self::last_plan), [`plan`](Self::plan),
///   [`apply`](Self::apply), [`preview`](Self::preview)
/// * **[Drive an autoscaler](#drive-an-autoscaler)**: [`capacity`](Self::capacity),
///   [`capacity_changes`](Self::capacity_changes)
/// * **[Replay decisions](#replay-decisions)**: [`recorded_rounds`](Self::recorded_rounds)
/// * **[Stop a server safely](#stop-a-server-safely)**: [`safe_to_stop`](Self::safe_to_stop),
///   [`prepare_stop`](Self::prepare_stop), [`cancel_leave`](Self::cancel_leave)
/// * **[Override decisions](#override-decisions)**: [`cordon`](Self::cordon), [`uncordon`](Self::uncordon),
///   [`drain`](Self::drain), [`undrain`](Self::undrain), [`pause`](Self::pause), [`resume`](Self::resume),
///   [`apply_override`](Self::apply_override), [`overrides`](Self::overrides),
///   [`last_overrides`](Self::last_overrides)
/// * **[Follow events and the audit log](#follow-events-and-the-audit-log)**: [`events`](Self::events),
///   [`audit`](Self::audit), [`inherited_audit`](Self::inherited_audit), [`acting_as`](Self::acting_as),
///   [`add_audit_note`](Self::add_audit_note), [`add_server_note`](Self::add_server_note), [`ledger`](Self::ledger)
///
/// # Calls to the engine, application and promoter
///
/// Every such call runs on its own thread with a timeout (`Intervals::query`, or `Intervals::change` for changes). A
/// blocked call keeps its thread and prevents further calls of its kind, even in later runs of the same builder. `stop`
/// does not wait for it; to exit without waiting, end the runtime with `shutdown_background`. If the promoter panics or
/// times out, it proposes nothing. Steps that do not depend on it, such as those of a drain, are still taken.
///
/// # Events
///
/// Every change, override and refusal is a numbered event with actor, reason and term. A change also carries the old
/// and new configurations, and a hash that identifies its inputs in the recorded rounds. A failed change is reported as
/// `failed`. A change of unknown outcome is reported and counted once a later poll confirms it. A leadership transfer
/// or a removal of the leader ends the run, and is still reported. A transfer made directly in the engine has no event,
/// so use `Autopilot::transfer_leadership`. Subscribers receive events through a bounded channel, the application once
/// per round and at the end of a run. `audit` holds the last 1,024 changes of the run. Of them, 64 pass to the next
/// leader, in `inherited_audit`. A healthy leader stores a `transferring` entry before it transfers leadership.
#[derive(Clone)]
pub struct Autopilot {
    pub(crate) shared: Arc<Shared>,
    /// The actor to whom this handle's requests are attributed.
    pub(crate) by: Actor,
    pub(crate) is_forced: bool,
    pub(crate) refuses_unknown_ids: bool,
    /// See [`Caller::incarnation`].
    pub(crate) incarnation: Option<u64>,
}

/// The time at which the clock of every run starts. It is far from zero, so that timestamps inherited from earlier
/// leaders can be represented however old they are.
const RUN_START: Time = Time::from_millis(Overrides::SPAN_MAX.as_secs() * 1_000 * 10);

/// What the handles share with the task.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) term: AtomicU64,
    /// Whether the run continues in each later term in which this server leads.
    pub(crate) follows_terms: AtomicBool,
    /// Whether a supervisor starts a new run for each term instead.
    pub(crate) is_supervised: bool,
    pub(crate) clock: Clock,
    /// The reading of `clock` that corresponds to [`RUN_START`].
    pub(crate) epoch: Time,
    pub(crate) cancel: CancellationToken,
    pub(crate) reconciliation: AtomicBool,
    pub(crate) requests: mpsc::Sender<Command>,
    /// The task's runtime. A caller need not be on any.
    pub(crate) runtime: Handle,
    /// How long a request waits for the ledger.
    pub(crate) ledger_wait: Duration,
    pub(crate) state: watch::Receiver<Arc<State>>,
    pub(crate) plan: watch::Receiver<Arc<Plan>>,
    pub(crate) status: watch::Receiver<Status>,
    pub(crate) overrides: watch::Receiver<Arc<Overrides>>,
    pub(crate) findings: watch::Receiver<Arc<[Finding]>>,
    pub(crate) capacity: watch::Receiver<Option<Arc<Capacity>>>,
    pub(crate) events: broadcast::Sender<Event>,
    pub(crate) modes: Mutex<Option<Modes>>,
    pub(crate) inherited_audit: Mutex<Arc<[AuditEntry]>>,
}

impl Shared {
    pub(crate) fn term(&self) -> Term {
        Term(self.term.load(Ordering::Relaxed))
    }
    pub(crate) fn is_reconciliation_enabled(&self) -> bool {
        self.reconciliation.load(Ordering::Relaxed)
    }

    fn retry_pause(&self) -> JoinHandle<()> {
        self.runtime.spawn(async { tokio::time::sleep(LEDGER_RETRY).await })
    }

    pub(crate) fn now(&self) -> Time {
        RUN_START + self.clock.now().since(self.epoch)
    }
}

impl fmt::Debug for Autopilot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Autopilot")
            .field("term", &self.shared.term())
            .field("status", &self.status())
            .finish_non_exhaustive()
    }
}

/// # Query health
impl Autopilot {
    /// Returns the latest state without blocking. Empty after a stop.
    #[must_use]
    pub fn state(&self) -> Arc<State> {
        self.shared.state.borrow().clone()
    }

    /// Subscribes to state changes. The channel closes when autopilot has stopped.
    #[must_use]
    pub fn state_changes(&self) -> watch::Receiver<Arc<State>> {
        self.shared.state.clone()
    }

    /// Returns a server's health, or `None` if it is not a member.
    #[must_use]
    pub fn server_health(&self, id: &ServerId) -> Option<ServerHealth> {
        self.shared.state.borrow().server(id).map(|server| server.health.clone())
    }

    /// Explains a member's health, suffrage and removal status as of the last round, without blocking. Returns
    /// `None` for a non-member, and after a stop.
    #[must_use]
    pub fn explain(&self, server: &ServerId) -> Option<Explanation> {
        explain(&self.state(), &self.last_plan(), server)
    }

    /// Returns what needs an operator's attention as of the last round: the engine's alarms, why failure
    /// tolerance is lower than it could be (`low-tolerance`), slow disks (`slow-disk`), failing or slow calls to the
    /// application (`application-error`), and others. Empty after a stop.
    #[must_use]
    pub fn findings(&self) -> Arc<[Finding]> {
        self.shared.findings.borrow().clone()
    }

    /// Computes a fresh state now. This affects neither [`Autopilot::state`] nor the decisions of the next round.
    ///
    /// Prefer [`Autopilot::state`], unless the last round is too old for your purpose.
    ///
    /// # Errors
    /// See [`RequestError`]. Cancel safe.
    pub async fn compute_state(&self) -> Result<Arc<State>, RequestError> {
        self.call(|reply| Command::ComputeState { reply }).await
    }

    /// Returns what the application last reported about a server.
    ///
    /// # Errors
    /// See [`RequestError`]. Cancel safe.
    pub async fn known_server(
        &self,
        id: impl Into<ServerId>,
    ) -> Result<Option<crate::KnownServer>, RequestError> {
        let id = id.into();
        self.call(|reply| Command::KnownServer { id, reply }).await
    }

    /// Queries the engine for the number of voters in its latest configuration, which may not be committed yet.
    ///
    /// # Errors
    /// See [`RequestError`]. Cancel safe.
    pub async fn voters_count(&self) -> Result<usize, RequestError> {
        self.call(|reply| Command::VotersCount { reply }).await
    }

    /// Returns the current time on the clock used for [`State::at`] and all other timestamps.
    #[must_use]
    pub fn now(&self) -> Time {
        self.shared.now()
    }
}

/// # Change membership and leadership
impl Autopilot {
    /// Adds a server as a non-voter; the promoter decides when to promote it. An existing member keeps its
    /// suffrage and gets the new address, once it no longer responds at the old one. Other members with the same
    /// address are removed first, if quorum allows. If the server had left or was removed on request, a cordon or drain
    /// from before that is lifted.
    ///
    /// Use this for an operator's request, and [`Autopilot::admit`] for a server that asks to join.
    ///
    /// # Errors
    /// See [`AddServerError`]. Dropping the future does not undo anything.
    pub async fn add_server(
        &self,
        id: impl Into<ServerId>,
        address: impl Into<ServerAddress>,
    ) -> Result<AddServerOutcome, AddServerError> {
        let (id, address) = (id.into(), address.into());
        decide!(self, Request::AddServer { id, address }, Addition)
    }

    /// Adds a server that joins by itself. Like [`Autopilot::add_server`], except that a server that left or was removed
    /// on request is rejected until it is added explicitly or restarts with a higher `incarnation`. One that was removed
    /// for silence is accepted, unless a member now has its address.
    ///
    /// # Errors
    /// See [`AddServerError`]. Dropping the future does not undo anything.
    #[doc(alias = "join")]
    pub async fn admit(
        &self,
        id: impl Into<ServerId>,
        address: impl Into<ServerAddress>,
        incarnation: Option<u64>,
    ) -> Result<AddServerOutcome, AddServerError> {
        decide!(self, Request::Admit { id: id.into(), address: address.into(), incarnation }, Addition)
    }

    /// Removes all eligible dead servers now, one at a time, even if automatic removal or reconciliation is
    /// disabled. It waits neither for the grace period nor for a replacement, but the quorum and `min_quorum` are
    /// kept. So it may leave two voters of three, which the finding `few-voters` then reports.
    ///
    /// A server that still replicates or is in an approved restart is kept.
    /// Reports the removed servers, and why the others were kept.
    ///
    /// # Errors
    /// See [`PruneError`]; a follower names the leader. Dropping the future does not undo anything.
    pub async fn remove_dead_servers(&self) -> Result<PruneReport, PruneError> {
        Ok(decide!(self, Request::RemoveDeadServers, Cleanup))
    }

    /// Gracefully removes a member, if the cluster can continue without it. A healthy standby that the promoter wants
    /// in its place is promoted first, without the stabilization time. If its vote is still needed, voters that have stopped
    /// are demoted. The leader is not removed: after [`LeaveResponse::Leads`], transfer leadership and call this on the new
    /// leader. A server that is no member has left, but see [`Autopilot::refuse_unknown_ids`].
    ///
    /// # Errors
    /// See [`RequestError`]. A retry is safe. Dropping the future does not undo anything.
    pub async fn leave(&self, server: impl Into<ServerId>) -> Result<LeaveResponse, RequestError> {
        let id = server.into();
        Ok(decide!(self, Request::Leave(id), Leave))
    }

    /// Removes a member on request, if the other voters are a working quorum without it; see [`Autopilot::force`].
    /// A standby is promoted first, as for a leave, unless reconciliation is disabled. Returns the log index of the new
    /// configuration, once the tombstone is stored. If autopilot has already removed the server as dead, that becomes final.
    ///
    /// To retire a running server, prefer [`Autopilot::leave`], which also frees a voter that the quorum needs, and spares
    /// the leader's election. For servers that have failed, use [`Autopilot::remove_dead_servers`].
    ///
    /// # Errors
    /// See [`RemoveServerError`]. Dropping the future does not undo anything.
    pub async fn remove_server(&self, id: impl Into<ServerId>) -> Result<LogIndex, RemoveServerError> {
        let id = id.into();
        decide!(self, Request::RemoveServer(id), Removal)
    }

    /// Checks whether [`Autopilot::remove_server`] would be refused now, without removing the member.
    ///
    /// # Errors
    /// See [`RemoveServerError`]. Cancel safe.
    pub async fn check_removal(&self, id: impl Into<ServerId>) -> Result<(), RemoveServerError> {
        let id = id.into();
        decide!(self, Request::CheckRemoval(id), Removal).map(drop)
    }

    /// Transfers leadership to `to`, or else to the most suitable healthy voter. Returns the target once this server is no
    /// longer the leader. The transfer is refused if an override or a hold bars the target, or unless the target and a quorum
    /// persist a test write; [`RequestError::code`] says why.
    ///
    /// # Errors
    /// See [`RequestError`]. Membership is never changed. After an error this server may or may not be the
    /// leader. Dropping the future does not undo anything.
    pub async fn transfer_leadership(&self, to: Option<ServerId>) -> Result<ServerId, RequestError> {
        Ok(decide!(self, Request::TransferLeadership(to), Transfer))
    }

    /// Returns a handle whose requests skip the last safety check of every change. They can remove a server that the
    /// quorum needs or that still replicates, change the address of a member that still responds, and make a cordoned
    /// server the leader. Removals and transfers succeed even if the ledger cannot be read or stored. The engine's own
    /// checks remain.
    ///
    /// An engine that resolves addresses by itself may already reach a member at its new address. Use this to record
    /// that address in the configuration.
    #[must_use]
    pub fn force(&self) -> Self {
        Self { is_forced: true, ..self.clone() }
    }

    /// Returns a handle whose [`leave`](Self::leave), [`safe_to_stop`](Self::safe_to_stop) and
    /// [`prepare_stop`](Self::prepare_stop) fail with the code `not-member` for an id that is no member, has no tombstone, and
    /// is unknown to the application. Use it for ids that a person has typed.
    ///
    /// Otherwise they succeed, because the server may be about to join, or may have left under a leader that stored no
    /// ledger.
    #[must_use]
    pub fn refuse_unknown_ids(&self) -> Self {
        Self { refuses_unknown_ids: true, ..self.clone() }
    }

    /// Returns the records of removed servers as of the last round, each with the actor and the reason: at most
    /// [`History::TOMBSTONES_MAX`](crate::core::History::TOMBSTONES_MAX).
    ///
    /// # Errors
    /// See [`RequestError`]. Cancel safe.
    pub async fn tombstones(&self) -> Result<Vec<Tombstone>, RequestError> {
        self.call(|reply| Command::Tombstones { reply }).await
    }
}

/// # Control the run
impl Autopilot {
    /// Stops autopilot and waits until it has stopped. No step is taken afterwards, and the state is empty. The
    /// wait is bounded even if the engine or the application hangs. Idempotent and cancel safe.
    ///
    /// A change that was already submitted to the engine may still take effect.
    pub async fn stop(&self) {
        self.shared.cancel.cancel();
        self.wait_for_exit().await;
    }

    /// Returns whether autopilot is running.
    #[must_use]
    pub fn status(&self) -> Status {
        let status = *self.shared.status.borrow();
        if status == Status::Running && self.shared.cancel.is_cancelled() {
            return Status::ShuttingDown;
        }
        status
    }

    /// Returns the Raft term of this run. It makes no decisions in any other term, but see
    /// [`Autopilot::enable_reconciliation`].
    #[must_use]
    pub fn term(&self) -> Term {
        self.shared.term()
    }

    /// Enables automatic changes. Requests such as [`Autopilot::add_server`] are not affected.
    ///
    /// From then on, a run without a supervisor continues whenever this server leads a later term, and loads the state
    /// of the previous leader. So a program can start one run per server, and call this whenever it gains leadership.
    pub fn enable_reconciliation(&self) {
        self.shared.follows_terms.store(true, Ordering::Relaxed);
        self.shared.reconciliation.store(true, Ordering::Relaxed);
    }

    /// Disables automatic promotions, demotions, removals and leadership transfers. Monitoring continues.
    ///
    /// This affects only this run. For maintenance, prefer [`Autopilot::pause`], which expires by itself and is
    /// stored in the ledger for the next leader.
    pub fn disable_reconciliation(&self) {
        self.shared.reconciliation.store(false, Ordering::Relaxed);
    }

    /// Returns the modes of the last round, whether they were chosen or implied; `None` before the first.
    #[must_use]
    pub fn modes(&self) -> Option<Modes> {
        *self.shared.modes.lock()
    }

    /// Returns whether automatic changes are enabled.
    #[must_use]
    pub fn is_reconciliation_enabled(&self) -> bool {
        self.shared.is_reconciliation_enabled()
    }
}

/// # Preview changes
impl Autopilot {
    /// Returns the plan of the last round. Empty after a stop.
    #[must_use]
    pub fn last_plan(&self) -> Arc<Plan> {
        self.shared.plan.borrow().clone()
    }

    /// Computes the steps that autopilot would take, from a fresh observation and without executing them.
    ///
    /// Use [`Autopilot::last_plan`] to see what was already decided, and [`Autopilot::preview`] to try other
    /// settings.
    ///
    /// # Errors
    /// See [`RequestError`]. Cancel safe.
    pub async fn plan(&self) -> Result<DryRunPlan, RequestError> {
        self.call(|reply| Command::Plan { reply }).await
    }

    /// Executes the steps of a dry-run plan that are due now, even if reconciliation is disabled. Each step must
    /// match the one that a fresh round chooses, so all safety rules apply. Stops at the first mismatch.
    ///
    /// # Errors
    /// See [`ApplyError`]. Dropping the future does not undo anything.
    pub async fn apply(&self, plan: DryRunPlan) -> Result<ApplyReport, ApplyError> {
        let plan = Box::new(plan);
        decide!(self, Request::Apply(plan), Plan)
    }

    /// Predicts the steps that autopilot would take with this configuration and, if given, this promoter. Changes
    /// nothing.
    ///
    /// # Errors
    /// See [`RequestError`]. Cancel safe.
    #[doc(alias = "dry run")]
    pub async fn preview(
        &self,
        config: crate::Config,
        promoter: Option<Arc<dyn crate::Promoter>>,
    ) -> Result<crate::plan::Preview, RequestError> {
        let settings = Box::new(PreviewSettings { capacity: None, config, promoter });
        self.call(|reply| Command::Preview { settings, reply }).await
    }

    /// Like [`Autopilot::preview`], with other settings for the capacity too, such as a lower size.
    ///
    /// # Errors
    /// See [`RequestError`]. Cancel safe.
    pub async fn preview_with_capacity(
        &self,
        config: crate::Config,
        promoter: Option<Arc<dyn crate::Promoter>>,
        capacity: crate::capacity::CapacityConfig,
    ) -> Result<crate::plan::Preview, RequestError> {
        let settings = Box::new(PreviewSettings { capacity: Some(capacity), config, promoter });
        self.call(|reply| Command::Preview { settings, reply }).await
    }
}

/// # Drive an autoscaler
impl Autopilot {
    /// Returns which machines to start and to terminate, as of the last round. Only a leader that has a quorum and has
    /// loaded the ledger knows that; any other server returns `None`.
    #[must_use]
    pub fn capacity(&self) -> Option<Arc<Capacity>> {
        self.shared.capacity.borrow().clone()
    }

    /// Subscribes to changes of [`Autopilot::capacity`]. The channel closes when autopilot has stopped.
    #[must_use]
    pub fn capacity_changes(&self) -> watch::Receiver<Option<Arc<Capacity>>> {
        self.shared.capacity.clone()
    }
}

impl Autopilot {
    /// Waits until the task has exited, for any reason.
    pub(crate) async fn wait_for_exit(&self) {
        let mut status = self.shared.status.clone();
        // An error also means that the task has exited.
        let _ = status.wait_for(|status| *status == Status::NotRunning).await;
    }

    /// Returns whether a stop was requested.
    pub(crate) fn was_stopped(&self) -> bool {
        self.shared.cancel.is_cancelled()
    }

    /// Repeats the request while the ledger is unread. Waiting here keeps the task free, so a faulty leader can hand over.
    pub(super) async fn request(&self, request: Request) -> Result<Response, RequestError> {
        let deadline = Instant::now() + self.shared.ledger_wait;
        loop {
            let has_waited = Instant::now() >= deadline;
            let caller = Caller {
                by: self.by.clone(),
                is_forced: self.is_forced,
                refuses_unknown_ids: self.refuses_unknown_ids,
                incarnation: self.incarnation,
                has_waited,
            };
            match self.call(|reply| Command::Request { request: request.clone(), caller, reply }).await {
                Err(RequestError::LedgerUnread { .. }) if !has_waited => {
                    drop(self.shared.retry_pause().await);
                }
                response => return response,
            }
        }
    }

    pub(crate) async fn call<T>(&self, command: impl FnOnce(Reply<T>) -> Command) -> Result<T, RequestError> {
        let (reply, mut response) = oneshot::channel();
        self.send(command(reply))?;
        // A request that is sent while the task ends can stay in the closed queue, and its reply is never dropped.
        tokio::select! {
            biased;
            result = &mut response => result.ok(),
            () = self.shared.requests.closed() => response.try_recv().ok(),
        }
        .ok_or(RequestError::Stopped)?
    }

    pub(crate) fn send(&self, command: Command) -> Result<(), RequestError> {
        if self.shared.cancel.is_cancelled() {
            return Err(RequestError::NotRunning);
        }
        self.shared.requests.try_send(command).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => RequestError::Overloaded,
            mpsc::error::TrySendError::Closed(_) => RequestError::NotRunning,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::driver::state::publisher::Published;

    #[tokio::test(start_paused = true)]
    async fn request_left_in_closed_queue_fails() {
        let (requests, mut queue) = mpsc::channel(1);
        let published = Published::new();
        let shared = Arc::new(Shared {
            runtime: Handle::current(),
            ledger_wait: Duration::ZERO,
            modes: Mutex::default(),
            term: AtomicU64::new(1),
            follows_terms: AtomicBool::new(false),
            is_supervised: false,
            clock: Clock::system(),
            epoch: RUN_START,
            cancel: CancellationToken::new(),
            reconciliation: AtomicBool::new(true),
            requests,
            state: published.state.subscribe(),
            plan: published.plan.subscribe(),
            status: published.status.subscribe(),
            overrides: published.overrides.subscribe(),
            findings: published.findings.subscribe(),
            capacity: published.capacity.subscribe(),
            events: broadcast::Sender::new(1),
            inherited_audit: Mutex::default(),
        });
        let autopilot = Autopilot {
            shared,
            by: Actor::REQUESTER,
            is_forced: false,
            refuses_unknown_ids: false,
            incarnation: None,
        };
        // This leaves the request in the queue, as a send does that races with the end of the task.
        let both = async { tokio::join!(biased; autopilot.voters_count(), async { queue.close() }) };
        let (count, ()) = tokio::time::timeout(Duration::from_secs(20), both).await.expect("a reply");
        assert!(matches!(count, Err(RequestError::Stopped)), "{count:?}");
    }
}
