//! The leader's side of a `ManagedRaft`: passes each call to the request of the same purpose.

use std::collections::BTreeMap;

use raft::core::Peer;
use raft::{Call, Calls, Raft, WeakRaft};
use serde::Serialize;
use tokio::task::JoinSet;

use super::protocol::{ClusterHealth, Departed, Failure, Request};
use crate::driver::{Autopilot, Supervisor};
use crate::model::{
    Actor, AddServerError, ClusterError, LeaveResponse, PruneError, PruneReport, Reason, RequestError,
};
use crate::raft_application::{ReplicatedLedger, SetTagsError};

/// How many calls run at once. That is as many as autopilot queues.
const RUNNING_MAX: usize = 64;

/// Runs until every handle to the server is dropped.
pub(super) async fn serve(
    mut calls: Calls,
    raft: WeakRaft,
    supervisor: Supervisor,
    ledger: ReplicatedLedger,
) {
    let mut running = JoinSet::new();
    while let Some(call) = calls.next().await {
        while running.try_join_next().is_some() {}
        if running.len() >= RUNNING_MAX {
            running.join_next().await;
        }
        let (Some(raft), Some(autopilot)) = (raft.upgrade(), supervisor.current()) else {
            call.decline(RequestError::NotRunning.to_string());
            continue;
        };
        let autopilot = autopilot.acting_as(Actor::named(format!("server {}", call.caller().id)));
        running.spawn(Leader { raft, autopilot, ledger: ledger.clone() }.handle(call));
    }
}

enum Error {
    /// Nothing was changed, and the caller repeats the request.
    Declined(String),
    Failed(Failure),
}

impl Error {
    fn refused(code: &str, message: impl Into<String>) -> Self {
        Self::Failed(Failure::Refused { code: code.to_owned(), message: message.into() })
    }

    fn waiting(code: &str, message: impl Into<String>, soon: bool) -> Self {
        Self::Failed(Failure::Waiting { code: code.to_owned(), message: message.into(), soon })
    }

    fn unknown(cause: &impl ToString) -> Self {
        Self::Failed(Failure::Unknown { cause: cause.to_string() })
    }
}

impl From<RequestError> for Error {
    fn from(error: RequestError) -> Self {
        match (&error, error.code()) {
            (
                RequestError::NotRunning
                | RequestError::Overloaded
                | RequestError::LedgerUnread { .. }
                | RequestError::Cluster(ClusterError::NotReady | ClusterError::ChangeInProgress { .. }),
                _,
            ) => Self::Declined(error.to_string()),
            // These may end a request after some of its steps.
            (
                RequestError::Cluster(
                    ClusterError::NotLeader { .. } | ClusterError::ConfigurationMoved { .. },
                ),
                _,
            )
            | (_, None) => Self::unknown(&error),
            (_, Some(code)) => Self::refused(code, error.to_string()),
        }
    }
}

impl From<AddServerError> for Error {
    fn from(error: AddServerError) -> Self {
        let code = error.code().unwrap_or_default();
        match error {
            AddServerError::Request(error) => error.into(),
            AddServerError::PartlyDone { .. } => Self::unknown(&error),
            // The leader takes some seconds to see that the previous process with this id or address has stopped.
            AddServerError::StillAtAddress { .. } | AddServerError::AddressTaken { .. } => {
                Self::waiting(code, error.to_string(), true)
            }
            _ => Self::refused(code, error.to_string()),
        }
    }
}

struct Leader {
    raft: Raft,
    autopilot: Autopilot,
    ledger: ReplicatedLedger,
}

impl Leader {
    async fn handle(self, call: Call) {
        let caller = call.caller().clone();
        let Ok(request) = serde_json::from_slice(call.request()) else {
            let message = format!("the leader {} runs a release that lacks this request", self.raft.id());
            return respond(call, Err::<(), _>(Error::refused("unsupported", message)));
        };
        match request {
            Request::Join { tags } => respond(call, self.join(&caller, tags).await),
            // Nothing shows that it is meant for this cluster.
            _ if call.is_from_new_server() => call.decline("the caller has not joined the cluster yet"),
            Request::AddServer { id, address } => {
                respond(call, self.autopilot.add_server(id, address).await.map_err(Error::from));
            }
            Request::Health => respond(call, self.health().await),
            Request::RemoveDeadServers => respond(call, self.remove_dead_servers().await),
            Request::Stop => respond(call, self.stop(&caller).await),
            Request::Leave => respond(call, self.leave(&caller).await),
        }
    }

