//! Publishes metrics so that a subscriber that holds a borrow cannot block the actor.
//!
//! Borrowing the value of a `watch` channel blocks writes to it. So helper threads, not the actor, write to
//! the channels that applications hold. Each call of [`Raft::metrics`](crate::Raft::metrics) gets its own
//! channel; while one blocks a thread, another thread updates the rest.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use tokio::sync::{oneshot, watch};
use tokio::task::coop::unconstrained;
use tracing::warn;

use crate::driver::executor::block_on;
use crate::driver::metrics::Metrics;

/// Concurrent channel writes per server. If applications block this many, the other channels go stale.
const WRITING_MAX: usize = 8;
/// A channel that blocks a write for this long counts as held, and calls stop waiting for it.
const HELD_AFTER: Duration = Duration::from_millis(250);

/// The handle's side.
#[derive(Clone)]
pub(in crate::driver) struct Watchers(Arc<Shared>);

/// The actor's side. Dropping it marks the server as stopped.
pub(in crate::driver) struct Publisher {
    watchers: Watchers,
    /// Waits for the threads, so that a run with a paused clock is deterministic.
    in_step: bool,
}

struct Shared {
    state: Mutex<State>,
    /// Signals that there is work for a thread.
    work: Condvar,
}

struct State {
    newest: Arc<Metrics>,
    /// Incremented by each update.
    version: u64,
    /// The latest version that must be visible before a call returns.
    due: u64,
    /// Channels that have the latest version.
    current: Vec<Channel>,
    /// Channels that need an update.
    behind: VecDeque<Channel>,
    /// The writes in progress.
    writing: Vec<Writing>,
    /// Calls that wait until the required version is visible.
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
    /// The channel's version before this write.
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
    /// Whether a required update is outstanding on a channel that is not held.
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

    /// Wakes or spawns a thread for pending work. Returns false if there is none and spawning fails.
    fn call_thread(self: &Arc<Self>, state: &mut State) -> bool {
        if state.idle > 0 {
            self.work.notify_one();
            return true;
        }
        // Allow one more thread than can be blocked, to release waiting calls.
        if state.threads > WRITING_MAX {
            return true;
        }
        let shared = Arc::clone(self);
        let started = thread::Builder::new().name("raft-metrics".to_owned()).spawn(move || shared.work());
        match started {
            Ok(_) => state.threads += 1,
            Err(error) => warn!(%error, "failed to spawn a metrics thread: metrics may be stale"),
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
                    // Dropped outside the lock, because dropping wakes the receivers.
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
                    // This thread may block.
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
                // The channel that they wait for may turn out to be held.
                self.work.wait_timeout(state, HELD_AFTER).unwrap_or_else(PoisonError::into_inner).0
            };
            state.idle -= 1;
        }
    }

    /// Requeues a channel after a write, or returns it if it is no longer needed.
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

    /// Creates a channel that no other subscriber can block.
    pub(in crate::driver) fn watch(&self) -> watch::Receiver<Arc<Metrics>> {
        let mut state = self.0.lock();
        let (sender, mut receiver) = watch::channel(Arc::clone(&state.newest));
        // The current value counts as a change.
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

    /// Waits until the required version is visible in every channel that no application holds.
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

    /// Never waits for an application. If `due`, the update is visible before any call returns.
    pub(in crate::driver) fn publish(&self, metrics: Metrics, due: bool) {
        self.update(due, |state| state.newest = Arc::new(metrics));
    }

    /// Updates only what [`Raft::current_metrics`](crate::Raft::current_metrics) returns.
    pub(in crate::driver) fn replace_quietly(&self, metrics: Metrics) {
        self.watchers.0.lock().newest = Arc::new(metrics);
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
