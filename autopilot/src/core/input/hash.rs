//! Hashes that are stable across machines and restarts, for stored bytes and for the inputs of the control loop.

use std::hash::{Hash, Hasher};

use super::inputs::Inputs;
use crate::model::InputsHash;

/// 64-bit FNV-1a: short, unseeded, and good enough to distinguish a few thousand records.
struct Fnv(u64);

impl Fnv {
    const OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0100_0000_01b3;
}

impl Hasher for Fnv {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(Self::PRIME);
        }
    }

    // Use a fixed byte order and width on every platform.
    fn write_u16(&mut self, value: u16) {
        self.write(&value.to_le_bytes());
    }

    fn write_u32(&mut self, value: u32) {
        self.write(&value.to_le_bytes());
    }

    fn write_u64(&mut self, value: u64) {
        self.write(&value.to_le_bytes());
    }

    fn write_usize(&mut self, value: usize) {
        self.write(&(value as u64).to_le_bytes());
    }

    fn write_isize(&mut self, value: isize) {
        self.write(&(value as i64).to_le_bytes());
    }
}

pub(crate) fn fnv(bytes: &[u8]) -> u64 {
    let mut hasher = Fnv(Fnv::OFFSET);
    hasher.write(bytes);
    hasher.finish()
}

/// Returns a platform-independent hash of the value.
fn stable_hash(value: &impl Hash) -> u64 {
    let mut hasher = Fnv(Fnv::OFFSET);
    value.hash(&mut hasher);
    hasher.finish()
}

impl Inputs {
    /// Returns the hash by which an [`Event`](crate::Event) refers to the recorded inputs that produced it.
    #[must_use]
    pub fn hash_of_all(&self) -> InputsHash {
        // Events are stored, so a round must keep its hash in every release.
        let mut it = self.clone();
        it.embed_evidence();
        InputsHash(stable_hash(&(
            (it.now, it.term, it.config, it.capabilities, it.view, it.known, it.fetched, it.stats_age_max),
            (it.mode, it.next_reconcile, it.reconciliation_enabled, it.cool_downs, it.overrides),
            (it.overrides_load_error, it.witnesses, it.unresponsive_promoter, it.history),
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_matches_fnv1a_test_vector() {
        assert_eq!(fnv(b"foobar"), 0x8594_4171_f739_67e8);
        assert_ne!(stable_hash(&1_u32), stable_hash(&2_u32));
    }

    #[test]
    fn integers_hash_alike_on_every_platform() {
        assert_eq!(stable_hash(&1_u16), fnv(&[1, 0]));
        let wide = [stable_hash(&1_u64), stable_hash(&1_usize), stable_hash(&1_isize)];
        assert_eq!(wide, [fnv(&[1, 0, 0, 0, 0, 0, 0, 0]); 3]);
    }
}
