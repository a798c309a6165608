//! Isolates calls into user code: each poll runs on a blocking thread, and each call has a timeout.
//!
//! A call that yields is dropped on timeout. A call that blocks its thread cannot be cancelled: it keeps the
//! thread until it returns, and no other call of its kind starts until then. So at most one thread is blocked
//! per kind of call.

use std::any::Any;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use tokio::sync::{Mutex, Notify};
use tokio::task::{JoinError, spawn_blocking};
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

/// Why a call did not return a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CallError {
    TimedOut(Duration),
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

type Output = Box<dyn Any + Send>;

/// Serializes calls of one kind.
#[derive(Debug, Default)]
pub(crate) struct CallSlot {
    /// Held by the call in progress.
    lock: Arc<Mutex<()>>,
}

impl CallSlot {
    /// Runs a call so that it can neither panic nor block the caller. Dropping the future cancels the call.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        timeout: Duration,
        call: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, CallError> {
        let output = self.call_erased(timeout, Box::pin(async { Box::new(call.await) as Output })).await?;
        Ok(*output.downcast().expect("the call returns this type"))
    }

    /// Not generic, because tokio compiles much code for each type of task.
    async fn call_erased(
        &self,
        timeout: Duration,
        call: Pin<Box<dyn Future<Output = Output> + Send>>,
    ) -> Result<Output, CallError> {
        // A call that was cancelled during a poll releases the slot soon, unless it blocks.
        let guard = tokio::time::timeout(timeout / 4, self.lock.clone().lock_owned()).await;
        let guard = guard.map_err(|_| CallError::Blocked)?;
        let call = async move {
            let output = call.await;
            drop(guard);
            output
        };
        match tokio::time::timeout(timeout, poll_isolated(call)).await {
            Ok(Ok(output)) => Ok(output),
            Ok(Err(error)) => Err(CallError::Panicked(error.to_string())),
            Err(_) => Err(CallError::TimedOut(timeout)),
        }
    }
}

/// Polls a future on blocking threads. Between polls this function owns the future, so it can be dropped.
async fn poll_isolated<F>(future: F) -> Result<F::Output, JoinError>
where
    F: Future<Output: Send> + Send + 'static,
{
    let mut future = Box::pin(future.in_current_span());
    let wakeup = Arc::new(NotifyWaker(Notify::new()));
    loop {
        let waker = Waker::from(wakeup.clone());
        let task = spawn_blocking(move || {
            let poll = future.as_mut().poll(&mut Context::from_waker(&waker));
            (future, poll)
        });
        match AbortOnDropHandle::new(task).await? {
            (_, Poll::Ready(output)) => return Ok(output),
            (pending, Poll::Pending) => future = pending,
        }
        wakeup.0.notified().await;
    }
}

/// Retains a wakeup that arrives during a poll.
struct NotifyWaker(Notify);

impl Wake for NotifyWaker {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(20);

    #[tokio::test(start_paused = true)]
    async fn pending_call_is_woken_or_dropped_on_timeout() {
        let slot = CallSlot::default();
        let slow = slot.call(TIMEOUT, async {
            for _ in 0..3 {
                tokio::task::yield_now().await;
                tokio::time::sleep(TIMEOUT / 8).await;
            }
            7
        });
        assert_eq!(slow.await, Ok(7));
        let pending = slot.call(TIMEOUT, std::future::pending::<()>());
        assert_eq!(pending.await, Err(CallError::TimedOut(TIMEOUT)));
        assert_eq!(slot.call(TIMEOUT, async { 8 }).await, Ok(8), "a dropped call frees its slot");
    }

    /// A blocked thread keeps the paused clock from advancing by itself, so the test advances it.
    #[tokio::test(start_paused = true)]
    async fn blocking_call_times_out_and_blocks_its_slot() {
        let slot = CallSlot::default();
        let (release, released) = mpsc::channel::<()>();
        let (started, has_started) = tokio::sync::oneshot::channel();
        let blocking = slot.call(TIMEOUT, async move {
            started.send(()).unwrap();
            released.recv()
        });
        let expire = async {
            has_started.await.unwrap();
            tokio::time::advance(TIMEOUT * 2).await;
        };
        assert_eq!(tokio::join!(blocking, expire).0, Err(CallError::TimedOut(TIMEOUT)));
        let (next, ()) = tokio::join!(biased; slot.call(TIMEOUT, async {}), tokio::time::advance(TIMEOUT));
        assert_eq!(next, Err(CallError::Blocked));
        assert_eq!(CallSlot::default().call(TIMEOUT, async { 9 }).await, Ok(9), "other slots are unaffected");
        release.send(()).unwrap();
        assert_eq!(slot.call(TIMEOUT, async { 5 }).await, Ok(5));
    }

    #[tokio::test(start_paused = true)]
    async fn panic_is_returned_as_error() {
        let slot = CallSlot::default();
        let result: Result<(), _> = slot.call(TIMEOUT, async { panic!("on purpose") }).await;
        assert!(matches!(result, Err(CallError::Panicked(text)) if text.contains("on purpose")));
    }
}
