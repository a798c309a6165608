//! The server's own tokio runtimes. Raft has one, so that client load cannot delay heartbeats. The rest of the server
//! (`node`) has another, so that the application cannot block the health probes, the operator API or gossip.

use std::io;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::context::TokioContext;

/// One thread may be busy with a large message while the other continues.
const RAFT_THREADS: usize = 2;

pub(crate) struct Runtimes {
    /// The runtime that started the server. The application's handlers and leader tasks run there.
    pub(crate) application: Handle,
    pub(crate) node: OwnedRuntime,
    pub(crate) raft: OwnedRuntime,
}

impl Runtimes {
    /// # Errors
    /// The OS has no threads or file descriptors left.
    pub(crate) fn start() -> io::Result<Self> {
        Ok(Self {
            application: Handle::current(),
            node: OwnedRuntime::start(Builder::new_multi_thread().thread_name("node"))?,
            raft: OwnedRuntime::start(
                Builder::new_multi_thread().worker_threads(RAFT_THREADS).thread_name("raft"),
            )?,
        })
    }
}

/// A runtime that shuts down on drop without blocking.
#[derive(Debug)]
pub(crate) struct OwnedRuntime {
    pub(crate) handle: Handle,
    /// `Some` until dropped.
    runtime: Option<Runtime>,
}

impl OwnedRuntime {
    fn start(builder: &mut Builder) -> io::Result<Self> {
        let runtime = builder.enable_all().build()?;
        Ok(Self { handle: runtime.handle().clone(), runtime: Some(runtime) })
    }

    /// Runs a future on this runtime, along with any tasks that it spawns.
    pub(crate) async fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        self.handle.spawn(work).await.expect("starting Raft does not panic")
    }

    /// Runs a future in the caller's task. Its tasks, sockets and timers belong to this runtime.
    pub(crate) async fn enter<T>(&self, work: impl Future<Output = T>) -> T {
        TokioContext::new(work, self.handle.clone()).await
    }
}

impl Drop for OwnedRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            // Dropping it would block, which is not allowed in an async task.
            runtime.shutdown_background();
        }
    }
}
