//! The JSON form of a key-value entry.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::{Deserialize, Serialize};

use crate::kv::Entry;
use crate::kv::session::Lock;

/// One entry of `kv/:key`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct KvEntry {
    pub(crate) lock_index: u64,
    pub(crate) key: String,
    pub(crate) flags: u64,
    /// Base64; null when empty, as in Consul.
    pub(crate) value: Option<String>,
    pub(crate) create_index: u64,
    pub(crate) modify_index: u64,
    /// The holder of the lock, if any.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) session: String,
}

impl KvEntry {
    pub(crate) fn new(key: String, entry: &Entry, lock: Lock) -> Self {
        Self {
            lock_index: lock.index,
            key,
            flags: entry.flags,
            value: (!entry.value.is_empty()).then(|| BASE64.encode(&entry.value)),
            create_index: entry.create_index,
            modify_index: entry.modify_index,
            session: lock.session,
        }
    }
}
