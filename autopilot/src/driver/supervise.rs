//! Starts autopilot when this server gains leadership, stops it on loss and restarts it after a panic. At most one run
//! exists at a time.

use std::time::Duration;

use async_trait::async_trait;
use raft_types::Term;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use super::builder::Builder;
use super::handle::autopilot::Autopilot;

/// Whether this server is the leader.
/// *For authors of engines.*
/// *Requires feature `tokio`.*
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leadership {
    /// This server is the leader.
    Leader {
        /// The term in which it leads.
        term: Term,
    },
    /// This server is not the leader.
    Follower,
}

/// A stream of leadership changes.
/// *For authors of engines.*
/// *Requires feature `tokio`.*
#[async_trait]
pub trait LeadershipSource: Send + 'static {
    /// Returns the next change, or `None` when the stream has ended. The first call returns the current status
    /// immediately. Superseded changes may be skipped. Must be cancel safe.
    async fn next(&mut self) -> Option<Leadership>;
}

/// A [`LeadershipSource`] over a watch channel. Yields the current value, then each observed change.
/// *For authors of engines.*
/// *Requires feature `tokio`.*
///
/// # Example
///
/// ```
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() {
/// use autopilot::testing::{FakeApplication, FakeCluster};
/// use autopilot::{Autopilot, Leadership, Server, Term, WatchedLeadership, supervise};
///
/// // Fakes for your Raft implementation, and for an application that reports n1 as alive.
/// let cluster = FakeCluster::new(vec![Server::voter("n1", "10.0.0.1:8300")]);
/// let application = FakeApplication::knowing(&["n1"]);
/// let (leadership, watched) = tokio::sync::watch::channel(Leadership::Follower);
///
/// let builder = Autopilot::builder(cluster, application);
/// let supervisor = supervise(WatchedLeadership::from(watched), builder);
/// leadership.send_replace(Leadership::Leader { term: Term(1) });
/// let mut changes = supervisor.changes();
/// changes.wait_for(Option::is_some).await.unwrap();
/// assert!(supervisor.current().unwrap().state().healthy);
///
/// leadership.send_replace(Leadership::Follower); // stops autopilot
/// changes.wait_for(Option::is_none).await.unwrap();
/// supervisor.stop().await;
/// # }
/// ```
#[derive(Debug)]
pub struct WatchedLeadership {
    receiver: watch::Receiver<Leadership>,
    started: bool,
}

impl From<watch::Receiver<Leadership>> for WatchedLeadership {
    fn from(receiver: watch::Receiver<Leadership>) -> Self {
        Self { receiver, started: false }
    }
}

#[async_trait]
impl LeadershipSource for WatchedLeadership {
    async fn next(&mut self) -> Option<Leadership> {
        if self.started {
            self.receiver.changed().await.ok()?;
        }
        self.started = true;
        Some(*self.receiver.borrow_and_update())
    }
}

/// A handle to the task started by [`supervise`]. Cheap to clone; dropping it does not stop anything.
/// *Requires feature `tokio`.*
#[derive(Clone, Debug)]
pub struct Supervisor {
    cancel: CancellationToken,
    current: watch::Receiver<Option<Autopilot>>,
}

impl Supervisor {
    /// Returns the running autopilot, if this server is the leader.
    #[must_use]
    pub fn current(&self) -> Option<Autopilot> {
        self.current.borrow().clone()
    }

    /// Subscribes to starts and stops of autopilot. The channel closes when the supervisor has stopped.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<Option<Autopilot>> {
        self.current.clone()
    }

    /// Stops the supervisor and the running autopilot, and waits for both. Cancel safe.
    pub async fn stop(&self) {
        self.cancel.cancel();
        // The channel closes when everything has stopped.
        let mut current = self.current.clone();
        while current.changed().await.is_ok() {}
    }
}

/// The restart backoff after a crash doubles from the first value up to the second.
const RESTART_MIN: Duration = Duration::from_secs(1);
const RESTART_MAX: Duration = Duration::from_secs(60);

