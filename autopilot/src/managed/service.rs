//! The leader's side of a `ManagedRaft`: passes each call to the request of the same purpose.

use std::sync::Arc;

use raft::core::Peer;
use raft::{Call, Calls, Raft, WeakRaft};
use raft_types::{LogIndex, Server, ServerAddress, ServerId};
use serde::Serialize;
use tokio::task::JoinSet;
use tracing::Instrument;

use super::joining::Joining;
use super::protocol::{
    ClusterHealth, Departed, Failure, Joined, OTHER_CLUSTER, Question, Request, Tags, UNSUPPORTED,
};
use super::requests::ask;
use super::{founding, readiness, state_keys};
use crate::core::requests::{AddressHolder, StopAction, address_holder, has_no_successor};
use crate::driver::{Autopilot, Supervisor};
use crate::model::{
    Actor, AddServerError, AddServerOutcome, ClusterError, LeaveResponse, PruneError, PruneReport, Reason,
    RequestError, Tombstone,
};
use crate::raft_application::{INCARNATION_MIN, SetTagsError};

/// How many calls run at once. That is as many as autopilot queues.
const RUNNING_MAX: usize = 64;
/// The code of the health check that an unreachable member fails.
const NO_CONTACT: &str = "no-contact";

/// Runs until every handle to the server is dropped.
pub(super) async fn serve(mut calls: Calls, raft: WeakRaft, supervisor: Supervisor, own: Arc<Joining>) {
    let mut running = JoinSet::new();
    // The tasks of the joins that are running, and their callers.
    let mut joining = Vec::new();
    while let Some(call) = calls.next().await {
        while let Some(task) = match running.len() < RUNNING_MAX {
            true => running.try_join_next_with_id(),
            false => running.join_next_with_id().await,
        } {
            let ended = task.map_or_else(|error| error.id(), |(id, ())| id);
            joining.retain(|(task, _)| *task != ended);
        }
        let (Some(raft), Some(autopilot)) = (raft.upgrade(), supervisor.current()) else {
            call.decline(RequestError::NotRunning.to_string());
            continue;
        };
        let Ok(request) = serde_json::from_slice(call.request()) else {
            let message = format!("the leader {} runs a release that lacks this request", raft.id());
            respond(call, Err::<(), _>(Error::refused(UNSUPPORTED, message)));
            continue;
        };
        let (caller, is_join) =
            (call.caller().id.clone(), matches!(request, Request::Join { .. } | Request::RepeatJoin));
        if matches!(request, Request::Leave) && joining.iter().any(|(_, id)| *id == caller) {
            call.decline("the caller's join is still running");
            continue;
        }
        let autopilot = autopilot.acting_as(Actor::named(format!("the application on {caller}")));
        let task = running
            .spawn(Leader { raft, autopilot, own: own.clone() }.handle(call, request).in_current_span());
        if is_join {
            joining.push((task.id(), caller));
        }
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
            // The leader takes some seconds to see that the previous process with this id or address has stopped or moved.
            AddServerError::StillAtAddress { .. }
            | AddServerError::AddressTaken { .. }
            | AddServerError::AddressOfLeader { .. }
            | AddServerError::TooManyRemovals { .. } => Self::waiting(code, error.to_string(), true),
            _ => Self::refused(code, error.to_string()),
        }
    }
}

struct Leader {
    raft: Raft,
    autopilot: Autopilot,
    /// This server's own settings and ledger.
    own: Arc<Joining>,
}

