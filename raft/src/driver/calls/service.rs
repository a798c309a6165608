//! An application's services, which other servers can call.

use std::fmt;

use bytes::Bytes;
use raft_types::EntryId;
use tokio::sync::{mpsc, oneshot};

use super::message::{Outcome, Response};
use crate::core::Peer;
use crate::driver::requests::replies::Applied;

/// How many calls may wait for the application. Further callers retry until their timeout.
const QUEUE_MAX: usize = 256;

/// A named service for [`Raft::call_leader`](crate::Raft::call_leader). Pass it to
/// [`RaftBuilder::service`](crate::RaftBuilder::service) on every server.
///
/// ```
/// use raft::{Raft, RaftBuilder, Service};
///
/// async fn start(builder: RaftBuilder) -> Result<Raft, raft::StartError> {
///     let (service, mut calls) = Service::new("greet");
///     let raft = builder.service(service).start().await?;
///     tokio::spawn(async move {
///         while let Some(call) = calls.next().await {
///             let greeting = format!("hello, {}", call.caller().id);
///             call.respond(greeting);
///         }
///     });
///     Ok(raft)
/// }
///
/// async fn greet(raft: &Raft) -> Result<raft::Bytes, raft::CallError> {
///     raft.call_leader("greet", "").await
/// }
/// ```
#[derive(Debug)]
pub struct Service {
    name: String,
    pub(super) scope: Scope,
    is_open_to_new_servers: bool,
    queue: mpsc::Sender<Call>,
}

/// Where a service runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    Leader,
    AnyServer,
}

impl Service {
    /// Returns the service, and the calls that it receives.
    #[must_use]
    pub fn new(name: impl Into<String>) -> (Self, Calls) {
        let (queue, calls) = mpsc::channel(QUEUE_MAX);
        (Self { name: name.into(), scope: Scope::Leader, is_open_to_new_servers: false, queue }, Calls(calls))
    }

    /// Also accepts calls from servers that have not joined a cluster, and so have no cluster id. Only the transport
    /// authenticates them. See [`Call::is_from_new_server`].
    #[must_use]
    pub fn open_to_new_servers(self) -> Self {
        Self { is_open_to_new_servers: true, ..self }
    }

    /// Makes this a service for [`Raft::call_server`](crate::Raft::call_server) instead. It runs on every server, even on one
    /// that has not joined a cluster.
    #[must_use]
    pub fn direct(self) -> Self {
        Self { scope: Scope::AnyServer, ..self }
    }

    /// Returns the name by which it is called.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn submit(
        &self,
        caller: Peer,
        is_from_new_server: bool,
        request: Bytes,
    ) -> Result<oneshot::Receiver<Response>, Outcome> {
        if is_from_new_server && !self.is_open_to_new_servers {
            return Err(Outcome::declined(NOT_JOINED));
        }
        let (reply, response) = oneshot::channel();
        match self.queue.try_send(Call { caller, is_from_new_server, request, reply }) {
            Ok(()) => Ok(response),
            Err(mpsc::error::TrySendError::Full(_)) => Err(Outcome::declined("too many calls are waiting")),
            Err(mpsc::error::TrySendError::Closed(_)) => Err(Outcome::declined("the service has stopped")),
        }
    }
}

pub(super) const NOT_JOINED: &str = "the caller has not received the cluster's configuration yet";

/// The calls that a [`Service`] receives.
#[derive(Debug)]
pub struct Calls(mpsc::Receiver<Call>);

impl Calls {
    /// Returns the next call that has not timed out, or `None` once every handle to the server is dropped. Cancel safe.
    pub async fn next(&mut self) -> Option<Call> {
        loop {
            let call = self.0.recv().await?;
            if !call.reply.is_closed() {
                return Some(call);
            }
        }
    }
}

/// A request to a [`Service`]. Unless that is [direct](Service::direct), this server led when the request arrived, but may
/// have lost leadership since. If the call is dropped, its caller gets [`CallError::OutcomeUnknown`](crate::CallError::OutcomeUnknown).
pub struct Call {
    caller: Peer,
    is_from_new_server: bool,
    request: Bytes,
    reply: oneshot::Sender<Response>,
}

impl Call {
    /// Returns the id of the calling server, and the address that it advertises.
    #[must_use]
    pub const fn caller(&self) -> &Peer {
        &self.caller
    }

    /// Returns whether the caller has not joined a cluster. Otherwise it is a member, or has this cluster's id and may
    /// have been removed.
    #[must_use]
    pub const fn is_from_new_server(&self) -> bool {
        self.is_from_new_server
    }

    /// Returns the caller's bytes.
    #[must_use]
    pub const fn request(&self) -> &Bytes {
        &self.request
    }

    /// Completes the call. A response above 48 MiB is not sent, and leaves the outcome unknown.
    pub fn respond(self, response: impl Into<Bytes>) {
        let _ = self.reply.send(Ok(Applied::remote(EntryId::default(), response.into())));
    }

    /// Has the caller repeat the request until its timeout, here or on the next leader. Use it only if that is safe, as when
    /// nothing was changed.
    pub fn decline(self, cause: impl Into<String>) {
        let _ = self.reply.send(Err(Outcome::declined(cause)));
    }
}

impl fmt::Debug for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call").field("caller", &self.caller).finish_non_exhaustive()
    }
}
