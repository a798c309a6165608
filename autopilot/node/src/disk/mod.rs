//! The disk space guard. Writes that add data are refused while the voters with enough space are not a quorum.

pub(crate) mod guard;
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

const PATH: &str = "/v1/agent/short-of-room";
/// How long a report stays valid on the leader.
const REPORT_TTL: Duration = Duration::from_secs(5);

/// Tracks the servers that are low on disk space.
#[derive(Debug)]
pub(crate) struct DiskGuard {
    config: Arc<AgentConfig>,
    raft: Raft,
    leader: LeaderClient,
    own: Mutex<Option<String>>,
    /// The reports that this server received as the leader.
    others: Mutex<BTreeMap<ServerId, (Instant, String)>>,
}

impl DiskGuard {
    pub(crate) fn new(config: Arc<AgentConfig>, raft: Raft, leader: LeaderClient) -> Self {
        Self { config, raft, leader, own: Mutex::default(), others: Mutex::default() }
    }

    /// Describes this server's shortage, if it has one.
    pub(crate) fn own(&self) -> Option<String> {
        self.own.lock().clone()
    }

    fn short(&self) -> BTreeMap<ServerId, String> {
        let mut others = self.others.lock();
        others.retain(|_, (at, _)| at.elapsed() < REPORT_TTL);
        let others = others.iter().map(|(id, (_, why))| (id.clone(), why.clone()));
        others.chain(self.own().map(|why| (self.raft.id().clone(), why))).collect()
    }

    /// Returns why the leader accepts no more data, if it does not.
    pub(crate) fn refusal(&self) -> Option<String> {
        let short = self.short();
        if short.is_empty() {
            return None;
        }
        let members = self.raft.configuration().configuration;
        let without: Vec<&str> =
            members.voters().filter_map(|voter| short.get(&voter.id)).map(String::as_str).collect();
        (members.voters_count() - without.len() < members.quorum()).then(|| {
            format!(
                "not enough disk space: {}; delete keys or free disk space, and writes resume automatically",
                without.join("; ")
            )
        })
    }

    pub(crate) fn check(&self) -> Result<(), ApiError> {
        self.refusal().map_or(Ok(()), |why| Err(ApiError::DiskFull(why)))
    }

    pub(crate) fn endpoints(self: &Arc<Self>) -> Vec<Endpoint> {
        Routes::new(Arc::clone(self))
            .route(Method::PUT, PATH, Place::Leader, Permission::Server, Self::report)
            .finish()
    }

    #[allow(clippy::unused_async, reason = "a handler")]
    async fn report(self: Arc<Self>, call: Arc<Call>) -> Result<Reply, ApiError> {
        let named =
            |name: &str| call.params.get(name).ok_or_else(|| ApiError::BadRequest(format!("Missing {name}")));
        let (id, why) = (ServerId::from(named("id")?), named("why")?);
        // Only members count, which also bounds the map.
        if self.raft.configuration().configuration.server(&id).is_some() {
            self.others.lock().insert(id, (Instant::now(), why.to_owned()));
        }
        Ok(Reply::empty())
    }
}
