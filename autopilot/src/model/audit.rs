//! The part of the audit log that one leader stores for the next.

use std::time::Duration;

use raft_types::{LogIndex, Term, Time};
use serde::{Deserialize, Serialize};

use super::Event;

/// A change or an operator override, as text, so that every version can read it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct AuditEntry {
    /// The term of the leader that recorded it.
    pub term: Term,
    /// The [`Event::sequence`] in that term; for an entry that is not an event, that of the preceding event.
    pub sequence: u64,
    /// When it happened.
    pub at: Time,
    /// Who made the change: autopilot, or the name of an operator.
    pub actor: String,
    /// The [`EventKind`](super::EventKind), or the kind that the caller gave an entry that is not an event.
    pub kind: String,
    /// The affected server.
    pub server: String,
    /// The code of the reason.
    pub code: String,
    /// The reason, as operators read it.
    pub text: String,
    /// The index of the configuration that the change was based on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decided_on: Option<LogIndex>,
    /// The index of the resulting configuration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<LogIndex>,
    /// The hash of the inputs on which the change was decided.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inputs: Option<String>,
}

impl AuditEntry {
    /// How many entries are stored. They are rewritten at every reconciliation, so the number is small.
    ///
    /// The last 48 actions of operators always stay. Autopilot's own entries give way to them, and so do those of a
    /// rolling restart: stop approvals, leadership transfers and lifted drains.
    pub const KEPT_MAX: usize = 64;

    /// Returns how long before `now` it happened.
    #[must_use]
    pub fn age(&self, now: Time) -> Duration {
        now.since(self.at)
    }
}

impl From<&Event> for AuditEntry {
    fn from(event: &Event) -> Self {
        Self {
            term: event.term,
            sequence: event.sequence,
            at: event.at,
            actor: event.actor.to_string(),
            kind: event.what.to_string(),
            server: event.server.to_string(),
            code: event.reason.code().to_owned(),
            text: event.reason.to_string(),
            decided_on: event.decided_on,
            index: event.index,
            inputs: event.inputs.map(|hash| hash.to_string()),
        }
    }
}
