//! The threads on which Raft runs, and nothing else: whatever clients ask and whoever answers them, heartbeats are sent, heard
//! and answered in time.

use std::io;

use tokio::runtime::{Builder, Runtime};

/// One may be busy with a large message while the other goes on.
const THREADS: usize = 2;

/// A runtime that ends with this, without waiting for anything.
#[derive(Debug)]
pub(crate) struct RaftRuntime {
    /// Until it is dropped.
    runtime: Option<Runtime>,
}

impl RaftRuntime {
    /// # Errors
    /// The system has no more threads or files to give.
    pub(crate) fn start() -> io::Result<Self> {
        let runtime =
            Builder::new_multi_thread().worker_threads(THREADS).thread_name("raft").enable_all().build()?;
        Ok(Self { runtime: Some(runtime) })
    }

    /// Runs something there. What it starts stays there.
    pub(crate) async fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        let runtime = self.runtime.as_ref().expect("it is there until this is dropped");
        runtime.spawn(work).await.expect("starting Raft does not panic")
    }
}

impl Drop for RaftRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            // Dropping it would wait, which no task of another runtime may do.
            runtime.shutdown_background();
        }
    }
}
