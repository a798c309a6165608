//! A harness that runs the `autopilot` binary as real processes on loopback, with data on a real disk.
//!
//! [`Cluster`] starts, kills and restarts [`Agent`]s, and [`http`] sends them requests. Every wait has a deadline and
//! names what it waits for. Nothing here asserts how long an operation takes.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "these tests wait for real processes on a real clock"
)]

/// The code in README.md compiles.
#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
struct Readme;

/// The example promoter in docs/guides/promoters.md compiles and behaves as documented.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/guides/promoters.md")]
struct Promoters;

/// The programs in docs/guides/library.md run.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/guides/library.md")]
struct Library;

/// The programs in docs/guides/node.md compile.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/guides/node.md")]
struct Nodes;

/// The application in docs/guides/engines.md compiles.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/guides/engines.md")]
struct Engines;

pub mod agent;
pub mod cluster;
pub mod doc_examples;
pub mod faults;
pub mod go;
pub mod http;
pub mod process;
pub mod rolling;
pub mod usage;

pub use agent::Agent;
pub use cluster::Cluster;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// How long a test waits for anything. Only a hang takes that long.
pub const TIMEOUT: Duration = Duration::from_secs(120);

/// Calls `poll` until it succeeds, and returns its value.
///
/// # Panics
/// After [`TIMEOUT`]. The message includes `what` and the last error.
pub fn wait_for<T>(what: &str, poll: impl FnMut() -> Result<T, String>) -> T {
    wait_for_within(TIMEOUT, what, poll)
}

/// Like [`wait_for`], with another timeout.
///
/// # Panics
/// After `timeout`.
pub fn wait_for_within<T>(timeout: Duration, what: &str, mut poll: impl FnMut() -> Result<T, String>) -> T {
    let deadline = Instant::now() + timeout;
    loop {
        match poll() {
            Ok(value) => return value,
            Err(reason) => assert!(Instant::now() < deadline, "timed out waiting for {what}: {reason}"),
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Sets a stop flag on drop, so that scoped threads exit even if the test panics.
#[derive(Debug)]
pub struct StopOnDrop<'a>(pub &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