/// Starts autopilot whenever `source` reports that this server is the leader. Stops it, and waits for it to
/// exit, whenever the term changes or leadership is lost.
/// *Requires feature `tokio`.*
///
/// If the source ends or panics, autopilot and the supervisor stop. A run that panics is restarted after one
/// second, with exponential backoff up to one minute within a term. A run stopped through its own handle stays
/// stopped until the next term. Every run logs in the `tracing` span that is current now.
///
/// ```
/// # #[cfg(feature = "raft")] {
/// use std::time::Duration;
/// use autopilot::{Autopilot, RaftApplication, Supervisor, supervise};
///
/// fn start(raft: &raft::Raft) -> Supervisor {
///     // A member counts as failed after 5 s without a response.
///     let application = RaftApplication::new(raft, Duration::from_secs(5));
///     supervise(raft.leadership(), Autopilot::builder(raft.clone(), application))
/// }
/// # mod fixture { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/front_page.rs")); }
/// # fixture::run(async |leader, follower| {
/// #     let (leading, following) = (start(leader), start(follower));
/// #     assert_eq!(fixture::running(&leading).await.voters_count().await.unwrap(), 3);
/// #     assert!(following.current().is_none());
/// # });
/// # }
/// ```
///
/// Call it once on every server. On the leader, [`Supervisor::current`] returns the [`Autopilot`] handle. On any server,
/// [`Supervisor::leader`] says where a request must go, and `Raft::call_leader` can take it there. To keep operator overrides
/// and tombstones across a failover, add `RaftApplication::ledger`, or implement `store_ledger` and `load_ledger`.
///
/// Consul's pattern, with one run on every server, works too: start it with [`Builder::reconciliation`] off, and call
/// [`Autopilot::enable_reconciliation`] and [`Autopilot::disable_reconciliation`] as leadership changes.
///
/// # Panics
/// Outside a tokio runtime with time enabled.
pub fn supervise(source: impl LeadershipSource, mut builder: Builder) -> Supervisor {
    builder.is_supervised = true;
    let cancel = CancellationToken::new();
    let (current_tx, current) = watch::channel(None);
    let supervisor = Supervisor { cancel: cancel.clone(), current };
    tokio::spawn(
        async move {
            let mut task =
                SupervisorTask { builder, current: current_tx, term: None, running: None, restart: None };
            task.run(source, &cancel).await;
            task.stop().await;
        }
        .in_current_span(),
    );
    supervisor
}

/// Reads the source in a separate task, to contain its panics.
fn spawn_reader(mut source: impl LeadershipSource) -> (watch::Receiver<Leadership>, AbortOnDropHandle<()>) {
    let (sender, leadership) = watch::channel(Leadership::Follower);
    let reader = tokio::spawn(
        async move {
            while let Some(change) = source.next().await {
                sender.send_replace(change);
            }
        }
        .in_current_span(),
    );
    (leadership, AbortOnDropHandle::new(reader))
}

struct SupervisorTask {
    builder: Builder,
    current: watch::Sender<Option<Autopilot>>,
    /// The term in which this server is the leader, if any.
    term: Option<Term>,
    running: Option<Autopilot>,
    restart: Option<Restart>,
}

/// A scheduled restart after a crash.
#[derive(Clone, Copy)]
struct Restart {
    at: Instant,
    delay: Duration,
}

impl SupervisorTask {
    async fn run(&mut self, source: impl LeadershipSource, cancel: &CancellationToken) {
        let (mut leadership, _reader) = spawn_reader(source);
        loop {
            let running = self.running.clone();
            let restart = self.restart;
            tokio::select! {
                () = cancel.cancelled() => return,
                changed = leadership.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let term = match *leadership.borrow_and_update() {
                        Leadership::Leader { term } => Some(term),
                        Leadership::Follower => None,
                    };
                    self.set_term(term).await;
                }
                () = exited(running) => self.on_exit(),
                () = restart_due(restart, self.running.is_some()) => self.start().await,
            }
        }
    }

    async fn set_term(&mut self, term: Option<Term>) {
        if term == self.term {
            return;
        }
        self.stop().await;
        self.term = term;
        self.restart = None;
        self.start().await;
    }

    async fn start(&mut self) {
        let Some(term) = self.term else { return };
        let started = self.builder.start(term).await;
        self.running = Some(started.clone());
        self.current.send_replace(Some(started));
    }

    async fn stop(&mut self) {
        if let Some(running) = self.running.take() {
            self.current.send_replace(None);
            running.stop().await;
        }
    }

    fn on_exit(&mut self) {
        self.current.send_replace(None);
        let was_stopped = self.running.take().is_some_and(|autopilot| autopilot.was_stopped());
        if was_stopped {
            self.restart = None;
            return;
        }
        let delay = self.restart.map_or(RESTART_MIN, |last| (last.delay * 2).min(RESTART_MAX));
        tracing::error!(pause = ?delay, "autopilot exited unexpectedly; restarting after a delay");
        self.restart = Some(Restart { at: Instant::now() + delay, delay });
    }
}

async fn exited(running: Option<Autopilot>) {
    match running {
        Some(running) => running.wait_for_exit().await,
        None => std::future::pending().await,
    }
}

async fn restart_due(restart: Option<Restart>, running: bool) {
    match restart {
        Some(restart) if !running => tokio::time::sleep_until(restart.at).await,
        Some(_) | None => std::future::pending().await,
    }
}
