//! The plain data types: their limits, their texts, and what they derive from their fields.

mod limits;
mod texts;
mod values;

use std::time::Duration;

use autopilot::Time;

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn at(seconds: u64) -> Time {
    Time::ZERO + secs(seconds)
}
