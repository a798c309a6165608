//! The handle, which sends its requests to the leader.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use raft::{Applied, BootstrapError, ProposeError, Raft, RaftBuilder, ReadError, Service, StartError};
use raft_types::{Configuration, Server, ServerAddress, ServerId};
use tokio::time::{Instant, sleep, timeout};
use tracing::{Instrument, Span};

use super::error::ManagedError;
use super::joining::{Discovery, Joining};
use super::protocol::{ClusterHealth, DIRECT_SERVICE, Departed, Founders, Request, SERVICE, Tags};
use super::requests::{Retries, ToLeader};
use super::{direct, founding, readiness, reports, service};
use crate::driver::{Builder, Supervisor, supervise};
use crate::model::{AddServerOutcome, LeaveResponse, PruneReport};
use crate::raft_application::ReplicatedLedger;

/// How long a server that stops waits for its own pending calls.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
const REJECTED_PAUSE: Duration = Duration::from_secs(1);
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
/// but `propose`, `health`, `stop` and every other call that needs the leader fail with `CallError::Unsupported`. So
/// keep both ends of your own forwarding until the last server is upgraded.
///
/// A `ManagedRaft` stores a ledger, at which a program without one stops. Such a program needs two
/// rollouts:
///
/// 1. Wrap its state machine in a [`LedgerStateMachine`](crate::ledger::LedgerStateMachine).
/// 2. Change to `ManagedRaft`. From then on it can roll back to the build of step 1, and no further.
#[derive(Clone, Debug)]
pub struct ManagedRaft {
    raft: Raft,
    supervisor: Supervisor,
    joining: Arc<Joining>,
    departure: Arc<Departure>,
    /// The span that was current at the start.
    span: Span,
}

/// What the leader has approved, for calls of `stop` and `leave` that run at the same time.
#[derive(Debug, Default)]
struct Departure {
    approved: OnceLock<()>,
    left: OnceLock<Departed>,
}

