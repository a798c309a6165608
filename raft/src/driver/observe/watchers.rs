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
/// A channel whose write takes this long counts as blocked, and calls stop waiting for it.
const BLOCKED_AFTER: Duration = Duration::from_millis(250);

/// The handle's side: the subscribers to the metrics.
#[derive(Clone)]
pub(in crate::driver) struct MetricsSubscribers(Arc<Shared>);

/// The actor's side. Dropping it marks the server as stopped.
pub(in crate::driver) struct MetricsPublisher {
    subscribers: MetricsSubscribers,
    /// Whether each update waits for the helper threads, so that tests with a paused clock are deterministic.
    synchronous: bool,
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
    /// The latest version that subscribers must see before a call on the `Raft` handle returns.
    required_version: u64,
    /// Whether the status has changed since the last update.
    has_new_status: bool,
    /// Channels that need no update.
    current: Vec<Channel>,
    /// Channels that need an update.
    stale: VecDeque<Channel>,
    writing: Vec<ActiveWrite>,
    /// Calls that wait until the required version is visible.
    waiters: Vec<oneshot::Sender<()>>,
    threads: usize,
    /// How many of the helper threads wait for work.
    idle: usize,
    stopped: bool,
}

/// The updates that a subscriber gets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::driver) enum Interest {
    Everything,
    /// Only those that change [`Metrics::status`].
    Status,
}

struct Channel {
    interest: Interest,
    sender: watch::Sender<Arc<Metrics>>,
    visible_version: u64,
}

impl Channel {
    fn is_watched(&self) -> bool {
        self.sender.receiver_count() > 0
    }
}

struct ActiveWrite {
    thread: ThreadId,
    /// The channel's version before this write.
    visible_version: u64,
    since: Instant,
}

impl ActiveWrite {
    fn is_blocked(&self) -> bool {
        self.since.elapsed() >= BLOCKED_AFTER
    }
}

/// What a thread does next, without the lock.
enum Work {
    Write { channel: Channel, newest: Arc<Metrics>, version: u64 },
    WakeWaiters(Vec<oneshot::Sender<()>>),
}

impl State {
    fn replace(&mut self, metrics: Metrics) {
        self.has_new_status |= metrics.status() != self.newest.status();
        self.newest = Arc::new(metrics);
    }

    /// Whether a required update is outstanding on a channel that is not blocked.
    fn has_required_update(&self) -> bool {
        let all_blocked =
            self.writing.len() >= WRITING_MAX && self.writing.iter().all(ActiveWrite::is_blocked);
        self.writing
            .iter()
            .any(|writing| writing.visible_version < self.required_version && !writing.is_blocked())
            || (!all_blocked
                && self
                    .stale
                    .iter()
                    .any(|channel| channel.visible_version < self.required_version && channel.is_watched()))
    }

    fn next(&mut self) -> Option<Work> {
        if !self.waiters.is_empty() && !self.has_required_update() {
            return Some(Work::WakeWaiters(std::mem::take(&mut self.waiters)));
        }
        if self.writing.len() >= WRITING_MAX {
            return None;
        }
        let channel = self.stale.pop_front()?;
        let thread = thread::current().id();
        let since = Instant::now();
        self.writing.push(ActiveWrite { thread, visible_version: channel.visible_version, since });
        Some(Work::Write { channel, newest: Arc::clone(&self.newest), version: self.version })
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes or spawns a thread for pending work. Returns false if there is none and spawning fails.
    fn wake_thread(self: &Arc<Self>, state: &mut State) -> bool {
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
                    channel.visible_version = version;
                    // Dropped outside the lock, because dropping wakes the receivers.
                    drop(self.requeue(channel));
                }
                Work::WakeWaiters(waiters) => {
                    for waiter in waiters {
                        let _ = waiter.send(());
                    }
                }
            }
        }
    }

    fn take(self: &Arc<Self>) -> Option<Work> {
        let mut state = self.lock();
        loop {
            if let Some(work) = state.next() {
                if !state.stale.is_empty() || !state.waiters.is_empty() {
                    // This thread may block.
                    self.wake_thread(&mut state);
                }
                return Some(work);
            }
            if state.stopped && state.waiters.is_empty() {
                state.threads -= 1;
                return None;
            }
            state.idle += 1;
            state = if state.waiters.is_empty() {
                self.work.wait(state).unwrap_or_else(PoisonError::into_inner)
            } else {
                // The channel that they wait for may turn out to be blocked.
                self.work.wait_timeout(state, BLOCKED_AFTER).unwrap_or_else(PoisonError::into_inner).0
            };
            state.idle -= 1;
        }
    }

    /// Requeues a channel after a write, or returns it if it is no longer needed.
    fn requeue(&self, channel: Channel) -> Option<Channel> {
        let mut state = self.lock();
        let thread = thread::current().id();
        state.writing.retain(|writing| writing.thread != thread);
        if !channel.is_watched() {
            return Some(channel);
        }
        if channel.visible_version < state.version {
            state.stale.push_back(channel);
        } else if state.stopped {
            return Some(channel);
        } else {
            state.current.push(channel);
        }
        None
    }
}

