//! The state of the autopilot task for one run, and the values that it publishes to handles after each round.

use std::sync::Arc;
use std::time::Duration;

use raft_types::{ServerId, Time};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::change::{ChangeRequest, InFlight, PendingRemoval};
use super::event_log::EventLog;
use super::records::RecentRounds;
use super::running_probe::RunningProbe;
use crate::core::{Conditions, RoundBuffers, Run};
use crate::driver::calls::external::ExternalCalls;
use crate::driver::calls::isolate::CallError;
use crate::driver::handle::autopilot::{Shared, Status};
use crate::driver::handle::command::Request;
use crate::model::{
    Actor, Capacity, ClusterError, ClusterView, Config, Event, EventKind, Finding, KnownServer, Machine,
    Overrides, Plan, Reason, State, Verdict,
};
use crate::promoter::{Promoter, Requirements};

/// Why the ledger is not loaded at the start of a term.
pub(crate) const NOT_REQUESTED_YET: &str = "it has not been requested yet";

/// The values that the task publishes to handles. Cleared when the task exits, even by a panic.
#[derive(Debug)]
pub(crate) struct Published {
    pub(crate) state: watch::Sender<Arc<State>>,
    pub(crate) plan: watch::Sender<Arc<Plan>>,
    status: watch::Sender<Status>,
    overrides: watch::Sender<Arc<Overrides>>,
    findings: watch::Sender<Arc<[Finding]>>,
    capacity: watch::Sender<Option<Arc<Capacity>>>,
}

/// The receiving ends of [`Published`].
pub(crate) struct Subscriptions {
    pub(crate) state: watch::Receiver<Arc<State>>,
    pub(crate) plan: watch::Receiver<Arc<Plan>>,
    pub(crate) status: watch::Receiver<Status>,
    pub(crate) overrides: watch::Receiver<Arc<Overrides>>,
    pub(crate) findings: watch::Receiver<Arc<[Finding]>>,
    pub(crate) capacity: watch::Receiver<Option<Arc<Capacity>>>,
}

impl Published {
    pub(crate) fn new() -> (Self, Subscriptions) {
        let (state, state_rx) = watch::channel(Arc::default());
        let (plan, plan_rx) = watch::channel(Arc::default());
        let (status, status_rx) = watch::channel(Status::Running);
        let (overrides, overrides_rx) = watch::channel(Arc::default());
        let (findings, capacity) = (watch::Sender::new(Arc::default()), watch::Sender::new(None));
        let subscriptions = Subscriptions {
            state: state_rx,
            plan: plan_rx,
            status: status_rx,
            overrides: overrides_rx,
            findings: findings.subscribe(),
            capacity: capacity.subscribe(),
        };
        (Self { state, plan, status, overrides, findings, capacity }, subscriptions)
    }

    pub(crate) fn clear(&self) {
        self.state.send_replace(Arc::default());
        self.plan.send_replace(Arc::default());
        self.findings.send_replace(Arc::default());
        self.set_capacity(None);
    }

    /// Wakes the subscribers only if the value has changed.
    pub(crate) fn set_capacity(&self, capacity: Option<Capacity>) {
        if self.capacity.borrow().as_deref() != capacity.as_ref() {
            self.capacity.send_replace(capacity.map(Arc::new));
        }
    }
}

impl Drop for Published {
    fn drop(&mut self) {
        self.clear();
        self.overrides.send_replace(Arc::default());
        self.status.send_replace(Status::NotRunning);
    }
}

/// Everything that one run of autopilot owns.
pub(crate) struct Task {
    pub(crate) external: ExternalCalls,
    pub(crate) shared: Arc<Shared>,
    pub(crate) requests: mpsc::Receiver<Request>,
    pub(crate) published: Published,
    pub(crate) loop_state: Run,
    pub(crate) overrides: Overrides,
    pub(crate) conditions: Conditions,
    /// The probe in flight that checks the disks of an idle cluster.
    pub(crate) periodic_probe: Option<RunningProbe>,
    /// The calls in flight to servers that were removed for silence.
    pub(crate) calls: JoinSet<Result<Option<Machine>, ClusterError>>,
    /// Whether the engine has turned out not to support such calls.
    pub(crate) cannot_readmit: bool,
    pub(crate) event_log: EventLog,
    /// The configuration used in the last round.
    pub(crate) config: Config,
    /// The promoter that the application last returned, or the error if none has been obtained yet.
    pub(crate) policy: Result<Arc<dyn Promoter>, CallError>,
    /// The policy settings of the last round.
    pub(crate) policy_settings: Option<Arc<str>>,
    /// What the promoter last required.
    pub(crate) requirements: Requirements,
    pub(crate) recent_rounds: RecentRounds,
    /// Whether everything that earlier leaders committed is applied on this server.
    pub(crate) caught_up: bool,
    /// Why the previous leader's ledger is not loaded yet; `None` once it is.
    pub(crate) ledger_load_error: Option<String>,
    /// Whether there are overrides that the application has not stored yet.
    pub(crate) overrides_dirty: bool,
    /// Whether the request in progress was forced, and so skips the gate.
    pub(crate) skip_safety_check: bool,

    /// The findings of the last round, without those about failed calls to the application.
    pub(crate) cluster_findings: Vec<Finding>,
    /// The requested removal in progress. Removing the leader stops this run, and the caller gets a reply even then.
    pub(crate) pending_removal: Option<PendingRemoval>,
    /// The change that the engine is executing.
    pub(crate) in_flight: Option<InFlight>,
    /// Changes with an unknown outcome, which a later observation may resolve.
    pub(crate) unresolved_changes: Vec<ChangeRequest>,
    /// Whether the application has yet to be notified of the latest state.
    pub(crate) notify_pending: bool,
    /// Allocations that the next round can reuse.
    pub(crate) buffers: RoundBuffers,
}

