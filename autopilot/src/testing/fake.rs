//! A fake engine and a fake application, for tests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::{Mutex, MutexGuard};
use raft_types::{
    Configuration, ConfigurationChange, EntryId, LogIndex, Server, ServerAddress, ServerId, Term,
};

use crate::model::{
    Capabilities, CapacityConfig, ClusterError, ClusterView, Config, Event, KnownServer, Ledger,
    MemberReport, NodeStatus, ServerStats, State, Witnesses,
};
use crate::ports::{ApplicationError, ApplicationIntegration, Cluster, StoredLedger};

/// How a fake engine or application responds to calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Behaviour {
    /// Responds immediately.
    #[default]
    Answer,
    /// Responds after this delay. *Requires feature `tokio`.*
    #[cfg(feature = "tokio")]
    Delay(Duration),
    /// Never responds.
    Hang,
    /// Panics.
    Panic,
}

impl Behaviour {
    async fn act(self) {
        match self {
            Self::Answer => {}
            #[cfg(feature = "tokio")]
            Self::Delay(time) => tokio::time::sleep(time).await,
            Self::Hang => std::future::pending().await,
            Self::Panic => panic!("told to panic"),
        }
    }
}

/// A fake engine that commits every change immediately. Clones share state.
#[derive(Clone, Debug)]
pub struct FakeCluster {
    inner: Arc<Mutex<EngineState>>,
}

#[derive(Debug)]
struct EngineState {
    view: ClusterView,
    on_view: Behaviour,
    on_change: Behaviour,
    on_caught_up: Behaviour,
    fail_next: Option<ClusterError>,
    performed: Vec<ConfigurationChange>,
    atomic: bool,
}

impl FakeCluster {
    /// A cluster in term 1 whose first server leads. All servers are in contact and up to date.
    ///
    /// # Panics
    /// If `servers` is empty.
    #[must_use]
    pub fn new(servers: Vec<Server>) -> Self {
        let leader = servers.first().expect("a cluster has a leader").id.clone();
        let last = EntryId::new(1, 100);
        let view = ClusterView {
            id: leader.clone(),
            term: Term(1),
            leader: Some(leader),
            is_leader: true,
            ready: true,
            configuration: Configuration::new(servers),
            configuration_index: LogIndex(1),
            configuration_committed: true,
            last,
            stats: BTreeMap::new(),
            installing: BTreeSet::new(),
        };
        let inner = EngineState {
            view,
            on_view: Behaviour::Answer,
            on_change: Behaviour::Answer,
            on_caught_up: Behaviour::Answer,
            fail_next: None,
            performed: Vec::new(),
            atomic: false,
        };
        let cluster = Self { inner: Arc::new(Mutex::new(inner)) };
        let ids: Vec<ServerId> = cluster.ids();
        for id in &ids {
            cluster.in_contact(id.as_str());
        }
        cluster
    }

    /// Returns the ids of the current members.
    #[must_use]
    pub fn ids(&self) -> Vec<ServerId> {
        self.inner.lock().view.configuration.servers().iter().map(|server| server.id.clone()).collect()
    }

    /// Returns the ids of the current voters.
    #[must_use]
    pub fn voters(&self) -> Vec<ServerId> {
        self.inner.lock().view.configuration.voters().map(|server| server.id.clone()).collect()
    }

    /// The changes made, oldest first.
    #[must_use]
    pub fn performed(&self) -> Vec<ConfigurationChange> {
        self.inner.lock().performed.clone()
    }

    /// Edits the view that the engine returns.
    pub fn edit(&self, edit: impl FnOnce(&mut ClusterView)) {
        edit(&mut self.inner.lock().view);
    }

    /// Marks a server as in contact and up to date.
    pub fn in_contact(&self, id: &str) {
        self.edit(|view| {
            let stats = ServerStats {
                last_contact: Some(Duration::from_millis(5)),
                last_term: view.last.term,
                last_index: view.last.index,
            };
            view.stats.insert(id.into(), stats);
        });
    }

    /// Sets the time since the last contact with a server.
    pub fn silent(&self, id: &str, last_contact: Duration) {
        self.edit(|view| {
            view.stats.entry(id.into()).or_default().last_contact = Some(last_contact);
        });
    }

    /// Sets how the engine responds to [`Cluster::view`].
    pub fn views(&self, behaviour: Behaviour) {
        self.inner.lock().on_view = behaviour;
    }

    /// Sets how the engine responds to changes.
    pub fn changes(&self, behaviour: Behaviour) {
        self.inner.lock().on_change = behaviour;
    }

    /// Sets how the engine responds to [`Cluster::caught_up`].
    pub fn catches_up(&self, behaviour: Behaviour) {
        self.inner.lock().on_caught_up = behaviour;
    }

    /// Enables or disables atomic multi-member changes.
    pub fn atomic(&self, atomic: bool) {
        self.inner.lock().atomic = atomic;
    }

    /// Makes the next change fail with this error.
    pub fn fail_next(&self, error: ClusterError) {
        self.inner.lock().fail_next = Some(error);
    }

