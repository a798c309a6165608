//! Implements [`Cluster`] for etcd.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use autopilot::config::Clock;
use autopilot::health::Latency;
use autopilot::{
    Capabilities, Cluster, ClusterError, ClusterView, Finding, KnownServer, LogIndex, ServerAddress, ServerId,
};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::client::{MemberClient, WRITE_TIMEOUT};
use crate::error::{CallError, OptionsError};
use crate::guard::{self, Change};
use crate::lock::Lock;
use crate::member_metrics::{Database, Process};
use crate::options::Options;
use crate::status::{ClusterStatus, Poller};

/// The key that records the last change that a watcher requested.
const INTENT_KEY: &str = "/autopilot/intent";
/// How long `write_noop` waits for its first entry to reach the members, and how often it checks.
const REPLICATION_WAIT: Duration = Duration::from_millis(250);
const REPLICATION_POLL: Duration = Duration::from_millis(25);
/// The metadata key of a member's zone.
pub(crate) const ZONE: &str = "zone";

/// An etcd cluster as its leader sees it, whichever member that is.
///
/// A server's id is the member id in hexadecimal, and its address is the peer URLs. etcd assigns the id of a
/// new member, so the id passed to [`Cluster::add_nonvoter`] is ignored.
///
/// Each change is checked again against a fresh poll of all members. It is refused if the membership differs
/// from `expected`, or without `expected`, from the last [`Cluster::view`]. A member that may be alive is never
/// removed.
pub struct EtcdCluster {
    poller: tokio::sync::Mutex<Poller>,
    /// The index of the configuration that the caller has seen last.
    last_view_index: Mutex<Option<LogIndex>>,
    /// The lock that a watcher must hold to make a change.
    pub(crate) lock: Option<Lock>,
    /// Set for a watcher that only observes, and must append nothing to the log.
    pub(crate) read_only: bool,
    processes: Mutex<BTreeMap<ServerId, Process>>,
    /// Each member's zone, by member name or id.
    pub(crate) zones: Mutex<BTreeMap<String, String>>,
}

impl fmt::Debug for EtcdCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EtcdCluster").finish_non_exhaustive()
    }
}

impl EtcdCluster {
    /// Validates the options and loads the TLS certificates. Sends no requests.
    ///
    /// # Errors
    /// See [`OptionsError`].
    pub fn new(options: Options) -> Result<Self, OptionsError> {
        Ok(Self {
            poller: Poller::new(options)?.into(),
            last_view_index: Mutex::default(),
            lock: None,
            read_only: false,
            processes: Mutex::default(),
            zones: Mutex::default(),
        })
    }

    /// Returns the members and their liveness, for an application without its own failure detector.
    ///
    /// # Errors
    /// If no member returns the member list. A retry is safe.
    pub async fn known_servers(&self) -> Result<Vec<KnownServer>, ClusterError> {
        let mut servers = self.status().await?.known_servers();
        let (processes, zones) = (self.processes.lock(), self.zones.lock());
        for server in &mut servers {
            // Autopilot detects a restart by a change of `incarnation`, so use the process start time.
            server.incarnation = processes.get(&server.id).and_then(|process| process.started);
            if let Some(zone) = zones.get(server.id.as_str()).or_else(|| zones.get(&*server.name)) {
                Arc::make_mut(&mut server.meta).insert(ZONE.to_owned(), zone.clone());
            }
        }
        Ok(servers)
    }

    /// Reads the metrics of each member that responds, and returns the size and quota of their databases.
    pub(crate) async fn scrape(&self, cluster_status: &ClusterStatus) -> Vec<Database> {
        let clients = self.poller.lock().await.clients(cluster_status);
        let scrapes: JoinSet<_> =
            clients.into_iter().map(|(id, client)| async move { (id, client.metrics().await) }).collect();
        let scrapes = scrapes.join_all().await;
        let mut processes = self.processes.lock();
        processes.retain(|id, _| cluster_status.members.iter().any(|member| member.id() == *id));
        for (id, metrics) in scrapes {
            if let Ok(metrics) = metrics {
                processes.entry(id).or_default().update(&metrics);
            }
        }
        let responding = cluster_status.members.iter().filter(|member| member.error.is_none());
        responding
            .map(|member| Database {
                member: member.id(),
                size: member.status.db_size.0,
                in_use: member.status.db_size_in_use.0,
                quota: processes.get(&member.id()).and_then(|process| process.quota),
            })
            .collect()
    }

    /// Returns the cached status if it is recent, or else polls the members.
    pub(crate) async fn status(&self) -> Result<Arc<ClusterStatus>, ClusterError> {
        let mut poller = self.poller.lock().await;
        if let Some(last) = poller.recent() {
            return Ok(last);
        }
        let cluster_status = poller.poll().await?;
        if !self.read_only && cluster_status.has_unresponsive_leader() {
            // A leader whose database hangs serves no status, but keeps leading until it must sync a log entry.
            // Append one through the member that returned the member list (`source`). Only the entry matters, so the
            // response is not awaited for long.
            let source = cluster_status.source.header.member_id.to_server_id();
            if let Some((_, follower)) =
                poller.clients(&cluster_status).into_iter().find(|(id, _)| *id == source)
            {
                let _ = tokio::time::timeout(REPLICATION_WAIT, append_entry(&follower)).await;
            }
        }
        Ok(cluster_status)
    }

