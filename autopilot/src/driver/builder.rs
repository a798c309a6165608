//! How an autopilot is put together and started.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use raft_types::{Clock, Term};
use tokio::sync::{Mutex, broadcast, mpsc};
use tokio_util::sync::CancellationToken;

use super::handle::{Autopilot, Shared};
use super::ports::{CallSlots, Ports};
use super::task::{Published, Shown, Task};
use crate::model::Actor;
use crate::ports::{ApplicationIntegration, Cluster};
use crate::promoter::{Promoter, StablePromoter};

/// How many requests may wait. Requests are made by people and by joining servers, so few are ever under way.
const COMMANDS_MAX: usize = 64;

/// How often the task looks and acts, and how long it waits for others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Intervals {
    /// How often the state is computed. Default: 2 s.
    pub update: Duration,
    /// How often members may be changed. Default: 10 s. After a performed step the next one may follow at the
    /// next update, so that work of several steps does not take this long for each.
    pub reconcile: Duration,
    /// How long one question to the engine, the application or the promoter may take. Default: half of
    /// `update`.
    pub query: Duration,
    /// How long one change of members may take. Default: 5 s. After that its outcome counts as unknown.
    pub change: Duration,
}

impl Intervals {
    /// No interval is shorter than this; a zero would spin.
    pub const MIN: Duration = Duration::from_millis(1);
    /// No interval is longer than this: a year.
    pub const MAX: Duration = Duration::from_secs(365 * 86_400);

    fn within_bounds(self) -> Self {
        let bounded = |interval: Duration| interval.clamp(Self::MIN, Self::MAX);
        Self {
            update: bounded(self.update),
            reconcile: bounded(self.reconcile),
            query: bounded(self.query),
            change: bounded(self.change),
        }
    }
}

impl Default for Intervals {
    fn default() -> Self {
        Self {
            update: Duration::from_secs(2),
            reconcile: Duration::from_secs(10),
            query: Duration::from_secs(1),
            change: Duration::from_secs(5),
        }
    }
}

/// Puts an [`Autopilot`] together. Can be started more than once, one run after the other; clones count as
/// one builder.
#[derive(Clone)]
pub struct Builder {
    cluster: Arc<dyn Cluster>,
    application: Arc<dyn ApplicationIntegration>,
    promoter: Arc<dyn Promoter>,
    intervals: Intervals,
    reconciliation: bool,
    clock: Clock,
    /// Kept from run to run: a call that blocks its thread outlives the run that made it.
    slots: Arc<CallSlots>,
    /// The run that was started last.
    last: Arc<Mutex<Option<Autopilot>>>,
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

impl Builder {
    pub(super) fn new(cluster: Arc<dyn Cluster>, application: Arc<dyn ApplicationIntegration>) -> Self {
        Self {
            cluster: cluster.weak().unwrap_or(cluster),
            application,
            promoter: Arc::new(StablePromoter),
            intervals: Intervals::default(),
            reconciliation: true,
            clock: Clock::system(),
            slots: Arc::default(),
            last: Arc::default(),
        }
    }

    /// The policy; [`StablePromoter`] unless set.
    #[must_use]
    pub fn promoter(mut self, promoter: impl Promoter) -> Self {
        self.promoter = Arc::new(promoter);
        self
    }

    /// How often the state is computed; a question may take half of that. Default: 2 s; shorter than
    /// [`Intervals::MIN`] counts as that, longer than [`Intervals::MAX`] as that.
    #[must_use]
    pub fn update_interval(mut self, interval: Duration) -> Self {
        self.intervals.update = interval;
        self.intervals.query = interval / 2;
        self
    }

    /// How often members may be changed. Default: 10 s; shorter than [`Intervals::MIN`] counts as that,
    /// longer than
    /// [`Intervals::MAX`] as that.
    #[must_use]
    pub fn reconcile_interval(mut self, interval: Duration) -> Self {
        self.intervals.reconcile = interval;
        self
    }

    /// All intervals and deadlines at once.
    #[must_use]
    pub fn intervals(mut self, intervals: Intervals) -> Self {
        self.intervals = intervals;
        self
    }

    /// Whether it changes members on its own from the start. Default: true. On a server that does not lead,
    /// or that should only watch, switch it off. A run that does not lead takes no orders, and neither reads
    /// nor stores the ledger.
    #[must_use]
    pub fn reconciliation(mut self, enabled: bool) -> Self {
        self.reconciliation = enabled;
        self
    }

    /// The clock that every rule judges by; [`Clock::system`] unless set, which goes on while the machine is
    /// suspended. After a leap of it nothing is taken away for `health.suspension`. The intervals are timers
    /// of the runtime, and so are deadlines: a test on a paused clock gives the runtime's,
    /// [`runtime_clock`](crate::testing::runtime_clock).
    #[must_use]
    pub fn clock(mut self, clock: Clock) -> Self {
        self.clock = clock;
        self
    }

    /// Starts in `term`: in any other term, and on a server that does not lead, nothing is decided. Returns
    /// with the first state computed, or after a second without it.
    ///
    /// A builder has one run at a time: an earlier one is stopped first, and waited for. Two builders on one
    /// engine do not know of each other: the engine still makes every change on the configuration it was
    /// decided on, and each run has its own limits and audit.
    ///
    /// # Panics
    /// Outside a tokio runtime with time enabled.
    pub async fn start(&self, term: Term) -> Autopilot {
        let mut last = self.last.lock().await;
        if let Some(before) = last.take() {
            before.stop().await;
        }
        let (requests, received) = mpsc::channel(COMMANDS_MAX);
        let (published, Shown { state, plan, status, hand, findings }) = Published::new();
        let shared = Arc::new(Shared {
            term,
            epoch: self.clock.now(),
            clock: self.clock.clone(),
            cancel: CancellationToken::new(),
            reconciliation: AtomicBool::new(self.reconciliation),
            requests,
            state,
            plan,
            status,
            hand,
            findings,
            events: broadcast::Sender::new(Autopilot::EVENTS_MAX),
        });
        let ports = Ports {
            cluster: self.cluster.clone(),
            application: self.application.clone(),
            promoter: self.promoter.clone(),
            intervals: self.intervals.within_bounds(),
            slots: self.slots.clone(),
        };
        let started = Autopilot { shared: shared.clone(), by: Actor::REQUESTER };
        *last = Some(started.clone());
        Task::new(ports, shared, received, published).launch().await;
        started
    }
}
