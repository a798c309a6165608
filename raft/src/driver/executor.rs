//! Runs blocking work on dedicated threads or, for tests, as runtime tasks, and provides the matching clock.

use std::fmt;
use std::future::{pending, poll_fn};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use metrics::Recorder;
use raft_types::{Clock, Time};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;
use tracing::Instrument;

use crate::storage::StorageError;

/// Selects where a server runs its blocking work: log writes, the state machine and snapshots.
///
/// By default each has its own thread, so that blocking delays nothing else. For tests with a paused clock
/// ([`Executor::tasks`]) they are runtime tasks: the server has no threads and uses the runtime's clock. On a
/// single-threaded runtime with fixed seeds ([`RaftBuilder::seed`](crate::RaftBuilder::seed),
/// `MemoryNetwork::inject_faults`), such a run is deterministic.
///
/// By default, leases and timeouts use the system clock, which advances while the machine is suspended
/// ([`Clock::system`]). Timers use the runtime's clock, which may not. They then fire late, as after a
/// process pause, and deadlines are checked when they fire.
#[derive(Clone)]
pub struct Executor {
    kind: Kind,
    clock: Clock,
    recorder: Option<Arc<dyn Recorder + Send + Sync>>,
}

#[derive(Clone)]
enum Kind {
    Threads,
    Tasks(Arc<dyn Fn(Operation) -> Duration + Send + Sync>),
}

/// A point in the work of the disk or the state machine at which a test can inject a delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation {
    /// A batch is about to be written to the log.
    Write,
    /// A batch is written and about to be reported.
    Written,
    /// Entries are about to be applied, or a snapshot to be restored or begun.
    Apply,
    /// That work is done and about to be reported.
    Applied,
    /// A snapshot is about to be stored, either a local one or the leader's.
    Store,
    /// Entries are about to be read from the log.
    Read,
}

impl Executor {
    /// A thread for the disk, one for the state machine, one for snapshots. The default.
    #[must_use]
    pub fn threads() -> Self {
        Self { kind: Kind::Threads, clock: Clock::system(), recorder: None }
    }

    /// For tests: uses runtime tasks and the runtime's clock. The stores and the state machine block the
    /// runtime while they work. In-memory stores take no simulated time, and `delay` sets the duration of
    /// each operation. [`Duration::MAX`] simulates a hung disk: the operation never completes.
    #[must_use]
    pub fn tasks(delay: impl Fn(Operation) -> Duration + Send + Sync + 'static) -> Self {
        let start = Instant::now();
        let clock = Clock::new(move || Time::ZERO + start.elapsed());
        Self { kind: Kind::Tasks(Arc::new(delay)), clock, recorder: None }
    }

    /// Replaces the clock.
    #[must_use]
    pub fn with_clock(mut self, clock: Clock) -> Self {
        self.clock = clock;
        self
    }

    /// Reports this server's [`telemetry`](crate::telemetry) to a recorder of its own, not to the global one.
    #[must_use]
    pub fn with_recorder(mut self, recorder: impl Recorder + Send + Sync + 'static) -> Self {
        self.recorder = Some(Arc::new(recorder));
        self
    }

    /// Runs a function whose uses of the `metrics` macros go where this server's own do.
    pub fn record<T>(&self, report: impl FnOnce() -> T) -> T {
        match &self.recorder {
            Some(recorder) => metrics::with_local_recorder(&**recorder, report),
            None => report(),
        }
    }

    /// Wraps a future so that its metrics go to this server's recorder, and its log events to the current span.
    pub(super) fn observed<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        let executor = self.clone();
        let mut work = Box::pin(work.in_current_span());
        poll_fn(move |context| executor.record(|| work.as_mut().poll(context)))
    }

    /// Returns the clock.
    #[must_use]
    pub const fn clock(&self) -> &Clock {
        &self.clock
    }

    /// Starts long-running work. Fails if no thread can be spawned.
    fn start(&self, name: &str, work: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
        let work = self.observed(work);
        match &self.kind {
            Kind::Threads => {
                thread::Builder::new().name(name.to_owned()).spawn(move || block_on(work)).map(drop)
            }
            Kind::Tasks(_) => {
                drop(tokio::spawn(work));
                Ok(())
            }
        }
    }

    /// Runs short work that may block.
    pub(super) fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        let work = self.observed(work);
        match &self.kind {
            Kind::Threads => tokio::task::spawn_blocking(move || block_on(work)),
            Kind::Tasks(_) => tokio::spawn(work),
        }
    }

    /// Sleeps on the current thread, or on the runtime's clock in a test.
    #[allow(clippy::disallowed_methods, reason = "the thread has nothing else to do, and no runtime")]
    async fn sleep(&self, duration: Duration) {
        match &self.kind {
            Kind::Threads => thread::sleep(duration),
            Kind::Tasks(_) => tokio::time::sleep(duration).await,
        }
    }

    /// Waits for the delay that a test injects.
    async fn inject_delay(&self, operation: Operation) {
        if let Kind::Tasks(delay) = &self.kind {
            match delay(operation) {
                Duration::ZERO => {}
                Duration::MAX => pending().await,
                duration => tokio::time::sleep(duration).await,
            }
        }
    }
}

