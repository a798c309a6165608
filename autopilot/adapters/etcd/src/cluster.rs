//! [`Cluster`] for etcd.
//!
//! A *survey* is one poll of all members. A *probe* writes no-op entries to see which members can persist them; its
//! first entry is the *marker*. A *watcher* is a process that runs autopilot beside the cluster.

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

use crate::error::{CallError, OptionsError};
use crate::gateway::{Gateway, WRITE_TIMEOUT};
use crate::guard::{self, Change};
use crate::lock::Lock;
use crate::member_metrics::{Database, Process};
use crate::options::Options;
use crate::survey::{Survey, Surveyor};

/// The key that records the last change that a watcher requested.
const INTENT_KEY: &str = "/autopilot/intent";
/// How long a probe waits for its first entry to reach the members, and how often it checks.
const MARKER_WAIT: Duration = Duration::from_millis(250);
const MARKER_POLL: Duration = Duration::from_millis(25);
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
    surveyor: tokio::sync::Mutex<Surveyor>,
    /// The index of the configuration that the caller has seen last.
    last_view_index: Mutex<Option<LogIndex>>,
    /// The lock that a watcher must hold to make a change.
    pub(crate) lock: Option<Lock>,
    /// Set for a watcher that only observes, and must append nothing to the log.
    pub(crate) read_only: bool,
    processes: Mutex<BTreeMap<ServerId, Process>>,
    /// By member name or id.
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
            surveyor: Surveyor::new(options)?.into(),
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
        let mut servers = self.survey().await?.known_servers();
        let (processes, zones) = (self.processes.lock(), self.zones.lock());
        for server in &mut servers {
            // The process start time, by which autopilot detects a restart.
            server.incarnation = processes.get(&server.id).and_then(|process| process.started);
            if let Some(zone) = zones.get(server.id.as_str()).or_else(|| zones.get(&*server.name)) {
                Arc::make_mut(&mut server.meta).insert(ZONE.to_owned(), zone.clone());
            }
        }
        Ok(servers)
    }

    /// Reads the metrics of each member that responds, and returns their databases.
    pub(crate) async fn scrape(&self, survey: &Survey) -> Vec<Database> {
        let gateways = self.surveyor.lock().await.gateways(survey);
        let scrapes: JoinSet<_> =
            gateways.into_iter().map(|(id, gateway)| async move { (id, gateway.metrics().await) }).collect();
        let scrapes = scrapes.join_all().await;
        let mut processes = self.processes.lock();
        processes.retain(|id, _| survey.members.iter().any(|member| member.id() == *id));
        for (id, metrics) in scrapes {
            if let Ok(metrics) = metrics {
                processes.entry(id).or_default().update(&metrics);
            }
        }
        let responding = survey.members.iter().filter(|member| member.error.is_none());
        responding
            .map(|member| Database {
                member: member.id(),
                size: member.status.db_size.0,
                in_use: member.status.db_size_in_use.0,
                quota: processes.get(&member.id()).and_then(|process| process.quota),
            })
            .collect()
    }

    /// Returns the cached survey if it is recent, or else a new one.
    pub(crate) async fn survey(&self) -> Result<Arc<Survey>, ClusterError> {
        let mut surveyor = self.surveyor.lock().await;
        if let Some(last) = surveyor.recent() {
            return Ok(last);
        }
        let survey = surveyor.survey().await?;
        if !self.read_only && survey.has_unresponsive_leader() {
            // A leader whose database hangs serves no status, but keeps leading until it must sync a log entry.
            // Only the entry matters, so the response is not awaited for long.
            let source = survey.source.header.member_id.server();
            if let Some((_, follower)) = surveyor.gateways(&survey).into_iter().find(|(id, _)| *id == source)
            {
                let _ = tokio::time::timeout(MARKER_WAIT, append_entry(&follower)).await;
            }
        }
        Ok(survey)
    }

    /// A survey that begins after the call.
    async fn fresh_survey(&self) -> Result<Arc<Survey>, ClusterError> {
        self.surveyor.lock().await.survey().await
    }

    async fn change(&self, change: Change, expected: Option<LogIndex>) -> Result<LogIndex, ClusterError> {
        let expected = expected.or(*self.last_view_index.lock());
        // This clock keeps running while the process or the machine is suspended.
        let clock = Clock::system();
        let mut started_at = clock.now();
        if let Some(lock) = &self.lock {
            let survey = self.survey().await?;
            started_at = clock.now();
            // This goes through the log behind any change of unknown outcome, so the next survey shows that one.
            lock.put(survey.leader()?, INTENT_KEY, change.to_string().as_bytes()).await?;
        }
        let survey = self.fresh_survey().await?;
        let leader = survey.leader()?;
        if expected.is_some_and(|expected| expected != survey.index) {
            return Err(ClusterError::ConfigurationMoved { index: survey.index });
        }
        let Some((path, body)) = guard::request(&survey.members, &change)? else { return Ok(survey.index) };
        if clock.now().since(started_at) > WRITE_TIMEOUT {
            return Err(ClusterError::Refused {
                reason: "the member status read from etcd is stale".to_owned(),
            });
        }
        leader.write::<Value>(path, body).await.map_err(CallError::into_change_error)?;
        // The change has been applied, even if no member reports it yet.
        let after = self.fresh_survey().await.map_or(survey.index.next(), |after| after.index);
        *self.last_view_index.lock() = Some(after);
        Ok(after)
    }
}

/// Listing the alarms goes through etcd's log, creates no revision, and works when the quota is exhausted.
async fn append_entry(leader: &Gateway) -> Result<(), ClusterError> {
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
        let survey = self.survey().await?;
        *self.last_view_index.lock() = Some(survey.index);
        Ok(survey.view())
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
        Ok(self.survey().await?.alarms())
    }

    /// Appends two entries, because a member reports an entry before it has synced it.
    async fn write_noop(&self) -> Result<(), ClusterError> {
        let before = self.survey().await?;
        let (leader, committed) = (before.leader()?, before.source.raft_index);
        self.surveyor.lock().await.begin_probe(committed);
        append_entry(leader).await?;
        // The second entry proves a sync only if it reaches the member in a later batch.
        let in_transit = |survey: Arc<Survey>| {
            survey.members.iter().any(|member| member.follows && member.status.raft_index == committed)
        };
        let deadline = Instant::now() + MARKER_WAIT;
        while self.fresh_survey().await.is_ok_and(in_transit) && Instant::now() < deadline {
            tokio::time::sleep(MARKER_POLL).await;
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
