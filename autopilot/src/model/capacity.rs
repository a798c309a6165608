//! The machines that a cluster needs, and those that it does not.

use std::collections::BTreeMap;
use std::sync::Arc;

use raft_types::{ServerAddress, ServerId};
use serde::{Deserialize, Serialize};

/// Which machines to start and to terminate. It describes the present, so a server is missing until another has joined
/// in its place.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Capacity {
    /// How many servers the cluster should have, including non-voters. It rises when a server is added that replaces none,
    /// and falls when one leaves or is removed on request. It is at least the number of voters that the promoter and
    /// `min_quorum` require.
    pub wanted: usize,
    /// One entry for each machine to start.
    pub missing: Vec<MissingServer>,
    /// The machines that can be terminated.
    pub terminable: Vec<TerminableServer>,
}

/// A server that the cluster lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MissingServer {
    /// The metadata that it should have, such as a zone, as far as the promoter knows it.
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
