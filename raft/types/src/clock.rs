//! The source of monotonic time for drivers.

use std::fmt;
use std::sync::Arc;

use crate::Time;

/// A server's monotonic clock. Drivers read it and pass the time to the cores.
///
/// If a faulty clock goes backwards, timers based on it pause until it has caught up.
#[derive(Clone)]
pub struct Clock(Arc<dyn Fn() -> Time + Send + Sync>);

impl Clock {
    /// The system's monotonic clock. On Linux and Android this is `CLOCK_BOOTTIME`, which keeps running
    /// during suspend. Elsewhere it is [`std::time::Instant`], which stops during suspend on some systems.
    #[must_use]
    pub fn system() -> Self {
        system()
    }

    /// A clock that calls `now`, for simulations and for programs with their own time source.
    #[must_use]
    pub fn new(now: impl Fn() -> Time + Send + Sync + 'static) -> Self {
        Self(Arc::new(now))
    }

    /// The current time.
    #[must_use]
    pub fn now(&self) -> Time {
        (self.0)()
    }
}

impl Default for Clock {
    fn default() -> Self {
        Self::system()
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Clock")
    }
}

#[cfg(any(target_os = "linux", target_os = "android"))]
fn system() -> Clock {
    use rustix::time::{ClockId, clock_gettime};

    Clock::new(|| {
        let now = clock_gettime(ClockId::Boottime);
        let part = |value: i64| u64::try_from(value).expect("time since the machine started");
        Time::from_nanos(part(now.tv_sec) * 1_000_000_000 + part(now.tv_nsec))
    })
}

#[cfg(not(any(target_os = "linux", target_os = "android")))]
fn system() -> Clock {
    #[allow(clippy::disallowed_methods, reason = "drivers get their clock from here")]
    let start = std::time::Instant::now();
    Clock::new(move || Time::ZERO + start.elapsed())
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "the test reads the real clock")]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn system_clock_is_monotonic() {
        let clock = Clock::system();
        let first = clock.now();
        std::thread::park_timeout(Duration::from_millis(2));
        let second = clock.now();
        let third = clock.clone().now();
        assert!(first <= second && second <= third, "{first} {second} {third}");
        let hours = third.since(first).as_secs() / 3600;
        assert_eq!(hours, 0, "the clock should count nanoseconds");
    }
}