    async fn join(&self, server: &Peer, tags: BTreeMap<String, String>) -> Result<(), Error> {
        // The stored tags and the members must be current.
        self.raft.linearizable_read().await.map_err(|error| Error::Declined(error.to_string()))?;
        // The promoter must not see a new member without its tags. A member's tags wait until the caller is known to be it.
        let is_member = self.raft.configuration().configuration.server(&server.id).is_some();
        if !is_member {
            self.set_tags(server, &tags).await?;
        }
        self.autopilot.admit(server.id.clone(), server.address.clone(), None).await?;
        self.set_tags(server, &tags).await
    }

    async fn set_tags(&self, server: &Peer, tags: &BTreeMap<String, String>) -> Result<(), Error> {
        if *self.ledger.tags(&server.id).unwrap_or_default() == *tags {
            return Ok(());
        }
        self.ledger.set_tags(&self.raft, server.id.clone(), tags).await.map_err(|error| match error {
            SetTagsError::Propose(error) => Error::unknown(&error),
            SetTagsError::Unsupported { server } => Error::waiting(
                "unsupported",
                format!(
                    "tags cannot be stored until server {server} responds and has a `LedgerStateMachine`"
                ),
                true,
            ),
            error => Error::refused(Reason::InvalidRequest.code(), error.to_string()),
        })
    }

    async fn health(&self) -> Result<ClusterHealth, Error> {
        // A leader that is cut off does not know yet that its state is wrong.
        self.raft.verify_leader().await.map_err(|error| Error::Declined(error.to_string()))?;
        let (state, findings) = (self.autopilot.state(), self.autopilot.findings());
        if state.is_empty() || state.term != self.raft.current_metrics().term {
            return Err(Error::Declined(Reason::NoState.to_string()));
        }
        Ok(ClusterHealth { age: self.autopilot.now().since(state.at), state, findings: findings.to_vec() })
    }

    async fn remove_dead_servers(&self) -> Result<PruneReport, Error> {
        self.autopilot.remove_dead_servers().await.map_err(|PruneError::Request(error)| error.into())
    }

    async fn stop(&self, server: &Peer) -> Result<(), Error> {
        let members = self.raft.configuration();
        // Nobody could take its place, and it resumes the cluster when it restarts.
        if members.committed && members.configuration.all_servers().all(|it| it.id == server.id) {
            return Ok(());
        }
        let mut reasons = self.autopilot.safe_to_stop(server.id.clone()).await?.reasons;
        if reasons == [Reason::IsLeader] {
            return Err(self.hand_over().await);
        }
        reasons.retain(|reason| *reason != Reason::IsLeader);
        let Some(first) = reasons.first() else { return Ok(()) };
        let message = Vec::from_iter(reasons.iter().map(Reason::to_string)).join("; ");
        Err(Error::waiting(first.code(), message, true))
    }

    async fn leave(&self, server: &Peer) -> Result<Departed, Error> {
        let members = self.raft.configuration().configuration;
        if let Some(member) = members.server(&server.id).filter(|it| it.address != server.address) {
            let message =
                format!("the member {} is at {}, not at {}", member.id, member.address, server.address);
            return Err(Error::refused(Reason::NotMember.code(), message));
        }
        match self.autopilot.leave(server.id.clone()).await? {
            LeaveResponse::Left => Ok(Departed::Left),
            LeaveResponse::Last => Ok(Departed::Last),
            LeaveResponse::Needed { reason, soon } => {
                Err(Error::waiting(reason.code(), reason.to_string(), soon))
            }
            LeaveResponse::Leads => Err(self.hand_over().await),
        }
    }

    /// Transfers leadership, after which the caller repeats its request on the next leader.
    async fn hand_over(&self) -> Error {
        match self.autopilot.transfer_leadership(None).await {
            Ok(successor) => {
                Error::waiting(Reason::IsLeader.code(), format!("leadership is moving to {successor}"), true)
            }
            Err(error) => {
                let code = error.code().unwrap_or(Reason::IsLeader.code());
                Error::waiting(code, format!("leadership was not transferred: {error}"), true)
            }
        }
    }
}

fn respond<T: Serialize>(call: Call, result: Result<T, Error>) {
    let response = match result {
        Ok(value) => Ok(value),
        Err(Error::Failed(failure)) => Err(failure),
        Err(Error::Declined(cause)) => return call.decline(cause),
    };
    call.respond(serde_json::to_vec(&response).expect("the model serializes to JSON"));
}
