//! Serde support for human-readable durations (`200ms`, `1m 30s`).

#![allow(missing_docs, clippy::missing_errors_doc, reason = "serde calls these functions")]

use std::time::Duration;

use serde::{Deserialize, Deserializer, Serializer, de::Error};

pub fn serialize<S: Serializer>(value: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&humantime::format_duration(*value))
}

pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    parse(&String::deserialize(deserializer)?)
}

fn parse<E: Error>(text: &str) -> Result<Duration, E> {
    // humantime reads 5M as five months, but the user almost certainly means minutes.
    if text.contains(|c: char| c.is_ascii_uppercase()) {
        return Err(E::custom(format_args!("{text:?} is not a duration: units are lower-case")));
    }
    humantime::parse_duration(text)
        .map_err(|error| E::custom(format_args!("{text:?} is not a duration: {error}")))
}

/// Serde support for optional durations.
pub mod optional {
    use super::{Deserialize, Deserializer, Duration, Serializer, parse};

    #[allow(clippy::ref_option, reason = "serde calls it with a reference to the field")]
    pub fn serialize<S: Serializer>(value: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
        match value {
            Some(value) => serializer.collect_str(&humantime::format_duration(*value)),
            None => serializer.serialize_none(),
        }
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
        Option::<String>::deserialize(deserializer)?.map(|text| parse(&text)).transpose()
    }
}

/// Formats a duration for messages: whole milliseconds below a second, tenths of a second below two minutes.
pub(crate) fn short(value: Duration) -> String {
    if value < Duration::from_secs(1) {
        return format!("{}ms", value.as_millis());
    }
    if value < Duration::from_secs(120) {
        return format!("{}.{}s", value.as_secs(), value.subsec_millis() / 100);
    }
    humantime::format_duration(Duration::from_secs(value.as_secs())).to_string()
}
