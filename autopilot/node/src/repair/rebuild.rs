//! Replaces this server's state with another's, while it keeps its log and its vote.

use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::http::{Endpoint, Permission, Place, Reply, Routes};
use axum::http::Method;
use raft::repair::Failure;
use raft::{LogIndex, ServerId};

use super::download::{Download, within};
use super::transfer::SnapshotKind;
use crate::membership::Membership;
use crate::peer_client::cluster_of;

const BARRIER_PATH: &str = "/v1/agent/barrier";

/// Returns the index of the new state.
pub(super) async fn run(
    membership: &Membership,
    source: &ServerId,
    patience: Duration,
) -> Result<LogIndex, Failure> {
    let Membership { raft, budget, leader, peers, .. } = membership;
    let from = membership.peer(source).ok_or_else(|| format!("{} is down", membership.name(source)))?;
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

pub(crate) fn endpoints(membership: &Arc<Membership>) -> Vec<Endpoint> {
    let barrier =
        async |membership: Arc<Membership>, _| Ok(membership.raft.barrier().await.map(|_| Reply::empty())?);
    Routes::new(Arc::clone(membership))
        .route(Method::PUT, BARRIER_PATH, Place::Leader, Permission::Server, barrier)
        .finish()
}
