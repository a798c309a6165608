//! Runs an application's task while its server leads.

use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::http::ApiError;
use futures_util::future::BoxFuture;
use tokio_util::task::AbortOnDropHandle;

use super::Node;
use crate::cluster::proposer::Fence;

/// The pause before a task that has failed starts again.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

pub(crate) type LeaderTask<S> =
    Arc<dyn Fn(Node<S>) -> BoxFuture<'static, Result<(), ApiError>> + Send + Sync>;
type Running = AbortOnDropHandle<Result<(), ApiError>>;

/// Starts the task whenever this server becomes the leader, and again after a restore. Either aborts the earlier one.
pub(crate) async fn supervise<S: Send + Sync + 'static>(node: Node<S>, task: LeaderTask<S>) {
    let mut metrics = node.raft().status_changes();
    let mut running = None::<Running>;
    loop {
        let current = Fence::of(&metrics.borrow());
        let lead = async {
            if let Some(fence) = current {
                run(&node, fence, &task, &mut running).await;
            }
            std::future::pending().await
        };
        let has_stopped = tokio::select! {
            changed = metrics.wait_for(|metrics| Fence::of(metrics) != current) => changed.is_err(),
            never = lead => never,
        };
        if has_stopped {
            return;
        }
        running.iter().for_each(Running::abort);
    }
}

async fn run<S: Send + Sync + 'static>(
    node: &Node<S>,
    fence: Fence,
    task: &LeaderTask<S>,
    running: &mut Option<Running>,
) {
    // The earlier task ends at its next `await`.
    if let Some(earlier) = running {
        let _ = earlier.await;
        *running = None;
    }
    loop {
        if node.ready().await.is_err() {
            return;
        }
        let task = Arc::clone(task);
        let fenced = Node { fence: Some(fence), ..node.clone() };
        let spawned = node.server.runtimes.application.spawn(async move { task(fenced).await });
        let ended = running.insert(AbortOnDropHandle::new(spawned)).await;
        *running = None;
        match ended {
            Ok(Ok(())) => return,
            Ok(Err(error)) => {
                tracing::warn!(%error, "the leader task failed; it restarts if this server still leads");
            }
            Err(error) => {
                tracing::error!(%error, "the leader task panicked; it restarts if this server still leads");
            }
        }
        tokio::time::sleep(RESTART_PAUSE).await;
    }
}
