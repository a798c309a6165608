//! Exchanges sides with another server, of this cluster or a related one. `raft::fence` makes the decisions.

use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::http::{ApiError, Call, Endpoint, Permission, Place, Reply, Routes};
use axum::http::Method;
use raft::Role;
use raft::fence::{Contact, Side};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::introduction::Introduction;
use crate::cluster::peer_client::Peer;
use crate::cluster::replica::Replica;

const PATH: &str = "/v1/agent/side";
/// The limit for one exchange.
const TIMEOUT: Duration = Duration::from_secs(3);
/// How long a side that is not in use continues while a recovered member refuses it and cannot be met, as with other tokens.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);
/// The limit for each of the two steps in which a leader gathers its proof.
const PROOF_TIMEOUT: Duration = Duration::from_secs(1);

/// Another server's side, and how it was met. See [`Contact`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Meeting {
    side: Side,
    is_at_known_address: bool,
    has_lasted: bool,
    is_forwarded: bool,
}

impl Meeting {
    pub(super) const fn new(side: Side, is_at_known_address: bool, has_lasted: bool) -> Self {
        Self { side, is_at_known_address, has_lasted, is_forwarded: false }
    }

    /// Only passes on the fences that `side` knows.
    pub(super) const fn relaying(side: Side) -> Self {
        Self::new(side, false, false)
    }

    /// Lets another server hold this meeting.
    pub(super) async fn send(&self, replica: &Replica, to: &Peer) -> Option<Introduction> {
        exchange(replica, to, Method::POST, self).await
    }

    /// Returns this server's side afterwards. A cluster with a leader decides there, where the proof is current.
    pub(super) async fn hold(mut self, replica: &Replica) -> Result<Side, ApiError> {
        let raft = &replica.raft;
        let own = raft.side().await.map_err(|_| replica.halted_error())?;
        // The leader does not know where this server has come from.
        self.is_at_known_address &= !own.has_left(&self.side);
        let eventual = own.clone().after_meeting(&self.side, Contact::new(self.is_at_known_address, true));
        let metrics = raft.current_metrics();
        let leader = metrics.leader.as_ref().and_then(|leader| replica.cluster.peer(&leader.id));
        if eventual.has_same_verdicts(&own) {
            // There is nothing to prove.
        } else if metrics.role == Role::Leader {
            record_proof(replica).await;
        } else if let Some(leader) = leader.filter(|_| !self.is_forwarded)
            && let Some(decided) = (Self { is_forwarded: true, ..self.clone() }).send(replica, &leader).await
        {
            let _ = raft.meet(decided.side, Contact::default()).await;
        }
        let contact = Contact::new(self.is_at_known_address, self.has_lasted);
        raft.meet(self.side, contact).await.map_err(|_| replica.halted_error())
    }
}

/// Records that the responsive members have an entry that no earlier copy can have.
async fn record_proof(Replica { raft, .. }: &Replica) {
    let replicate = async {
        let since = raft.now();
        let index = raft.record_acknowledgements(Vec::new()).await.ok()?.index;
        let is_awaited = |peer: &raft::PeerMetrics| {
            let responds = peer.last_contact.is_some_and(|at| since.since(at) < PROOF_TIMEOUT);
            peer.match_id.index < index && peer.last_failure.is_none() && responds
        };
        raft.metrics().wait_for(|metrics| !metrics.peers.values().any(is_awaited)).await.ok().map(drop)
    };
    let _ = timeout(PROOF_TIMEOUT, replicate).await;
    let _ = timeout(PROOF_TIMEOUT, raft.record_acknowledgements(Vec::new())).await;
}

/// Asks a server to introduce itself.
pub(super) async fn ask(replica: &Replica, peer: &Peer) -> Option<Introduction> {
    exchange(replica, peer, Method::GET, &Meeting::default()).await
}

async fn exchange(replica: &Replica, to: &Peer, method: Method, meeting: &Meeting) -> Option<Introduction> {
    let call = replica.cluster.peers.call::<Introduction>(None, to, method, PATH, meeting);
    timeout(TIMEOUT, call).await.ok()?.ok().filter(|it| Some(it.id.as_str()) == to.id.as_deref())
}

pub(super) fn endpoints(replica: &Arc<Replica>) -> Vec<Endpoint> {
    Routes::new(Arc::clone(replica))
        .route(Method::GET, PATH, Place::Local, Permission::Server, introduce)
        .route(Method::POST, PATH, Place::Local, Permission::Server, introduce)
        .finish()
}

async fn introduce(replica: Arc<Replica>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let side = match call.method {
        Method::POST => {
            let meeting: Meeting = serde_json::from_slice(&call.body)
                .map_err(|error| ApiError::BadRequest(format!("Failed to parse the side: {error}")))?;
            meeting.hold(&replica).await?
        }
        _ => replica.raft.side().await.map_err(|_| replica.halted_error())?,
    };
    let introduction = Introduction {
        id: replica.cluster.id.clone(),
        name: replica.config.node_name.clone(),
        raft: replica.raft.address().clone(),
        gossip: replica.addresses.gossip,
        members: replica.raft.configuration().configuration,
        is_fenced: side.fence().is_some(),
        side,
        undecided_servers: replica.undecided_servers.lock().clone(),
    };
    Ok(Reply::json(&call, &introduction))
}
