//! Promotion policies. A promoter proposes changes, and `core::safety` decides which are allowed.

mod stable;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_types::{ServerId, Time};
use serde::{Deserialize, Serialize};

pub use stable::StablePromoter;

use crate::model::{Config, DeadClass, NodeType, Overrides, ServerState, State};

/// A policy that chooses the voters. It must be pure (results depend only on the arguments), so that recorded
/// rounds can be replayed.
///
/// Only the name and [`Promoter::changes`] are required. Test one with
/// `autopilot::testing::promoter_conformance`.
pub trait Promoter: Send + Sync + 'static {
    /// A short name for decisions and logs.
    fn name(&self) -> &str;

    /// Proposes promotions, demotions and a leadership transfer. Each proposal is checked and at most one becomes a
    /// step; the promoter is called again in the next round.
    fn changes(&self, input: &PromoterInput<'_>) -> Changes;

    /// Whether this server could ever vote. Default: every server could.
    fn may_vote(&self, server: &ServerState) -> bool {
        let _ = server;
        true
    }

    /// Returns the server's intended role. Default: [`NodeType::VOTER`].
    fn node_type(&self, server: &ServerState, state: &State) -> NodeType {
        let _ = (server, state);
        NodeType::VOTER
    }

    /// Returns the dead members that must not be removed yet, each with a reason. Default: none.
    fn keep_failed(&self, input: &PromoterInput<'_>, dead: &DeadServers) -> BTreeMap<ServerId, String> {
        let _ = (input, dead);
        BTreeMap::new()
    }

    /// Returns a reason to leave this voter's vote alone, although it is hung or an
    /// [outlier](ServerState::is_outlier). Default: `None`, and autopilot may demote or replace it.
    fn keep_voter(&self, input: &PromoterInput<'_>, voter: &ServerState) -> Option<String> {
        let _ = (input, voter);
        None
    }

    /// Returns how many servers can fail one after another, given time to replace each. Default (`None`): the
    /// failure tolerance plus the number of healthy non-voters that may be promoted.
    fn optimistic_failure_tolerance(&self, state: &State) -> Option<usize> {
        let _ = state;
        None
    }

    /// Returns the server's failure domain, such as a zone or a rack. Default: unknown. Every round calls this for
    /// every server, so the name is borrowed from the server's metadata or from the promoter.
    fn failure_domain<'a>(&'a self, server: &'a ServerState) -> Option<&'a str> {
        let _ = server;
        None
    }

    /// Returns details about the server to show to operators. Default: none.
    fn server_details(&self, server: &ServerState, state: &State) -> BTreeMap<String, String> {
        let _ = (server, state);
        BTreeMap::new()
    }

    /// Fills in [`Promoter::node_type`] and [`Promoter::server_details`] for all servers, in id order. Entries hold
    /// values from an earlier round, which remain unless overwritten. Default: calls both methods for each server.
    /// With thousands of servers, override it to compute shared data once and skip entries that are up to date.
    fn describe(&self, state: &State, servers: &mut [Description]) {
        for (server, said) in state.servers.values().zip(servers) {
            said.node_type = self.node_type(server, state);
            said.details = self.server_details(server, state);
        }
    }

    /// Returns details about the cluster to show to operators. Default: none.
    fn state_details(&self, state: &State) -> BTreeMap<String, String> {
        let _ = state;
        BTreeMap::new()
    }

    /// Returns the promoter's settings, as text from which the application can rebuild it. They are recorded with
    /// each round ([`RecordedRound`](crate::core::RecordedRound)) for replay. Default: none.
    fn settings(&self) -> Option<String> {
        None
    }
}

/// The input to a promoter.
#[derive(Clone, Copy, Debug)]
pub struct PromoterInput<'a> {
    /// The time of the round.
    pub now: Time,
    /// The current configuration.
    pub config: &'a Config,
    /// The cluster, with health, roles and node types filled in.
    pub state: &'a State,
    /// The operator overrides. They are enforced whatever the promoter proposes; use [`Overrides::holds_back`] to choose
    /// among eligible servers.
    pub hand: &'a Overrides,
}

impl PromoterInput<'_> {
    /// How long a server must be healthy before it may vote.
    #[must_use]
    pub const fn stabilization(&self) -> Duration {
        self.config.server_stabilization_time
    }
}

/// A promoter's description of one server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Description {
    /// The intended role.
    pub node_type: NodeType,
    /// Details to show to operators.
    pub details: BTreeMap<String, String>,
}

/// The dead members by class.
pub type DeadServers = BTreeMap<DeadClass, BTreeSet<ServerId>>;

/// The changes that a promoter proposes, in order of priority.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// The servers to promote.
    pub promotions: Vec<ProposedChange>,
    /// The servers to demote.
    pub demotions: Vec<ProposedChange>,
    /// The target of a leadership transfer.
    pub leader: Option<ProposedChange>,
}

impl Changes {
    /// Proposes promoting a non-voter.
    pub fn promote(&mut self, id: &ServerId, reason: impl Into<String>) {
        self.promotions.push(ProposedChange { server: id.clone(), reason: reason.into() });
    }

    /// Proposes demoting a voter.
    pub fn demote(&mut self, id: &ServerId, reason: impl Into<String>) {
        self.demotions.push(ProposedChange { server: id.clone(), reason: reason.into() });
    }

    /// Proposes transferring leadership to a voter.
    pub fn transfer_to(&mut self, id: &ServerId, reason: impl Into<String>) {
        self.leader = Some(ProposedChange { server: id.clone(), reason: reason.into() });
    }

    /// Returns whether no change is proposed.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.promotions.is_empty() && self.demotions.is_empty() && self.leader.is_none()
    }
}

/// One change proposed by a promoter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProposedChange {
    /// The affected server.
    pub server: ServerId,
    /// Why, as a sentence without a full stop.
    pub reason: String,
}
