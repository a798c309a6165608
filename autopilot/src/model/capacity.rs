//! The machines that a cluster needs, and those that it does not.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft_types::{ServerAddress, ServerId};
use serde::{Deserialize, Serialize};

/// How many servers there should be, and when one counts as missing. Neither changes how many vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CapacityConfig {
    /// The number of voters and standbys, from 1 to [`CapacityConfig::SERVERS_MAX`]. Servers that never vote, such as read
    /// replicas, are not included. Default: `None`, and the size follows joins and requested removals.
    pub wanted_servers: Option<usize>,
    /// How long a server may be silent before it is missing. It should outlast a reboot. Default: two minutes.
    pub missing_after: Duration,
}

impl Default for CapacityConfig {
    fn default() -> Self {
        Self { wanted_servers: None, missing_after: Duration::from_secs(120) }
    }
}

impl CapacityConfig {
    /// The most servers that a cluster asks for.
    pub const SERVERS_MAX: usize = 1_024;

    /// Sets [`CapacityConfig::wanted_servers`].
    #[must_use]
    pub const fn with_wanted_servers(self, servers: usize) -> Self {
        Self { wanted_servers: Some(servers), ..self }
    }

    /// Sets [`CapacityConfig::missing_after`].
    #[must_use]
    pub const fn with_missing_after(self, missing_after: Duration) -> Self {
        Self { missing_after, ..self }
    }

    /// Checks the number of servers.
    ///
    /// # Errors
    /// Says what is allowed.
    pub fn validate(&self) -> Result<(), String> {
        match self.wanted_servers {
            None | Some(1..=Self::SERVERS_MAX) => Ok(()),
            Some(count) => {
                Err(format!("the wanted servers must be from 1 to {}, not {count}", Self::SERVERS_MAX))
            }
        }
    }
}

/// Which machines to start and to terminate. It describes the present, so a server is missing until another has joined
/// in its place.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Capacity {
    /// How many servers the cluster should have, including those that never vote. Unless it is
    /// [stated](CapacityConfig::wanted_servers), it rises when a server joins that replaces none, and falls when one leaves or
    /// is removed on request. It is at least the number of voters that the promoter and `min_quorum` require.
    pub wanted: usize,
    /// One entry for each machine to start.
    pub missing: Vec<MissingServer>,
    /// The machines that can be terminated, now and, under a stated size, for [`Capacity::LISTING_LASTS`].
    pub terminable: Vec<TerminableServer>,
    /// The former members that may return, because only silence or a recovery has removed them.
    pub removed: Vec<Machine>,
}

/// A server that the cluster lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MissingServer {
    /// Where it is best placed, such as in which zone. A server with other metadata counts too.
    pub tags: BTreeMap<String, String>,
    /// The server that it replaces, or `None` if the cluster is to grow.
    pub replaces: Option<Machine>,
}

/// A server that the cluster does not need.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TerminableServer {
    /// The server.
    pub machine: Machine,
    /// Why it is not needed.
    pub cause: TerminationCause,
}

/// Why a server is not needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TerminationCause {
    /// It is dead, and another server has replaced it or it never finished joining.
    Replaced,
    /// It runs, but the cluster has the wanted size without it.
    Surplus,
}

impl Capacity {
    /// How long after its last listing a machine may still be terminated. Until then, autopilot does not rely on its server,
    /// provided that the size is [stated](CapacityConfig::wanted_servers).
    pub const LISTING_LASTS: Duration = Duration::from_secs(15 * 60);
}

impl TerminationCause {
    /// Returns a stable code.
    #[must_use]
    pub const fn code(self) -> &'static str {
        match self {
            Self::Replaced => "replaced",
            Self::Surplus => "surplus",
        }
    }
}

/// Identifies the machine of a present or former member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Machine {
    /// The server's id.
    pub id: ServerId,
    /// Its name, or its id if it has none.
    pub name: Arc<str>,
    /// Its Raft address.
    pub address: ServerAddress,
}

impl Machine {
    /// Returns whether an autoscaler that looks for this machine may find the one with this name and address.
    pub(crate) fn may_be(&self, name: &str, address: &ServerAddress) -> bool {
        *self.name == *name || (self.address == *address && !address.as_str().is_empty())
    }
}