impl MetricsSubscribers {
    pub(in crate::driver) fn newest(&self) -> Arc<Metrics> {
        Arc::clone(&self.0.lock().newest)
    }

    /// Creates a channel that no other subscriber can block.
    pub(in crate::driver) fn watch(&self, interest: Interest) -> watch::Receiver<Arc<Metrics>> {
        let mut state = self.0.lock();
        let (sender, mut receiver) = watch::channel(Arc::clone(&state.newest));
        // The current value counts as a change.
        receiver.mark_changed();
        if !state.stopped {
            if state.current.len() == state.current.capacity() {
                state.current.retain(Channel::is_watched);
            }
            let visible_version = state.version;
            state.current.push(Channel { interest, sender, visible_version });
        }
        receiver
    }

    /// Waits until the required version is visible in every channel that is not blocked by a borrow.
    pub(in crate::driver) async fn wait_until_visible(&self) {
        let receiver = {
            let mut state = self.0.lock();
            if !state.has_required_update() || !self.0.wake_thread(&mut state) {
                return;
            }
            let (waiter, receiver) = oneshot::channel();
            state.waiters.push(waiter);
            receiver
        };
        let _ = receiver.await;
    }
}

impl MetricsPublisher {
    pub(in crate::driver) fn new(metrics: Metrics, synchronous: bool) -> Self {
        let state = State {
            newest: Arc::new(metrics),
            version: 0,
            required_version: 0,
            has_new_status: false,
            current: Vec::new(),
            stale: VecDeque::new(),
            writing: Vec::new(),
            waiters: Vec::new(),
            threads: 0,
            idle: 0,
            stopped: false,
        };
        let shared = Shared { state: Mutex::new(state), work: Condvar::new() };
        Self { subscribers: MetricsSubscribers(Arc::new(shared)), synchronous }
    }

    pub(in crate::driver) fn subscribers(&self) -> MetricsSubscribers {
        self.subscribers.clone()
    }

    /// Never waits for an application. If `is_required`, the update is visible before any call returns.
    pub(in crate::driver) fn publish(&self, metrics: Metrics, is_required: bool) {
        self.update(is_required, |state| state.replace(metrics));
    }

    /// Updates only what [`Raft::current_metrics`](crate::Raft::current_metrics) returns. Returns whether a
    /// subscriber may be waiting for the update.
    pub(in crate::driver) fn replace_without_notifying(&self, metrics: Metrics) -> bool {
        let mut state = self.subscribers.0.lock();
        state.replace(metrics);
        let mut channels = state.current.iter().chain(&state.stale);
        self.synchronous
            || state.has_new_status
            || !state.writing.is_empty()
            || channels.any(|channel| channel.interest == Interest::Everything && channel.is_watched())
    }

    fn update(&self, is_required: bool, change: impl FnOnce(&mut State)) {
        let shared = &self.subscribers.0;
        let mut state = shared.lock();
        change(&mut state);
        state.version += 1;
        if is_required || self.synchronous {
            state.required_version = state.version;
        }
        let State { current, stale, has_new_status, stopped, .. } = &mut *state;
        let is_for_all = std::mem::take(has_new_status) || *stopped;
        let outdated =
            current.extract_if(.., |channel| is_for_all || channel.interest == Interest::Everything);
        stale.extend(outdated.filter(Channel::is_watched));
        if !state.stale.is_empty() {
            shared.wake_thread(&mut state);
        }
        drop(state);
        if self.synchronous {
            block_on(unconstrained(self.subscribers.wait_until_visible()));
        }
    }
}

