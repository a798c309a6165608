//! Where the work runs that may block, on threads of its own or, for tests, as tasks of the runtime; and the
//! clock that goes with it.

use std::fmt;
use std::future::{pending, poll_fn};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use metrics::Recorder;
use raft_types::{Clock, Time};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use crate::storage::StorageError;

/// Where a server runs its disk, its state machine and its snapshots.
///
/// By default each has a thread of its own, so that whatever blocks delays nothing else. For tests on a
/// paused clock ([`Executor::tasks`]) they are tasks of the runtime: a server then has no thread of its own,
/// its time is the clock's, and on a runtime with one thread and with seeds
/// ([`RaftBuilder::seed`](crate::RaftBuilder::seed), `MemoryNetwork::weather`) a run repeats itself exactly.
///
/// By default the time that a server judges by, its leases and timeouts, is the system's and goes on while
/// the machine is suspended ([`Clock::system`]). Its timers are the runtime's, which may stand still
/// meanwhile: they come late then, as after a pause of the process, and what is due is judged when they do.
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

/// A moment in the work of the disk or the state machine at which a test may have it wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation {
    /// A batch is about to be written to the log.
    Write,
    /// A batch is written and about to be reported.
    Written,
    /// Entries are about to be applied, or a snapshot to be restored or begun.
    Apply,
    /// That is done and about to be reported.
    Applied,
    /// A snapshot's state is about to be stored, the own one or a leader's.
    Store,
}

impl Executor {
    /// A thread for the disk, one for the state machine, one for each snapshot. The default.
    #[must_use]
    pub fn threads() -> Self {
        Self { kind: Kind::Threads, clock: Clock::system(), recorder: None }
    }

    /// For tests: tasks of the runtime, by whose clock the server judges too. Stores and state machine then
    /// block the runtime while they work; with stores in memory that takes no time on the clock, and `delay`
    /// says how long each operation shall take. [`Duration::MAX`] stands for a disk that hangs: the operation
    /// never goes on.
    #[must_use]
    pub fn tasks(delay: impl Fn(Operation) -> Duration + Send + Sync + 'static) -> Self {
        let start = Instant::now();
        let clock = Clock::new(move || Time::ZERO + start.elapsed());
        Self { kind: Kind::Tasks(Arc::new(delay)), clock, recorder: None }
    }

    /// The same with another clock to judge by.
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

    /// Wraps a future so that its metrics go to this server's recorder.
    pub(super) fn recorded<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        let (recorder, mut work) = (self.recorder.clone(), Box::pin(work));
        poll_fn(move |context| match &recorder {
            Some(recorder) => metrics::with_local_recorder(&**recorder, || work.as_mut().poll(context)),
            None => work.as_mut().poll(context),
        })
    }

    pub(super) const fn clock(&self) -> &Clock {
        &self.clock
    }

    /// Starts something that works for long. Fails where the system has no thread to give.
    fn start(&self, name: &str, work: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
        let work = self.recorded(work);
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

    /// Runs something short that may block.
    pub(super) fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        let work = self.recorded(work);
        match &self.kind {
            Kind::Threads => tokio::task::spawn_blocking(move || block_on(work)),
            Kind::Tasks(_) => tokio::spawn(work),
        }
    }

    /// Waits on the thread that this runs on, or by the clock of a test.
    #[allow(clippy::disallowed_methods, reason = "the thread has nothing else to do, and no runtime")]
    async fn wait(&self, time: Duration) {
        match &self.kind {
            Kind::Threads => thread::sleep(time),
            Kind::Tasks(_) => tokio::time::sleep(time).await,
        }
    }

    /// Waits for as long as a test wants.
    async fn pause(&self, at: Operation) {
        if let Kind::Tasks(delay) = &self.kind {
            match delay(at) {
                Duration::ZERO => {}
                Duration::MAX => pending().await,
                time => tokio::time::sleep(time).await,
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

/// What works for one server beside its actor. Clones are the same.
#[derive(Clone)]
pub(super) struct Jobs {
    executor: Executor,
    running: TaskTracker,
}

impl Jobs {
    pub(super) fn new(executor: Executor) -> Self {
        Self { executor, running: TaskTracker::new() }
    }

    /// Starts something that works for long.
    pub(super) fn start(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> Result<(), StorageError> {
        let started = self.executor.start(name, self.running.track_future(work));
        started.map_err(|error| StorageError::io("start", format_args!("the thread {name}"), error))
    }

    /// Whether they are tasks, for a test that is to repeat itself.
    pub(super) const fn are_tasks(&self) -> bool {
        matches!(self.executor.kind, Kind::Tasks(_))
    }

    pub(super) const fn clock(&self) -> &Clock {
        &self.executor.clock
    }

    /// Runs something short that may block.
    pub(super) fn run(&self, work: impl Future<Output = ()> + Send + 'static) {
        drop(self.executor.run(self.running.track_future(work)));
    }

    /// Waits on the thread that this runs on, or by the clock of a test.
    pub(super) async fn wait(&self, time: Duration) {
        self.executor.wait(time).await;
    }

    /// Waits for as long as a test wants.
    pub(super) async fn pause(&self, at: Operation) {
        self.executor.pause(at).await;
    }

    /// Done once everything has ended and let go of what it held. Nothing is to be started any more.
    pub(super) async fn ended(&self) {
        self.running.close();
        self.running.wait().await;
    }
}

/// Runs foreign code. A panic must not end its thread in silence: everyone would wait for a report that never
/// comes.
pub(super) fn caught<T>(
    action: &'static str,
    on: &'static str,
    work: impl FnOnce() -> T,
) -> Result<T, StorageError> {
    // Whatever it left behind is not used again.
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| {
        let text = panic
            .downcast_ref::<&str>()
            .map(|text| (*text).to_owned())
            .or_else(|| panic.downcast_ref::<String>().cloned())
            .unwrap_or_default();
        StorageError::io(action, on, io::Error::other(format!("it panicked: {text}")))
    })
}

/// The same for foreign code that may be waited for.
pub(super) async fn unless_it_panics<T>(
    action: &'static str,
    on: &'static str,
    work: impl Future<Output = T>,
) -> Result<T, StorageError> {
    let mut work = pin!(work);
    let step = |context: &mut Context<'_>| match caught(action, on, || work.as_mut().poll(context)) {
        Ok(poll) => poll.map(Ok),
        Err(error) => Poll::Ready(Err(error)),
    };
    poll_fn(step).await
}

/// Runs a future on this thread, which sleeps while there is nothing to do.
///
/// The runtime's own `block_on` would put the thread inside the runtime, where a state machine that blocks,
/// as it may, panics.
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
