//! The calling side: finds the leader, and repeats a request only while it is certain that none has executed it.

use std::time::Duration;

use bytes::Bytes;
use raft_types::{EntryId, ServerAddress};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use super::message::{Origin, Outcome, Request, decode_response};
use super::receive::outcome_of;
use crate::core::Peer;
use crate::driver::handle::Raft;
use crate::driver::metrics::{Leadership, Metrics};
use crate::driver::proposal::{Fence, Proposal};
use crate::driver::proposals::check_size;
use crate::driver::queues::Command;
use crate::driver::requests::replies::Applied;
use crate::error::{CallError, ProposeError};
use crate::transport::OutgoingCall;
use crate::transport::calls::CallFailure;

/// The pause between attempts doubles from the first value to the second. A change of leader ends it.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// How long one server may take to say who leads, connecting included.
const FIND_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a forwarded write waits for this server to apply it.
const LOCAL_APPLY_TIMEOUT: Duration = Duration::from_secs(1);

type LeadershipReceiver = watch::Receiver<Option<Leadership>>;

/// Options for [`Raft::call_leader_with`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct CallOptions {
    /// Where a server that knows no leader asks for it, besides the members of its configuration. That is how a new server
    /// reaches a service that is [open to it](crate::Service::open_to_new_servers).
    pub addresses: Vec<ServerAddress>,
    /// Like `addresses`, but a server with another id at such an address does not respond.
    pub servers: Vec<Peer>,
    /// Shortens the [call timeout](crate::RaftBuilder::call_timeout).
    pub timeout: Option<Duration>,
}

/// How many bytes of requests a server may have waiting for a response. The largest command fits.
pub(in crate::driver) const WAITING_BYTES_MAX: usize = 64 << 20;

/// Why an attempt failed.
enum Failure {
    /// Nothing was executed, and another attempt may succeed. This is the error if none does.
    Retry(CallError),
    /// Nothing was executed, and the server has named the leader.
    Redirect(Peer),
    Final(CallError),
    /// The leader has rejected a proposal, as it would a local one.
    Proposal(ProposeError),
}

impl Failure {
    fn unavailable(cause: impl Into<String>) -> Self {
        Self::Retry(CallError::Unavailable { cause: cause.into() })
    }
}

/// # Write and call through any server
impl Raft {
    /// Like [`Raft::propose`], on any server. A follower sends the command to the leader over Raft's transport.
    ///
    /// It follows a change of leader, but repeats the command only if that was certainly not appended. So it is applied at
    /// most once, and [`crate::sessions`] make that exactly once.
    ///
    /// The call resolves once this server has applied the command too. A server that is still copying the state, or has waited
    /// for a second, returns the success anyway, and [`Applied::applied_locally`] is false. To see the writes of other
    /// servers' clients, call [`Raft::linearizable_read`].
    ///
    /// # Errors
    /// See [`ProposeError`]. [`ProposeError::NotForwarded`] takes the place of `NotLeader`, after the
    /// [call timeout](crate::RaftBuilder::call_timeout) or at once if the leader or the transport takes no calls. Dropping
    /// the future does not undo the call.
    ///
    /// # Panics
    /// Outside a tokio runtime with time enabled.
    #[doc(alias = "forward")]
    pub async fn propose_to_leader(&self, command: impl Into<Proposal>) -> Result<Applied, ProposeError> {
        let proposal = command.into();
        if proposal.fence != Fence::default() {
            return self.propose(proposal).await;
        }
        self.reject_reentrant_call()?;
        let Proposal { data, extensions, .. } = proposal;
        check_size(data.len() + extensions.len(), self.inner.command_bytes_max)?;
        match self.route(&Request::Propose { data, extensions }, &CallOptions::default()).await {
            Ok(Ok(applied)) if !applied.applied_locally => {
                Ok(Applied { applied_locally: self.wait_until_applied(applied.id).await, ..applied })
            }
            Ok(result) => result,
            Err(CallError::OutcomeUnknown { cause }) => {
                Err(ProposeError::OutcomeUnknown { cause: cause.into() })
            }
            Err(CallError::TooLarge { size, limit }) => Err(ProposeError::TooLarge { size, limit }),
            Err(CallError::Stopped) => Err(ProposeError::Stopped),
            Err(error) => Err(ProposeError::NotForwarded(error)),
        }
    }

    /// Returns whether the local state has an entry that the leader has applied.
    async fn wait_until_applied(&self, id: EntryId) -> bool {
        if !self.current_metrics().has_cluster_state {
            return false;
        }
        // A shutdown lets it finish, unless that has begun already.
        let _outstanding = self.inner.outstanding.begin();
        let (reply, applied) = oneshot::channel();
        let wait = async {
            self.inner.commands.send(Command::AwaitApplied { id, reply }).await.ok()?;
            applied.await.ok()?.ok()
        };
        matches!(timeout(LOCAL_APPLY_TIMEOUT, wait).await, Ok(Some(_)))
    }

