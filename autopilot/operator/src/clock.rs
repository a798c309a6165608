//! Wall-clock time, for display and for timestamps that outlive the process.

use std::time::{SystemTime, UNIX_EPOCH};

use autopilot::Time;
use jiff::{SignedDuration, Timestamp, Unit};

/// Returns the system time in Unix milliseconds.
pub fn unix_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

/// Formats a time on autopilot's monotonic clock as an RFC 3339 date. `now` is the current time on that clock.
pub fn date(at: Time, now: Time, whole_seconds: bool) -> String {
    let ago = SignedDuration::try_from(now.since(at)).unwrap_or(SignedDuration::MAX);
    let date = Timestamp::now().checked_sub(ago).unwrap_or(Timestamp::MIN);
    let date = if whole_seconds { date.round(Unit::Second).unwrap_or(date) } else { date };
    date.to_string()
}

/// Formats Unix milliseconds as a date in whole seconds; `None` if out of range.
pub fn date_of_unix_ms(unix_ms: u64) -> Option<String> {
    let date = Timestamp::from_millisecond(i64::try_from(unix_ms).ok()?).ok()?;
    Some(date.round(Unit::Second).unwrap_or(date).to_string())
}
