//! Custom implementations of the traits that autopilot needs from a program. They use the names of the released API,
//! some of which have since been deprecated, to check that such code still compiles.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use autopilot::health::{NodeType, ServerStats, Witnesses};
use autopilot::ledger::{Ledger, StoredLedger};
use autopilot::promoter::DeadServers;
use autopilot::{
    ApplicationError, ApplicationIntegration, Capabilities, Changes, Cluster, ClusterError, ClusterView,
    Config, Event, KnownServer, Leadership, LeadershipSource, NodeStatus, Promoter, PromoterInput,
    ServerState, State,
};
use raft::core::Role;
use raft::{ChangeError, ConfigurationChange, LeadershipWatch, LogIndex, Raft, ServerAddress, ServerId};

/// Adapts `Raft` to autopilot, without using the built-in adapter.
#[derive(Debug)]
pub(super) struct RaftAdapter(pub(super) Raft);

fn to_cluster_error(error: ChangeError) -> ClusterError {
    match error {
        ChangeError::NotLeader { leader } => ClusterError::NotLeader { leader: leader.map(|peer| peer.id) },
        ChangeError::NotReady => ClusterError::NotReady,
        ChangeError::ChangeInProgress { index } => ClusterError::ChangeInProgress { index },
        ChangeError::ConfigurationMoved { index } => ClusterError::ConfigurationMoved { index },
        ChangeError::Invalid(error) => ClusterError::Invalid(error),
        error if error.may_be_applied() => ClusterError::OutcomeUnknown { reason: error.to_string() },
        error => ClusterError::Refused { reason: error.to_string() },
    }
}

#[async_trait]
impl Cluster for RaftAdapter {
    fn capabilities(&self) -> Capabilities {
        Capabilities { nonvoters: true, demotion: true, transfer: true, compare_and_set: true, atomic: true }
    }

    async fn view(&self) -> Result<ClusterView, ClusterError> {
        let now = self.0.now();
        let metrics = self.0.metrics();
        let metrics = metrics.borrow();
        let local_stats = ServerStats {
            last_contact: Some(Duration::ZERO),
            last_term: metrics.last.term,
            last_index: metrics.last.index,
        };
        let peers = metrics.peers.iter().map(|(id, peer)| {
            let stats = ServerStats {
                last_contact: peer.last_contact.map(|at| now.since(at)),
                last_term: peer.match_id.term,
                last_index: peer.match_id.index,
            };
            (id.clone(), stats)
        });
        Ok(ClusterView {
            id: self.0.id().clone(),
            term: metrics.term,
            leader: metrics.leader.as_ref().map(|peer| peer.id.clone()),
            is_leader: metrics.role == Role::Leader,
            ready: metrics.ready,
            configuration: metrics.configuration.clone(),
            configuration_index: metrics.configuration_index,
            configuration_committed: metrics.configuration_committed,
            last: metrics.last,
            stats: peers.chain([(self.0.id().clone(), local_stats)]).collect(),
            installing: BTreeSet::new(),
        })
    }

    async fn add_nonvoter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.0.add_nonvoter(id, address, expected).await.map_err(to_cluster_error)
    }

    async fn add_voter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.0.add_voter(id, address, expected).await.map_err(to_cluster_error)
    }

    async fn demote_voter(&self, id: ServerId, expected: Option<LogIndex>) -> Result<LogIndex, ClusterError> {
        self.0.demote_voter(id, expected).await.map_err(to_cluster_error)
    }

    async fn remove_server(
        &self,
        id: ServerId,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.0.remove_server(id, expected).await.map_err(to_cluster_error)
    }

    async fn change_members(
        &self,
        changes: Vec<ConfigurationChange>,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.0.change_membership(changes, expected).await.map_err(to_cluster_error)
    }

    async fn transfer_leadership(&self, to: ServerId) -> Result<(), ClusterError> {
        let transfer = self.0.transfer_leadership(Some(to)).await;
        transfer.map_err(|error| ClusterError::OutcomeUnknown { reason: error.to_string() })
    }
}

/// A leadership source that does not use the one in `autopilot`.
#[derive(Debug)]
pub(super) struct LeadershipFeed(pub(super) LeadershipWatch);

