//! Asks the leader for the indexes of responses, without their bodies.

use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::http::{ApiError, Call, Endpoint, Permission, Place, Reply, Routes};
use axum::http::Method;
use raft::{LogIndex, Raft};
use serde::{Deserialize, Serialize};

use super::group::Group;
use crate::cluster::peer_client::{LeaderClient, internal_call};
use crate::network::security::caller::client_address;
use crate::network::security::capacity::{Capacity, Forward};

const PATH: &str = "/v1/agent/watches";
/// A request ends with the watch that takes it past this size.
const REQUEST_BYTES: usize = 256 << 10;
/// How long a read waits for the leader's index, before it keeps its own.
const INDEX_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default, Serialize, Deserialize)]
struct Indexes {
    /// In the order of the request; `None` where the leader cannot tell.
    indexes: Vec<Option<u64>>,
    restored_index: u64,
}

pub(super) fn endpoint(raft: Raft, endpoints: &[Endpoint]) -> Endpoint {
    let watched = endpoints.iter().filter(|it| it.place == Place::Watch).cloned().collect();
    Routes::new(Arc::new((raft, watched)))
        .route(Method::POST, PATH, Place::Leader, Permission::Server, respond)
        .body_limit(Some(4 * REQUEST_BYTES))
        .finish()
        .remove(0)
}

async fn respond(state: Arc<(Raft, Vec<Endpoint>)>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let (raft, endpoints) = &*state;
    let watches: Vec<(String, String)> = serde_json::from_slice(&call.body)
        .map_err(|_| ApiError::BadRequest("the body is not a list of watches".to_owned()))?;
    raft.linearizable_read().await?;
    let index_of = |(route, target): &(String, String)| {
        let (path, query) = target.split_once('?')?;
        endpoints.iter().find(|it| it.path == route)?.watch_index(&Call::new(Method::GET, path, query).ok()?)
    };
    let indexes = watches.iter().map(index_of).collect();
    Ok(Reply::json(&call, &Indexes { indexes, restored_index: raft.current_metrics().restored_index.0 }))
}

/// Returns the index that another server, which leads, would give to this read.
pub(crate) async fn index_at_leader(
    leader: &LeaderClient,
    capacity: &Capacity,
    route: &str,
    call: &Call,
) -> Option<u64> {
    let ask = async {
        let _permit = capacity.admit_forward(client_address(call), Forward::Read).await.ok()?;
        let watches = [(route, format!("{}?{}", call.path, call.query))];
        let request = serde_json::to_vec(&watches).expect("strings").into();
        let body = leader.post_while_following(PATH, request).await.ok()?;
        serde_json::from_slice::<Indexes>(&body).ok()?.indexes.pop()?
    };
    tokio::time::timeout(INDEX_TIMEOUT, ask).await.ok()?
}

/// Wakes the groups that may have changed, and returns the index of the leader's last restore.
pub(super) async fn ask(
    leader: &LeaderClient,
    endpoint: &Endpoint,
    groups: &[Arc<Group>],
) -> Result<LogIndex, ApiError> {
    let mut bytes = 0;
    let batches = groups.split_inclusive(|group| {
        bytes = bytes % REQUEST_BYTES + group.route.len() + group.target.len();
        bytes >= REQUEST_BYTES
    });
    let requests: Vec<_> = batches.map(|batch| ask_once(leader, endpoint, batch)).collect();
    Ok(futures_util::future::try_join_all(requests).await?.into_iter().max().unwrap_or(LogIndex::ZERO))
}

async fn ask_once(
    leader: &LeaderClient,
    endpoint: &Endpoint,
    groups: &[Arc<Group>],
) -> Result<LogIndex, ApiError> {
    let watches: Vec<_> = groups.iter().map(|group| (group.route, &*group.target)).collect();
    let mut call = internal_call(Method::POST, PATH, "")?;
    call.body = serde_json::to_vec(&watches).expect("strings").into();
    let reply = leader.at_leader(&Arc::new(call), endpoint).await?;
    // An earlier release lacks the endpoint, so each watch has to read for itself.
    let Indexes { indexes, restored_index } = serde_json::from_slice(&reply.body).unwrap_or_default();
    for (position, group) in groups.iter().enumerate() {
        group.compare(indexes.get(position).copied().flatten());
    }
    Ok(LogIndex(restored_index))
}
