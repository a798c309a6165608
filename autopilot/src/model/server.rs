//! Per-server data reported by the application and by the engine.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use raft_types::{LogIndex, ServerAddress, ServerId, Term};
use serde::{Deserialize, Serialize};

use super::duration_text;

/// A server as the application knows it, for example from gossip.
///
/// Raft roles come only from the engine, so stale or wrong application data about them cannot affect a decision.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KnownServer {
    /// The server id, as in the Raft configuration.
    pub id: ServerId,
    /// A display name. May be empty.
    #[serde(default)]
    pub name: Arc<str>,
    /// The address known to the application. The address in the Raft configuration takes precedence.
    pub address: ServerAddress,
    /// The version of the software it runs; empty when unknown.
    #[serde(default)]
    pub version: Arc<str>,
    /// Whether it is alive as far as the application can tell.
    pub node_status: NodeStatus,
    /// Metadata for promoters, for example `zone` or `read_replica`.
    #[serde(default)]
    pub meta: Metadata,
    /// The incarnation, or generation, of its process: a number that increases with each start, if the application
    /// tracks one.
    #[serde(default)]
    pub incarnation: Option<u64>,
}

/// Key-value metadata about a server. Cheap to clone.
pub type Metadata = Arc<BTreeMap<String, String>>;

impl KnownServer {
    /// A live server without name, version or metadata.
    #[must_use]
    pub fn alive(id: impl Into<ServerId>, address: impl Into<ServerAddress>) -> Self {
        Self {
            id: id.into(),
            name: Arc::default(),
            address: address.into(),
            version: Arc::default(),
            node_status: NodeStatus::Alive,
            meta: Metadata::default(),
            incarnation: None,
        }
    }
}

/// A server's liveness according to the application.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeStatus {
    /// The application cannot tell, for example while the server is leaving. Never promoted, never removed.
    #[default]
    Unknown,
    /// Up.
    Alive,
    /// Down.
    Failed,
    /// Left gracefully, or unknown to the application.
    Left,
}

impl NodeStatus {
    /// Returns the serialized name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Alive => "alive",
            Self::Failed => "failed",
            Self::Left => "left",
        }
    }
}

impl fmt::Display for NodeStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// A server's Raft role, as the leader sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RaftState {
    /// Not a member.
    #[default]
    None,
    /// The leader.
    Leader,
    /// A voting follower.
    Voter,
    /// Receives the log and does not vote.
    #[serde(rename = "non-voter")]
    Nonvoter,
    /// Catching up under an engine that promotes it automatically; autopilot leaves it alone.
    Staging,
}

impl RaftState {
    /// Returns the serialized name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Leader => "leader",
            Self::Voter => "voter",
            Self::Nonvoter => "non-voter",
            Self::Staging => "staging",
        }
    }
}

impl fmt::Display for RaftState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The role that a promoter assigns to a server. Promoters may define their own.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeType(Cow<'static, str>);

impl NodeType {
    /// May vote.
    pub const VOTER: Self = Self(Cow::Borrowed("voter"));
    /// Serves reads and never votes.
    pub const READ_REPLICA: Self = Self(Cow::Borrowed("read-replica"));
    /// Votes for its redundancy zone.
    pub const ZONE_VOTER: Self = Self(Cow::Borrowed("zone-voter"));
    /// A non-voter that is ready to replace its zone's voter.
    pub const ZONE_STANDBY: Self = Self(Cow::Borrowed("zone-standby"));
    /// Votes although its zone has a voter, because another zone has none.
    pub const ZONE_EXTRA_VOTER: Self = Self(Cow::Borrowed("zone-extra-voter"));

    /// Creates a custom node type.
    #[must_use]
    pub fn new(name: impl Into<Cow<'static, str>>) -> Self {
        Self(name.into())
    }

    /// Returns the serialized name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Default for NodeType {
    fn default() -> Self {
        Self::VOTER
    }
}

impl fmt::Display for NodeType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// The leader's replication statistics for one server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ServerStats {
    /// How long ago the leader last had contact with it; zero for the leader itself, `None` if never.
    #[serde(with = "duration_text::optional", default)]
    pub last_contact: Option<Duration>,
    /// The term of the last entry known to be in its log.
    pub last_term: Term,
    /// The index of the last entry known to be durable in its log.
    pub last_index: LogIndex,
}

/// The reports of the witnesses: the other servers, which confirm or deny the failure of one that the leader cannot
/// reach.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Witnesses {
    /// How many report it as dead.
    pub dead: usize,
    /// How many can reach it.
    pub alive: usize,
}
