//! What goes over HTTP: the only types with external names, for the server that writes them and for the command line that
//! reads them. The shapes are Consul's; keys beyond them are ours.
//!
//! Every field has a default: a server of another version that leaves one out is still shown.

pub(crate) mod autopilot;
pub(crate) mod configuration;
mod state;

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::{Deserialize, Deserializer, Serialize};

use crate::kv::Entry;

/// Why something is so: a stable code and a sentence.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct Reason {
    pub(crate) code: String,
    pub(crate) text: String,
}

impl Reason {
    pub(crate) fn new(code: &str, text: &impl ToString) -> Self {
        Self { code: code.to_owned(), text: text.to_string() }
    }

    /// The sentence, or the code when there is none.
    pub(crate) fn sentence(&self) -> &str {
        if self.text.is_empty() { &self.code } else { &self.text }
    }
}

/// Go writes an empty list or map as `null`.
fn none_is_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

/// Answer of `operator/raft/configuration`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct RaftConfiguration {
    #[serde(deserialize_with = "none_is_default")]
    pub(crate) servers: Vec<RaftServer>,
    pub(crate) index: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct RaftServer {
    #[serde(rename = "ID")]
    pub(crate) id: String,
    pub(crate) node: String,
    pub(crate) address: String,
    pub(crate) leader: bool,
    pub(crate) protocol_version: String,
    pub(crate) voter: bool,
    /// Absent where it is not known, as on a follower that answers `stale`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_index: Option<u64>,
    /// Why it does not answer the leader. Absent while it does, and where that is not known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_failure: Option<String>,
}

/// Answer of `operator/raft/transfer-leader`.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Transferred {
    pub(crate) success: bool,
}

/// One entry of `agent/members`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) addr: String,
    pub(crate) port: u16,
    #[serde(deserialize_with = "none_is_default")]
    pub(crate) tags: BTreeMap<String, String>,
    pub(crate) status: u8,
    pub(crate) protocol_min: u8,
    pub(crate) protocol_max: u8,
    pub(crate) protocol_cur: u8,
    pub(crate) delegate_min: u8,
    pub(crate) delegate_max: u8,
    pub(crate) delegate_cur: u8,
}

impl Member {
    /// The gossip state by its name.
    pub(crate) fn status_name(&self) -> &'static str {
        match self.status {
            1 => "alive",
            2 => "leaving",
            3 => "left",
            4 => "failed",
            _ => "none",
        }
    }
}

/// Answer of `agent/self`.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct AgentSelf {
    pub(crate) config: SelfConfig,
    pub(crate) debug_config: BTreeMap<&'static str, String>,
    pub(crate) member: Option<Member>,
    pub(crate) stats: BTreeMap<&'static str, BTreeMap<&'static str, String>>,
    pub(crate) meta: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct SelfConfig {
    pub(crate) datacenter: String,
    pub(crate) node_name: String,
    #[serde(rename = "NodeID")]
    pub(crate) node_id: String,
    pub(crate) server: bool,
    pub(crate) revision: &'static str,
    pub(crate) version: &'static str,
}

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
    /// Only Consul has sessions.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) session: String,
}

impl KvEntry {
    pub(crate) fn new(key: String, entry: &Entry) -> Self {
        Self {
            lock_index: 0,
            key,
            flags: entry.flags,
            value: (!entry.value.is_empty()).then(|| BASE64.encode(&entry.value)),
            create_index: entry.create_index,
            modify_index: entry.modify_index,
            session: String::new(),
        }
    }
}
