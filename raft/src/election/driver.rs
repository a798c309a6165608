//! Leader election without a replicated log: runs an [`ElectionCore`] with the system's clock and the user's network.
#![allow(clippy::disallowed_methods, reason = "the driver is where clock and tasks belong")]

use std::error::Error;
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use raft_types::{Clock, Time};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::task::TaskTracker;
use tracing::debug;

use super::config::{ElectionConfig, ElectionError, check_peers};
use super::core::{Effect, ElectionCore, Input};
use super::message::{Request, Response, Role, State};

/// The transport of an election, implemented by the application.
pub trait ElectionRpc: Send + Sync + 'static {
    /// Sends a request to a peer, which passes it to [`Election::receive`], and returns the response. Both
    /// serialize to JSON with serde. The future is dropped on timeout.
    ///
    /// # Errors
    /// Any failure to get a response. The election continues.
    fn send(
        &self,
        peer: &str,
        request: Request,
    ) -> impl Future<Output = Result<Response, Box<dyn Error + Send + Sync>>> + Send;
}

type ResponseFuture = Pin<Box<dyn Future<Output = Result<Response, Box<dyn Error + Send + Sync>>> + Send>>;

/// A server in an election; cheap to clone. It takes part until [`Election::stop`], or until the last handle is
/// dropped.
#[derive(Clone)]
pub struct Election(Arc<Shared>);

struct Shared {
    id: String,
    core: Mutex<ElectionCore>,
    clock: Clock,
    /// Updated while the core is locked. Callers only get clones, so they cannot block an update.
    state: watch::Sender<State>,
    rpc: Box<dyn Fn(String, Request) -> ResponseFuture + Send + Sync>,
    request_timeout: Duration,
    requests: TaskTracker,
    runtime: Handle,
}

impl Election {
    /// Joins the election. Start serving requests before calling this, or soon after.
    ///
    /// # Errors
    /// The configuration is invalid. Nothing was started.
    ///
    /// # Panics
    /// If called outside a tokio runtime.
    pub fn start(config: ElectionConfig, rpc: impl ElectionRpc) -> Result<Self, ElectionError> {
        let id = config.id.clone();
        let clock = Clock::system();
        // A response that takes longer than the heartbeat timeout is stale.
        let request_timeout = config.network_timeout.min(config.heartbeat_timeout);
        let core = ElectionCore::new(config, rand::random(), clock.now())?;
        let rpc = Arc::new(rpc);
        let shared = Arc::new(Shared {
            id,
            state: watch::Sender::new(core.state()),
            core: Mutex::new(core),
            clock,
            rpc: Box::new(move |peer, request| {
                let rpc = Arc::clone(&rpc);
                Box::pin(async move { rpc.send(&peer, request).await })
            }),
            request_timeout,
            requests: TaskTracker::new(),
            runtime: Handle::current(),
        });
        let weak = Arc::downgrade(&shared);
        shared.runtime.spawn(async move {
            while let Some(shared) = weak.upgrade() {
                shared.step(Input::Tick);
                let now = shared.clock.now();
                let wake = shared.next_wake();
                drop(shared);
                if wake == Time::NEVER {
                    return;
                }
                sleep(wake.since(now)).await;
            }
        });
        Ok(Self(shared))
    }

    /// Handles a request that a peer sent with [`ElectionRpc::send`], and returns the response.
    ///
    /// Any client that can reach this method can also make the server resign and change its peers.
    #[must_use]
    pub fn receive(&self, request: Request) -> Response {
        self.0.step(Input::Request(request)).expect("the core responds to every request")
    }

    /// The leader, if this server knows one.
    #[must_use]
    pub fn leader(&self) -> Option<String> {
        self.state().leader
    }

