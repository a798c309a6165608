//! Configures and starts autopilot.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use raft_types::{Clock, Term};
use tokio::sync::{Mutex, broadcast, mpsc};
use tokio_util::sync::CancellationToken;

use super::calls::external::{CallSlots, Collected, ExternalCalls};
use super::calls::faults::Faults;
use super::calls::intervals::Intervals;
use super::handle::autopilot::{Autopilot, Shared};
use super::serve::launch;
use super::state::context::Context;
use super::state::publisher::{Published, Publisher};
use super::task::Task;
use crate::model::{Actor, ChosenModes, HealthRules, VoterFloor};
use crate::ports::{ApplicationIntegration, Cluster, Host};
use crate::promoter::{Promoter, StablePromoter};
use crate::telemetry::Telemetry;

/// The capacity of the request queue. Only operators and joining servers send requests, so few are ever pending.
const COMMANDS_MAX: usize = 64;

/// Configures and starts an [`Autopilot`]. A builder can be started repeatedly, but has one run at a time.
/// Clones count as the same builder.
/// *Requires feature `tokio`.*
#[derive(Clone)]
pub struct Builder {
    cluster: Arc<dyn Cluster>,
    application: Arc<dyn ApplicationIntegration>,
    promoter: Arc<dyn Promoter>,
    /// The reports that a `ManagedRaft` collects.
    pub(crate) collected: Option<Collected>,
    intervals: Intervals,
    reconciliation: bool,
    modes: ChosenModes,
    fast_repair: bool,
    /// Whether `supervise` starts a new run for each term.
    pub(super) is_supervised: bool,
    clock: Clock,
    host: Option<Arc<dyn Host>>,
    has_telemetry: bool,
    /// Admits one call of each kind into user code at a time. Shared between runs, because a call that blocks its
    /// thread outlives the run that made it.
    slots: Arc<CallSlots>,
    /// The run that was started last.
    last_run: Arc<Mutex<Option<Autopilot>>>,
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder")
            .field("promoter", &self.promoter.name())
            .field("intervals", &self.intervals)
            .field("reconciliation", &self.reconciliation)
            .finish_non_exhaustive()
    }
}

/// # Start
impl Autopilot {
    /// Returns a builder for this Raft engine and application. Either may be a shared `Arc`.
    ///
    /// A clone of a `raft::Raft` is held weakly: the server stops when the program drops its last handle, and
    /// [`supervise`](crate::supervise()) then stops too. If `application` needs the server, it should hold a
    /// `raft::WeakRaft`, since a `raft::Raft` keeps the server running. If `cluster` is the only handle,
    /// autopilot holds it strongly.
    pub fn builder(cluster: impl Cluster, application: impl ApplicationIntegration) -> Builder {
        Builder::new(Arc::new(cluster), Arc::new(application))
    }
}

impl Builder {
    fn new(cluster: Arc<dyn Cluster>, application: Arc<dyn ApplicationIntegration>) -> Self {
        let host = cluster.host();
        Self {
            clock: host.clone().map_or_else(Clock::system, |host| Clock::new(move || host.now())),
            host,
            has_telemetry: true,
            cluster: cluster.weak().unwrap_or(cluster),
            application,
            promoter: Arc::new(StablePromoter),
            collected: None,
            intervals: Intervals::default(),
            reconciliation: true,
            modes: ChosenModes::default(),
            fast_repair: true,
            is_supervised: false,
            slots: Arc::default(),
            last_run: Arc::default(),
        }
    }

    /// Sets the promoter. Default: [`StablePromoter`].
    #[must_use]
    pub fn promoter(mut self, promoter: impl Promoter) -> Self {
        self.promoter = Arc::new(promoter);
        self
    }

    /// Sets how often the state is computed, and the query timeout to half of that. Default: 2 s. Clamped
    /// between [`Intervals::MIN`] and [`Intervals::MAX`].
    #[must_use]
    pub fn update_interval(mut self, interval: Duration) -> Self {
        self.intervals.update = interval;
        self.intervals.query = interval / 2;
        self
    }

    /// Sets how often membership may be changed. Default: 10 s. Clamped between [`Intervals::MIN`] and
    /// [`Intervals::MAX`].
    #[must_use]
    pub fn reconcile_interval(mut self, interval: Duration) -> Self {
        self.intervals.reconcile = interval;
        self
    }

    /// Sets all intervals and timeouts.
    #[must_use]
    pub fn intervals(mut self, intervals: Intervals) -> Self {
        self.intervals = intervals;
        self
    }

    /// Sets whether each step runs as soon as it is allowed, without waiting for the reconcile interval. Default: true.
    /// `removal.swap` must be on.
    ///
    /// No step runs early while a voter has been silent for less than 2 s, or one update interval if that is longer. If
    /// [`Autopilot::safe_to_stop`] approved its stop, the voter gets one and a half reconcile intervals to restart.
    #[must_use]
    pub fn fast_repair(mut self, enabled: bool) -> Self {
        self.fast_repair = enabled;
        self
    }