    /// Polls the members, ignoring the cache.
    async fn fresh_status(&self) -> Result<Arc<ClusterStatus>, ClusterError> {
        self.poller.lock().await.poll().await
    }

    async fn change(&self, change: Change, expected: Option<LogIndex>) -> Result<LogIndex, ClusterError> {
        let expected = expected.or(*self.last_view_index.lock());
        // This clock keeps running while the process or the machine is suspended.
        let clock = Clock::system();
        let mut started_at = clock.now();
        if let Some(lock) = &self.lock {
            let cluster_status = self.status().await?;
            started_at = clock.now();
            // This write is ordered in the log after any earlier change of unknown outcome, so the next poll shows
            // whether that change was made.
            lock.put(cluster_status.leader()?, INTENT_KEY, change.to_string().as_bytes()).await?;
        }
        let cluster_status = self.fresh_status().await?;
        let leader = cluster_status.leader()?;
        if expected.is_some_and(|expected| expected != cluster_status.index) {
            return Err(ClusterError::ConfigurationMoved { index: cluster_status.index });
        }
        let Some((path, body)) = guard::request(&cluster_status.members, &change)? else {
            return Ok(cluster_status.index);
        };
        if clock.now().since(started_at) > WRITE_TIMEOUT {
            return Err(ClusterError::Refused {
                reason: "the member status read from etcd is stale".to_owned(),
            });
        }
        leader.write::<Value>(path, body).await.map_err(CallError::into_change_error)?;
        // The change has been applied, even if no member reports it yet.
        let after = self.fresh_status().await.map_or(cluster_status.index.next(), |after| after.index);
        *self.last_view_index.lock() = Some(after);
        Ok(after)
    }
}

/// Listing the alarms goes through etcd's log, creates no revision, and works when the quota is exhausted.
async fn append_entry(leader: &MemberClient) -> Result<(), ClusterError> {
    leader
        .write::<Value>("maintenance/alarm", json!({ "action": "GET" }))
        .await
        .map(drop)
        .map_err(CallError::unavailable)
}

#[async_trait]
impl Cluster for EtcdCluster {
    fn capabilities(&self) -> Capabilities {
        Capabilities { demotion: false, compare_and_set: false, ..Capabilities::default() }
    }

    async fn view(&self) -> Result<ClusterView, ClusterError> {
        let cluster_status = self.status().await?;
        *self.last_view_index.lock() = Some(cluster_status.index);
        Ok(cluster_status.view())
    }

    /// Known only to a watcher, which scrapes the members. etcd measures round trips too rarely to be of use.
    async fn latencies(&self) -> BTreeMap<ServerId, Latency> {
        let processes = self.processes.lock();
        processes
            .iter()
            .filter_map(|(id, process)| Some((id.clone(), Latency::new(Some(process.sync_time?), None))))
            .collect()
    }

    async fn alarms(&self) -> Result<Vec<Finding>, ClusterError> {
        Ok(self.status().await?.alarms())
    }

    /// Probes which members can persist entries. It appends two, because a member reports an entry before it has synced
    /// it.
    async fn write_noop(&self) -> Result<(), ClusterError> {
        let before = self.status().await?;
        let leader = before.leader()?;
        let committed = before.source.raft_index;
        self.poller.lock().await.begin_probe(committed);
        append_entry(leader).await?;
        // The second entry proves a sync only if it reaches the member in a later batch.
        let in_transit = |cluster_status: Arc<ClusterStatus>| {
            cluster_status
                .members
                .iter()
                .any(|member| member.follows_leader && member.status.raft_index == committed)
        };
        let deadline = Instant::now() + REPLICATION_WAIT;
        while self.fresh_status().await.is_ok_and(in_transit) && Instant::now() < deadline {
            tokio::time::sleep(REPLICATION_POLL).await;
        }
        append_entry(leader).await
    }

    async fn add_nonvoter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.change(Change::Add(id, address), expected).await
    }

    async fn add_voter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.change(Change::Promote(id, address), expected).await
    }

    async fn demote_voter(&self, _: ServerId, _: Option<LogIndex>) -> Result<LogIndex, ClusterError> {
        Err(ClusterError::Unsupported { what: "demote voters" })
    }

    async fn remove_server(
        &self,
        id: ServerId,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.change(Change::Remove(id), expected).await
    }

    async fn transfer_leadership(&self, to: ServerId) -> Result<(), ClusterError> {
        self.change(Change::Transfer(to), None).await.map(drop)
    }
}
