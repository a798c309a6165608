//! Parses and formats durations in human and Go notation: `200ms`, `1m30.2s`, `2h 5min`, `0s`.
//!
//! Flags, the configuration file, JSON bodies and queries all use this parser. It rejects ambiguous input and suggests
//! a spelling: a number without a unit, and `M`, which may mean months or minutes.

use std::fmt::{self, Display, Write};
use std::str::FromStr;
use std::time::Duration;

use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::typed::plain;

const SECOND: u128 = 1_000_000_000;

/// The names of each unit, and its length in nanoseconds.
const UNITS: [(&[&str], u128); 10] = [
    (&["ns", "nsec", "nanos"], 1),
    // Both characters look the same: the micro sign and the Greek letter.
    (&["us", "\u{b5}s", "\u{3bc}s", "usec"], 1_000),
    (&["ms", "msec", "millis"], 1_000_000),
    (&["s", "sec", "secs", "second", "seconds"], SECOND),
    (&["m", "min", "mins", "minute", "minutes"], 60 * SECOND),
    (&["h", "hr", "hrs", "hour", "hours"], 3_600 * SECOND),
    (&["d", "day", "days"], 86_400 * SECOND),
    (&["w", "wk", "wks", "week", "weeks"], 7 * 86_400 * SECOND),
    (&["month", "months"], 2_630_016 * SECOND),
    (&["y", "yr", "yrs", "year", "years"], 31_557_600 * SECOND),
];

/// Significant fractional digits; a year in nanoseconds has fewer.
const FRACTION_DIGITS: usize = 18;

/// The minimum for a JSON number of nanoseconds. A smaller one, such as 30, was probably meant as seconds.
const NANOS_MIN: u64 = 1_000_000;

/// An error from parsing a duration. Nothing was changed, so a retry is safe.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DurationError {
    /// The input is empty.
    #[error("a duration is missing; write for example 10s")]
    Empty,
    /// A number has no unit, and could mean seconds or nanoseconds.
    #[error("{text:?} has no unit; write {hint} (units: ns, us, ms, s, m, h)")]
    NoUnit {
        /// The rejected text.
        text: String,
        /// The suggested spelling.
        hint: String,
    },
    /// A unit has a capital letter.
    #[error("{text:?} is not a duration: units are lower-case; write {hint}")]
    Capitals {
        /// The rejected text.
        text: String,
        /// The suggested spelling.
        hint: String,
    },
    /// The input is malformed.
    #[error("{0:?} is not a duration; write one such as 200ms, 10s or 1m30s (units: ns, us, ms, s, m, h)")]
    Malformed(String),
    /// The duration exceeds Go's limit of 64 bits of nanoseconds.
    #[error("{0:?} is too long; the longest duration is about 292 years")]
    TooLong(String),
}

/// Formats a duration like Go's `time.Duration`: the largest unit that fits, no trailing zeros.
#[must_use]
pub fn format(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    match nanos {
        0 => "0s".to_owned(),
        1..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => format!("{}µs", decimal(nanos, 1_000)),
        1_000_000..1_000_000_000 => format!("{}ms", decimal(nanos, 1_000_000)),
        _ => {
            let minutes = nanos / 60_000_000_000;
            let mut text = String::new();
            if minutes >= 60 {
                let _ = write!(text, "{}h", minutes / 60);
            }
            if minutes > 0 {
                let _ = write!(text, "{}m", minutes % 60);
            }
            let _ = write!(text, "{}s", decimal(nanos % 60_000_000_000, 1_000_000_000));
            text
        }
    }
}

/// `value / unit` without trailing zeros; `unit` is a power of ten.
fn decimal(value: u128, unit: u128) -> String {
    let whole = value / unit;
    let rest = value % unit;
    if rest == 0 {
        return whole.to_string();
    }
    let digits = unit.ilog10() as usize;
    let fraction = format!("{rest:0digits$}");
    format!("{whole}.{}", fraction.trim_end_matches('0'))
}