    /// Whether this server leads at this moment.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.state().role == Role::Leader
    }

    /// This server's current view of the election. Sends no query to peers.
    #[must_use]
    pub fn state(&self) -> State {
        // Tick first: leadership may have expired while the process was paused.
        self.0.step(Input::Tick);
        self.0.state.borrow().clone()
    }

    /// Returns the highest term that this server has adopted since it started.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.0.core.lock().unwrap_or_else(PoisonError::into_inner).term()
    }

    /// Returns the term in which this server was elected, or `None` if it does not lead at this moment.
    ///
    /// A resource that rejects lower terms can fence a deposed leader, as long as all servers have the same
    /// peers and none has restarted: then each election has one winner, and a later one has a higher term.
    /// Terms are not stored, so after restarts they can repeat or fall. If that must not happen, fence with
    /// the term of a [`Raft`](crate::Raft).
    #[doc(alias = "fencing_token")]
    #[must_use]
    pub fn leader_term(&self) -> Option<u64> {
        self.0.step(Input::Tick);
        self.0.core.lock().unwrap_or_else(PoisonError::into_inner).leader_term()
    }

    /// Subscribes to the current state and every later change.
    #[must_use]
    pub fn changes(&self) -> ElectionWatch {
        let mut receiver = self.0.state.subscribe();
        receiver.mark_changed();
        ElectionWatch { receiver, ended: false }
    }

    /// Calls `callback` with each new leader, and with `None` when there is no leader any more.
    pub fn on_change(&self, mut callback: impl FnMut(Option<&str>) + Send + 'static) {
        let mut changes = self.changes();
        self.0.runtime.spawn(async move {
            let mut leader = None;
            while let Some(state) = changes.next().await {
                if state.leader != leader {
                    leader = state.leader;
                    callback(leader.as_deref());
                }
            }
        });
    }

    /// Replaces the peer list. Update all servers at about the same time.
    ///
    /// # Errors
    /// The list is invalid. Nothing was changed.
    pub fn set_peers(&self, peers: impl IntoIterator<Item = impl Into<String>>) -> Result<(), ElectionError> {
        let peers: Vec<String> = peers.into_iter().map(Into::into).collect();
        check_peers(&self.0.id, &peers)?;
        self.0.step(Input::Request(Request::SetPeers { peers }));
        Ok(())
    }

    /// Steps down, so that the peers elect a new leader. Returns `false` if this server was not the leader.
    pub fn resign(&self) -> bool {
        self.receive(Request::Resign {}) == Response::Resign { success: true }
    }

    /// Leaves the election permanently. On a leader, returns after notifying the peers.
    pub async fn stop(&self) {
        self.0.step(Input::Stop);
        self.0.requests.close();
        self.0.requests.wait().await;
    }
}

impl fmt::Debug for Election {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Election").field("id", &self.0.id).finish_non_exhaustive()
    }
}

impl Drop for Shared {
    /// Notifies the remaining watchers of the shutdown.
    fn drop(&mut self) {
        self.state.send_modify(|state| {
            state.leader = None;
            state.role = Role::Shutdown;
        });
    }
}

impl Shared {
    fn next_wake(&self) -> Time {
        self.core.lock().unwrap_or_else(PoisonError::into_inner).next_wake()
    }

    /// Steps the core and performs its effects. Returns the response if the input was a request.
    fn step(self: &Arc<Self>, input: Input) -> Option<Response> {
        let mut effects = Vec::new();
        let now = {
            let mut core = self.core.lock().unwrap_or_else(PoisonError::into_inner);
            // Read the clock while holding the lock, so that the core sees monotonic time.
            let now = self.clock.now();
            core.step(now, input, &mut effects);
            self.state.send_if_modified(|published| {
                let state = core.state();
                let changed = *published != state;
                *published = state;
                changed
            });
            now
        };
        let mut result = None;
        for effect in effects {
            match effect {
                Effect::Respond(response) => result = Some(response),
                Effect::Send { to, request } => self.send(now, to, request),
            }
        }
        result
    }

    fn send(self: &Arc<Self>, sent: Time, to: String, request: Request) {
        let pending = (self.rpc)(to.clone(), request);
        let weak = Arc::downgrade(self);
        let request_timeout = self.request_timeout;
        let task = async move {
            match timeout(request_timeout, pending).await {
                Ok(Ok(response)) => {
                    if let Some(shared) = weak.upgrade() {
                        shared.step(Input::Response { from: to, sent, response });
                    }
                }
                Ok(Err(error)) => debug!(peer = to, %error, "election request failed"),
                Err(_) => debug!(peer = to, "election request timed out"),
            }
        };
        self.requests.spawn_on(task, &self.runtime);
    }
}

/// Watches a server's election state. A slow reader may skip intermediate states, but always sees the latest.
#[derive(Clone, Debug)]
pub struct ElectionWatch {
    receiver: watch::Receiver<State>,
    /// Whether the final state has been returned.
    ended: bool,
}

impl ElectionWatch {
    /// Returns the current state, then each change, and `None` once the server has stopped. Cancel safe.
    pub async fn next(&mut self) -> Option<State> {
        if self.ended {
            return None;
        }
        self.receiver.changed().await.ok()?;
        let state = self.receiver.borrow_and_update().clone();
        self.ended = state.role == Role::Shutdown;
        Some(state)
    }
}
