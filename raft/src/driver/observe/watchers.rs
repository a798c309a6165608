//! Shows programs the newest metrics, however long they look at older ones.
//!
//! A `watch` channel is locked while somebody looks at its value, and a write waits for that. So the actor
//! writes to none that a program can get hold of: threads of their own do. Each call of
//! [`Raft::metrics`](crate::Raft::metrics) gets a channel of its own; where one is held, another thread
//! serves the rest.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use tokio::sync::{oneshot, watch};
use tokio::task::coop::unconstrained;
use tracing::warn;

use crate::driver::executor::block_on;
use crate::driver::metrics::Metrics;

/// Channels that threads of one server write to at once. With that many held by programs, the others show old
/// metrics.
const WRITING_MAX: usize = 8;
/// One that cannot be written to for so long is held: no call waits for it.
const HELD_AFTER: Duration = Duration::from_millis(250);

/// What the handle sees.
#[derive(Clone)]
pub(in crate::driver) struct Watchers(Arc<Shared>);

/// The actor's side. Once it is gone, the server has stopped.
pub(in crate::driver) struct Publisher {
    watchers: Watchers,
    /// Waits for the threads, so that a run on a paused clock repeats itself however fast they are.
    in_step: bool,
}

struct Shared {
    state: Mutex<State>,
    /// There is something to do for a thread.
    work: Condvar,
}

struct State {
    newest: Arc<Metrics>,
    /// Counts what was published.
    version: u64,
    /// The last version that must show before a call is answered.
    due: u64,
    /// Channels that show the newest.
    current: Vec<Channel>,
    /// Channels that do not yet.
    behind: VecDeque<Channel>,
    /// What threads are writing to.
    writing: Vec<Writing>,
    /// Calls that are answered once everything shows.
    calls: Vec<oneshot::Sender<()>>,
    threads: usize,
    idle: usize,
    stopped: bool,
}

struct Channel {
    sender: watch::Sender<Arc<Metrics>>,
    shows: u64,
}

impl Channel {
    fn is_watched(&self) -> bool {
        self.sender.receiver_count() > 0
    }
}

struct Writing {
    thread: ThreadId,
    /// What the channel has shown so far.
    shows: u64,
    since: Instant,
}

impl Writing {
    fn is_held(&self) -> bool {
        self.since.elapsed() >= HELD_AFTER
    }
}

/// What a thread does next, without the lock.
enum Work {
    Write { channel: Channel, newest: Arc<Metrics>, version: u64 },
    Answer(Vec<oneshot::Sender<()>>),
}

impl State {
    /// Whether a channel will soon show something that it must show and does not yet.
    fn is_due(&self) -> bool {
        let all_held = self.writing.len() >= WRITING_MAX && self.writing.iter().all(Writing::is_held);
        self.writing.iter().any(|writing| writing.shows < self.due && !writing.is_held())
            || (!all_held
                && self.behind.iter().any(|channel| channel.shows < self.due && channel.is_watched()))
    }

