//! The handle, which sends its requests to the leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use raft::{
    Applied, BootstrapError, CallError, CallOptions, ProposeError, Raft, RaftBuilder, ReadError, Service,
    StartError,
};
use raft_types::{Configuration, Server, ServerAddress, ServerId};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::error::ManagedError;
use super::protocol::{ClusterHealth, Departed, Failure, Request, SERVICE};
use super::service::serve;
use crate::driver::{Autopilot, Builder, Supervisor, supervise};
use crate::model::{AddServerOutcome, LeaveResponse, PruneReport};
use crate::promoter::Promoter;
use crate::raft_application::{RaftApplication, ReplicatedLedger};

/// After how much silence a member counts as failed.
const DEAD_AFTER: Duration = Duration::from_secs(5);
/// For how long a request is repeated that may soon succeed. It covers a failover and [`DEAD_AFTER`].
const RETRY_TIME: Duration = Duration::from_secs(10);
/// The pause between attempts doubles from the first value to the second.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// A health check must end soon, but outlast an ordinary election.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);

/// A Raft server whose cluster autopilot keeps healthy. Every method works on every server, by
/// [calling the leader](Raft::call_leader) over Raft's transport. Cheap to clone; the server stops when the last handle
/// to it is dropped.
/// *Requires feature `raft`.*
///
/// [`raft`](Self::raft) and [`supervisor`](Self::supervisor) lead to the full API. The methods need a tokio runtime
/// with time enabled, and dropping one of their futures undoes nothing.
///
/// ```
/// # #[derive(Default)] struct Echo;
/// # impl raft::StateMachine for Echo {
/// #     fn apply(&mut self, commands: &[raft::core::Entry]) -> Vec<raft::Bytes> { commands.iter().map(|it| it.data.clone()).collect() }
/// #     fn snapshot(&self) -> raft::SnapshotWriter { Box::new(|_| Ok(())) }
/// #     fn restore(&mut self, _: &mut dyn std::io::Read) -> std::io::Result<()> { Ok(()) }
/// # }
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use autopilot::{ManagedRaft, StablePromoter};
/// use raft::storage::{MemoryLog, MemorySnapshots};
/// use raft::{Raft, transport::MemoryNetwork};
///
/// let network = MemoryNetwork::new();
/// let start = |id: &str| {
///     let parts = Raft::builder(id, Echo).log_store(MemoryLog::new()).snapshots(MemorySnapshots::default());
///     ManagedRaft::start(parts.transport(network.transport(id)), StablePromoter)
/// };
/// let (first, second) = (start("n1").await?, start("n2").await?);
/// first.bootstrap().await?;
/// second.join(["n1"], &[("rack", "b")]).await?;
/// assert_eq!(second.propose("hello").await?.response, "hello");
/// second.leave().await?;
/// first.stop().await?;
/// # Ok(())
/// # }
/// ```
///
/// # Change over from `supervise`
///
/// A program that calls [`supervise`] can change to a `ManagedRaft` in a rolling upgrade, if the wrappers of its state
/// machine keep their order. While the leader runs the old program, members restart and [`join`](Self::join) as usual,
/// but `propose`, `health`, `stop` and every other call that needs the leader fail with [`CallError::Unsupported`]. So
/// keep both ends of your own forwarding until the last server is upgraded. The stored data is the same, so you can
/// also roll back.
#[derive(Clone, Debug)]
pub struct ManagedRaft {
    raft: Raft,
    supervisor: Supervisor,
    ledger: ReplicatedLedger,
    /// The addresses of the last call of `join`.
    addresses: Arc<Mutex<Vec<ServerAddress>>>,
    /// A join would undo a leave. So `leave` cancels this token, and holds the lock to keep the joins from continuing.
    interrupt_joins: Arc<tokio::sync::Mutex<CancellationToken>>,
}