/// Parses one or more numbers, each with a unit; `0` needs none.
///
/// # Errors
/// The text is not a non-negative duration. [`DurationError`] gives the cause and the correct spelling.
pub fn parse(text: &str) -> Result<Duration, DurationError> {
    let text = plain(text);
    match text {
        "" => return Err(DurationError::Empty),
        "0" => return Ok(Duration::ZERO),
        _ => {}
    }
    let malformed = || DurationError::Malformed(text.to_owned());
    let (mut rest, mut total) = (text, 0);
    while !rest.is_empty() {
        let (number, tail) = split_prefix(rest, |c| c.is_ascii_digit() || c == '.');
        let (unit, tail) = split_prefix(tail.trim_start(), char::is_alphabetic);
        let nanos = match UNITS.iter().find(|(names, _)| names.contains(&unit)) {
            Some((_, nanos)) => *nanos,
            None if unit.is_empty() && tail.is_empty() => return Err(missing_unit_error(text)),
            None => return Err(uppercase_error(text).unwrap_or_else(malformed)),
        };
        total += scaled(number, nanos).ok_or_else(malformed)?;
        if total > i64::MAX as u128 {
            return Err(DurationError::TooLong(text.to_owned()));
        }
        rest = tail.trim_start();
    }
    Ok(Duration::from_nanos(u64::try_from(total).expect("the total is within the limit")))
}

/// Splits off the longest matching prefix.
fn split_prefix(text: &str, predicate: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !predicate(c)).unwrap_or(text.len()))
}

/// Multiplies `nanos` by a decimal number.
fn scaled(number: &str, nanos: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if whole.is_empty() && fraction.is_empty() || fraction.contains('.') {
        return None;
    }
    let fraction = &fraction[..fraction.len().min(FRACTION_DIGITS)];
    // More than 64 bits overflow in any unit.
    let read = |digits: &str| match digits {
        "" => 0,
        _ => u128::from(digits.parse::<u64>().unwrap_or(u64::MAX)),
    };
    Some(read(whole) * nanos + read(fraction) * nanos / 10_u128.pow(u32::try_from(fraction.len()).ok()?))
}

/// A large number was probably counted in nanoseconds, as in JSON, and a small one in seconds.
fn missing_unit_error(text: &str) -> DurationError {
    let nanos = text.parse().ok().filter(|nanos| *nanos >= NANOS_MIN);
    let hint = nanos.map_or_else(|| format!("{text}s"), |nanos| format(Duration::from_nanos(nanos)));
    DurationError::NoUnit { text: text.to_owned(), hint }
}

fn uppercase_error(text: &str) -> Option<DurationError> {
    let hint = text.to_lowercase();
    let is_valid_in_lowercase = hint != text && parse(&hint).is_ok();
    is_valid_in_lowercase.then(|| DurationError::Capitals { text: text.to_owned(), hint })
}

/// Validates a duration and returns its text, so that it is sent as the user wrote it.
///
/// # Errors
/// The same as [`parse`].
pub fn checked(text: &str) -> Result<String, DurationError> {
    parse(text).map(|_| plain(text).to_owned())
}

/// Formats a duration for display, rounded to at most two units.
pub fn short(duration: Duration) -> String {
    let seconds = duration.as_secs();
    match seconds {
        0 if duration.as_millis() < 1_000 && duration.as_millis() > 0 => {
            format!("{}ms", duration.as_millis())
        }
        0..60 => format!("{:.1}s", duration.as_secs_f64()),
        60..3_600 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        _ => format!("{}h{:02}m", seconds / 3_600, seconds % 3_600 / 60),
    }
}

/// A duration in JSON: a string, or a number of nanoseconds as Go encodes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GoDuration(pub Duration);

impl GoDuration {
    /// Truncates to whole milliseconds.
    pub fn of_millis(duration: Duration) -> Self {
        Self(Duration::from_millis(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)))
    }
}

impl Display for GoDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format(self.0))
    }
}

impl Serialize for GoDuration {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for GoDuration {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct TextOrNanos;

        impl Visitor<'_> for TextOrNanos {
            type Value = GoDuration;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a duration such as \"200ms\", or a number of nanoseconds")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<GoDuration, E> {
                parse(text).map(GoDuration).map_err(E::custom)
            }

            fn visit_u64<E: Error>(self, nanos: u64) -> Result<GoDuration, E> {
                if (1..NANOS_MIN).contains(&nanos) {
                    return Err(E::custom(format_args!(
                        "{nanos} would be {nanos} nanoseconds; write \"{nanos}s\""
                    )));
                }
                Ok(GoDuration(Duration::from_nanos(nanos)))
            }

            /// Python and JavaScript encode large numbers as floats.
            fn visit_f64<E: Error>(self, nanos: f64) -> Result<GoDuration, E> {
                let duration = Duration::try_from_secs_f64(nanos / 1e9).map_err(E::custom)?;
                self.visit_u64(u64::try_from(duration.as_nanos()).map_err(E::custom)?)
            }
        }

        deserializer.deserialize_any(TextOrNanos)
    }
}

/// A human-readable duration: `200ms`, `10s`, `1m30s`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span(pub Duration);

impl FromStr for Span {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse(text).map(Self).map_err(|error| error.to_string())
    }
}

