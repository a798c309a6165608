//! Wraps the fakes, to record calls and to give the responses that they lack.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Barrier};
use std::time::Duration;

use async_trait::async_trait;
use autopilot::health::{Links, ServerStats, Witnesses};
use autopilot::testing::{FakeApplication, FakeCluster};
use autopilot::{
    ApplicationError, ApplicationIntegration, Builder, Capabilities, Cluster, ClusterError, ClusterView,
    Config, Finding, KnownServer, LogIndex, Promoter, ServerAddress, ServerId,
};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::support::fakes::{autopilot_for, fakes};

pub(super) struct Spy {
    pub(super) cluster: FakeCluster,
    pub(super) application: FakeApplication,
    pub(super) script: Mutex<Script>,
}

#[derive(Default)]
pub(super) struct Script {
    calls: Vec<String>,
    /// Whether each of the next views fails.
    pub(super) failing_views: VecDeque<bool>,
    pub(super) catch_up_error: Option<ClusterError>,
    pub(super) capabilities: Capabilities,
    pub(super) alarms: Vec<Finding>,
    pub(super) identify_delay: Duration,
    pub(super) noop_panics: bool,
    pub(super) noop_is_disruptive: bool,
    /// The next addition reports that it has begun, and blocks its thread at the barrier.
    pub(super) blocked_addition: Option<(oneshot::Sender<()>, Arc<Barrier>)>,
    pub(super) promoter: Option<Arc<dyn Promoter>>,
    pub(super) reachability: Option<Witnesses>,
    pub(super) links: Links,
    pub(super) fetches_stats: bool,
}

pub(super) fn spy(voters: usize, nonvoters: usize) -> (Arc<Spy>, Builder) {
    let (cluster, application, _) = fakes(voters, nonvoters);
    let spy = Arc::new(Spy { cluster, application, script: Mutex::default() });
    (spy.clone(), autopilot_for(spy.clone(), spy))
}

impl Spy {
    /// Returns the calls of this kind since it was last asked.
    pub(super) fn calls(&self, kind: &str) -> Vec<String> {
        self.script.lock().calls.extract_if(.., |call| call.starts_with(kind)).collect()
    }

    fn record<'a>(&self, kind: &str, servers: impl IntoIterator<Item = &'a ServerId>) {
        let call = servers.into_iter().fold(kind.to_owned(), |call, id| format!("{call} {id}"));
        self.script.lock().calls.push(call);
    }
}

type Changed = Result<LogIndex, ClusterError>;

#[async_trait]
impl Cluster for Spy {
    fn capabilities(&self) -> Capabilities {
        self.script.lock().capabilities
    }

    async fn view(&self) -> Result<ClusterView, ClusterError> {
        let fails = self.script.lock().failing_views.pop_front() == Some(true);
        if fails { Err(ClusterError::NotReady) } else { self.cluster.view().await }
    }

    async fn caught_up(&self) -> Result<(), ClusterError> {
        self.script.lock().catch_up_error.take().map_or(Ok(()), Err)
    }

    async fn write_noop(&self) -> Result<(), ClusterError> {
        self.record("noop", []);
        assert!(!self.script.lock().noop_panics, "on purpose");
        self.cluster.write_noop().await
    }

    fn noop_is_disruptive(&self) -> bool {
        self.script.lock().noop_is_disruptive
    }

    async fn alarms(&self) -> Result<Vec<Finding>, ClusterError> {
        Ok(self.script.lock().alarms.clone())
    }

    async fn identify(&self, id: ServerId, address: ServerAddress) -> Result<bool, ClusterError> {
        self.record("identify", [&id]);
        let delay = self.script.lock().identify_delay;
        tokio::time::sleep(delay).await;
        self.cluster.identify(id, address).await
    }

    async fn add_nonvoter(&self, id: ServerId, at: ServerAddress, expected: Option<LogIndex>) -> Changed {
        let blocked = self.script.lock().blocked_addition.take();
        if let Some((begun, barrier)) = blocked {
            begun.send(()).unwrap();
            barrier.wait();
        }
        self.cluster.add_nonvoter(id, at, expected).await
    }

    async fn add_voter(&self, id: ServerId, at: ServerAddress, expected: Option<LogIndex>) -> Changed {
        self.cluster.add_voter(id, at, expected).await
    }

    async fn demote_voter(&self, id: ServerId, expected: Option<LogIndex>) -> Changed {
        self.cluster.demote_voter(id, expected).await
    }

    async fn remove_server(&self, id: ServerId, expected: Option<LogIndex>) -> Changed {
        self.cluster.remove_server(id, expected).await
    }

    async fn transfer_leadership(&self, to: ServerId) -> Result<(), ClusterError> {
        self.cluster.transfer_leadership(to).await
    }
}

#[async_trait]
impl ApplicationIntegration for Spy {
    async fn config(&self) -> Option<Config> {
        self.application.config().await
    }

    async fn known_servers(&self) -> Result<Vec<KnownServer>, ApplicationError> {
        self.application.known_servers().await
    }

    async fn promoter(&self) -> Option<Arc<dyn Promoter>> {
        self.script.lock().promoter.clone()
    }

    async fn witnesses(&self, suspects: &[ServerId]) -> BTreeMap<ServerId, Witnesses> {
        self.record("witnesses", suspects);
        self.application.witnesses(suspects).await
    }

    async fn leader_reachability(&self) -> Option<Witnesses> {
        self.script.lock().reachability
    }

    async fn links(&self) -> Links {
        self.script.lock().links.clone()
    }

    async fn fetch_server_stats(&self, servers: &[KnownServer]) -> Option<BTreeMap<ServerId, ServerStats>> {
        self.record("fetch", servers.iter().map(|server| &server.id));
        self.script.lock().fetches_stats.then(BTreeMap::new)
    }
}