    /// Sends a request to a [`Service`](crate::Service) on the leader, which may be this server, and returns the response.
    ///
    /// It follows a change of leader, but repeats the request only if no service has received it, or one has
    /// [declined](crate::Call::decline) it. A server that knows no leader asks the members of its configuration.
    ///
    /// The transport authenticates the caller as for any request, and the leader checks its cluster id. A server without a
    /// configuration has no cluster id. Until the leader lists it, it can call only a service that is
    /// [open to new servers](crate::Service::open_to_new_servers). The call fails at once if the transport or the leader takes
    /// no calls, as with hashicorp/raft.
    ///
    /// # Limits
    /// These also apply to [`Raft::propose_to_leader`].
    ///
    /// | limit | value |
    /// |---|---|
    /// | request | [`Config::command_bytes_max`](crate::Config::command_bytes_max) |
    /// | response | 48 MiB |
    /// | finding a leader | the [call timeout](crate::RaftBuilder::call_timeout), 10 s by default |
    /// | waiting for the response | the same again, but only two election timeouts once there is another leader |
    /// | requests of one server that wait for a response | 64 MiB; a further proposal fails as overloaded |
    /// | calls to one server over TCP | 4,096 queued and 4,096 in flight, whose requests total at most `frame_bytes_max` on the receiver |
    /// | responses that wait to be sent to one server | 32 MiB, and 16 MiB of small ones; further proposals are repeated later |
    /// | calls that wait for a service | 256 |
    ///
    /// # Errors
    /// See [`CallError`]. Dropping the future does not undo the call.
    ///
    /// # Panics
    /// Outside a tokio runtime with time enabled.
    pub async fn call_leader(&self, service: &str, request: impl Into<Bytes>) -> Result<Bytes, CallError> {
        self.call_leader_with(service, request, &CallOptions::default()).await
    }

    /// Like [`Raft::call_leader`], with further addresses or another timeout.
    ///
    /// # Errors
    /// As for [`Raft::call_leader`].
    pub async fn call_leader_with(
        &self,
        service: &str,
        request: impl Into<Bytes>,
        options: &CallOptions,
    ) -> Result<Bytes, CallError> {
        let request =
            Request::Service { name: Bytes::copy_from_slice(service.as_bytes()), data: request.into() };
        self.check_call_size(&request)?;
        match self.route(&request, options).await? {
            Ok(applied) => Ok(applied.response),
            Err(error) => Err(CallError::OutcomeUnknown { cause: error.to_string() }),
        }
    }

    /// Sends a request once to a [direct](crate::Service::direct) service on one server, which need not be a member. A
    /// server with another id or another cluster's id rejects it. The limits are those of [`Raft::call_leader`].
    ///
    /// # Errors
    /// See [`CallError`]. Dropping the future does not undo it.
    ///
    /// # Panics
    /// Outside a tokio runtime with time enabled.
    pub async fn call_server(
        &self,
        server: &Peer,
        service: &str,
        request: impl Into<Bytes>,
    ) -> Result<Bytes, CallError> {
        let request =
            Request::Direct { name: Bytes::copy_from_slice(service.as_bytes()), data: request.into() };
        self.check_call_size(&request)?;
        let mut leadership = self.inner.views.leadership.clone();
        match self.attempt(server, &request, &mut leadership, self.inner.call_timeout).await {
            Ok(applied) => Ok(applied.response),
            Err(Failure::Retry(error) | Failure::Final(error)) => Err(error),
            Err(Failure::Redirect(_) | Failure::Proposal(_)) => {
                Err(CallError::OutcomeUnknown { cause: UNREADABLE.to_owned() })
            }
        }
    }

    fn check_call_size(&self, request: &Request) -> Result<(), CallError> {
        let (size, limit) = (request.size(), self.inner.command_bytes_max);
        if size > limit { Err(CallError::TooLarge { size, limit }) } else { Ok(()) }
    }

