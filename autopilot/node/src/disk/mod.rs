//! The disk space guard. Writes that add data are refused while the voters with enough space are not a quorum.

// The background tasks that measure free space and react to a shortage.
pub(crate) mod guard;
// Disk usage, and the reserve file that is deleted when the disk fills.
pub(crate) mod usage;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use autopilot_operator::http::{ApiError, Call, Endpoint, Permission, Place, Reply, Routes};
use axum::http::Method;
use parking_lot::Mutex;
use raft::{Raft, ServerId};

use crate::config::AgentConfig;
use crate::peer_client::LeaderClient;

/// The route on which a server reports low disk space to the leader.
const PATH: &str = "/v1/agent/short-of-room";
/// How long a report stays valid on the leader.
const REPORT_TTL: Duration = Duration::from_secs(5);

/// Tracks the servers that are low on disk space.
#[derive(Debug)]
pub(crate) struct DiskGuard {
    config: Arc<AgentConfig>,
    raft: Raft,
    leader: LeaderClient,
    /// A description of this server's lack of disk space, if it is low.
    local_shortage: Mutex<Option<String>>,
    /// The reports that this server received as the leader.
    reports: Mutex<BTreeMap<ServerId, (Instant, String)>>,
}

impl DiskGuard {
    pub(crate) fn new(config: Arc<AgentConfig>, raft: Raft, leader: LeaderClient) -> Self {
        Self { config, raft, leader, local_shortage: Mutex::default(), reports: Mutex::default() }
    }

    /// Describes this server's shortage, if it has one.
    pub(crate) fn local_shortage(&self) -> Option<String> {
        self.local_shortage.lock().clone()
    }

    fn low_space_servers(&self) -> BTreeMap<ServerId, String> {
        let mut reports = self.reports.lock();
        reports.retain(|_, (received, _)| received.elapsed() < REPORT_TTL);
        let reports = reports.iter().map(|(id, (_, reason))| (id.clone(), reason.clone()));
        reports.chain(self.local_shortage().map(|reason| (self.raft.id().clone(), reason))).collect()
    }

    /// Returns why the leader refuses writes that add data, or `None` if it accepts them.
    pub(crate) fn refusal(&self) -> Option<String> {
        let low_servers = self.low_space_servers();
        if low_servers.is_empty() {
            return None;
        }
        let members = self.raft.configuration().configuration;
        let low_voters: Vec<&str> =
            members.voters().filter_map(|voter| low_servers.get(&voter.id)).map(String::as_str).collect();
        (members.voters_count() - low_voters.len() < members.quorum()).then(|| {
            format!(
                "not enough disk space: {}; delete keys or free disk space, and writes resume automatically",
                low_voters.join("; ")
            )
        })
    }

    pub(crate) fn check(&self) -> Result<(), ApiError> {
        self.refusal().map_or(Ok(()), |reason| Err(ApiError::DiskFull(reason)))
    }

    /// Returns the route on which servers report low disk space. `Place::Leader` forwards each request (`Call`) to the
    /// leader.
    pub(crate) fn endpoints(self: &Arc<Self>) -> Vec<Endpoint> {
        Routes::new(Arc::clone(self))
            .route(Method::PUT, PATH, Place::Leader, Permission::Server, Self::report)
            .finish()
    }

    #[allow(clippy::unused_async, reason = "handlers must be async")]
    async fn report(self: Arc<Self>, call: Arc<Call>) -> Result<Reply, ApiError> {
        let required_param =
            |name: &str| call.params.get(name).ok_or_else(|| ApiError::BadRequest(format!("Missing {name}")));
        let (id, reason) = (ServerId::from(required_param("id")?), required_param("why")?);
        // Only members count, which also bounds the map.
        if self.raft.configuration().configuration.server(&id).is_some() {
            self.reports.lock().insert(id, (Instant::now(), reason.to_owned()));
        }
        Ok(Reply::empty())
    }
}
