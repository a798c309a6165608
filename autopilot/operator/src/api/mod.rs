//! The JSON types of the HTTP API, shared by the server and the CLI. They follow Consul's schema; keys that Consul
//! lacks are extensions.
//!
//! Every field has a default, so a response from another version that omits one can still be shown.
#![allow(missing_docs, reason = "most fields are JSON keys of Consul's API")]

pub mod autopilot;
pub mod capacity;
pub mod configuration;
pub mod repair;
pub(crate) mod state;

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};

/// A reason: a stable code and a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Reason {
    pub code: String,
    pub text: String,
}

impl Reason {
    pub fn new(code: &str, text: &impl ToString) -> Self {
        Self { code: code.to_owned(), text: text.to_string() }
    }

    /// Returns the message, or else the code.
    pub fn sentence(&self) -> &str {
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

/// The response of `operator/raft/configuration`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct RaftConfiguration {
    #[serde(deserialize_with = "none_is_default")]
    pub servers: Vec<RaftServer>,
    pub index: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct RaftServer {
    #[serde(rename = "ID")]
    pub id: String,
    pub node: String,
    pub address: String,
    pub leader: bool,
    pub protocol_version: String,
    pub voter: bool,
    /// Omitted if unknown, as in a `stale` read from a follower.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_index: Option<u64>,
    /// Why the server does not respond to the leader. Omitted if it responds or the cause is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_failure: Option<String>,
}

/// The response of `operator/raft/transfer-leader`.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
#[non_exhaustive]
pub struct Transferred {
    pub success: bool,
}

/// One entry of `agent/members`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Member {
    pub name: String,
    pub addr: String,
    pub port: u16,
    /// These include `role` (always `consul`), `id`, `dc`, `port`, `raft_addr`, `http_addr`, `build`, `vsn`, `zone`,
    /// `read_replica` and `expect`. A server that is part of a cluster adds `bootstrap`, and that cluster's id as `cluster`.
    #[serde(deserialize_with = "none_is_default")]
    pub tags: BTreeMap<String, String>,
    pub status: u8,
    /// This and the following version numbers are those of Consul's gossip protocol, Serf.
    pub protocol_min: u8,
    pub protocol_max: u8,
    pub protocol_cur: u8,
    pub delegate_min: u8,
    pub delegate_max: u8,
    pub delegate_cur: u8,
}

impl Member {
    /// Returns the name of the gossip status.
    pub fn status_name(&self) -> &'static str {
        match self.status {
            1 => "alive",
            2 => "leaving",
            3 => "left",
            4 => "failed",
            _ => "none",
        }
    }
}

/// The response of `agent/self`.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
#[non_exhaustive]
pub struct AgentSelf {
    pub config: SelfConfig,
    pub debug_config: BTreeMap<&'static str, String>,
    pub member: Option<Member>,
    pub stats: BTreeMap<&'static str, BTreeMap<&'static str, String>>,
    pub meta: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
#[non_exhaustive]
pub struct SelfConfig {
    pub datacenter: String,
    pub node_name: String,
    #[serde(rename = "NodeID")]
    pub node_id: String,
    pub server: bool,
    pub revision: &'static str,
    pub version: String,
    /// The application's own keys.
    #[serde(flatten)]
    pub extra: BTreeMap<&'static str, serde_json::Value>,
}
