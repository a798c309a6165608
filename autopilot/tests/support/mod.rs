//! Fixtures shared by the tests.

pub(crate) mod fakes;
pub(crate) mod rounds;
pub(crate) mod server;

use std::time::Duration;

use autopilot::ServerId;
use tokio::time::{sleep, timeout};

/// How long a real-time test waits for something that must happen. Generous, because the machine may be busy.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn id(text: &str) -> ServerId {
    text.into()
}

pub(crate) async fn sleep_secs(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

/// Calls `attempt` until it returns a value. Returns `None` after [`TIMEOUT`].
pub(crate) async fn poll<T>(mut attempt: impl AsyncFnMut() -> Option<T>) -> Option<T> {
    let polling = async {
        loop {
            if let Some(value) = attempt().await {
                return value;
            }
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, polling).await.ok()
}

/// Waits until `condition` holds. Panics after [`TIMEOUT`].
pub(crate) async fn wait_until(description: &str, mut condition: impl AsyncFnMut() -> bool) {
    let result = poll(async || condition().await.then_some(())).await;
    assert!(result.is_some(), "timed out waiting until {description}");
}