impl Drop for MetricsPublisher {
    fn drop(&mut self) {
        self.update(true, |state| {
            state.newest = Arc::new(state.newest.stopped());
            state.stopped = true;
        });
        self.subscribers.0.work.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::{Peer, Persisted, RaftCore};
    use crate::driver::metrics::collect_metrics;
    use crate::driver::observe::observers::Observers;
    use crate::{Config, Time};

    fn metrics() -> Metrics {
        let (me, config) = (Peer::new("a", "a"), Config::default());
        let core =
            RaftCore::restore(me, &config, 1, Time::ZERO, Persisted::default(), &mut Vec::new()).unwrap();
        collect_metrics(&core, &Observers::new(core.configuration()).0, None)
    }

    /// A publisher that is at its limit of threads, so that the test can do their work.
    fn manual(channels: usize) -> (MetricsPublisher, Arc<Shared>, Vec<watch::Receiver<Arc<Metrics>>>) {
        let publisher = MetricsPublisher::new(metrics(), false);
        let subscribers = publisher.subscribers();
        subscribers.0.lock().threads = WRITING_MAX + 1;
        let receivers = (0..channels).map(|_| subscribers.watch(Interest::Everything)).collect();
        (publisher, subscribers.0, receivers)
    }

    #[test]
    fn quiet_update_reports_whether_a_subscriber_lacks_it() {
        let (publisher, shared, receivers) = manual(1);
        let _status = publisher.subscribers.watch(Interest::Status);
        assert!(publisher.replace_without_notifying(metrics()));
        publisher.publish(metrics(), false);
        let Some(Work::Write { channel, .. }) = shared.take() else { panic!("expected a write") };
        assert!(publisher.replace_without_notifying(metrics()));
        drop(receivers);
        assert!(shared.requeue(channel).is_some(), "no one watches it");
        for _ in 0..100 {
            publisher.subscribers.watch(Interest::Everything);
        }
        assert!(shared.lock().current.len() < 10, "abandoned channels should not accumulate");
        assert!(!publisher.replace_without_notifying(metrics()));
        assert!(publisher.replace_without_notifying(Metrics { quarantined: true, ..metrics() }));
    }

    #[test]
    fn calls_wait_only_for_required_updates_of_channels_that_are_not_blocked() {
        for is_required in [false, true] {
            let (publisher, shared, _receivers) = manual(1);
            publisher.publish(metrics(), is_required);
            let call = std::pin::pin!(publisher.subscribers.wait_until_visible());
            assert_eq!(
                call.poll(&mut std::task::Context::from_waker(std::task::Waker::noop())).is_pending(),
                is_required
            );
            let mut state = shared.lock();
            assert!(matches!(state.next(), Some(Work::Write { .. })));
            state.writing[0].since += Duration::from_secs(3600);
            assert_eq!(state.has_required_update(), is_required);
            state.writing[0].since = Instant::now() - BLOCKED_AFTER;
            assert_eq!(matches!(state.next(), Some(Work::WakeWaiters(_))), is_required);
        }
    }

    #[test]
    fn threads_and_concurrent_writes_are_bounded() {
        let (publisher, shared, _receivers) = manual(WRITING_MAX + 1);
        publisher.publish(metrics(), false);
        let mut state = shared.lock();
        assert_eq!(state.threads, WRITING_MAX + 1);
        assert_eq!(std::iter::from_fn(|| state.next()).count(), WRITING_MAX);
        state.threads = WRITING_MAX;
        assert!(shared.wake_thread(&mut state));
        assert_eq!(state.threads, WRITING_MAX + 1, "one more releases the calls that wait");
    }

    #[test]
    fn thread_that_may_block_leaves_other_work_to_a_helper_that_stays_until_the_stop() {
        for (channels, calls, helpers) in [(1, 0, 0), (2, 0, 1), (1, 1, 1)] {
            let (publisher, shared, receivers) = manual(channels);
            let wait_for_idle = |count| {
                let (start, counts) = (Instant::now(), |state: &State| [state.threads, state.idle]);
                while counts(&shared.lock()) != [count; 2] {
                    assert!(start.elapsed().as_secs() < 60, "timed out waiting for {count} idle threads");
                    thread::yield_now();
                }
            };
            publisher.publish(metrics(), true);
            shared.lock().waiters.resize_with(calls, || oneshot::channel().0);
            shared.lock().threads = 0;
            assert!(shared.take().is_some());
            assert_eq!(shared.lock().threads, helpers);
            wait_for_idle(helpers);
            shared.lock().writing.clear();
            drop((receivers, publisher));
            wait_for_idle(0);
        }
    }
}
