//! Avoids rescheduling a task whose parts wake each other, such as the read and write halves of a connection.
//!
//! tokio treats a task that is woken while running as having yielded, and wakes another thread to steal it.
//! That costs more than all other processing of a small message.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

/// The maximum number of consecutive polls before yielding to other tasks.
const POLLS_MAX: usize = 3;

/// Runs a future, and polls it again at once when it was woken while it ran.
pub(super) async fn repoll_on_wake<T>(future: impl Future<Output = T>) -> T {
    let tracker = Arc::new(WakeTracker(Mutex::new(State::Running)));
    let waker = Waker::from(Arc::clone(&tracker));
    let mut future = pin!(future);
    poll_fn(|task| {
        for _ in 0..POLLS_MAX {
            *tracker.state() = State::Running;
            if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Poll::Ready(value);
            }
            let mut state = tracker.state();
            if matches!(*state, State::Running) {
                *state = State::Parked(task.waker().clone());
                return Poll::Pending;
            }
        }
        task.waker().wake_by_ref();
        Poll::Pending
    })
    .await
}

enum State {
    Running,
    Woken,
    Parked(Waker),
}

struct WakeTracker(Mutex<State>);

impl WakeTracker {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Wake for WakeTracker {
    fn wake(self: Arc<Self>) {
        let before = std::mem::replace(&mut *self.state(), State::Woken);
        if let State::Parked(task) = before {
            task.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_is_woken_only_after_the_poll_limit() {
        for (wakes, task_is_woken) in [(0, false), (POLLS_MAX - 1, false), (usize::MAX, true)] {
            let task = Arc::new(WakeTracker(Mutex::new(State::Running)));
            let mut polls = 0;
            let self_waking = poll_fn(|context| {
                polls += 1;
                if polls <= wakes {
                    context.waker().wake_by_ref();
                }
                Poll::<()>::Pending
            });
            let waker = Waker::from(Arc::clone(&task));
            assert!(pin!(repoll_on_wake(self_waking)).poll(&mut Context::from_waker(&waker)).is_pending());
            assert_eq!(matches!(*task.state(), State::Woken), task_is_woken);
            assert_eq!(polls, wakes.min(POLLS_MAX - 1) + 1);
        }
    }
}