impl Task {
    pub(crate) fn new(
        external: ExternalCalls,
        shared: Arc<Shared>,
        requests: mpsc::Receiver<Request>,
        published: Published,
    ) -> Self {
        let loop_state = Self::new_loop_state(&external, &shared);
        Self {
            external,
            shared,
            requests,
            published,
            loop_state,
            overrides: Overrides::default(),
            conditions: Conditions::default(),
            periodic_probe: None,
            calls: JoinSet::new(),
            cannot_readmit: false,
            event_log: EventLog::default(),
            config: Config::default(),
            policy: Err(CallError::Blocked),
            policy_settings: None,
            requirements: Requirements::default(),
            recent_rounds: RecentRounds::default(),
            caught_up: false,
            ledger_load_error: Some(String::from(NOT_REQUESTED_YET)),
            overrides_dirty: false,
            skip_safety_check: false,

            cluster_findings: Vec::new(),
            pending_removal: None,
            in_flight: None,
            unresolved_changes: Vec::new(),
            notify_pending: false,
            buffers: RoundBuffers::default(),
        }
    }

    pub(crate) fn new_loop_state(external: &ExternalCalls, shared: &Shared) -> Run {
        Run::new(shared.term(), shared.now(), external.intervals.update, external.intervals.reconcile)
            .with_fast_repair(external.fast_repair)
    }

    pub(crate) fn latest_state_and_plan(&self) -> (Arc<State>, Arc<Plan>) {
        (self.shared.state.borrow().clone(), self.shared.plan.borrow().clone())
    }

    /// Makes the next tick of the control loop reconcile, so that a follow-up step need not wait for the full interval.
    pub(crate) fn reconcile_soon(&mut self) {
        self.loop_state.reconcile_soon(self.now());
    }

    /// Creates an event with autopilot as the actor and without a configuration index.
    pub(crate) fn new_event(&self, what: EventKind, server: ServerId, reason: Reason) -> Event {
        Event {
            sequence: 0,
            at: self.now(),
            term: self.shared.term(),
            actor: Actor::AUTOPILOT,
            what,
            server,
            reason,
            decided_on: None,
            index: None,
            inputs: None,
        }
    }

    /// Assigns the next sequence number, and logs and publishes the event. Callers do not log it again.
    pub(crate) fn emit(&mut self, event: Event) {
        self.event_log.sequence += 1;
        let event = Event { sequence: self.event_log.sequence, ..event };
        let Event { what, server, actor, reason, .. } = &event;
        if *what == EventKind::Failed {
            tracing::warn!(%what, %server, by = %actor, %reason, "autopilot");
        } else {
            tracing::info!(%what, %server, by = %actor, %reason, "autopilot");
        }
        self.event_log.push(&event);
        // Having no subscribers is not an error.
        let _ = self.shared.events.send(event);
    }

    /// Returns the leader's id, which is the subject of cluster-wide events.
    pub(crate) fn leader(&self) -> ServerId {
        let leader = self.shared.state.borrow().leader.clone();
        leader.unwrap_or_else(|| ServerId::from(""))
    }

    /// Publishes the findings and logs the new ones.
    pub(crate) fn publish_findings(&self) {
        let findings: Arc<[Finding]> =
            self.cluster_findings.iter().cloned().chain(self.external.faults.findings()).collect();
        let previous = self.published.findings.send_replace(findings.clone());
        for finding in findings.iter() {
            if !previous.iter().any(|old| old.code == finding.code && old.server == finding.server) {
                tracing::warn!(code = finding.code, "{finding}");
            }
        }
    }

    /// Marks the step of the published plan as deferred, with the reason.
    pub(crate) fn defer_step(&self, reason: &Reason) {
        self.published.plan.send_modify(|published| {
            let plan = Arc::make_mut(published);
            plan.step = None;
            let chosen = plan.decisions.iter_mut().filter(|decision| decision.verdict == Verdict::Chosen);
            chosen.for_each(|decision| {
                (decision.verdict, decision.reason) = (Verdict::Deferred, reason.clone());
            });
        });
    }

    /// Whether this server leads in the term of this run.
    pub(crate) fn leads(&self, view: &ClusterView) -> bool {
        view.is_leader && view.term == self.shared.term()
    }

    pub(crate) async fn leader_view(&self) -> Result<ClusterView, ClusterError> {
        let view = self.external.view().await?;
        if self.leads(&view) {
            return Ok(view);
        }
        Err(ClusterError::NotLeader { leader: view.leader })
    }

    /// Handles a failed engine query. The last state stays published until it exceeds the maximum age of a measurement.
    pub(crate) fn on_view_error(&self, error: &ClusterError) {
        tracing::warn!(%error, "failed to get the cluster view from the engine");
        let published = self.published.state.borrow().clone();
        if !published.is_empty() && self.now().since(published.at) > self.loop_state.age_max() {
            self.published.clear();
        }
    }

    pub(crate) fn publish_overrides(&self) {
        let published = self.published.overrides.borrow().clone();
        if *published != self.overrides {
            self.published.overrides.send_replace(Arc::new(self.overrides.clone()));
        }
    }

    /// Records time spent in one of autopilot's own calls, capped at `limit`, so that it is not mistaken for a process
    /// pause.
    pub(crate) fn record_busy_time(&mut self, since: Time, limit: Duration) {
        self.loop_state.was_busy(self.now().since(since).min(limit));
    }

    /// Returns what the application last reported about a server.
    pub(crate) fn known_server(&self, id: &ServerId) -> Option<KnownServer> {
        self.loop_state.known().servers.get(id).cloned()
    }

    pub(crate) fn now(&self) -> Time {
        self.shared.now()
    }
}
