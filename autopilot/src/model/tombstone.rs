//! Records of removed servers.

use raft_types::{LogIndex, ServerId, Term, Time};
use serde::{Deserialize, Serialize};

use super::{Actor, NodeStatus, Reason};

/// The record of a removal, kept so that the server can be notified and does not rejoin by accident.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the remaining fields are self-explanatory")]
pub struct Tombstone {
    pub id: ServerId,
    /// Its incarnation when it was removed, if known.
    #[serde(default)]
    pub incarnation: Option<u64>,
    /// Who removed it.
    pub by: Actor,
    pub why: Reason,
    pub at: Time,
    pub term: Term,
    /// The log index of the configuration that removed it. A leader that removes itself cannot record that.
    #[serde(default)]
    pub index: Option<LogIndex>,
}

impl Tombstone {
    /// Whether autopilot removed the server as unresponsive, not at its own or an operator's request.
    #[must_use]
    pub fn is_for_unresponsive(&self) -> bool {
        self.is_reversible() && self.by == Actor::AUTOPILOT
    }

    /// Whether the server was removed because it seemed dead, automatically or by a requested cleanup. Silence proves
    /// nothing, so such a server may return.
    #[must_use]
    pub fn is_reversible(&self) -> bool {
        match &self.why {
            Reason::Failed { status } => *status != NodeStatus::Left,
            Reason::Stale | Reason::Replaces { .. } => true,
            _ => false,
        }
    }

    /// Whether the server is refused if it joins by itself with this incarnation. One that was removed for silence is
    /// refused only if it would evict the member that now has its address.
    #[must_use]
    pub fn refuses(&self, incarnation: Option<u64>, would_evict: bool) -> bool {
        self.applies_to(incarnation) && (would_evict || !self.is_reversible())
    }

    /// Whether the tombstone applies to a server that rejoins with this incarnation. It does unless the
    /// incarnation is known to be newer than the removed one.
    #[must_use]
    pub fn applies_to(&self, incarnation: Option<u64>) -> bool {
        match (self.incarnation, incarnation) {
            (Some(removed), Some(now)) => now <= removed,
            (None, _) | (_, None) => true,
        }
    }
}
