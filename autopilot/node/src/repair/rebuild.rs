//! Replaces this server's state with another's, while it keeps its log and its vote.

use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::http::{Endpoint, Permission, Place, Reply, Routes};
use axum::http::Method;
use raft::repair::Failure;
use raft::{LogIndex, ServerId};

use super::download::{Download, within};
use super::transfer::SnapshotKind;
use crate::cluster_client::ClusterClient;
use crate::peer_client::cluster_of;
use crate::replica::Replica;

const BARRIER_PATH: &str = "/v1/agent/barrier";

/// Returns the index of the new state.
pub(super) async fn run(
    replica: &Replica,
    source: &ServerId,
    patience: Duration,
) -> Result<LogIndex, Failure> {
    let Replica { raft, budget, .. } = replica;
    let ClusterClient { leader, peers, .. } = &*replica.cluster;
    let from =
        replica.cluster.peer(source).ok_or_else(|| format!("{} is down", replica.cluster.name(source)))?;
    let rebuild = raft.begin_rebuild().await?;
    // The source's snapshot must be newer than this server's own.
    leader.call_ok(Method::PUT, BARRIER_PATH, "").await?;
    let download = Download {
        budget: Arc::clone(budget),
        peers: peers.clone(),
        cluster: cluster_of(raft),
        from,
        patience,
    };
    let store = async |meta: raft::core::SnapshotMeta, state| {
        let (mut metrics, last) = (raft.metrics(), meta.last);
        within(patience, metrics.wait_for(|it| it.commit_index >= last.index)).await??;
        Ok(rebuild.finish(last, state).await.map(|()| last.index)?)
    };
    download.run(SnapshotKind::Current, store).await
}

pub(crate) fn endpoints(replica: &Arc<Replica>) -> Vec<Endpoint> {
    let barrier =
        async |replica: Arc<Replica>, _| Ok(replica.raft.barrier().await.map(|_| Reply::empty())?);
    Routes::new(Arc::clone(replica))
        .route(Method::PUT, BARRIER_PATH, Place::Leader, Permission::Server, barrier)
        .finish()
}
