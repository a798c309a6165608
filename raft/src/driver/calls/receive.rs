//! The receiving side of a call.

use std::time::Duration;

use bytes::Bytes;
use raft_types::EntryId;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::budget::ResponseBudgets;
use super::message::{Origin, Outcome, Request, Response, encode_response};
use super::service::{NOT_JOINED, Scope, Service};
use crate::core::{Peer, Role};
use crate::driver::observe::watchers::MetricsSubscribers;
use crate::driver::proposal::Fence;
use crate::driver::proposals::{check_size, queue_now};
use crate::driver::queues::Command;
use crate::driver::requests::replies::{Applied, ApplyReply, ProposalResult};
use crate::driver::requests::waiters::Client;
use crate::error::ProposeError;
use crate::transport::CallResponse;

/// It holds no `Raft` handle, so that calls neither keep the server running nor count as handles.
pub(in crate::driver) struct Receiver {
    pub(in crate::driver) me: Peer,
    pub(in crate::driver) metrics: MetricsSubscribers,
    pub(in crate::driver) commands: mpsc::Sender<Command>,
    pub(in crate::driver) command_bytes_max: usize,
    pub(in crate::driver) services: Vec<Service>,
    pub(in crate::driver) timeout: Duration,
    pub(in crate::driver) response_budgets: ResponseBudgets,
}

enum Started {
    Ping,
    Proposal(oneshot::Receiver<ProposalResult>),
    Service(oneshot::Receiver<Response>),
}

impl Receiver {
    pub(in crate::driver) fn handle(&self, from: &Peer, request: &[u8]) -> CallResponse {
        let (started, limit) = (self.start(from, request), self.timeout);
        let (budgets, caller) = (self.response_budgets.clone(), from.id.clone());
        Box::pin(async move {
            let started = match started {
                Ok(started) => started,
                Err(outcome) => return encode_response(&Err(outcome)),
            };
            let response =
                timeout(limit, async { budgets.encode(&caller, &started.finish().await).await }).await;
            response.unwrap_or_else(|_| encode_response(&Err(Outcome::unknown("it did not finish in time"))))
        })
    }

    fn start(&self, from: &Peer, request: &[u8]) -> Result<Started, Outcome> {
        let Some((request, origin)) = Request::decode(request) else {
            return Err(Outcome::Unsupported { what: "this kind of request".to_owned() });
        };
        let metrics = self.metrics.newest();
        let members = &metrics.configuration;
        if origin != Origin::NewServer && !members.is_empty() && origin != Origin::of(members) {
            return Err(Outcome::OtherCluster);
        }
        // A member has no cluster id until its first entries or its first snapshot have arrived.
        let is_new = origin == Origin::NewServer
            && members.server(&from.id).is_none_or(|it| it.address != from.address);
        match request {
            // Release 0.1.6 asks this before it closes a session.
            Request::Direct { name, .. } if name.is_empty() => Ok(Started::Ping),
            Request::Direct { name, data } => self.submit(Scope::AnyServer, &name, from, is_new, data),
            _ if members.is_empty() => Err(Outcome::declined("it has not joined a cluster")),
            _ if metrics.role != Role::Leader => Err(redirect(metrics.leader.clone())),
            Request::FindLeader => Err(redirect(Some(self.me.clone()))),
            Request::Propose { .. } if is_new => Err(Outcome::declined(NOT_JOINED)),
            Request::Propose { .. } if self.response_budgets.is_spent(&from.id) => {
                Err(Outcome::declined("earlier responses to the caller are still being sent"))
            }
            Request::Propose { data, extensions } => self.propose(data, extensions).map_err(outcome_of),
            Request::Service { name, data } => self.submit(Scope::Leader, &name, from, is_new, data),
        }
    }

    fn submit(
        &self,
        scope: Scope,
        name: &[u8],
        from: &Peer,
        is_new: bool,
        data: Bytes,
    ) -> Result<Started, Outcome> {
        let Some(service) = self.services.iter().find(|it| it.name().as_bytes() == name && it.scope == scope)
        else {
            let name = String::from_utf8_lossy(&name[..name.len().min(256)]);
            let place = if scope == Scope::AnyServer { " for direct calls" } else { "" };
            return Err(Outcome::Unsupported { what: format!("the service {name:?}{place}") });
        };
        check_size(data.len(), self.command_bytes_max).map_err(outcome_of)?;
        service.submit(from.clone(), is_new, data).map(Started::Service)
    }

    fn propose(&self, data: Bytes, extensions: Bytes) -> Result<Started, ProposeError> {
        check_size(data.len() + extensions.len(), self.command_bytes_max)?;
        let (done, result) = oneshot::channel();
        let client = Client { appended: None, done: ApplyReply::One(done), fence: Fence::default() };
        queue_now(&self.commands, Command::Propose { data, extensions, client })?;
        Ok(Started::Proposal(result))
    }
}

impl Started {
    async fn finish(self) -> Response {
        match self {
            Self::Ping => Ok(Applied::remote(EntryId::default(), Bytes::new())),
            Self::Proposal(result) => {
                result.await.unwrap_or(Err(ProposeError::ABANDONED)).map_err(outcome_of)
            }
            Self::Service(response) => {
                response.await.unwrap_or_else(|_| Err(Outcome::unknown("its service dropped the call")))
            }
        }
    }
}

fn redirect(leader: Option<Peer>) -> Outcome {
    match leader {
        Some(Peer { id, address }) => Outcome::Leader { id, address },
        None => Outcome::declined("it knows no leader"),
    }
}

pub(super) fn outcome_of(error: ProposeError) -> Outcome {
    match error {
        ProposeError::NotLeader { leader } => redirect(leader),
        ProposeError::Overloaded => Outcome::Overloaded,
        ProposeError::TooLarge { size, limit } => Outcome::TooLarge { size, limit },
        ProposeError::AbortedByRestore => Outcome::AbortedByRestore,
        ProposeError::OutcomeUnknown { cause } => Outcome::unknown(cause.into_owned()),
        error => Outcome::declined(error.to_string()),
    }
}