#[async_trait]
impl LeadershipSource for LeadershipFeed {
    async fn next(&mut self) -> Option<Leadership> {
        Some(match self.0.next().await? {
            raft::Leadership::Leader { term } => Leadership::Leader { term },
            raft::Leadership::Follower { leader: _ } => Leadership::Follower,
        })
    }
}

/// A fixed list of live servers, and in-memory storage for the ledger.
#[derive(Debug)]
pub(super) struct Registry {
    servers: Vec<KnownServer>,
    ledger: Mutex<Option<Vec<u8>>>,
}

impl Registry {
    pub(super) fn of(servers: &[&Raft]) -> Self {
        let known = |raft: &&Raft| KnownServer {
            id: raft.id().clone(),
            name: raft.id().as_str().into(),
            address: raft.address().clone(),
            version: "1.0.0".into(),
            node_status: NodeStatus::Alive,
            meta: BTreeMap::new().into(),
            incarnation: None,
        };
        Self { servers: servers.iter().map(known).collect(), ledger: Mutex::default() }
    }
}

#[async_trait]
impl ApplicationIntegration for Registry {
    async fn config(&self) -> Option<Config> {
        let mut config = Config::reference();
        config.last_contact_threshold = Duration::from_secs(2);
        config.server_stabilization_time = Duration::from_millis(100);
        Some(config)
    }

    async fn known_servers(&self) -> Result<Vec<KnownServer>, ApplicationError> {
        Ok(self.servers.clone())
    }

    async fn notify_state(&self, state: &Arc<State>) {
        assert!(state.voters.len() <= self.servers.len());
    }

    async fn remove_failed_server(&self, server: &KnownServer) {
        panic!("{} is alive", server.id);
    }

    async fn notify_events(&self, events: &[Event]) {
        assert!(!events.is_empty());
    }

    async fn witnesses(&self, unresponsive: &[ServerId]) -> BTreeMap<ServerId, Witnesses> {
        unresponsive.iter().map(|id| (id.clone(), Witnesses { dead: 0, alive: 1 })).collect()
    }

    async fn load_ledger(&self) -> Result<Option<StoredLedger>, ApplicationError> {
        let ledger = self.ledger.lock().expect("a poisoned lock").clone();
        Ok(ledger.map(|ledger| StoredLedger { ledger, age: Duration::ZERO, age_min: Duration::ZERO }))
    }

    async fn store_ledger(&self, ledger: &Arc<Ledger>) -> Result<(), ApplicationError> {
        *self.ledger.lock().expect("a poisoned lock") = Some(ledger.encode());
        Ok(())
    }

    async fn fetch_server_stats(&self, _servers: &[KnownServer]) -> Option<BTreeMap<ServerId, ServerStats>> {
        None
    }
}

#[derive(Debug)]
pub(super) struct PromoteAll;

impl Promoter for PromoteAll {
    fn name(&self) -> &str {
        "promote-all"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let PromoterInput { now, config: _, state, hand: overrides } = *input;
        let mut changes = Changes::default();
        let eligible =
            |server: &&ServerState| server.is_promotable(now) && !overrides.holds_back(&server.id, now);
        for server in state.servers.values().filter(eligible) {
            changes.promote(&server.id, "it is healthy");
        }
        changes
    }
    fn may_vote(&self, server: &ServerState) -> bool {
        server.node_type != NodeType::new("witness")
    }

    fn node_type(&self, _server: &ServerState, _state: &State) -> NodeType {
        NodeType::VOTER
    }

    fn keep_failed(&self, _input: &PromoterInput<'_>, _dead: &DeadServers) -> BTreeMap<ServerId, String> {
        BTreeMap::new()
    }

    fn optimistic_failure_tolerance(&self, state: &State) -> Option<usize> {
        Some(state.failure_tolerance)
    }

    fn failure_domain<'a>(&'a self, server: &'a ServerState) -> Option<&'a str> {
        server.meta.get("zone").map(String::as_str)
    }

    fn server_details(&self, server: &ServerState, _state: &State) -> BTreeMap<String, String> {
        BTreeMap::from([("name".to_owned(), server.name.to_string())])
    }

    fn state_details(&self, _state: &State) -> BTreeMap<String, String> {
        BTreeMap::new()
    }
}
