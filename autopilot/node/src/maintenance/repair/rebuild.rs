//! Replaces this server's state with another's, while it keeps its log and its vote.
//!
//! Divergence is a fault of the state, not of the log. Wiping the server would lower the failure tolerance, and a
//! nondeterministic `apply` would do so repeatedly. So only the state is replaced. If most servers share a fault, it is the
//! sound one that is rebuilt, which is why `old_state` first saves what it had.
//!
//! Until the rebuild is done, the server is *quarantined*: it gives up leadership, is unhealthy and not ready, and serves no
//! reads from its own state; the agent forwards them. If no voter can take over from a diverged leader, writes stop until it
//! is rebuilt. `verify --keep` therefore refuses to overrule the only voter.

use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::http::{Endpoint, Permission, Place, Reply, Routes};
use axum::http::Method;
use raft::fence::Side;
use raft::internals::Repairs;
use raft::internals::repair::{Failure, RebuildPlan, RebuildStep, Rejoin};
use raft::{Role, ServerId};
use tokio::sync::OnceCell;

use super::download::{Download, within};
use super::old_state;
use super::transfer::SnapshotKind;
use crate::cluster::client::ClusterClient;
use crate::cluster::peer_client::cluster_of;
use crate::cluster::replica::Replica;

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
        within(patience, leader.call_ok(Method::PUT, BARRIER_PATH, ""))
            .await?
            .map(drop)
            .map_err(Failure::from)
    };
    let is_blocked = replica.progress.blocked.lock().is_some();
    let plan = if is_blocked {
        RebuildPlan::WHEN_BLOCKED
    } else {
        let commits = barrier().await;
        RebuildPlan::new(raft.current_metrics().role == Role::Leader, commits)?
    };
    let mut rebuild = None;
    for step in plan.steps {
        match step {
            RebuildStep::SaveOldState => _ = evidence.get_or_init(|| old_state::save(replica)).await,
            RebuildStep::Barrier => barrier().await?,
            RebuildStep::Pause => rebuild = Some(Repairs(raft).begin_rebuild().await?),
            RebuildStep::WaitForSource => tokio::time::sleep(COMMIT_DELAY).await,
        }
    }
    let rebuild = rebuild.ok_or("the state machine was not paused")?;
    let kind = if plan.is_linearizable { SnapshotKind::Current } else { SnapshotKind::Applied };
    let download = Download {
        budget: Arc::clone(budget),
        peers: peers.clone(),
        cluster: cluster_of(raft),
        from,
        patience,
    };
    let store = async |meta: raft::core::SnapshotMeta, state| {
        let mut metrics = raft.metrics();
        let last = meta.last;
        within(patience, metrics.wait_for(|it| it.commit_index >= last.index)).await??;
        if raft.side().await?.is_relative(&Side::new(meta.history(), true)) {
            return Err(Rejoin::FORKED.into());
        }
        Ok(rebuild.finish(last, state).await.map(|()| last.index)?)
    };
    let index = download.run(kind, store).await?;
    let evidence = match evidence.get() {
        _ if is_blocked => "it could not apply a committed entry",
        Some(place) => place,
        None => "its old state could not be kept without a quorum",
    };
    Ok(format!("it took the state of {} at index {index}; {evidence}", replica.cluster.name(source)))
}

pub(crate) fn endpoints(replica: &Arc<Replica>) -> Vec<Endpoint> {
    let barrier =
        async |replica: Arc<Replica>, _| Ok(replica.raft.barrier().await.map(|_| Reply::empty())?);
    Routes::new(Arc::clone(replica))
        .route(Method::PUT, BARRIER_PATH, Place::Leader, Permission::Server, barrier)
        .finish()
}
