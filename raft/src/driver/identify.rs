//! Asks a server whether it has data of this cluster. Neither side's core sees the exchange, and neither side reports
//! the other as foreign, because the address of a removed server may have been given to any other.
//!
//! The request is a pre-vote for term 0 whose last entry has term 0 and index 1. A server with data of the sender's cluster
//! responds with its term. Any other responds with term 0, or refuses.

use std::time::Duration;

use raft_types::{ServerAddress, ServerId, Term};

use super::handle::Raft;
use super::queues::Command;
use super::state::Actor;
use super::state::foreign_peers::{IdentifyReply, PROBE_SEQUENCES, Rejection};
use crate::core::{ExpectedPeer, Peer, Request, Response, Sequence};
use crate::error::IdentifyError;
use crate::transport::{Responder, SendError};

/// The limit for calls in flight, each of which may hold a connection, and for remembered rejections.
const CALLS_MAX: usize = 256;
/// The longest pause between the calls of an address that rejects them.
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// # Identify another server
impl Raft {
    /// Calls a server, such as a removed one, and returns whether it responds at this address with this id and with
    /// data of this cluster. The result is false for an empty server, another id, another cluster, and a server that
    /// rejects this one. Nothing changes on either side.
    ///
    /// An address that keeps rejecting the call may log each attempt. It is therefore called less and less often, down
    /// to once a minute, and the result in between is false. A hashicorp/raft server has no cluster id to check.
    ///
    /// # Errors
    /// See [`IdentifyError`]. Cancel safe.
    pub async fn identify(&self, id: ServerId, address: ServerAddress) -> Result<bool, IdentifyError> {
        let server = Peer { id, address };
        self.request(|reply| Command::Identify { server, reply }).await.unwrap_or(Err(IdentifyError::Stopped))
    }
}

impl Actor {
    pub(super) fn identify(&mut self, server: Peer, reply: IdentifyReply) {
        let now = self.now();
        let members = self.core.configuration();
        let is_taken =
            members.all_servers().any(|member| member.address == server.address && member.id != server.id);
        if is_taken || self.foreign_peers.rejections.iter().any(|it| it.server == server && now < it.retry_at)
        {
            return drop(reply.send(Ok(false)));
        }
        let calls = &mut self.foreign_peers.identifying;
        if calls.len() >= CALLS_MAX {
            // Abandoned calls stay until now, so that a late refusal is not reported as a foreign peer.
            calls.retain(|_, (_, reply)| !reply.is_closed());
        }
        if calls.len() >= CALLS_MAX {
            return drop(reply.send(Err(IdentifyError::Overloaded)));
        }
        let sequence = Sequence(PROBE_SEQUENCES | self.allocate_id());
        let expected_peer = ExpectedPeer::in_cluster(self.core.cluster().map_or(0, |id| id.0));
        self.transport.send(&server, sequence, Request::IDENTIFY, expected_peer);
        self.foreign_peers.identifying.insert(sequence, (server, reply));
    }

    pub(super) fn is_identifying(&self, sequence: Sequence) -> bool {
        self.foreign_peers.identifying.contains_key(&sequence)
    }

    pub(super) fn finish_identify(&mut self, sequence: Sequence, result: Result<Response, SendError>) {
        let Some((server, reply)) = self.foreign_peers.identifying.remove(&sequence) else { return };
        let now = self.now();
        let rejections = &mut self.foreign_peers.rejections;
        let earlier = rejections.iter().position(|it| it.server == server).map(|at| rejections.remove(at));
        let _ = reply.send(match result {
            Ok(response) => Ok(response.term() > Some(Term(0))),
            Err(error) if error.is_rejection() => {
                if rejections.len() >= CALLS_MAX {
                    rejections.remove(0);
                }
                let since = earlier.map_or(now, |it| it.since);
                let retry_at = now + (now.since(since) / 2).min(BACKOFF_MAX);
                rejections.push(Rejection { server, since, retry_at });
                Ok(false)
            }
            Err(error) => Err(IdentifyError::NoResponse(error)),
        });
    }

    /// Stricter than the check of other requests, which also accepts a cluster that this server may yet join.
    pub(super) fn on_identify_request(&self, expected_peer: Option<ExpectedPeer>, responder: Responder) {
        let core = &self.core;
        if core.storage_failed() {
            return;
        }
        let has_data = !core.configuration().is_empty()
            && core.accepts_cluster(expected_peer)
            && core.superseded_by().is_none();
        let term = if has_data { core.term() } else { Term(0) };
        responder.respond(Response::PreVote {
            term,
            granted: false,
            incarnation: core.incarnation(),
            is_empty: false,
        });
    }
}
