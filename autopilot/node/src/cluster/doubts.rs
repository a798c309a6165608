//! Asks the members about a rejection that is [in doubt](MemberResult), and responds to their questions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::http::{ApiError, Call, Endpoint, Permission, Place, Reply, Routes};
use axum::http::{Method, StatusCode};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use raft::ServerId;
use raft::repair::{MemberResult, Resolution};
use serde::{Deserialize, Serialize};

use crate::cluster::client::ClusterClient;
use crate::cluster::peer_client::cluster_of;
use crate::cluster::read::staleness;
use crate::cluster::replica::Replica;
use crate::cluster::reports::fetch::fetch;
use crate::cluster::reports::report::TIMEOUT;
use crate::cluster::status::Status;
use crate::machine::CommandIndex;
use crate::machine::doubts::Doubt;
use crate::machine::migration::Stage;

const PATH: &str = "/v1/agent/result";
const RETRY_PAUSE: Duration = Duration::from_millis(20);
const COMMON_RETRY_PAUSE: Duration = Duration::from_millis(2);
/// Nobody waits for a member that lacks the entry, and trails the leader by more than this.
const STALENESS_MAX: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
struct Response {
    id: ServerId,
    result: MemberResult,
    /// The highest format of the member's build.
    format: Option<u32>,
}

/// Runs until the server stops.
pub(crate) async fn run(replica: Arc<Replica>) {
    let Replica { cluster, progress, .. } = &*replica;
    // Until gossip has found the members after a start, none of them would respond.
    let _ = replica.raft.status_changes().wait_for(|metrics| metrics.leader.is_some()).await;
    // A common rejection must not cost a round trip while no member runs a build for the format in force.
    let mut without_proof = BTreeMap::new();
    let process =
        |id: &ServerId| (cluster.members.member(id.as_str()).map(|it| it.generation()), progress.format());
    loop {
        let (index, doubt) = progress.doubts.next().await;
        let is_common = doubt == Doubt::Common;
        let configuration = replica.raft.configuration().configuration;
        without_proof.retain(|id, asked| process(id) == *asked);
        let may_know =
            |id| !is_common || (!without_proof.contains_key(id) && cluster.live_peer(id).is_some());
        let others = configuration.all_servers().filter(|it| it.id != cluster.id && may_know(&it.id));
        let mut responses: FuturesUnordered<_> = others.map(|it| ask(cluster, &it.id, index)).collect();
        let mut results = BTreeMap::from([(cluster.id.clone(), doubt.result())]);
        while !results.values().any(|it| matches!(it, MemberResult::Rejected | MemberResult::Accepted))
            && let Some(response) = responses.next().await
        {
            match response {
                Some(Response { id, format, .. }) if is_common && format != Some(progress.format()) => {
                    without_proof.insert(id.clone(), process(&id));
                }
                response => results.extend(response.map(|it| (it.id, it.result))),
            }
        }
        match if is_common {
            Resolution::of_common(&results)
        } else {
            Resolution::of(&cluster.id, &configuration, &results)
        } {
            Resolution::Wait => {
                tokio::time::sleep(if is_common { COMMON_RETRY_PAUSE } else { RETRY_PAUSE }).await;
            }
            resolution => progress.doubts.resolve(index, resolution == Resolution::Reject),
        }
    }
}

async fn ask(cluster: &ClusterClient, id: &ServerId, index: CommandIndex) -> Option<Response> {
    let path = format!("{PATH}?at={index}");
    let result =
        match cluster.peers.get(cluster_of(&cluster.raft), &cluster.peer(id)?, &path, TIMEOUT).await? {
            (StatusCode::OK, body) => {
                return serde_json::from_slice(&body).ok().filter(|it: &Response| it.id == *id);
            }
            // An earlier release remembers no results.
            _ if fetch(cluster, id).await?.applied_index? >= index.log_index().0 => MemberResult::Passed,
            _ => MemberResult::Behind,
        };
    Some(Response { id: id.clone(), result, format: None })
}

fn own_result(Replica { raft, progress, .. }: &Replica, index: CommandIndex) -> MemberResult {
    // A rejection is recorded before the applied index moves, so that is read first.
    let metrics = raft.current_metrics();
    if Status::of_data(&metrics) != Status::Serving || metrics.storage_failed {
        return MemberResult::Unable;
    }
    let is_migrating = progress.migrations.latest().is_some_and(|it| it.stage == Stage::Running);
    let is_near = metrics.last.index >= index.log_index() || staleness(raft) <= STALENESS_MAX;
    match progress.doubts.result(index) {
        Some(result) => result,
        None if metrics.applied_index >= index.log_index() => MemberResult::Passed,
        None if is_migrating || (is_near && progress.stall_reason.lock().is_none()) => MemberResult::Behind,
        None => MemberResult::Unable,
    }
}

pub(crate) fn endpoints(replica: &Arc<Replica>) -> Vec<Endpoint> {
    let result = async |replica: Arc<Replica>, call: Arc<Call>| {
        let index = call.params.number("at")?.ok_or_else(|| ApiError::BadRequest("Missing at".to_owned()))?;
        let (id, format) = (replica.cluster.id.clone(), Some(replica.application.format));
        Ok(Reply::json(&call, &Response { id, result: own_result(&replica, index.into()), format }))
    };
    Routes::new(Arc::clone(replica))
        .route(Method::GET, PATH, Place::Local, Permission::Server, result)
        .finish()
}
