//! Wall-clock time, for display and for timestamps that outlive the process.

use std::fmt::Write as _;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use autopilot::Time;

/// Returns the system time in Unix milliseconds.
pub fn unix_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

/// Formats a time on autopilot's monotonic clock as an RFC 3339 date. `now` is the current time on that clock.
pub fn date(at: Time, now: Time, whole_seconds: bool) -> String {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    format(since_epoch.saturating_sub(now.since(at)), whole_seconds).unwrap_or_default()
}

/// Formats Unix milliseconds as a date in whole seconds; `None` if out of range.
pub fn date_of_unix_ms(unix_ms: u64) -> Option<String> {
    format(Duration::from_millis(unix_ms), true)
}

/// Omits the trailing zeros of a fraction, as Go does.
fn format(since_epoch: Duration, whole_seconds: bool) -> Option<String> {
    let rounded = Duration::from_secs((since_epoch + Duration::from_millis(500)).as_secs());
    let time = UNIX_EPOCH.checked_add(if whole_seconds { rounded } else { since_epoch })?;
    let mut text = String::new();
    write!(text, "{}", humantime::format_rfc3339_nanos(time)).ok()?;
    Some(format!("{}Z", text.trim_end_matches(['Z', '0']).trim_end_matches('.')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_rounded_or_have_a_short_fraction() {
        assert_eq!(date_of_unix_ms(1_000_000_000_499).unwrap(), "2001-09-09T01:46:40Z");
        assert_eq!(date_of_unix_ms(1_000_000_000_500).unwrap(), "2001-09-09T01:46:41Z");
        assert_eq!(date_of_unix_ms(u64::MAX), None);
        assert_eq!(format(Duration::from_millis(10_120), false).unwrap(), "1970-01-01T00:00:10.12Z");
    }
}
