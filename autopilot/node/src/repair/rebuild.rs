//! Replaces this server's state with another's, while it keeps its log and its vote.

use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::http::{Endpoint, Permission, Place, Reply, Routes};
use axum::http::Method;
use raft::repair::Failure;
use raft::{Role, ServerId};
use tokio::sync::OnceCell;

use super::download::{Download, within};
use super::old_state;
use super::transfer::SnapshotKind;
use crate::cluster_client::ClusterClient;
use crate::peer_client::cluster_of;
use crate::replica::Replica;

const BARRIER_PATH: &str = "/v1/agent/barrier";
/// The time for a follower to apply what the leader has committed.
const COMMIT_DELAY: Duration = Duration::from_secs(1);

/// Returns the description for the audit log. `evidence` says where the old state is, once that is saved.
pub(super) async fn run(
    replica: &Replica,
    source: &ServerId,
    patience: Duration,
    evidence: &OnceCell<String>,
) -> Result<String, Failure> {
    let Replica { raft, budget, .. } = replica;
    let ClusterClient { leader, peers, .. } = &*replica.cluster;
    let from =
        replica.cluster.peer(source).ok_or_else(|| format!("{} is down", replica.cluster.name(source)))?;
    let barrier = || async {
        within(patience, leader.call_ok(Method::PUT, BARRIER_PATH, "")).await?.map_err(Failure::from)
    };
    // The source's snapshot must be newer than this server's own, so one is taken only if a barrier can follow it.
    let commits = barrier().await;
    if commits.is_ok() {
        evidence.get_or_init(|| old_state::save(replica)).await;
    }
    let (rebuild, kind) = if raft.current_metrics().role == Role::Leader {
        // A leader cannot wait for a barrier while it is paused, and may have no quorum until it is rebuilt.
        if commits.is_ok() {
            barrier().await?;
        }
        let rebuild = raft.begin_rebuild().await?;
        tokio::time::sleep(COMMIT_DELAY).await;
        (rebuild, SnapshotKind::Applied)
    } else {
        commits?;
        let rebuild = raft.begin_rebuild().await?;
        barrier().await?;
        (rebuild, SnapshotKind::Current)
    };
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
    let index = download.run(kind, store).await?;
    let evidence = evidence.get().map_or("its old state could not be kept without a quorum", String::as_str);
    Ok(format!("it took the state of {} at index {index}; {evidence}", replica.cluster.name(source)))
}

pub(crate) fn endpoints(replica: &Arc<Replica>) -> Vec<Endpoint> {
    let barrier =
        async |replica: Arc<Replica>, _| Ok(replica.raft.barrier().await.map(|_| Reply::empty())?);
    Routes::new(Arc::clone(replica))
        .route(Method::PUT, BARRIER_PATH, Place::Leader, Permission::Server, barrier)
        .finish()
}
