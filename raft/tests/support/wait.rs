//! Waiting with a timeout.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use raft::{Metrics, Raft};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// Fails a test that hangs. No step is expected to take this long, even on a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// A timeout that never fires during a test.
pub(crate) const NEVER: Duration = Duration::from_secs(3600);

/// Awaits `future`, and panics after [`TIMEOUT`].
pub(crate) async fn with_timeout<T>(what: &str, future: impl Future<Output = T>) -> T {
    timeout(TIMEOUT, future).await.unwrap_or_else(|_| panic!("timed out waiting for {what}"))
}

/// Polls `condition` until it holds, and panics after [`TIMEOUT`].
pub(crate) async fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let poll = async {
        while !condition() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    with_timeout(what, poll).await;
}

/// Repeats `attempt` until it succeeds, and panics after [`TIMEOUT`].
pub(crate) async fn retry<T, E>(what: &str, mut attempt: impl AsyncFnMut() -> Result<T, E>) -> T {
    let attempts = async {
        loop {
            match attempt().await {
                Ok(value) => return value,
                Err(_) => sleep(Duration::from_millis(5)).await,
            }
        }
    };
    with_timeout(what, attempts).await
}

pub(crate) trait RaftExt {
    /// Makes a call from a task of its own.
    fn spawn<F: Future<Output: Send> + Send + 'static>(
        &self,
        call: impl FnOnce(Raft) -> F,
    ) -> JoinHandle<F::Output>;

    /// Returns the first metrics that satisfy `condition`. Panics after [`TIMEOUT`] or if the server stops.
    async fn wait_for(&self, what: &str, condition: impl Fn(&Metrics) -> bool) -> Arc<Metrics>;

    /// Waits until this server is the leader and has committed an entry of its term.
    async fn wait_until_ready(&self) -> Arc<Metrics> {
        self.wait_for("leadership", |metrics| metrics.ready).await
    }
}

impl RaftExt for Raft {
    fn spawn<F: Future<Output: Send> + Send + 'static>(
        &self,
        call: impl FnOnce(Self) -> F,
    ) -> JoinHandle<F::Output> {
        // Boxed, because tokio's task code is compiled once for each type of future.
        let call: Pin<Box<dyn Future<Output = F::Output> + Send>> = Box::pin(call(self.clone()));
        tokio::spawn(call)
    }

    async fn wait_for(&self, what: &str, condition: impl Fn(&Metrics) -> bool) -> Arc<Metrics> {
        let mut watch = self.metrics();
        let result = with_timeout(what, watch.wait_for(|metrics| condition(metrics))).await;
        result.unwrap_or_else(|_| panic!("{} stopped while waiting for {what}", self.id())).clone()
    }
}