    /// Behaves or fails as the test has asked, and then returns the state to change.
    async fn begin_change(&self) -> Result<MutexGuard<'_, EngineState>, ClusterError> {
        let behaviour = self.inner.lock().on_change;
        behaviour.act().await;
        let mut inner = self.inner.lock();
        match inner.fail_next.take() {
            Some(error) => Err(error),
            None => Ok(inner),
        }
    }

    async fn change(
        &self,
        changes: Vec<ConfigurationChange>,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        let mut inner = self.begin_change().await?;
        let view = &mut inner.view;
        if !view.is_leader {
            return Err(ClusterError::NotLeader { leader: view.leader.clone() });
        }
        if expected.is_some_and(|expected| expected != view.configuration_index) {
            return Err(ClusterError::ConfigurationMoved { index: view.configuration_index });
        }
        view.configuration = view.configuration.apply_all(&changes)?.leave_joint();
        let before = view.last.index;
        view.last.index = before.next();
        for stats in view.stats.values_mut().filter(|stats| stats.last_index == before) {
            stats.last_index = view.last.index;
        }
        view.configuration_index = view.last.index;
        let index = view.configuration_index;
        inner.performed.extend(changes);
        Ok(index)
    }
}

#[async_trait]
impl Cluster for FakeCluster {
    fn capabilities(&self) -> Capabilities {
        Capabilities { atomic: self.inner.lock().atomic, ..Capabilities::default() }
    }

    async fn change_members(
        &self,
        changes: Vec<ConfigurationChange>,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.change(changes, expected).await
    }

    async fn view(&self) -> Result<ClusterView, ClusterError> {
        let behaviour = self.inner.lock().on_view;
        behaviour.act().await;
        Ok(self.inner.lock().view.clone())
    }

    async fn caught_up(&self) -> Result<(), ClusterError> {
        let behaviour = self.inner.lock().on_caught_up;
        behaviour.act().await;
        Ok(())
    }

    /// A removed server responds once it is [in contact](FakeCluster::in_contact) again.
    async fn identify(&self, id: ServerId, _: ServerAddress) -> Result<bool, ClusterError> {
        let last_contact = self.inner.lock().view.stats.get(&id).and_then(|stats| stats.last_contact);
        Ok(last_contact.is_some_and(|time| time <= Config::default().last_contact_threshold))
    }

    async fn add_nonvoter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.change(vec![ConfigurationChange::AddNonvoter { id, address }], expected).await
    }

    async fn add_voter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.change(vec![ConfigurationChange::AddVoter { id, address }], expected).await
    }

    async fn demote_voter(&self, id: ServerId, expected: Option<LogIndex>) -> Result<LogIndex, ClusterError> {
        self.change(vec![ConfigurationChange::DemoteVoter { id }], expected).await
    }

    async fn remove_server(
        &self,
        id: ServerId,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.change(vec![ConfigurationChange::RemoveServer { id }], expected).await
    }

    async fn transfer_leadership(&self, to: ServerId) -> Result<(), ClusterError> {
        let mut inner = self.begin_change().await?;
        inner.view.leader = Some(to);
        inner.view.is_leader = false;
        Ok(())
    }
}

/// A fake application whose responses are set by the test. Clones share state.
#[derive(Clone, Debug, Default)]
pub struct FakeApplication {
    inner: Arc<Mutex<ApplicationState>>,
}

#[derive(Debug)]
struct ApplicationState {
    config: Option<Config>,
    capacity: CapacityConfig,
    reports: BTreeMap<ServerId, MemberReport>,
    known: BTreeMap<ServerId, KnownServer>,
    behaviour: Behaviour,
    error: Option<String>,
    forgotten: Vec<ServerId>,
    states: Vec<Arc<State>>,
    events: Vec<Event>,
    witnesses: BTreeMap<ServerId, Witnesses>,
    ledger: Option<StoredLedger>,
    on_load: Behaviour,
    on_store: Behaviour,
}

impl Default for ApplicationState {
    fn default() -> Self {
        Self {
            config: Some(Config::default()),
            capacity: CapacityConfig::default(),
            reports: BTreeMap::new(),
            known: BTreeMap::new(),
            behaviour: Behaviour::Answer,
            error: None,
            forgotten: Vec::new(),
            states: Vec::new(),
            events: Vec::new(),
            witnesses: BTreeMap::new(),
            ledger: None,
            on_load: Behaviour::Answer,
            on_store: Behaviour::Answer,
        }
    }
}

const STATES_MAX: usize = 1_000;

impl FakeApplication {
    /// Creates an application that knows these servers, all alive, at the address `<id>.test:8300`.
    #[must_use]
    pub fn knowing(ids: &[&str]) -> Self {
        let application = Self::default();
        for id in ids {
            application.know(KnownServer::alive(*id, format!("{id}.test:8300")));
        }
        application
    }

    /// Adds or updates a known server.
    pub fn know(&self, server: KnownServer) {
        self.inner.lock().known.insert(server.id.clone(), server);
    }

    /// Forgets a server.
    pub fn forget(&self, id: &str) {
        self.inner.lock().known.remove(&ServerId::from(id));
    }

