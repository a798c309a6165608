//! The state that a promoter keeps from one round to the next.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_types::Time;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Typed values that a promoter keeps between rounds, by key. It changes them in
/// [`Promoter::remember`](crate::Promoter::remember).
///
/// The memory is recorded with each round and stored for the next leader, so it survives a replay and a failover.
/// Leaders share no clock: measure time with [`PromoterMemory::age`], which continues on the next leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PromoterMemory {
    pub(super) now: Time,
    pub(crate) entries: MemoryEntries,
}

/// A [`PromoterMemory`] without the current time: the form that is recorded and stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemoryEntries(BTreeMap<String, Entry>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    value: Value,
    set_at: Time,
}

impl PromoterMemory {
    /// The size limit of the encoded memory. A larger one is a promoter fault, and the previous memory stays.
    pub const BYTES_MAX: usize = 32 * 1024;

    /// Returns the value under this key. A value of another type, as an earlier version may have stored, counts as
    /// missing.
    #[must_use]
    pub fn get<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        T::deserialize(&self.entries.0.get(key)?.value).ok()
    }

    /// Returns the time since the key was last set. It excludes the time in which no leader ran autopilot.
    #[must_use]
    pub fn age(&self, key: &str) -> Option<Duration> {
        self.entries.0.get(key).map(|entry| self.now.since(entry.set_at))
    }

    /// Sets the value under this key, and resets its age.
    ///
    /// # Panics
    /// If the value has no JSON form. The round reports that as a promoter fault.
    pub fn set(&mut self, key: impl Into<String>, value: impl Serialize) {
        let value = serde_json::to_value(value).expect("a remembered value has a JSON form");
        self.entries.0.insert(key.into(), Entry { value, set_at: self.now });
    }

    /// Removes a key.
    pub fn remove(&mut self, key: &str) {
        self.entries.0.remove(key);
    }

    /// Keeps only the keys for which `keep` returns true. It receives each key and its age.
    pub fn retain(&mut self, mut keep: impl FnMut(&str, Duration) -> bool) {
        self.entries.0.retain(|key, entry| keep(key, self.now.since(entry.set_at)));
    }

    /// Returns the values without their times.
    pub(crate) fn values(&self) -> Vec<(&str, &Value)> {
        self.entries.0.iter().map(|(key, entry)| (key.as_str(), &entry.value)).collect()
    }
}

impl MemoryEntries {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn decode(json: &str) -> Self {
        serde_json::from_str(json).unwrap_or_default()
    }

    /// Returns `None` for an empty memory.
    pub(crate) fn encode(&self) -> Option<String> {
        (!self.is_empty()).then(|| serde_json::to_string(self).expect("JSON values serialize"))
    }

    pub(crate) fn times_mut(&mut self) -> impl Iterator<Item = &mut Time> {
        self.0.values_mut().map(|entry| &mut entry.set_at)
    }
}