impl ManagedRaft {
    /// Starts a Raft server from its parts, and runs autopilot whenever it leads. The state machine is wrapped in a
    /// [`LedgerStateMachine`](crate::ledger::LedgerStateMachine), and a member counts as failed after 5 s of silence.
    ///
    /// A server with data resumes. An empty one waits for [`bootstrap`](Self::bootstrap) or [`join`](Self::join).
    ///
    /// # Errors
    /// See [`StartError`].
    ///
    /// # Panics
    /// As [`RaftBuilder::start`].
    pub async fn start(parts: RaftBuilder, promoter: impl Promoter) -> Result<Self, StartError> {
        let ledger = ReplicatedLedger::empty();
        let parts = parts.wrap_state_machine(|inner| ledger.wrap(inner));
        Self::start_with(parts, ledger.clone(), |raft| {
            let application = RaftApplication::new(raft, DEAD_AFTER).ledger(ledger);
            Autopilot::builder(raft.clone(), application).promoter(promoter)
        })
        .await
    }

    /// Like [`ManagedRaft::start`], with your own settings and order of wrappers. The state machine in `parts` must contain
    /// the [`LedgerStateMachine`](crate::ledger::LedgerStateMachine) of `ledger`, and the application that `autopilot`
    /// builds should get it through [`RaftApplication::ledger`].
    ///
    /// # Errors
    /// See [`StartError`].
    ///
    /// # Panics
    /// As [`RaftBuilder::start`].
    pub async fn start_with(
        parts: RaftBuilder,
        ledger: ReplicatedLedger,
        autopilot: impl FnOnce(&Raft) -> Builder,
    ) -> Result<Self, StartError> {
        ledger.require_proof_of_support();
        let (service, calls) = Service::new(SERVICE);
        let raft = parts.service(service.open_to_new_servers()).start().await?;
        let supervisor = supervise(raft.leadership(), autopilot(&raft));
        tokio::spawn(serve(calls, raft.downgrade(), supervisor.clone(), ledger.clone()));
        Ok(Self { raft, supervisor, ledger, addresses: Arc::default(), interrupt_joins: Arc::default() })
    }

    /// Creates a cluster with this server as its only member. Do that once, on an operator's request. A program that did it
    /// at every start would create a second cluster after the loss of a disk.
    ///
    /// # Errors
    /// See [`BootstrapError`].
    pub async fn bootstrap(&self) -> Result<(), BootstrapError> {
        let only = Server::voter(self.raft.id().clone(), self.raft.address().clone());
        self.raft.bootstrap(Configuration::new(vec![only])).await
    }

