//! Isolates calls into user code: each poll runs on a blocking thread, and each call has a timeout.
//!
//! A call that yields is dropped on timeout. A call that blocks its thread cannot be cancelled: it keeps the
//! thread until it returns, and no other call of its kind starts until then. So at most one thread is blocked
//! per kind of call.

use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use tokio::sync::{Mutex, Notify};
use tokio::task::{JoinError, spawn_blocking};
use tokio_util::task::AbortOnDropHandle;

/// Why a call did not return a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CallError {
    /// The deadline passed.
    TimedOut(Duration),
    /// The implementation panicked.
    Panicked(String),
    /// An earlier call still blocks its thread, so this one was not started.
    Blocked,
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TimedOut(after) => write!(f, "timed out after {}", humantime::format_duration(*after)),
            Self::Panicked(text) => write!(f, "panicked: {text}"),
            Self::Blocked => f.write_str("an earlier call is still blocked"),
        }
    }
}

/// Serializes calls of one kind.
#[derive(Debug, Default)]
pub(super) struct CallSlot {
    /// Held by the call in progress.
    turn: Arc<Mutex<()>>,
}

impl CallSlot {
    /// Runs a call so that it can neither panic nor block the caller. Dropping the future cancels the call.
    pub(super) async fn call<T: Send + 'static>(
        &self,
        deadline: Duration,
        call: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, CallError> {
        // A call that was cancelled during a poll releases the slot soon, unless it blocks.
        let held = tokio::time::timeout(deadline / 4, self.turn.clone().lock_owned()).await;
        let held = held.map_err(|_| CallError::Blocked)?;
        let call = async move {
            let answer = call.await;
            drop(held);
            answer
        };
        match tokio::time::timeout(deadline, poll_isolated(call)).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(error)) => Err(CallError::Panicked(error.to_string())),
            Err(_) => Err(CallError::TimedOut(deadline)),
        }
    }
}

/// Polls a future on blocking threads. Between polls this function owns the future, so it can be dropped.
async fn poll_isolated<F>(future: F) -> Result<F::Output, JoinError>
where
    F: Future<Output: Send> + Send + 'static,
{
    let mut future = Box::pin(future);
    let woken = Arc::new(Woken(Notify::new()));
    loop {
        let waker = Waker::from(woken.clone());
        let turn = spawn_blocking(move || {
            let poll = future.as_mut().poll(&mut Context::from_waker(&waker));
            (future, poll)
        });
        match AbortOnDropHandle::new(turn).await? {
            (_, Poll::Ready(answer)) => return Ok(answer),
            (waiting, Poll::Pending) => future = waiting,
        }
        woken.0.notified().await;
    }
}

/// Retains a wakeup that arrives during a poll.
struct Woken(Notify);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    const DEADLINE: Duration = Duration::from_millis(20);

    #[tokio::test(start_paused = true)]
    async fn a_call_that_waits_is_woken_and_dropped_at_its_deadline() {
        let slot = CallSlot::default();
        let slow = slot.call(DEADLINE, async {
            for _ in 0..3 {
                tokio::task::yield_now().await;
                tokio::time::sleep(DEADLINE / 8).await;
            }
            7
        });
        assert_eq!(slow.await, Ok(7));
        let never = slot.call(DEADLINE, std::future::pending::<()>());
        assert_eq!(never.await, Err(CallError::TimedOut(DEADLINE)));
        assert_eq!(slot.call(DEADLINE, async { 8 }).await, Ok(8), "it was dropped, so the next may begin");
    }

    #[tokio::test]
    async fn a_call_that_blocks_is_left_and_the_next_one_waits_for_it() {
        // Long enough for a thread to start on a busy machine. A call that has not started is dropped and
        // blocks nothing.
        let deadline = DEADLINE * 100;
        let slot = CallSlot::default();
        let (release, released) = mpsc::channel::<()>();
        let blocks = slot.call(deadline, async move { released.recv() });
        assert_eq!(blocks.await, Err(CallError::TimedOut(deadline)));
        assert_eq!(slot.call(deadline, async {}).await, Err(CallError::Blocked));
        assert_eq!(
            CallSlot::default().call(DEADLINE * 1_000, async { 9 }).await,
            Ok(9),
            "another kind goes on"
        );
        release.send(()).unwrap();
        assert_eq!(slot.call(DEADLINE * 1_000, async { 5 }).await, Ok(5));
    }

    #[tokio::test(start_paused = true)]
    async fn a_panic_is_told() {
        let slot = CallSlot::default();
        let panics: Result<(), _> = slot.call(DEADLINE, async { panic!("on purpose") }).await;
        assert!(matches!(panics, Err(CallError::Panicked(text)) if text.contains("on purpose")));
    }
}