impl ManagedRaft {
    /// Like [`ManagedRaft::builder`], with your own application and order of wrappers. The state machine in `parts` must contain
    /// the [`LedgerStateMachine`](crate::ledger::LedgerStateMachine) of `ledger`, and the application that `autopilot`
    /// builds should get it through [`RaftApplication::ledger`](crate::RaftApplication::ledger).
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
        Self::launch(parts, ledger, Discovery::default(), autopilot).await
    }

    pub(super) async fn launch(
        parts: RaftBuilder,
        ledger: ReplicatedLedger,
        discovery: Discovery,
        autopilot: impl FnOnce(&Raft) -> Builder,
    ) -> Result<Self, StartError> {
        ledger.require_proof_of_support();
        let (on_leader, requests) = Service::new(SERVICE);
        let (on_server, questions) = Service::new(DIRECT_SERVICE);
        let parts =
            parts.service(on_leader.open_to_new_servers()).service(on_server.direct().open_to_new_servers());
        let raft = parts.start().await?;
        let (collector, collected) = tokio::sync::watch::channel(BTreeMap::new());
        let mut autopilot = autopilot(&raft);
        autopilot.collected = Some(collected);
        let supervisor = supervise(raft.leadership(), autopilot);
        let joining = Arc::new(Joining::new(ledger, discovery));
        tokio::spawn(
            service::serve(requests, raft.downgrade(), supervisor.clone(), joining.clone()).in_current_span(),
        );
        tokio::spawn(direct::serve(questions, raft.downgrade(), joining.clone()).in_current_span());
        tokio::spawn(reports::collect(raft.downgrade(), raft.leadership(), collector).in_current_span());
        tokio::spawn(joining.clone().finish(raft.downgrade(), raft.leadership()).in_current_span());
        tokio::spawn(founding::call_voters(raft.downgrade(), raft.leadership()).in_current_span());
        Ok(Self { raft, supervisor, joining, departure: Arc::default(), span: Span::current() })
    }

    /// Like [`join`](Self::join), but the servers in this list, the *founders*, create their cluster if there is none. Call
    /// it at every start, with the same ids and addresses on every server. One that is not in the list only joins.
    ///
    /// A cluster is created only if every founder responds with its id, advertises its listed address, was given the same
    /// list, and has no data of a cluster. Each also listens for 5 s first, and none may have been called by a cluster since its
    /// start. All founders then vote. Until then the call waits, and the log and the error of [`health`](Self::health) say for
    /// whom.
    ///
    /// A listed address is asked only under its listed id. Autopilot replaces founders like any server, so give the builder
    /// [further addresses](super::ManagedBuilder::join_addresses); the finding `founders-gone` says when that is urgent.
    ///
    /// On a voter that has lost its disk, the call also waits until that is [`ready`](Self::ready). The server's port must be
    /// served meanwhile.
    ///
    /// # Errors
    /// [`ManagedError::Refused`] if the list is empty, or repeats an id or an address. Otherwise as for `join`, except
    /// that a founder keeps waiting while the others reject it.
    pub async fn form_or_join(
        &self,
        founders: impl IntoIterator<Item = (impl Into<ServerId>, impl Into<ServerAddress>)>,
        tags: &[(&str, &str)],
    ) -> Result<(), ManagedError> {
        let founders = founding::validate(
            founders.into_iter().map(|(id, address)| Server::voter(id, address)).collect(),
        )?;
        let tags = to_tags(tags);
        let join = async {
            loop {
                match self.joining.join(&self.raft, Vec::new(), founders.clone(), tags.clone()).await {
                    // The others may be the ones with the wrong credentials, and will need this founder.
                    Err(ManagedError::Rejected { .. }) if founders.contains_key(self.raft.id()) => {
                        sleep(REJECTED_PAUSE).await;
                    }
                    result => return result,
                }
            }
        };
        let joined = tokio::select! {
            biased;
            result = join.instrument(self.span.clone()) => result?,
            never = founding::run(&self.raft, &self.joining, &founders, &tags).instrument(self.span.clone()) => match never {},
        };
        if joined.has_replaced_disk {
            self.ready().await?;
        }
        Ok(())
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
    /// committed, and [`propose`](Self::propose) then works while the state is still arriving. A new member is a non-voter
    /// until autopilot promotes it.
    ///
    /// Call it at every start, with the addresses of any members; this server's own may be among them, and a name may stand
    /// for several. A server with data also asks the members that it knows, and stays in their cluster. The call never
    /// creates a cluster. It waits for one without a time limit, and meanwhile the error of [`health`](Self::health) says why.
    ///
    /// After a successful call, the leader may still be unable to reach this server, and remove it. The handle therefore
    /// keeps asking until the server has received a configuration that lists it, and its errors name the cause.
    ///
    /// The tags replace those that the server had, once. If that is impossible now, as after a refusal or under a leader
    /// without a `ManagedRaft`, the handle stores them when the server is a member and the leader can.
    ///
    /// A server may restart at a new address, as long as a quorum stays where it was. If more have moved and no leader is
    /// elected, move them back, and then move one at a time. Servers that advertise DNS names can all move at once.
    ///
    /// # Errors
    /// [`ManagedError::Refused`] with the code `kept-out` if this server has left, until [`add_server`](Self::add_server)
    /// is called on a member. With the code `other-cluster` if it has no data, and another
    /// [cluster name](super::ManagedBuilder::cluster_name) than the leader; with `fenced` if the cluster was recovered without it.
    /// [`ManagedError::Waiting`] if a running member has its id or address; the handle then keeps asking.
    /// [`ManagedError::Rejected`] if every server rejects this one. [`ManagedError::Unsupported`] if the leader takes no calls,
    /// and this server is no member.
    pub async fn join(
        &self,
        addresses: impl IntoIterator<Item = impl Into<ServerAddress>>,
        tags: &[(&str, &str)],
    ) -> Result<(), ManagedError> {
        let addresses = addresses.into_iter().map(Into::into).collect();
        let join = self.joining.join(&self.raft, addresses, Founders::new(), to_tags(tags));
        join.instrument(self.span.clone()).await.map(drop)
    }

    /// Resolves once this server is a member with the cluster's current state and, if it is a voter, counts towards the quorum.
    /// A voter with a new disk does so only after it has caught up. With a timeout, this is the readiness probe that lets the
    /// next server of a deploy stop. It needs a leader, like a read. Cancel safe.
    ///
    /// # Errors
    /// [`ManagedError::Stopped`], or [`ManagedError::Unsupported`] if the leader runs hashicorp/raft. [`ManagedError::Refused`] with
    /// the code `fenced` if the cluster was recovered without this server.
    pub async fn ready(&self) -> Result<(), ManagedError> {
        readiness::wait(&self.raft).await
    }

    /// Adds another server on an operator's request, as [`Autopilot::add_server`](crate::Autopilot::add_server) does. Unlike [`join`](Self::join), it lets
    /// a server return that has left. A member with that address is evicted, but only once it has failed.
    ///
    /// # Errors
    /// See [`ManagedError`].
    pub async fn add_server(
        &self,
        id: impl Into<ServerId>,
        address: impl Into<ServerAddress>,
    ) -> Result<AddServerOutcome, ManagedError> {
        self.to_leader().repeat(&Request::AddServer { id: id.into(), address: address.into() }).await
    }

    /// Replicates a command and returns the state machine's response, as [`Raft::propose_to_leader`] does. This server's
    /// own state then has the command, unless [`Applied::applied_locally`] says that it is far behind.
    ///
    /// # Errors
    /// See [`ProposeError`]. A retry may apply the command twice if [`ProposeError::may_be_applied`];
    /// [`raft::sessions`] prevent that: wrap the state machine in a `SessionStateMachine`, and use
    /// `Session::open_on_leader` and `SessionRequest::send_to_leader`.
    pub async fn propose(&self, command: impl Into<raft::Proposal>) -> Result<Applied, ProposeError> {
        match self.raft.propose_to_leader(command).await {
            Err(ProposeError::NotForwarded(error)) => {
                Err(ProposeError::NotForwarded(self.joining.explain(&self.raft, error)))
            }
            result => result,
        }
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
    /// Besides what Raft shows, a member is unhealthy if it applies commands
    /// [`apply_stall_limit`](raft::Config::apply_stall_limit) later than another. So is a leader that most
    /// followers cannot call. A command in which every server hangs cannot be told from a long one, and is not reported.
    ///
    /// # Errors
    /// Health is unknown, because no leader has responded within a few seconds. See [`ManagedError`].
    pub async fn health(&self) -> Result<ClusterHealth, ManagedError> {
        let asked_at = Instant::now();
        let response = self.to_leader().send(&Request::Health, Some(HEALTH_TIMEOUT)).await;
        let mut health: ClusterHealth =
            response.map_err(|error| self.joining.explain(&self.raft, error))??;
        super::state_keys::take(&mut health.state);
        health.age += asked_at.elapsed();
        Ok(health)
    }

    /// Has the leader call [`Autopilot::remove_dead_servers`](crate::Autopilot::remove_dead_servers), and returns its report.
    ///
    /// # Errors
    /// See [`ManagedError`]. After an unknown outcome, the next report lacks the servers that were removed already.
    pub async fn remove_dead_servers(&self) -> Result<PruneReport, ManagedError> {
        Ok(self.to_leader().send(&Request::RemoveDeadServers, None).await??)
    }

    /// Stops this server for a restart, and returns when the process may exit. A leader first transfers leadership, and the
    /// leader must [approve](crate::Autopilot::safe_to_stop) the stop. The only voter needs no approval if no other member could
    /// take its place, and neither does a server that has failed or has no data.
    ///
    /// After the approval, new calls fail as stopped, and pending ones get 5 s to finish.
    ///
    /// To stop anyway, as for the shutdown of a whole cluster, call [`Raft::shutdown`].
    ///
    /// # Errors
    /// [`ManagedError::Waiting`] says what has prevented the stop for 10 s. After any error the server keeps running.
    pub async fn stop(&self) -> Result<(), ManagedError> {
        if !self.raft.configuration().configuration.is_empty() {
            let start_index = self.raft.current_metrics().start_index;
            match self.to_leader().repeat(&Request::Stop { start_index }).await {
                Ok(()) | Err(ManagedError::Stopped) => {}
                Err(_) if self.departure.approved.get().is_some() => {}
                Err(error) => return Err(error),
            }
        }
        self.shutdown().await;
        Ok(())
    }

    /// Removes this server from its cluster as [`Autopilot::leave`](crate::Autopilot::leave) does, stops it as `stop` does, and returns when the process may exit.
    /// The result is [`LeaveResponse::Left`], or [`LeaveResponse::Last`] if it stays the only member.
    ///
    /// # Errors
    /// [`ManagedError::Waiting`] says why the cluster needs this server. Only a leader knows whether a server without data is a
    /// member, so that needs one too. After any error the server keeps running, and a waiting [`join`](Self::join) continues.
    pub async fn leave(&self) -> Result<LeaveResponse, ManagedError> {
        let _suspended = self.joining.suspend().await;
        let departed = match self.departure.left.get() {
            Some(departed) => *departed,
            None => self.to_leader().repeat(&Request::Leave).await?,
        };
        self.departure.left.get_or_init(|| departed);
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

    /// Returns the supervisor, which has the [`Autopilot`](crate::Autopilot) handle while this server leads.
    #[must_use]
    pub const fn supervisor(&self) -> &Supervisor {
        &self.supervisor
    }

    fn to_leader(&self) -> ToLeader<'_> {
        self.joining.to_leader(&self.raft)
    }

    async fn shutdown(&self) {
        self.departure.approved.get_or_init(|| ());
        self.joining.end();
        let (raft, supervisor) = (self.raft.clone(), self.supervisor.clone());
        // In a task, because a caller that gave up would leave a server that runs but refuses its calls.
        let shutdown = tokio::spawn(async move {
            let _ = timeout(DRAIN_TIMEOUT, raft.drain()).await;
            supervisor.stop().await;
            raft.shutdown().await;
        });
        let _ = shutdown.await;
    }
}

fn to_tags(tags: &[(&str, &str)]) -> Tags {
    tags.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect()
}