impl Leader {
    async fn handle(self, call: Call, request: Request) {
        let caller = call.caller().clone();
        match request {
            Request::Join { cluster_name, .. }
                if call.is_from_new_server() && cluster_name != self.own.discovery.cluster_name =>
            {
                let names = [&self.own.discovery.cluster_name, &cluster_name]
                    .map(|it| founding::describe(it.as_deref()));
                let message = format!(
                    "the leader {} at {} has {}, but this server has {}; check its addresses, or give both the same name",
                    self.raft.id(),
                    self.raft.address(),
                    names[0],
                    names[1]
                );
                respond(call, Err::<(), _>(Error::refused(OTHER_CLUSTER, message)));
            }
            Request::Join { tags, wants_details, .. } => {
                respond(call, self.join(&caller, tags).await.map(|joined| wants_details.then_some(joined)));
            }
            Request::RepeatJoin => respond(call, self.repeat_join(&caller).await),
            Request::Leave => {
                let result = self.leave(&caller, call.is_from_new_server()).await;
                respond(call, result);
            }
            // Nothing shows that it is meant for this cluster.
            _ if call.is_from_new_server() => call.decline("the caller has not joined the cluster yet"),
            Request::StoreTags { tags } => respond(call, self.store_tags(&caller, &tags).await),
            Request::AddServer { id, address } => respond(call, self.add_server(id, address).await),
            Request::Returned => respond(call, self.end_hold(&caller).await),
            Request::Health => respond(call, self.health().await),
            Request::RemoveDeadServers => respond(call, self.remove_dead_servers().await),
            Request::Stop { start_index } => respond(call, self.stop(&caller, start_index).await),
        }
    }

    async fn join(&self, server: &Peer, tags: Tags) -> Result<Joined, Error> {
        // The stored tags and the members must be current.
        self.raft.linearizable_read().await.map_err(|error| Error::Declined(error.to_string()))?;
        // The promoter must not see a new member without its tags. A member's tags wait until the caller is known to be it.
        let member = self.raft.configuration().configuration.server(&server.id).cloned();
        let is_kept_out = |it: &Tombstone| it.id == server.id && it.refuses(None, false);
        if member.is_none() && !self.autopilot.tombstones().await?.iter().any(is_kept_out) {
            self.set_tags(server, &tags).await?;
        }
        self.autopilot.admit(server.id.clone(), server.address.clone(), None).await?;
        self.set_tags(server, &tags).await?;
        Ok(Joined { had_vote: member.as_ref().is_some_and(readiness::has_vote) })
    }

    async fn end_hold(&self, server: &Peer) -> Result<(), Error> {
        self.check_address(server)?;
        if self.autopilot.overrides().await?.leaving.contains_key(&server.id) {
            self.autopilot.cancel_leave(server.id.clone()).await?;
        }
        Ok(())
    }

    async fn repeat_join(&self, server: &Peer) -> Result<(), Error> {
        // Another process has taken its id since.
        self.check_address(server)?;
        // It would only be removed again, at the cost of the removal budget.
        if let Err(cause) = ask::<()>(&self.raft, server, &Question::Ping).await {
            let message = format!("the leader {} cannot call this server: {cause}", self.raft.id());
            return Err(Error::waiting(NO_CONTACT, message, false));
        }
        self.autopilot.admit(server.id.clone(), server.address.clone(), None).await?;
        Ok(())
    }

    async fn store_tags(&self, server: &Peer, tags: &Tags) -> Result<(), Error> {
        self.raft.linearizable_read().await.map_err(|error| Error::Declined(error.to_string()))?;
        self.check_address(server)?;
        if self.raft.configuration().configuration.server(&server.id).is_none() {
            return Err(Error::waiting(Reason::NotMember.code(), Reason::NotMember.to_string(), false));
        }
        self.set_tags(server, tags).await
    }

    async fn add_server(&self, id: ServerId, address: ServerAddress) -> Result<AddServerOutcome, Error> {
        let members = self.raft.configuration().configuration;
        if let Some(Server { id: holder, .. }) = members.server_at(&address).filter(|it| it.id != id) {
            let responds = matches!(self.raft.identify(holder.clone(), address.clone()).await, Ok(true));
            match address_holder(&self.autopilot.state(), holder, responds) {
                AddressHolder::Responds => {
                    let message = format!("the member {holder} responds at {address}; nothing was changed");
                    return Err(Error::refused(Reason::InvalidRequest.code(), message));
                }
                AddressHolder::MayHavePaused => {
                    let message =
                        format!("the member {holder} has the address {address}, and has not failed");
                    return Err(Error::waiting("still-answers", message, true));
                }
                AddressHolder::HasFailed => {}
            }
        }
        Ok(self.autopilot.add_server(id, address).await?)
    }

