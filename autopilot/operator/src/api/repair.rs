//! Verification of the replicas, scheduled backups, and recovery from quorum loss.

use serde::{Deserialize, Serialize};

use super::Reason;

/// The response of `operator/raft/verify`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Verification {
    /// The log index at which the states were compared.
    pub index: u64,
    /// The outcome. Its code is `agree` if every member has the same state.
    pub result: Reason,
    pub servers: Vec<ReplicaDigest>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct ReplicaDigest {
    #[serde(rename = "ID")]
    pub id: String,
    pub node: String,
    /// In hex; empty after an error.
    pub digest: String,
    /// The server's build id.
    pub build: String,
    /// Why there is no digest.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub error: String,
    /// Whether it differs from a majority.
    pub diverged: bool,
}

/// A scheduled backup that was verified, and passed to the configured backup command if there is one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Backup {
    /// When its snapshot was begun.
    pub time_unix_ms: u64,
    /// The name of the server that took it.
    pub node: String,
    /// Its path on that server.
    pub file: String,
    pub index: u64,
    /// The size of the file in bytes.
    pub size: u64,
    pub cluster: String,
}

/// The response of `operator/raft/recover`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct RecoveryPlan {
    /// A fingerprint that changes whenever another field does. Send it back to confirm the plan.
    #[serde(rename = "ID")]
    pub id: String,
    /// The id of the survivor whose log is kept.
    pub source: String,
    /// Whether the recovered cluster has a leader already, so that the remaining survivors only join it.
    pub resumes: bool,
    pub survivors: Vec<Survivor>,
    pub lost: Vec<LostServer>,
    /// What may be lost.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Survivor {
    #[serde(rename = "ID")]
    pub id: String,
    pub node: String,
    pub address: String,
    /// Whether it votes in the recovered cluster.
    pub voter: bool,
    pub last_term: u64,
    pub last_index: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct LostServer {
    #[serde(rename = "ID")]
    pub id: String,
    pub node: String,
    pub address: String,
    pub voter: bool,
}

/// The response of `operator/raft/keep`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct KeepPlan {
    /// The name of the server whose side continues.
    pub node: String,
    /// What the choice does to the other side.
    pub warnings: Vec<String>,
}

/// The response of `operator/raft/rejoin`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Rejoined {
    /// The cluster that the server now belongs to.
    pub cluster: String,
    /// The directory on the server that holds its old data.
    pub set_aside: String,
    /// Whether the leader has admitted it yet.
    pub admitted: bool,
}