impl Default for Executor {
    fn default() -> Self {
        Self::threads()
    }
}

impl fmt::Debug for Executor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.kind {
            Kind::Threads => "Executor::threads",
            Kind::Tasks(_) => "Executor::tasks",
        })
    }
}

/// The background jobs of one server. Clones share them.
#[derive(Clone)]
pub(super) struct Jobs {
    executor: Executor,
    running: TaskTracker,
}

impl Jobs {
    pub(super) fn new(executor: Executor) -> Self {
        Self { executor, running: TaskTracker::new() }
    }

    pub(super) fn start(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), StorageError> {
        let started = self.executor.start(name, self.running.track_future(work));
        started.map_err(|error| StorageError::io("start", format_args!("the thread {name}"), error))
    }

    /// Whether jobs run as runtime tasks instead of threads, as in a deterministic test.
    pub(super) const fn run_as_test_tasks(&self) -> bool {
        matches!(self.executor.kind, Kind::Tasks(_))
    }

    pub(super) const fn clock(&self) -> &Clock {
        &self.executor.clock
    }

    pub(super) fn run(&self, work: impl Future<Output = ()> + Send + 'static) {
        // Boxed, because tokio compiles much code for each type of task.
        let work: Pin<Box<dyn Future<Output = ()> + Send>> = Box::pin(work);
        drop(self.executor.run(self.running.track_future(work)));
    }

    pub(super) async fn sleep(&self, duration: Duration) {
        self.executor.sleep(duration).await;
    }

    pub(super) async fn inject_delay(&self, operation: Operation) {
        self.executor.inject_delay(operation).await;
    }

    /// Waits until all jobs have exited and released their resources. No job may be started afterwards.
    pub(super) async fn join(&self) {
        self.running.close();
        self.running.wait().await;
    }
}

/// Runs application code and converts a panic to an error. Otherwise the thread would exit silently, and the
/// actor would wait forever for its report.
pub(super) fn catch_panic<T>(
    action: &'static str,
    target: &'static str,
    work: impl FnOnce() -> T,
) -> Result<T, StorageError> {
    // Any state that `work` leaves behind after a panic is never used again.
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| {
        let text = panic
            .downcast_ref::<&str>()
            .map(|text| (*text).to_owned())
            .or_else(|| panic.downcast_ref::<String>().cloned())
            .unwrap_or_default();
        StorageError::io(action, target, io::Error::other(format!("it panicked: {text}")))
    })
}

/// Like [`catch_panic`], for a future.
pub(super) async fn catch_panic_async<T>(
    action: &'static str,
    target: &'static str,
    work: impl Future<Output = T>,
) -> Result<T, StorageError> {
    let mut work = pin!(work);
    let step = |context: &mut Context<'_>| match catch_panic(action, target, || work.as_mut().poll(context)) {
        Ok(poll) => poll.map(Ok),
        Err(error) => Poll::Ready(Err(error)),
    };
    poll_fn(step).await
}

/// Runs a future on this thread, which sleeps while there is nothing to do.
///
/// Tokio's `block_on` would enter the runtime context on this thread. A state machine is allowed to block, and doing so
/// through Tokio would then panic.
pub(super) fn block_on<T>(future: impl Future<Output = T>) -> T {
    struct Unpark(Thread);

    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }

        fn wake_by_ref(self: &Arc<Self>) {
            self.0.unpark();
        }
    }

    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut context = Context::from_waker(&waker);
    let mut future = pin!(future);
    loop {
        match future.as_mut().poll(&mut context) {
            Poll::Ready(value) => return value,
            Poll::Pending => thread::park(),
        }
    }
}
