//! A dedicated runtime for Raft, so that client load cannot delay heartbeats.

use std::io;

use tokio::runtime::{Builder, Runtime};

/// One thread may be busy with a large message while the other continues.
const THREADS: usize = 2;

/// A runtime that shuts down on drop without blocking.
#[derive(Debug)]
pub(crate) struct RaftRuntime {
    /// `Some` until dropped.
    runtime: Option<Runtime>,
}

impl RaftRuntime {
    /// # Errors
    /// The OS has no threads or file descriptors left.
    pub(crate) fn start() -> io::Result<Self> {
        let runtime =
            Builder::new_multi_thread().worker_threads(THREADS).thread_name("raft").enable_all().build()?;
        Ok(Self { runtime: Some(runtime) })
    }

    /// Runs a future on this runtime, along with any tasks that it spawns.
    pub(crate) async fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        let runtime = self.runtime.as_ref().expect("the runtime is set until drop");
        runtime.spawn(work).await.expect("starting Raft does not panic")
    }
}

impl Drop for RaftRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            // Dropping it would block, which is not allowed in an async task.
            runtime.shutdown_background();
        }
    }
}