impl<'de> Deserialize<'de> for Span {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Text;

        impl Visitor<'_> for Text {
            type Value = Span;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a duration such as \"10s\"")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Span, E> {
                text.parse().map_err(E::custom)
            }

            fn visit_i64<E: Error>(self, number: i64) -> Result<Span, E> {
                Err(E::custom(format_args!("{number} has no unit; write \"{number}s\"")))
            }

            fn visit_u64<E: Error>(self, number: u64) -> Result<Span, E> {
                Err(E::custom(format_args!("{number} has no unit; write \"{number}s\"")))
            }
        }

        deserializer.deserialize_any(Text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_formatted_like_go() {
        for (nanos, text) in [
            (0, "0s"),
            (1, "1ns"),
            (1_500, "1.5µs"),
            (200_000_000, "200ms"),
            (27_291_304, "27.291304ms"),
            (1_000_000_000, "1s"),
            (10_000_000_000, "10s"),
            (90_200_000_000, "1m30.2s"),
            (60_000_000_000, "1m0s"),
            (86_400_000_000_000, "24h0m0s"),
            (3_600_000_000_001, "1h0m0.000000001s"),
        ] {
            let duration = Duration::from_nanos(nanos);
            assert_eq!(format(duration), text);
            assert_eq!(parse(text), Ok(duration), "{text}");
        }
    }

    #[test]
    fn human_notation_is_parsed() {
        for (text, seconds) in [
            ("0", 0.0),
            ("2h 5min", 7_500.0),
            ("1.5h", 5_400.0),
            (".5s", 0.5),
            ("0.0001h", 0.36),
            ("10 seconds", 10.0),
            ("1day 1s", 86_401.0),
            ("2 weeks", 1_209_600.0),
            ("1month", 2_630_016.0),
            ("250\u{3bc}s", 0.000_25),
            ("30s\r", 30.0),
            ("\"30s\"", 30.0),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_secs_f64(seconds)), "{text}");
        }
    }

    #[test]
    fn ambiguous_input_is_rejected_with_hint() {
        for (text, hint) in [
            ("30", "write 30s"),
            ("1m30", "write 1m30s"),
            ("200000000", "write 200ms"),
            ("5M", "write 5m"),
            ("1H30M", "write 1h30m"),
            ("30S", "write 30s"),
        ] {
            let error = parse(text).expect_err(text).to_string();
            assert!(error.contains(&format!("{text:?}")) && error.contains(hint), "{error}");
        }
    }

    #[test]
    fn malformed_and_overlong_input_is_rejected() {
        assert_eq!(parse(" "), Err(DurationError::Empty));
        for text in
            ["-1s", "s", ".s", "ten seconds", "10 parsecs", "1.2.3s", "1 30s", "1,5s", "NaNs", "infs", "PT5M"]
        {
            assert_eq!(parse(text), Err(DurationError::Malformed(text.to_owned())), "{text}");
        }
        for text in ["3000000h", "99999999999999999999999s", "99999999999999999999999 years"] {
            assert_eq!(parse(text), Err(DurationError::TooLong(text.to_owned())), "{text}");
        }
    }

    #[test]
    fn json_numbers_are_nanoseconds_unless_implausibly_small() {
        let read = |json| serde_json::from_str::<GoDuration>(json).map(|d| d.0).map_err(|e| e.to_string());
        assert_eq!(read("\"10s\""), Ok(Duration::from_secs(10)));
        assert_eq!(read("200000000"), Ok(Duration::from_millis(200)));
        assert_eq!(read("1e10"), Ok(Duration::from_secs(10)));
        assert_eq!(read("0"), Ok(Duration::ZERO));
        for (json, expected_error) in [
            ("30", "write \"30s\""),
            ("\"30\"", "write 30s"),
            ("\"soon\"", "soon"),
            ("-1", "-1"),
            ("-1e9", "negative"),
        ] {
            let error = read(json).expect_err(json);
            assert!(error.contains(expected_error), "{error}");
        }
        assert!(read("true").is_err());
    }

    #[test]
    fn checked_returns_input_without_reformatting() {
        assert_eq!(checked("1m\r").as_deref(), Ok("1m"));
        assert!(checked("30").is_err());
    }

    #[test]
    fn short_form_keeps_two_units() {
        for (milliseconds, expected) in
            [(0, "0.0s"), (27, "27ms"), (3_240, "3.2s"), (61_000, "1m01s"), (3_720_000, "1h02m")]
        {
            assert_eq!(short(Duration::from_millis(milliseconds)), expected);
        }
    }
}
