//! Runs an application's task while its server leads.

use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::http::ApiError;
use futures_util::future::BoxFuture;
use raft::{Leadership, Term};
use tokio_util::task::AbortOnDropHandle;

use super::Node;

/// The pause before a task that has failed starts again.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

pub(crate) type LeaderTask<S> =
    Arc<dyn Fn(Node<S>) -> BoxFuture<'static, Result<(), ApiError>> + Send + Sync>;
type Running = AbortOnDropHandle<Result<(), ApiError>>;

/// Starts the task whenever this server becomes the leader, and aborts it whenever the leadership changes.
pub(crate) async fn supervise<S: Send + Sync + 'static>(node: Node<S>, task: LeaderTask<S>) {
    let (mut leadership, mut running) = (node.leadership(), None::<Running>);
    let mut current = leadership.next().await;
    while current.is_some() {
        let lead = async {
            if let Some(Leadership::Leader { term }) = current {
                run(&node, term, &task, &mut running).await;
            }
            std::future::pending().await
        };
        current = tokio::select! {
            next = leadership.next() => next,
            never = lead => never,
        };
        running.iter().for_each(Running::abort);
    }
}

async fn run<S: Send + Sync + 'static>(
    node: &Node<S>,
    term: Term,
    task: &LeaderTask<S>,
    running: &mut Option<Running>,
) {
    // The task of an earlier term ends at its next `await`.
    if let Some(earlier) = running {
        let _ = earlier.await;
        *running = None;
    }
    loop {
        if node.ready().await.is_err() {
            return;
        }
        // This handle can propose only in `term`.
        let (task, fenced) = (Arc::clone(task), Node { term: Some(term), ..node.clone() });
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