    async fn set_tags(&self, server: &Peer, tags: &Tags) -> Result<(), Error> {
        if self.own.ledger.has_stored_tags(&server.id, tags) {
            return Ok(());
        }
        self.own.ledger.set_tags(&self.raft, server.id.clone(), tags).await.map_err(|error| match error {
            SetTagsError::Propose(error) => Error::unknown(&error),
            SetTagsError::Unsupported { server } => Error::waiting(
                UNSUPPORTED,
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
        let (mut state, findings) = (self.autopilot.state(), self.autopilot.findings());
        if state.is_empty() || state.term != self.raft.current_metrics().term {
            return Err(Error::Declined(Reason::NoState.to_string()));
        }
        state_keys::add(&mut state);
        let findings = findings.iter().cloned().chain(founding::finding(&self.raft, &self.own)).collect();
        Ok(ClusterHealth { age: self.autopilot.now().since(state.at), state, findings })
    }

    async fn remove_dead_servers(&self) -> Result<PruneReport, Error> {
        self.autopilot.remove_dead_servers().await.map_err(|PruneError::Request(error)| error.into())
    }

    async fn stop(&self, server: &Peer, start_index: LogIndex) -> Result<(), Error> {
        self.check_address(server)?;
        let members = self.raft.configuration();
        if members.committed && has_no_successor(&members.configuration, &self.autopilot.state(), &server.id)
        {
            return Ok(());
        }
        let incarnation = Some(INCARNATION_MIN.saturating_add(start_index.0));
        let autopilot = Autopilot { incarnation, ..self.autopilot.clone() };
        let mut reasons = autopilot.safe_to_stop(server.id.clone()).await?.reasons;
        match StopAction::after(reasons.iter().map(|it| it.code()), false) {
            StopAction::Stop => Ok(()),
            StopAction::TransferLeadership => Err(self.hand_over().await),
            StopAction::MakeRoom | StopAction::Wait => {
                reasons.retain(|reason| *reason != Reason::IsLeader);
                let message = Vec::from_iter(reasons.iter().map(Reason::to_string)).join("; ");
                Err(Error::waiting(reasons[0].code(), message, true))
            }
        }
    }

    /// Refuses a caller that only has the id of a member, such as a copy of its disk.
    fn check_address(&self, server: &Peer) -> Result<(), Error> {
        let members = self.raft.configuration().configuration;
        let Some(member) = members.server(&server.id).filter(|it| it.address != server.address) else {
            return Ok(());
        };
        let message = format!("the member {} is at {}, not at {}", member.id, member.address, server.address);
        Err(Error::refused(Reason::NotMember.code(), message))
    }

    async fn leave(&self, server: &Peer, is_new: bool) -> Result<Departed, Error> {
        // Without a cluster id, only a member's id and address show that the request is meant for this cluster.
        let members = self.raft.configuration();
        let is_listed =
            members.configuration.server(&server.id).is_some_and(|it| it.address == server.address);
        if is_new && !is_listed {
            self.raft.linearizable_read().await.map_err(|error| Error::Declined(error.to_string()))?;
            return match members.committed {
                true => Ok(Departed::Left),
                false => Err(Error::Declined(Reason::ChangeInProgress { index: members.index }.to_string())),
            };
        }
        self.check_address(server)?;
        match self.autopilot.leave(server.id.clone()).await? {
            LeaveResponse::Left => Ok(Departed::Left),
            LeaveResponse::Last => Ok(Departed::Last),
            LeaveResponse::Needed { reason, soon } => {
                Err(Error::waiting(reason.code(), reason.to_string(), soon))
            }
            LeaveResponse::Leads => {
                let waiting = self.hand_over().await;
                // This succeeds only on a server that still leads, whose hold would keep the others from stopping.
                let _ = self.autopilot.cancel_leave(server.id.clone()).await;
                Err(waiting)
            }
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