    fn next(&mut self) -> Option<Work> {
        if !self.calls.is_empty() && !self.is_due() {
            return Some(Work::Answer(std::mem::take(&mut self.calls)));
        }
        if self.writing.len() >= WRITING_MAX {
            return None;
        }
        let channel = self.behind.pop_front()?;
        let (thread, since) = (thread::current().id(), Instant::now());
        self.writing.push(Writing { thread, shows: channel.shows, since });
        Some(Work::Write { channel, newest: Arc::clone(&self.newest), version: self.version })
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sees to it that a thread is there for what there is to do. Not where the system has none to give.
    fn call_thread(self: &Arc<Self>, state: &mut State) -> bool {
        if state.idle > 0 {
            self.work.notify_one();
            return true;
        }
        // One more than can be held, for the calls that wait.
        if state.threads > WRITING_MAX {
            return true;
        }
        let shared = Arc::clone(self);
        let started = thread::Builder::new().name("raft-metrics".to_owned()).spawn(move || shared.work());
        match started {
            Ok(_) => state.threads += 1,
            Err(error) => warn!(%error, "no thread to show metrics: programs may see old ones"),
        }
        state.threads > 0
    }

    /// Writes to one channel after the other until the server has stopped.
    fn work(self: &Arc<Self>) {
        while let Some(work) = self.take() {
            match work {
                Work::Write { mut channel, newest, version } => {
                    channel.sender.send_replace(newest);
                    channel.shows = version;
                    // Dropped without the lock, for that wakes whoever waits for more.
                    drop(self.put_back(channel));
                }
                Work::Answer(calls) => {
                    for call in calls {
                        let _ = call.send(());
                    }
                }
            }
        }
    }

    fn take(self: &Arc<Self>) -> Option<Work> {
        let mut state = self.lock();
        loop {
            if let Some(work) = state.next() {
                if !state.behind.is_empty() || !state.calls.is_empty() {
                    // This thread may be held up.
                    self.call_thread(&mut state);
                }
                return Some(work);
            }
            if state.stopped && state.calls.is_empty() {
                state.threads -= 1;
                return None;
            }
            state.idle += 1;
            state = if state.calls.is_empty() {
                self.work.wait(state).unwrap_or_else(PoisonError::into_inner)
            } else {
                // What they wait for may turn out to be held.
                self.work.wait_timeout(state, HELD_AFTER).unwrap_or_else(PoisonError::into_inner).0
            };
            state.idle -= 1;
        }
    }

    /// Answers a channel that is not needed any more.
    fn put_back(&self, channel: Channel) -> Option<Channel> {
        let mut state = self.lock();
        let thread = thread::current().id();
        state.writing.retain(|writing| writing.thread != thread);
        if !channel.is_watched() {
            return Some(channel);
        }
        if channel.shows < state.version {
            state.behind.push_back(channel);
        } else if state.stopped {
            return Some(channel);
        } else {
            state.current.push(channel);
        }
        None
    }
}

impl Watchers {
    pub(in crate::driver) fn newest(&self) -> Arc<Metrics> {
        Arc::clone(&self.0.lock().newest)
    }

    /// A channel that nobody else can hold.
    pub(in crate::driver) fn watch(&self) -> watch::Receiver<Arc<Metrics>> {
        let mut state = self.0.lock();
        let (sender, mut receiver) = watch::channel(Arc::clone(&state.newest));
        // The present counts as news.
        receiver.mark_changed();
        if !state.stopped {
            if state.current.len() == state.current.capacity() {
                state.current.retain(Channel::is_watched);
            }
            let shows = state.version;
            state.current.push(Channel { sender, shows });
        }
        receiver
    }

    /// Waits until what is answered shows in every channel that no program holds.
    pub(in crate::driver) async fn shown(&self) {
        let shown = {
            let mut state = self.0.lock();
            if !state.is_due() || !self.0.call_thread(&mut state) {
                return;
            }
            let (call, shown) = oneshot::channel();
            state.calls.push(call);
            shown
        };
        let _ = shown.await;
    }
}

impl Publisher {
    pub(in crate::driver) fn new(metrics: Metrics, in_step: bool) -> Self {
        let state = State {
            newest: Arc::new(metrics),
            version: 0,
            due: 0,
            current: Vec::new(),
            behind: VecDeque::new(),
            writing: Vec::new(),
            calls: Vec::new(),
            threads: 0,
            idle: 0,
            stopped: false,
        };
        let shared = Shared { state: Mutex::new(state), work: Condvar::new() };
        Self { watchers: Watchers(Arc::new(shared)), in_step }
    }

    pub(in crate::driver) fn watchers(&self) -> Watchers {
        self.watchers.clone()
    }

    /// Never waits for a program. What is `due` shows before a call is answered.
    pub(in crate::driver) fn publish(&self, metrics: Metrics, due: bool) {
        self.update(due, |state| state.newest = Arc::new(metrics));
    }

    fn update(&self, due: bool, change: impl FnOnce(&mut State)) {
        let shared = &self.watchers.0;
        let mut state = shared.lock();
        change(&mut state);
        state.version += 1;
        if due || self.in_step {
            state.due = state.version;
        }
        let mut current = std::mem::take(&mut state.current);
        state.behind.extend(current.drain(..).filter(Channel::is_watched));
        state.current = current;
        if !state.behind.is_empty() {
            shared.call_thread(&mut state);
        }
        drop(state);
        if self.in_step {
            block_on(unconstrained(self.watchers.shown()));
        }
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        self.update(true, |state| {
            state.newest = Arc::new(state.newest.stopped());
            state.stopped = true;
        });
        self.watchers.0.work.notify_all();
    }
}
