//! The state that a promoter (the policy that selects the voters) keeps from one round, or iteration, of the control
//! loop to the next.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_types::{ServerId, Time};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::state::MEMORY_KEY;
use super::{Action, History, Refusal, State};

/// Typed values that a promoter keeps between rounds, by key. It changes them in
/// [`Promoter::remember`](crate::Promoter::remember).
///
/// The memory is recorded with each round and stored for the next leader, so it survives a replay and a failover.
/// Leaders share no clock: measure time with [`PromoterMemory::age`], which continues on the next leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PromoterMemory {
    now: Time,
    entries: BTreeMap<String, Entry>,
}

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
        T::deserialize(&self.entries.get(key)?.value).ok()
    }

    /// Returns the time since the key was last set. It excludes the time in which no leader ran autopilot.
    #[must_use]
    pub fn age(&self, key: &str) -> Option<Duration> {
        self.entries.get(key).map(|entry| self.now.since(entry.set_at))
    }

    /// Sets the value under this key, and resets its age.
    ///
    /// # Panics
    /// If the value has no JSON form. The round reports that as a promoter fault.
    pub fn set(&mut self, key: impl Into<String>, value: impl Serialize) {
        let value = serde_json::to_value(value).expect("a remembered value has a JSON form");
        self.entries.insert(key.into(), Entry { value, set_at: self.now });
    }

    /// Removes a key.
    pub fn remove(&mut self, key: &str) {
        self.entries.remove(key);
    }

    /// Keeps only the keys for which `keep` returns true. It receives each key and its age.
    pub fn retain(&mut self, mut keep: impl FnMut(&str, Duration) -> bool) {
        self.entries.retain(|key, entry| keep(key, self.now.since(entry.set_at)));
    }

    /// Returns the values without their times.
    pub(crate) fn values(&self) -> Vec<(&str, &Value)> {
        self.entries.iter().map(|(key, entry)| (key.as_str(), &entry.value)).collect()
    }

    pub(crate) fn decode(encoded: Option<&str>, now: Time) -> Self {
        Self { now, entries: encoded.and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default() }
    }

    /// Returns `None` for an empty memory.
    pub(crate) fn encode(&self) -> Option<String> {
        (!self.entries.is_empty())
            .then(|| serde_json::to_string(&self.entries).expect("JSON values serialize"))
    }

    pub(crate) fn times_mut(&mut self) -> impl Iterator<Item = &mut Time> {
        self.entries.values_mut().map(|entry| &mut entry.set_at)
    }
}

impl State {
    /// Returns what the promoter remembers as of this round.
    #[must_use]
    pub fn promoter_memory(&self) -> PromoterMemory {
        PromoterMemory::decode(self.encoded_memory(), self.at)
    }

    pub(crate) fn encoded_memory(&self) -> Option<&str> {
        self.details.get(MEMORY_KEY).map(String::as_str)
    }

    pub(crate) fn set_encoded_memory(&mut self, encoded: Option<&str>) {
        match encoded {
            Some(encoded) => self.details.insert(MEMORY_KEY.to_owned(), encoded.to_owned()),
            None => self.details.remove(MEMORY_KEY),
        };
    }
}

/// Adding a field to the public [`History`] would break callers. The promoter's memory is therefore stored as the first
/// entry of `refused` (the list of actions that the previous round refused), under the empty server id. Earlier
/// versions drop that entry after one round.
impl History {
    pub(crate) fn encoded_memory(&self) -> Option<&str> {
        self.refused.first().filter(|it| it.server.as_str().is_empty()).map(|it| it.code.as_str())
    }

    pub(crate) fn set_encoded_memory(&mut self, encoded: Option<&str>) {
        self.refused.retain(|it| !it.server.as_str().is_empty());
        if let Some(encoded) = encoded {
            let entry =
                Refusal { server: ServerId::from(""), action: Action::Promote, code: encoded.to_owned() };
            self.refused.insert(0, entry);
        }
    }
}