    /// Chooses the health rules. See [`Modes`](crate::config::Modes) for the default.
    #[must_use]
    pub const fn health_rules(mut self, mode: HealthRules) -> Self {
        self.modes.health_rules = Some(mode);
        self
    }

    /// Chooses the floor for automatic removals. See [`Modes`](crate::config::Modes) for the default.
    #[must_use]
    pub const fn voter_floor(mut self, mode: VoterFloor) -> Self {
        self.modes.voter_floor = Some(mode);
        self
    }

    /// Chooses the floor for a configuration that has neither `removal.floor_from_size` nor a `min_quorum`. By default,
    /// that has no floor.
    #[must_use]
    pub const fn fallback_voter_floor(mut self, mode: VoterFloor) -> Self {
        self.modes.fallback_voter_floor = Some(mode);
        self
    }

    /// Chooses whether optional transfers are limited. See [`Modes`](crate::config::Modes) for the default.
    #[must_use]
    pub const fn transfer_limit(mut self, mode: bool) -> Self {
        self.modes.transfer_limit = Some(mode);
        self
    }

    /// Sets whether automatic changes are enabled at start. Default: true. Disable them on a follower, or to monitor
    /// only. A run on a follower accepts no operator overrides, and neither loads nor stores the state that leaders
    /// pass on. A run that starts disabled is not tied to one term: it continues whenever this server leads a later
    /// one.
    #[must_use]
    pub fn reconciliation(mut self, enabled: bool) -> Self {
        self.reconciliation = enabled;
        self
    }

    /// Sets the clock that all rules use. Default: that of a `raft::Raft`, or else [`Clock::system`], which keeps
    /// running while the machine is suspended. After a clock jump, no server is demoted or removed for the time set in `health.suspension`.
    ///
    /// Intervals and timeouts always use the runtime's timers, so a test with paused time on another engine should
    /// pass [`runtime_clock`](crate::testing::runtime_clock).
    #[must_use]
    pub fn clock(mut self, clock: Clock) -> Self {
        self.clock = clock;
        self
    }

    /// Sets whether autopilot reports its [metrics](crate::telemetry). Default: true. Turn that off if you report them yourself.
    #[must_use]
    pub const fn telemetry(mut self, enabled: bool) -> Self {
        self.has_telemetry = enabled;
        self
    }

    /// Starts autopilot for `term`. It makes decisions only while this server is the leader in that term, unless
    /// it starts with [reconciliation](Builder::reconciliation) disabled.
    /// Returns once the first state is computed, or after one second.
    ///
    /// Any earlier run of this builder is stopped and awaited first. Two builders on one engine do not
    /// coordinate: the engine still applies each change only to the configuration it was based on, but each run
    /// has its own limits and audit log.
    ///
    /// Most programs use [`supervise`](crate::supervise()), which calls this whenever the server gains leadership.
    ///
    /// # Panics
    /// Outside a tokio runtime with time enabled.
    pub async fn start(&self, term: Term) -> Autopilot {
        let mut last_run = self.last_run.lock().await;
        if let Some(previous) = last_run.take() {
            previous.stop().await;
        }
        let (requests, request_rx) = mpsc::channel(COMMANDS_MAX);
        let published = Published::new();
        let shared = Arc::new(Shared {
            term: AtomicU64::new(term.0),
            follows_terms: AtomicBool::new(!self.reconciliation),
            is_supervised: self.is_supervised,
            epoch: self.clock.now(),
            clock: self.clock.clone(),
            cancel: CancellationToken::new(),
            reconciliation: AtomicBool::new(self.reconciliation),
            requests,
            runtime: tokio::runtime::Handle::current(),
            ledger_wait: self.intervals.within_bounds().change * 3,
            state: published.state.subscribe(),
            plan: published.plan.subscribe(),
            status: published.status.subscribe(),
            overrides: published.overrides.subscribe(),
            findings: published.findings.subscribe(),
            capacity: published.capacity.subscribe(),
            events: broadcast::Sender::new(Autopilot::EVENTS_MAX),
            modes: parking_lot::Mutex::default(),
            inherited_audit: parking_lot::Mutex::default(),
        });
        let external = ExternalCalls {
            cluster: self.cluster.clone(),
            application: self.application.clone(),
            promoter: self.promoter.clone(),
            collected: self.collected.clone(),
            intervals: self.intervals.within_bounds(),
            fast_repair: self.fast_repair,
            modes: self.modes,
            slots: self.slots.clone(),
            faults: Faults::default(),
        };
        let autopilot = Autopilot {
            shared: shared.clone(),
            by: Actor::REQUESTER,
            is_forced: false,
            refuses_unknown_ids: false,
            incarnation: None,
        };
        *last_run = Some(autopilot.clone());
        let telemetry = self.has_telemetry.then(|| Telemetry::new(self.host.clone()));
        let publisher = Publisher::new(shared.clone(), published, telemetry);
        launch(Task::new(Context::new(external, shared, publisher), request_rx)).await;
        autopilot
    }
}