    /// Repeats a request until a leader has taken it. The inner error is that leader's verdict on a proposal.
    async fn route(
        &self,
        request: &Request,
        options: &CallOptions,
    ) -> Result<Result<Applied, ProposeError>, CallError> {
        let _outstanding = self.inner.outstanding.begin().ok_or(CallError::Stopped)?;
        let limit = options.timeout.unwrap_or(Duration::MAX).min(self.inner.call_timeout);
        let deadline = Instant::now() + limit;
        let mut leadership = self.inner.views.leadership.clone();
        let mut pause = PAUSE_MIN;
        let mut has_failed = false;
        loop {
            let known = self.known_leader(&mut leadership);
            let metrics = self.current_metrics();
            if leadership.borrow().is_none() || metrics.storage_failed {
                return Err(CallError::Stopped);
            }
            let leader = match &known {
                // A member soon hears of a new leader, and many proposals should not each ask the others.
                None if matches!(request, Request::Propose { .. }) => {
                    Err(Failure::unavailable("no leader is known"))
                }
                Some(leader) if matches!(request, Request::Propose { .. }) => Ok(leader.clone()),
                // A removed server hears of no new leader, so every other attempt asks the members.
                Some(leader) if !has_failed || *leader == self.inner.me => Ok(leader.clone()),
                _ => self.find_leader(&metrics, options, &mut leadership, limit.min(FIND_TIMEOUT)).await,
            };
            let result = match leader {
                Ok(leader) => self.attempt(&leader, request, &mut leadership, limit).await,
                Err(failure) => Err(failure),
            };
            let error = match result {
                Ok(applied) => return Ok(Ok(applied)),
                Err(Failure::Proposal(error)) => return Ok(Err(error)),
                Err(Failure::Final(error)) => return Err(error),
                Err(Failure::Retry(error)) => error,
                Err(Failure::Redirect(leader)) => {
                    CallError::Unavailable { cause: format!("leadership has moved to {}", leader.id) }
                }
            };
            if Instant::now() >= deadline {
                return Err(error);
            }
            has_failed = !has_failed;
            if self.known_leader(&mut leadership) == known {
                let _ = timeout(pause, leadership.changed()).await;
                pause = (pause * 2).min(PAUSE_MAX);
            }
        }
    }

    /// The metrics would not do, because they show a new leader only after the watch has woken its readers.
    fn known_leader(&self, leadership: &mut LeadershipReceiver) -> Option<Peer> {
        match leadership.borrow_and_update().as_ref()? {
            Leadership::Leader { .. } => Some(self.inner.me.clone()),
            Leadership::Follower { leader } => leader.clone(),
        }
    }

    /// Asks the servers at the given addresses and the other members who leads, all at once.
    async fn find_leader(
        &self,
        metrics: &Metrics,
        options: &CallOptions,
        leadership: &mut LeadershipReceiver,
        limit: Duration,
    ) -> Result<Peer, Failure> {
        let unnamed =
            options.addresses.iter().map(|address| Peer { id: "".into(), address: address.clone() });
        let members = metrics
            .configuration
            .all_servers()
            .map(|it| Peer { id: it.id.clone(), address: it.address.clone() });
        let mut servers: Vec<Peer> = unnamed.collect();
        for server in members.chain(options.servers.iter().cloned()) {
            if !options.addresses.contains(&server.address) && !servers.contains(&server) {
                servers.push(server);
            }
        }
        servers.retain(|server| server.address != self.inner.me.address && server.id != self.inner.me.id);

        let (mut causes, mut unsupported, mut is_hopeless) = (Vec::new(), None, !servers.is_empty());
        let mut questions = JoinSet::new();
        for server in servers {
            let (raft, mut leadership) = (self.clone(), leadership.clone());
            questions.spawn(async move {
                raft.attempt(&server, &Request::FindLeader, &mut leadership, limit).await
            });
        }
        loop {
            let result = tokio::select! {
                result = questions.join_next() => result,
                _ = leadership.changed() => return Err(Failure::unavailable("the leader has changed")),
            };
            let error = match result {
                None => break,
                Some(Ok(Err(Failure::Redirect(leader)))) => return Ok(leader),
                Some(Ok(Err(Failure::Retry(error) | Failure::Final(error)))) => error,
                Some(_) => CallError::Unavailable { cause: UNREADABLE.to_owned() },
            };
            match error {
                CallError::Unavailable { cause } | CallError::OutcomeUnknown { cause } => {
                    is_hopeless = false;
                    causes.push(cause);
                }
                CallError::Rejected { reason } => causes.push(reason),
                CallError::Unsupported { reason } => causes.push(unsupported.insert(reason).clone()),
                error => return Err(Failure::Final(error)),
            }
        }
        causes.sort();
        if !is_hopeless {
            causes.insert(0, "no leader is known".to_owned());
            return Err(Failure::unavailable(causes.join("; ")));
        }
        let error = match unsupported {
            Some(reason) => CallError::Unsupported { reason },
            None => CallError::Rejected { reason: causes.join("; ") },
        };
        // A member may be elected itself, and servers that were bootstrapped separately agree on an id only then.
        let is_member =
            metrics.configuration.server(self.id()).is_some_and(|it| it.address == *self.address());
        Err(if is_member { Failure::Retry(error) } else { Failure::Final(error) })
    }

