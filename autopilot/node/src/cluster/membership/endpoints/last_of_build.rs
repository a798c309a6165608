//! Compares the replicas before the last server of a build leaves, because it may have the only copy of what that build has
//! acknowledged. The comparison stores a difference, and autopilot then refuses the removal (`last-with-state`).

use std::sync::Arc;
use std::time::Instant;

use autopilot::ServerId;
use autopilot_operator::api::repair::Verification;
use axum::http::Method;
use futures_util::future::join_all;
use tokio_util::task::AbortOnDropHandle;

use crate::cluster::client::ClusterClient;
use crate::cluster::membership::departure::Comparison;
use crate::cluster::replica::Replica;
use crate::cluster::reports::builds;
use crate::cluster::reports::fetch::fetch;

/// Returns whether every other member that responds runs another build than this one.
async fn is_last_of_build(replica: &Replica, id: &ServerId) -> bool {
    let cluster = &replica.cluster;
    let configuration = cluster.raft.configuration().configuration;
    if configuration.server(id).is_none() || builds::all_report_own_build(replica) {
        return false;
    }
    let others = configuration.all_servers().filter(|it| it.id != *id && cluster.live_peer(&it.id).is_some());
    let (own, others) = tokio::join!(fetch(cluster, id), join_all(others.map(|it| fetch(cluster, &it.id))));
    own.is_some_and(|own| others.iter().flatten().all(|it| it.member.build != own.member.build))
        && others.iter().any(Option::is_some)
}

/// Fails with the reason if the server must be compared, and that has not been possible by the deadline. The comparison goes
/// on in `running`, so that a large state needs only a later attempt.
pub(super) async fn compare(
    replica: &Replica,
    id: &ServerId,
    running: &mut Option<Comparison>,
    deadline: Instant,
) -> Result<(), String> {
    let cluster = &replica.cluster;
    // A leader asks its successor, so it acknowledges no write after the comparison.
    if !replica.application.is_typed() || *id == cluster.id || !is_last_of_build(replica, id).await {
        return Ok(());
    }
    let term = cluster.raft.current_metrics().term;
    running.take_if(|it| it.term != term || it.id != *id);
    let Comparison { task, .. } = running.get_or_insert_with(|| {
        let task = AbortOnDropHandle::new(tokio::spawn(verify(Arc::clone(cluster), id.clone())));
        Comparison { id: id.clone(), term, task }
    });
    let Ok(result) = tokio::time::timeout_at(deadline.into(), task).await else {
        return Err("that is still running".to_owned());
    };
    *running = None;
    result.map_err(|error| error.to_string())?
}

async fn verify(cluster: Arc<ClusterClient>, id: ServerId) -> Result<(), String> {
    let request = cluster.leader.call_ok(Method::POST, "/v1/operator/raft/verify", "wait=120s&across-builds");
    let body = request.await.map_err(|error| error.to_string())?;
    let Verification { servers, .. } = serde_json::from_slice(&body).map_err(|error| error.to_string())?;
    let (own, others): (Vec<_>, Vec<_>) = servers.iter().partition(|it| it.id == id.as_str());
    for side in [own, others] {
        if let Some(first) = side.first().filter(|_| side.iter().all(|it| it.digest.is_empty())) {
            return Err(format!("{} has no digest: {}", first.node, first.error));
        }
    }
    Ok(())
}
