//! Shared fixtures: `rounds` for the pure core, `fakes` for the driver, and `servers` for real Raft servers.

pub(crate) mod fakes;
pub(crate) mod promoters;
pub(crate) mod rounds;
pub(crate) mod servers;

use std::time::Duration;

use autopilot::{Autopilot, ServerId, Supervisor};
use tokio::time::{sleep, timeout};

/// How long a test waits for something that must happen. Only a hang takes this long, even on a busy machine.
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

/// Waits until the supervisor has started autopilot.
pub(crate) async fn first_run(supervisor: &Supervisor) -> Autopilot {
    poll(async || supervisor.current()).await.expect("autopilot should start")
}

pub(crate) fn finding_codes(autopilot: &Autopilot) -> Vec<String> {
    autopilot.findings().iter().map(|finding| finding.code.clone()).collect()
}