    /// Sends a request to one server, once.
    async fn attempt(
        &self,
        to: &Peer,
        request: &Request,
        leadership: &mut LeadershipReceiver,
        limit: Duration,
    ) -> Result<Applied, Failure> {
        let is_local = *to == self.inner.me;
        let size = u32::try_from(request.size()).unwrap_or(u32::MAX);
        let Ok(_reserved) = self.inner.call_bytes.try_acquire_many(size) else {
            return Err(match request {
                Request::Propose { .. } => Failure::Proposal(ProposeError::Overloaded),
                _ => Failure::unavailable("too many calls of this server are waiting"),
            });
        };
        let response = if is_local && let Request::Propose { data, extensions } = request {
            self.propose_with(data.clone(), extensions.clone()).await.map_err(outcome_of)
        } else {
            let bytes = request.encode(Origin::of(&self.current_metrics().configuration));
            let response = match is_local {
                true => self.inner.call_handler.handle(to, &bytes).await,
                false => {
                    let needs_leader = !matches!(request, Request::Direct { .. });
                    self.exchange(to, bytes, needs_leader, leadership, limit).await?
                }
            };
            decode_response(&response)
        };
        response.map_err(|outcome| failure_of(outcome, &describe(to)))
    }

    /// Has the transport send a request, and waits for the response.
    async fn exchange(
        &self,
        to: &Peer,
        request: Bytes,
        needs_leader: bool,
        leadership: &mut LeadershipReceiver,
        limit: Duration,
    ) -> Result<Bytes, Failure> {
        let (call, mut pending) = OutgoingCall::new(request);
        self.inner.transport.upgrade().ok_or(Failure::Final(CallError::Stopped))?.send_call(to, call);
        let mut deadline = Instant::now() + limit;
        let failure = loop {
            tokio::select! {
                biased;
                result = &mut pending.response => match result {
                    Ok(Ok(response)) => return Ok(response),
                    Ok(Err(failure)) => break failure,
                    Err(_) => break CallFailure::Lost("the connection was closed".to_owned()),
                },
                () = sleep_until(deadline) => break CallFailure::Lost("it did not respond in time".to_owned()),
                changed = leadership.changed() => {
                    if changed.is_err() {
                        break CallFailure::Lost("this server has stopped".to_owned());
                    }
                    if !needs_leader || self.known_leader(leadership).is_none_or(|it| it.address == to.address) {
                        continue;
                    }
                    if pending.withdraw() {
                        return Err(Failure::unavailable("the leader has changed"));
                    }
                    // A former leader that still runs responds as soon as it hears of its successor.
                    deadline = deadline.min(Instant::now() + 2 * self.reloadable_config().election_timeout);
                }
            }
        };
        let server = describe(to);
        let was_sent = !pending.withdraw();
        Err(match failure {
            CallFailure::NoTransport => Failure::Final(CallError::Unsupported {
                reason: "this server's transport does not implement `Transport::send_call`".to_owned(),
            }),
            CallFailure::Unsupported if !was_sent => Failure::Final(CallError::Unsupported {
                reason: format!(
                    "{server} takes no calls: it runs hashicorp/raft, a transport without them, or a release that must be upgraded to 0.1.6 first"
                ),
            }),
            CallFailure::Rejected(cause) if !was_sent => {
                Failure::Retry(CallError::Rejected { reason: format!("{server}: {cause}") })
            }
            CallFailure::Lost(cause) if !was_sent => Failure::unavailable(format!("{server}: {cause}")),
            CallFailure::Rejected(cause) | CallFailure::Lost(cause) => {
                Failure::Final(CallError::OutcomeUnknown { cause: format!("{server}: {cause}") })
            }
            CallFailure::Unsupported => {
                Failure::Final(CallError::OutcomeUnknown { cause: format!("{server}: {UNREADABLE}") })
            }
        })
    }
}

const UNREADABLE: &str = "the response does not fit the request";

fn failure_of(outcome: Outcome, server: &str) -> Failure {
    match outcome {
        Outcome::Leader { id, address } => Failure::Redirect(Peer { id, address }),
        Outcome::Declined { cause } => Failure::unavailable(format!("{server}: {cause}")),
        Outcome::OtherCluster => {
            Failure::Retry(CallError::Rejected { reason: format!("{server} belongs to another cluster") })
        }
        Outcome::Unsupported { what } => {
            Failure::Final(CallError::Unsupported { reason: format!("{server} does not support {what}") })
        }
        Outcome::TooLarge { size, limit } => Failure::Final(CallError::TooLarge { size, limit }),
        Outcome::Unknown { cause } => {
            Failure::Final(CallError::OutcomeUnknown { cause: format!("{server}: {cause}") })
        }
        Outcome::Overloaded => Failure::Proposal(ProposeError::Overloaded),
        Outcome::AbortedByRestore => Failure::Proposal(ProposeError::AbortedByRestore),
    }
}

fn describe(server: &Peer) -> String {
    match server.id.as_str() {
        "" => server.address.to_string(),
        id => format!("{id} at {}", server.address),
    }
}
