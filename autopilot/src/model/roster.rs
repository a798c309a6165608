//! The life cycle of a server, and the leader's record of it.

use std::collections::BTreeMap;
use std::ops::Not;

use raft_types::{ServerId, Time};
use serde::{Deserialize, Serialize};

use super::Machine;

/// The members, and the servers that were removed for silence and may return. It is stored in the ledger.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Roster(pub(crate) BTreeMap<ServerId, RosterEntry>);

impl Roster {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn times_mut(&mut self) -> impl Iterator<Item = &mut Time> {
        self.0
            .values_mut()
            .flat_map(|it| [&mut it.since].into_iter().chain(&mut it.returned_at).chain(&mut it.grew_at))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RosterEntry {
    pub(crate) machine: Machine,
    pub(crate) phase: Phase,
    /// When the phase began.
    pub(crate) since: Time,
    pub(crate) slot: Slot,
    /// The metadata that a replacement must share.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) tags: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) never_votes: bool,
    /// Whether it votes, or has been down, drained or held ever since it lost its vote.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) voted: bool,
    /// When it last stopped being missing, unless a replacement has arrived since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) returned_at: Option<Time>,
    /// When it raised the wanted size, unless it has turned out to be a replacement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) grew_at: Option<Time>,
    /// Whether autopilot may have removed it without learning the outcome, which leaves no tombstone.
    #[serde(skip)]
    pub(crate) may_be_removed: bool,
}

/// Where a server is in its life cycle. Whether it votes is independent of that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Phase {
    /// A new member that has not been healthy yet.
    Joining,
    /// A member that is healthy, or was until recently.
    Serving,
    /// A member under a stop hold or in a maintenance window, whose downtime is expected.
    Held,
    /// A member that is not reported as dead, but has been unhealthy for a long time.
    Failing,
    /// A member that does not respond, and is reported as dead.
    Silent,
    /// A member that the application reports as having left.
    Leaving,
    /// A server that was removed for silence. The leader calls it, and readmits it if it responds.
    Removed,
}

/// A slot is one unit of the cluster's wanted size. It passes from a server to its replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Slot {
    /// The server is new, and is assigned a slot once it is stable or replaces another.
    Pending,
    Assigned,
    /// The cluster has the wanted size without this server.
    Surplus,
}
