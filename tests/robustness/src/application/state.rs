//! The replicated state, and the faults of its `apply`.

use std::collections::BTreeMap;
use std::fs;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The search injects a fault by creating a file of that name in this directory.
static FAULTS: LazyLock<PathBuf> =
    LazyLock::new(|| std::env::var_os("APPLY_FAULTS").expect("the variable APPLY_FAULTS").into());

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    /// With `expected`, only if that is the key's revision, or 0 for a missing key.
    Put {
        key: String,
        value: String,
        expected: Option<u64>,
    },
    Delete {
        key: String,
        recurse: bool,
    },
    /// Unlike the others, it shows if it is applied twice.
    Increment {
        key: String,
    },
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct State {
    /// Each value with the revision that wrote it.
    pub(crate) entries: BTreeMap<String, (String, u64)>,
    pub(crate) meta: Meta,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Meta {
    revision: u64,
    /// Only a divergence changes this, so it shows which replicas are sound without disturbing the clients' histories.
    pub(crate) sentinel: Vec<u64>,
}

impl Default for Meta {
    fn default() -> Self {
        Self { revision: 0, sentinel: vec![1, 2, 3] }
    }
}

/// Copies a value that a read of `prefix` has found. A read of all keys gets only the hash of a long value, so that
/// comparing replicas does not count against their memory bound.
pub(crate) fn copy_value(prefix: &str, value: &str) -> String {
    if prefix.is_empty() && value.len() > 4096 {
        return BuildHasherDefault::<DefaultHasher>::new().hash_one(value).to_string();
    }
    value.to_owned()
}

impl State {
    pub(crate) fn listing(&self) -> Self {
        let entries = self
            .entries
            .iter()
            .map(|(key, (value, revision))| (key.clone(), (copy_value("", value), *revision)));
        Self { entries: entries.collect(), meta: self.meta.clone() }
    }

    /// Returns the keys that the command changed, or `None` if its condition failed.
    pub(crate) fn execute(&mut self, command: Command) -> Option<Vec<String>> {
        self.inject_faults();
        self.meta.revision += 1;
        match command {
            Command::Put { key, value, expected } => {
                let revision = self.entries.get(&key).map_or(0, |(_, revision)| *revision);
                if expected.is_some_and(|expected| expected != revision) {
                    return None;
                }
                self.entries.insert(key.clone(), (value, self.meta.revision));
                Some(vec![key])
            }
            Command::Delete { key, recurse } => {
                let keys = if recurse { self.keys(&key) } else { vec![key] };
                for key in &keys {
                    self.entries.remove(key);
                }
                Some(keys)
            }
            Command::Increment { key } => {
                let count = self.entries.get(&key).and_then(|(value, _)| value.parse().ok()).unwrap_or(0_u64);
                self.entries.insert(key.clone(), ((count + 1).to_string(), self.meta.revision));
                Some(vec![key])
            }
        }
    }

    pub(crate) fn keys(&self, prefix: &str) -> Vec<String> {
        self.entries.keys().filter(|key| key.starts_with(prefix)).cloned().collect()
    }

    fn inject_faults(&mut self) {
        while FAULTS.join("hang").exists() {
            std::thread::sleep(Duration::from_millis(50));
        }
        if FAULTS.join("slow").exists() {
            std::thread::sleep(Duration::from_millis(200));
        }
        if fs::remove_file(FAULTS.join("diverge")).is_ok() {
            self.meta.sentinel[0] += 100;
        }
        if fs::remove_file(FAULTS.join("reorder")).is_ok() {
            self.meta.sentinel.sort_by(|a, b| b.cmp(a));
        }
    }
}
