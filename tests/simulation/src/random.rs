//! Named random streams derived from one seed, so that a new draw from one stream does not affect the others.

use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

/// A random stream.
pub type Random = Xoshiro256PlusPlus;

/// Creates the stream with this name for a seed. The name is an arbitrary label, but changing it would change what
/// every seed does.
#[must_use]
pub fn stream(seed: u64, name: &str) -> Random {
    Random::seed_from_u64(hash_bytes(hash_bytes(0, &seed.to_le_bytes()), name.as_bytes()))
}

/// Returns true with a probability of `per_mille` in a thousand.
pub fn chance_per_mille(random: &mut Random, per_mille: u32) -> bool {
    random.random_range(0..1000) < per_mille
}

/// Draws a duration from an inclusive range.
pub fn between(random: &mut Random, low: Duration, high: Duration) -> Duration {
    let nanos = |duration: Duration| u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
    Duration::from_nanos(random.random_range(nanos(low)..=nanos(high).max(nanos(low))))
}

/// Draws a clock drift, in parts per million, of at most `max` in either direction. Half of the draws are at the limit.
pub fn drift(random: &mut Random, max: i64) -> i64 {
    if chance_per_mille(random, 500) {
        return [-max, max][random.random_range(0..2)];
    }
    random.random_range(-max..=max)
}

/// Extends a 64-bit FNV-1a hash. It is implemented here because results must be stable across machines and releases.
#[must_use]
pub fn hash_bytes(hash: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(hash ^ 0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

/// Extends a hash with a value's `Debug` output.
#[must_use]
pub fn hash_debug(hash: u64, value: &impl std::fmt::Debug) -> u64 {
    struct HashWriter(u64);
    impl std::fmt::Write for HashWriter {
        fn write_str(&mut self, text: &str) -> std::fmt::Result {
            self.0 = hash_bytes(self.0, text.as_bytes());
            Ok(())
        }
    }
    let mut writer = HashWriter(hash);
    // Writing to the hasher cannot fail.
    let _ = std::fmt::Write::write_fmt(&mut writer, format_args!("{value:?}"));
    writer.0
}

/// Extends a hash with a number.
#[must_use]
pub const fn hash_number(hash: u64, number: u64) -> u64 {
    let mixed = (hash ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed ^ (mixed >> 29)
}