    /// Sets a server's liveness status.
    pub fn status(&self, id: &str, status: NodeStatus) {
        if let Some(server) = self.inner.lock().known.get_mut(&ServerId::from(id)) {
            server.node_status = status;
        }
    }

    /// Sets the autopilot configuration.
    pub fn set_config(&self, config: Option<Config>) {
        self.inner.lock().config = config;
    }

    /// Sets the settings for the capacity.
    pub fn set_capacity(&self, capacity: CapacityConfig) {
        self.inner.lock().capacity = capacity;
    }

    /// Sets what a member reports.
    pub fn report(&self, id: &str, report: MemberReport) {
        self.inner.lock().reports.insert(id.into(), report);
    }

    /// Sets how the application responds to calls.
    pub fn behave(&self, behaviour: Behaviour) {
        self.inner.lock().behaviour = behaviour;
    }

    /// Sets how the application responds to `load_ledger`.
    pub fn behave_on_load(&self, behaviour: Behaviour) {
        self.inner.lock().on_load = behaviour;
    }

    /// Sets how the application responds to `store_ledger`.
    pub fn behave_on_store(&self, behaviour: Behaviour) {
        self.inner.lock().on_store = behaviour;
    }

    /// Makes `known_servers` fail with this error, or succeed again with `None`.
    pub fn fail(&self, error: Option<&str>) {
        self.inner.lock().error = error.map(str::to_owned);
    }

    /// The servers passed to `remove_failed_server`, oldest first.
    #[must_use]
    pub fn forgotten(&self) -> Vec<ServerId> {
        self.inner.lock().forgotten.clone()
    }

    /// The states received, oldest first: at most 1,000.
    #[must_use]
    pub fn states(&self) -> Vec<Arc<State>> {
        self.inner.lock().states.clone()
    }

    /// The events received, oldest first: at most 1,000.
    #[must_use]
    pub fn events(&self) -> Vec<Event> {
        self.inner.lock().events.clone()
    }

    /// Sets how many witnesses report an unresponsive server as dead and as alive.
    pub fn witness(&self, id: &str, witnesses: Witnesses) {
        self.inner.lock().witnesses.insert(id.into(), witnesses);
    }

    /// The last ledger stored, if it can be decoded.
    #[must_use]
    pub fn ledger(&self) -> Option<Ledger> {
        self.inner.lock().ledger.as_ref().and_then(|stored| Ledger::decode(&stored.ledger).ok())
    }

    /// Replaces or clears the stored ledger.
    pub fn set_ledger(&self, ledger: Option<StoredLedger>) {
        self.inner.lock().ledger = ledger;
    }

    async fn behaviour(&self) {
        let behaviour = self.inner.lock().behaviour;
        behaviour.act().await;
    }
}

#[async_trait]
impl ApplicationIntegration for FakeApplication {
    async fn config(&self) -> Option<Config> {
        self.behaviour().await;
        self.inner.lock().config.clone()
    }

    async fn capacity_config(&self) -> CapacityConfig {
        self.inner.lock().capacity
    }

    async fn member_reports(&self) -> BTreeMap<ServerId, MemberReport> {
        self.inner.lock().reports.clone()
    }

    async fn known_servers(&self) -> Result<Vec<KnownServer>, ApplicationError> {
        self.behaviour().await;
        let inner = self.inner.lock();
        match &inner.error {
            Some(error) => Err(error.clone().into()),
            None => Ok(inner.known.values().cloned().collect()),
        }
    }

    async fn notify_state(&self, state: &Arc<State>) {
        self.behaviour().await;
        let states = &mut self.inner.lock().states;
        if states.len() < STATES_MAX {
            states.push(state.clone());
        }
    }

    async fn notify_events(&self, events: &[Event]) {
        self.behaviour().await;
        let received = &mut self.inner.lock().events;
        received.extend(events.iter().take(STATES_MAX.saturating_sub(received.len())).cloned());
    }

    async fn witnesses(&self, suspects: &[ServerId]) -> BTreeMap<ServerId, Witnesses> {
        self.behaviour().await;
        let inner = self.inner.lock();
        suspects.iter().filter_map(|id| Some((id.clone(), *inner.witnesses.get(id)?))).collect()
    }

    async fn load_ledger(&self) -> Result<Option<StoredLedger>, ApplicationError> {
        self.behaviour().await;
        let on_load = self.inner.lock().on_load;
        on_load.act().await;
        Ok(self.inner.lock().ledger.clone())
    }

    async fn store_ledger(&self, ledger: &Arc<Ledger>) -> Result<(), ApplicationError> {
        self.behaviour().await;
        let on_store = self.inner.lock().on_store;
        on_store.act().await;
        self.inner.lock().ledger =
            Some(StoredLedger { ledger: ledger.encode(), age: Duration::ZERO, age_min: Duration::ZERO });
        Ok(())
    }

    async fn remove_failed_server(&self, server: &KnownServer) {
        self.behaviour().await;
        let mut inner = self.inner.lock();
        inner.forgotten.push(server.id.clone());
        inner.known.remove(&server.id);
    }
}
