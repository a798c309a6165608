//! What the membership tasks of one server share.

use std::sync::Arc;

use autopilot::{Autopilot, Supervisor};
use autopilot_operator::api::autopilot::LockedOut;
use autopilot_operator::http::{ApiError, Call};
use autopilot_operator::settings::Policy;
use parking_lot::Mutex;
use raft::{ProposeError, Raft, ServerId};
use tokio_util::sync::CancellationToken;

use super::addresses::GossipAddresses;
use super::departure::Departure;
use super::founding::Promise;
use crate::address::Addresses;
use crate::config::AgentConfig;
use crate::control::Control;
use crate::gossip::Members;
use crate::peer_client::{LeaderClient, PeerClient};

pub(crate) struct Membership {
    pub(crate) config: Arc<AgentConfig>,
    /// The policy of a cluster that this server bootstraps.
    pub(crate) policy: Policy,
    pub(crate) id: ServerId,
    pub(crate) addresses: Addresses,
    pub(crate) raft: Raft,
    pub(crate) control: Control,
    pub(crate) members: Members,
    pub(crate) resolver: GossipAddresses,
    pub(crate) supervisor: Supervisor,
    pub(crate) peers: PeerClient,
    pub(crate) leader: LeaderClient,
    pub(crate) found: Findings,
    pub(crate) departure: Departure,
    pub(crate) stopping: CancellationToken,
}

/// The findings of the tasks.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// Who removed this server and why, if it knows of a removal.
    pub(crate) removed: Mutex<Option<String>>,
    /// On the leader, the running servers that are not members.
    pub(crate) outside: Mutex<Vec<LockedOut>>,
    /// On the leader, the note that the cluster has lost voters.
    pub(crate) shrunk: Mutex<Option<String>>,
    /// The founder that this server allows to bootstrap.
    pub(super) promise: Mutex<Promise>,
}

impl Membership {
    pub(crate) fn new(
        config: Arc<AgentConfig>,
        policy: Policy,
        addresses: Addresses,
        control: Control,
        members: Members,
        supervisor: Supervisor,
        peers: PeerClient,
    ) -> Self {
        let raft = control.raft.clone();
        let leader = LeaderClient::new(raft.clone(), members.clone(), peers.clone(), addresses.http);
        let (id, found, departure, stopping) =
            (raft.id().clone(), Findings::default(), Departure::default(), CancellationToken::new());
        Self {
            config,
            policy,
            id,
            addresses,
            raft,
            control,
            members,
            resolver: GossipAddresses::default(),
            supervisor,
            peers,
            leader,
            found,
            departure,
            stopping,
        }
    }

    /// Returns the running autopilot, acting in the name of the caller.
    pub(super) fn acting_for(&self, call: &Call) -> Result<Autopilot, ApiError> {
        Ok(self.supervisor.current().ok_or(ApiError::NoLeader)?.acting_as(call.actor()?))
    }

    /// Prevents leaders from adding a server again before it restarts. Idempotent.
    pub(super) async fn keep_out(&self, id: &ServerId) -> Result<(), ProposeError> {
        match self.members.member(id.as_str()) {
            Some(member) => self.control.keep_out(id.as_str(), member.life).await,
            None => Ok(()),
        }
    }
}
