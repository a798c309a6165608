//! The life cycle of a server, and the leader's record of it.

use std::collections::{BTreeMap, BTreeSet};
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

    pub(crate) fn removed(&self) -> impl Iterator<Item = &RosterEntry> {
        self.0.values().filter(|entry| entry.phase == Phase::Removed)
    }

    /// Returns what the next leader must know at once, and could not find out for itself.
    pub(crate) fn marks(&self) -> Vec<(ServerId, Option<UniqueWrites>, bool, bool)> {
        let marked =
            self.0.iter().filter(|(_, it)| it.unique_writes.is_some() || it.is_succeeded || it.is_reused);
        marked.map(|(id, it)| (id.clone(), it.unique_writes, it.is_succeeded, it.is_reused)).collect()
    }

    pub(crate) fn times_mut(&mut self) -> impl Iterator<Item = &mut Time> {
        self.0
            .values_mut()
            .flat_map(|it| [&mut it.since].into_iter().chain(&mut it.absent_since).chain(&mut it.missing_at))
    }
}

/// The machines that are listed for termination, or were recently. It is stored in the ledger, and outlasts membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Listings(pub(crate) BTreeMap<ServerId, Listing>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Listing {
    pub(crate) machine: Machine,
    /// When a leader first did not list it. A ledger that is rarely stored could not keep the time of the last listing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ended_at: Option<Time>,
}

impl Listings {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns each server, and whether it is still listed.
    pub(crate) fn marks(&self) -> Vec<(ServerId, bool)> {
        self.0.iter().map(|(id, it)| (id.clone(), it.ended_at.is_none())).collect()
    }

    pub(crate) fn times_mut(&mut self) -> impl Iterator<Item = &mut Time> {
        self.0.values_mut().filter_map(|it| it.ended_at.as_mut())
    }
}

/// Release 0.1.3 ignores unknown fields here, but rejects unknown variants of [`Phase`] and [`Slot`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RosterEntry {
    pub(crate) machine: Machine,
    pub(crate) phase: Phase,
    /// When the phase began.
    pub(crate) since: Time,
    pub(crate) slot: Slot,
    /// The metadata that a replacement should share.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) tags: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) never_votes: bool,
    /// Whether it votes, or has been down, drained or held ever since it lost its vote.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) voted: bool,
    /// When it stopped working, if it is failing, silent or removed, or has been neither healthy nor held since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) absent_since: Option<Time>,
    /// Whether that has lasted for so long that it is no longer expected back.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) is_overdue: bool,
    /// With a slot: whether a machine was asked for in its place, and none has come. Without: whether that cost it the slot.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) was_missing: bool,
    /// When a machine was last asked for in its place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) missing_at: Option<Time>,
    /// Whether another server has had its name or address since it last ran.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) is_reused: bool,
    /// Whether its stop was approved, and it has not returned since.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) is_stop_approved: bool,
    /// By how many servers the cluster has grown since it got its slot. Each may have come to refresh it.
    #[serde(default)]
    pub(crate) growth: usize,
    /// While it has no slot: the servers that have been down ever since it joined.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) may_replace: BTreeSet<ServerId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) unique_writes: Option<UniqueWrites>,
    /// Whether it is a dead voter in whose place a promotion was decided that cannot be undone.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) is_succeeded: bool,
    /// Whether autopilot may have removed it without learning the outcome, which leaves no tombstone.
    #[serde(skip)]
    pub(crate) may_be_removed: bool,
    /// Whether it lost its vote while it was down, and has not been stable since.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(crate) is_demoted: bool,
}

/// How the leader knows that a server may hold writes which the cluster lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum UniqueWrites {
    /// A member has reported it.
    Reported,
    /// A recovery from quorum loss went on without it.
    Dropped,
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
    /// The server is new, and has neither replaced another nor raised the size yet.
    Pending,
    Assigned,
    /// The cluster has the wanted size without this server.
    Surplus,
}
