//! The state and handles that the tasks of one server share.

use std::sync::Arc;

use autopilot::{Autopilot, Supervisor};
use autopilot_operator::api::autopilot::LockedOut;
use autopilot_operator::http::{ApiError, Call};
use autopilot_operator::settings::Policy;
use bytes::Bytes;
use parking_lot::Mutex;
use raft::{ProposeError, Raft, ServerId};
use tokio_util::sync::CancellationToken;

use super::addresses::GossipAddresses;
use super::bootstrap_agreement::Promise;
use super::departure::Departure;
use super::statuses::Statuses;
use crate::address::Addresses;
use crate::application::Application;
use crate::config::AgentConfig;
use crate::control::Control;
use crate::disk::budget::Budget;
use crate::gossip::{Liveness, Members};
use crate::machine::progress::Progress;
use crate::peer_client::{LeaderClient, Peer, PeerClient};
use crate::reports::store::Reports;

/// One server's components, which its membership tasks and HTTP handlers share.
pub(crate) struct Membership {
    pub(crate) application: Application,
    pub(crate) progress: Arc<Progress>,
    /// The first log entry of a typed state, which holds its initial state.
    pub(crate) initial_state: Option<Bytes>,
    pub(crate) reports: Arc<Reports>,
    pub(crate) budget: Arc<Budget>,
    pub(crate) statuses: Statuses,
    pub(crate) config: Arc<AgentConfig>,
    /// The initial policy of a cluster that this server bootstraps.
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
    pub(crate) diagnostics: Diagnostics,
    pub(crate) bootstrap_promise: Mutex<Promise>,
    pub(crate) departure: Departure,
    pub(crate) stopping: CancellationToken,
    /// Cancelled once the server stops or has failed. It ends every waiting call.
    pub(crate) halted: CancellationToken,
}

/// The problems that the tasks have detected, for health reports and error messages.
#[derive(Debug, Default)]
pub(crate) struct Diagnostics {
    /// Who removed this server and why, if it knows of a removal.
    pub(crate) removal_reason: Mutex<Option<String>>,
    /// On the leader, the running servers that were refused membership.
    pub(crate) rejected_servers: Mutex<Vec<LockedOut>>,
    /// On the leader, the warning that the cluster has lost voters.
    pub(crate) missing_voters: Mutex<Option<String>>,
    /// Why this server cannot serve proposals.
    pub(crate) stall_reason: Mutex<Option<&'static str>>,
    /// The newest file that a repair has set aside.
    pub(crate) newest_evidence: Mutex<Option<std::path::PathBuf>>,
    /// The warning about running servers from the other side of a recovery.
    pub(crate) relatives: Mutex<Option<String>>,
}

impl Membership {
    pub(crate) fn new(
        application: Application,
        config: Arc<AgentConfig>,
        addresses: Addresses,
        control: Control,
        members: Members,
        supervisor: Supervisor,
        peers: PeerClient,
    ) -> Self {
        let raft = control.raft.clone();
        let leader = LeaderClient::new(raft.clone(), members.clone(), peers.clone(), addresses.http);
        let (id, diagnostics, departure, stopping) =
            (raft.id().clone(), Diagnostics::default(), Departure::default(), CancellationToken::new());
        Self {
            application,
            progress: Arc::default(),
            initial_state: None,
            reports: Arc::default(),
            budget: Arc::default(),
            statuses: Statuses::default(),
            halted: stopping.child_token(),
            config,
            policy: Policy::default(),
            id,
            addresses,
            raft,
            control,
            members,
            resolver: GossipAddresses::default(),
            supervisor,
            peers,
            leader,
            diagnostics,
            bootstrap_promise: Mutex::default(),
            departure,
            stopping,
        }
    }

    /// The error of a call that ends because the server has [halted](Self::halted).
    pub(crate) fn halted_error(&self) -> ApiError {
        ApiError::Unavailable(match self.progress.failure.get() {
            Some(reason) => format!("this server has failed: {reason}"),
            None if self.raft.current_metrics().storage_failed => {
                "the storage of this server has failed".to_owned()
            }
            None => "this server has stopped".to_owned(),
        })
    }

    /// Returns the build id, even if it was not needed at startup.
    pub(crate) async fn build_id(&self) -> u32 {
        let application = self.application.clone();
        tokio::task::spawn_blocking(move || application.compute_build_id()).await.unwrap_or_default()
    }

    /// Returns a server's name, or else its id.
    pub(crate) fn name(&self, id: &ServerId) -> String {
        self.members.name(id.as_str()).unwrap_or_else(|| id.to_string())
    }

    /// Returns the HTTP endpoint of a server, whatever gossip says about its liveness.
    pub(crate) fn peer(&self, id: &ServerId) -> Option<Peer> {
        self.leader.http_of(&self.members.member(id.as_str())?)
    }

    /// Returns the HTTP endpoint of a server that gossip lists as alive, or that reports to this leader.
    pub(crate) fn live_peer(&self, id: &ServerId) -> Option<Peer> {
        let is_alive = self.members.member(id.as_str())?.liveness == Liveness::Alive;
        self.peer(id).filter(|_| is_alive || self.reports.get(id).is_some())
    }

    /// Returns the running autopilot, which attributes its changes to the sender of this request.
    pub(super) fn acting_for(&self, call: &Call) -> Result<Autopilot, ApiError> {
        Ok(self.supervisor.current().ok_or(ApiError::NoLeader)?.acting_as(call.actor()?))
    }

    /// Prevents leaders from adding a removed server again before it restarts. Idempotent.
    pub(super) async fn exclude_server(&self, id: &ServerId) -> Result<(), ProposeError> {
        match self.members.member(id.as_str()) {
            Some(member) => self.control.exclude_server(id.as_str(), member.generation()).await,
            None => Ok(()),
        }
    }
}
