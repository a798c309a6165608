//! Compares states in memory across builds, by a *portable* digest that omits the fields with their default values.
//!
//! It costs as much as a snapshot, and release 0.1.6 has none. So the members compute it beside the plain digest, and only for a
//! while after the leader has asked for it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use autopilot_operator::http::{ApiError, Call, Endpoint, Permission, Place, Reply, Routes};
use axum::http::Method;
use futures_util::FutureExt;
use futures_util::future::join_all;
use raft::digest::Digest;
use raft::{LogIndex, ServerId};

use crate::cluster::peer_client::cluster_of;
use crate::cluster::replica::Replica;
use crate::cluster::reports::report::TIMEOUT;

const PATH: &str = "/v1/agent/portable-digest";
/// Longer than a member may take to reach the entry that requests the digests.
const PERIOD: Duration = Duration::from_secs(120);

/// Call it before the digests are requested.
pub(super) async fn prepare(
    replica @ Replica { application, cluster, .. }: &Replica,
    is_across_builds: bool,
) {
    if application.is_typed_in_memory()
        && (is_across_builds || !cluster.reports.all_same_build.load(Ordering::Acquire))
    {
        let configuration = cluster.raft.configuration().configuration;
        join_all(configuration.all_servers().map(|it| ask(replica, &it.id, None))).await;
    }
}

/// Returns a digest for each of these members that a new field does not change, or `None` if there may be none.
pub(super) async fn comparable(
    replica: &Replica,
    index: LogIndex,
    plain: &BTreeMap<ServerId, Digest>,
) -> Option<BTreeMap<ServerId, u64>> {
    let count = |part: fn(&Digest) -> (u64, u64)| plain.values().map(part).collect::<BTreeSet<_>>().len();
    let builds = count(|it| (it.program, 0));
    // Two states of one build differ for another reason, which the portable digest might miss.
    let is_by_build =
        builds > 1 && count(|it| (0, it.state)) > 1 && count(|it| (it.program, it.state)) == builds;
    if !replica.application.is_typed_in_memory() || !is_by_build {
        return Some(plain.iter().map(|(id, it)| (id.clone(), it.state)).collect());
    }
    let requests = plain.keys().map(async |id| Some((id.clone(), ask(replica, id, Some(index)).await?)));
    join_all(requests).await.into_iter().collect()
}

async fn ask(
    replica @ Replica { cluster, raft, .. }: &Replica,
    id: &ServerId,
    index: Option<LogIndex>,
) -> Option<u64> {
    if *id == cluster.id {
        return own(replica, index);
    }
    let path = index.map_or_else(|| PATH.to_owned(), |index| format!("{PATH}?at={index}"));
    let peer = cluster.live_peer(id)?;
    let request = cluster.peers.call(cluster_of(raft), &peer, Method::PUT, &path, &());
    tokio::time::timeout(TIMEOUT, request).await.ok()?.ok()?
}

/// Returns the portable digest at `index`. Without an index, it has the next ones computed.
fn own(Replica { progress, raft, .. }: &Replica, index: Option<LogIndex>) -> Option<u64> {
    let Some(index) = index else {
        *progress.portable_digests_until.lock() = Some(Instant::now() + PERIOD);
        return None;
    };
    let latest = progress.portable_digest.lock().get().copied();
    // A later digest would have replaced the plain one too.
    raft.digest(index).now_or_never()?.ok().and(latest)
}

pub(super) fn endpoints(replica: &Arc<Replica>) -> Vec<Endpoint> {
    let respond = async |replica: Arc<Replica>, call: Arc<Call>| {
        Ok::<_, ApiError>(Reply::json(&call, &own(&replica, call.params.number("at")?.map(LogIndex))))
    };
    Routes::new(Arc::clone(replica))
        .route(Method::PUT, PATH, Place::Local, Permission::Server, respond)
        .finish()
}