    /// Makes this server a member, at its advertised address and with these tags for the promoter. Returns once that is
    /// committed. A new member is a non-voter until autopilot promotes it.
    ///
    /// Call it at every start, with the addresses of any members; this server's own may be among them. A server with data
    /// also asks the members that it knows, and stays in their cluster. The call never creates a cluster. It waits for one
    /// without a time limit, and meanwhile the error of [`health`](Self::health) says why.
    ///
    /// The tags replace those that the server had. A server may restart at a new address, as long as a quorum stays
    /// where it was. If more have moved and no leader is elected, move them back, and then move one at a time.
    ///
    /// # Errors
    /// [`ManagedError::Refused`] with the code `kept-out` if this server has left, until [`add_server`](Self::add_server)
    /// is called on a member. [`ManagedError::Waiting`] if a running member has its id or address.
    /// [`ManagedError::NoLeader`] if every server rejects this one, or if the leader takes no calls and would have to
    /// change something.
    pub async fn join(
        &self,
        addresses: impl IntoIterator<Item = impl Into<ServerAddress>>,
        tags: &[(&str, &str)],
    ) -> Result<(), ManagedError> {
        *self.addresses.lock() = addresses.into_iter().map(Into::into).collect();
        let tags = BTreeMap::from_iter(tags.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())));
        loop {
            let interrupt = self.interrupt_joins.lock().await.clone();
            tokio::select! {
                biased;
                () = interrupt.cancelled() => {}
                result = self.join_with(tags.clone()) => return result,
            }
        }
    }

    async fn join_with(&self, tags: BTreeMap<String, String>) -> Result<(), ManagedError> {
        let request = Request::Join { tags: tags.clone() };
        while let Err(error) = self.request_repeatedly::<()>(&request).await {
            match &error {
                ManagedError::NoLeader(CallError::Unavailable { .. })
                | ManagedError::OutcomeUnknown { .. } => {}
                // A member must be able to restart during a rolling upgrade.
                ManagedError::NoLeader(CallError::Unsupported { .. }) if self.is_member() => {
                    match self.raft.linearizable_read().await {
                        Ok(_) | Err(ReadError::NotSpoken { .. }) => {
                            let has_tags = *self.ledger.tags(self.raft.id()).unwrap_or_default() == tags;
                            if self.is_member() && has_tags {
                                break;
                            }
                            return Err(error);
                        }
                        Err(_) => sleep(PAUSE_MAX).await,
                    }
                }
                _ => return Err(error),
            }
            tracing::info!(%error, "still waiting to join a cluster");
        }
        Ok(())
    }

    /// Adds another server on an operator's request, as [`Autopilot::add_server`] does. Unlike [`join`](Self::join), it lets
    /// a server return that has left. A member with that address is evicted, but only once it has failed.
    ///
    /// # Errors
    /// See [`ManagedError`].
    pub async fn add_server(
        &self,
        id: impl Into<ServerId>,
        address: impl Into<ServerAddress>,
    ) -> Result<AddServerOutcome, ManagedError> {
        self.request_repeatedly(&Request::AddServer { id: id.into(), address: address.into() }).await
    }

    /// Replicates a command and returns the state machine's response, as [`Raft::propose_to_leader`] does.
    ///
    /// # Errors
    /// See [`ProposeError`]. A retry may apply the command twice if [`ProposeError::may_be_applied`];
    /// [`raft::sessions`] prevent that: wrap the state machine in a `SessionStateMachine`, and use
    /// `Session::open_on_leader` and `SessionRequest::send_to_leader`.
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<Applied, ProposeError> {
        self.raft.propose_to_leader(command).await
    }

    /// Waits until the local state machine has every command that was acknowledged before the call. Unlike
    /// [`Raft::linearizable_read`], it waits up to 10 s for a leader.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn linearizable_read(&self) -> Result<(), ReadError> {
        let mut retries = Retries::new();
        loop {
            match self.raft.linearizable_read().await {
                Err(ReadError::NotLeader { .. } | ReadError::Unconfirmed) if retries.has_time() => {
                    retries.pause().await;
                }
                result => return result.map(drop),
            }
        }
    }

    /// Returns the leader's state and findings, once a quorum has confirmed that leader.
    ///
    /// # Errors
    /// Health is unknown, because no leader has responded within a few seconds. See [`ManagedError`].
    pub async fn health(&self) -> Result<ClusterHealth, ManagedError> {
        let asked_at = Instant::now();
        let mut health: ClusterHealth = self.request(&Request::Health, Some(HEALTH_TIMEOUT)).await??;
        health.age += asked_at.elapsed();
        Ok(health)
    }

    /// Has the leader call [`Autopilot::remove_dead_servers`], and returns its report.
    ///
    /// # Errors
    /// See [`ManagedError`]. After an unknown outcome, the next report lacks the servers that were removed already.
    pub async fn remove_dead_servers(&self) -> Result<PruneReport, ManagedError> {
        Ok(self.request(&Request::RemoveDeadServers, None).await??)
    }

    /// Stops this server for a restart, and returns when the process may exit. A leader first transfers leadership, and the
    /// leader must [approve](Autopilot::safe_to_stop) the stop. The only voter needs no approval if no other member could
    /// take its place, and neither does a server that has failed or has no data.
    ///
    /// To stop anyway, as for the shutdown of a whole cluster, call [`Raft::shutdown`].
    ///
    /// # Errors
    /// [`ManagedError::Waiting`] says what has prevented the stop for 10 s. After any error the server keeps running.
    pub async fn stop(&self) -> Result<(), ManagedError> {
        if !self.raft.configuration().configuration.is_empty() {
            match self.request_repeatedly(&Request::Stop).await {
                Ok(()) | Err(ManagedError::NoLeader(CallError::Stopped)) => {}
                Err(error) => return Err(error),
            }
        }
        self.shutdown().await;
        Ok(())
    }

    /// Removes this server from its cluster as [`Autopilot::leave`] does, stops it, and returns when the process may exit.
    /// The result is [`LeaveResponse::Left`], or [`LeaveResponse::Last`] if it stays the only member.
    ///
    /// # Errors
    /// [`ManagedError::Waiting`] says why the cluster needs this server. Only a leader knows whether a server without data is a
    /// member, so that needs one too. After any error the server keeps running, and a waiting [`join`](Self::join) continues.
    pub async fn leave(&self) -> Result<LeaveResponse, ManagedError> {
        let mut interrupt = self.interrupt_joins.lock().await;
        std::mem::take(&mut *interrupt).cancel();
        let departed = self.request_repeatedly(&Request::Leave).await?;
        self.shutdown().await;
        Ok(match departed {
            Departed::Left => LeaveResponse::Left,
            Departed::Last => LeaveResponse::Last,
        })
    }

    /// Resolves if the storage or the state machine fails. The server then takes no part in its cluster, so the process
    /// should exit. Cancel safe.
    pub async fn failed(&self) {
        if self.raft.status_changes().wait_for(|status| status.storage_failed).await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Returns the Raft server.
    #[must_use]
    pub const fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Returns the supervisor, which has the [`Autopilot`] handle while this server leads.
    #[must_use]
    pub const fn supervisor(&self) -> &Supervisor {
        &self.supervisor
    }

    fn is_member(&self) -> bool {
        let members = self.raft.configuration().configuration;
        members.server(self.raft.id()).is_some_and(|it| it.address == *self.raft.address())
    }

    async fn shutdown(&self) {
        self.supervisor.stop().await;
        self.raft.shutdown().await;
    }

    /// Repeats a request while its outcome is unknown or the leader expects it to succeed soon.
    async fn request_repeatedly<T: DeserializeOwned>(&self, request: &Request) -> Result<T, ManagedError> {
        let mut retries = Retries::new();
        // The failure of an earlier attempt that may have changed something.
        let mut earlier = None;
        loop {
            let failure = match self.request(request, None).await {
                Ok(Ok(value)) => return Ok(value),
                Ok(Err(failure)) => failure,
                Err(CallError::OutcomeUnknown { cause }) => Failure::Unknown { cause },
                Err(error) => return Err(after_earlier(earlier, error)),
            };
            if !retries.has_time()
                || !matches!(failure, Failure::Unknown { .. } | Failure::Waiting { soon: true, .. })
            {
                return Err(failure.into());
            }
            if !matches!(earlier, Some(Failure::Unknown { .. })) {
                earlier = Some(failure);
            }
            retries.pause().await;
        }
    }

    async fn request<T: DeserializeOwned>(
        &self,
        request: &Request,
        timeout: Option<Duration>,
    ) -> Result<Result<T, Failure>, CallError> {
        let mut options = CallOptions::default();
        options.addresses = self.addresses.lock().clone();
        options.timeout = timeout;
        let request = serde_json::to_vec(request).expect("strings always serialize to JSON");
        let response = self.raft.call_leader_with(SERVICE, request, &options).await?;
        serde_json::from_slice(&response).map_err(|error| CallError::OutcomeUnknown {
            cause: format!(
                "the leader may run a later release, because its response cannot be read: {error}"
            ),
        })
    }
}

/// Keeps the last attempt's claim that nothing was changed from standing for the earlier ones.
fn after_earlier(earlier: Option<Failure>, error: CallError) -> ManagedError {
    let last = match &error {
        CallError::Unavailable { cause } => cause.clone(),
        CallError::Unsupported { reason } | CallError::Rejected { reason } => reason.clone(),
        _ => error.to_string(),
    };
    match earlier {
        Some(Failure::Unknown { cause }) => {
            ManagedError::OutcomeUnknown { cause: format!("{cause}; then {last}") }
        }
        Some(Failure::Waiting { code, message, .. }) if error != CallError::Stopped => {
            ManagedError::Waiting { code, message: format!("{message}; then {last}") }
        }
        _ => error.into(),
    }
}

struct Retries {
    deadline: Instant,
    pause: Duration,
}

impl Retries {
    fn new() -> Self {
        Self { deadline: Instant::now() + RETRY_TIME, pause: PAUSE_MIN }
    }

    fn has_time(&self) -> bool {
        Instant::now() < self.deadline
    }

    async fn pause(&mut self) {
        sleep(self.pause).await;
        self.pause = (self.pause * 2).min(PAUSE_MAX);
    }
}
