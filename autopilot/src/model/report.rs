//! Results of requests, and events.

use std::fmt;

use raft_types::{LogIndex, ServerId, Term, Time};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

use super::{Actor, DeadClass, Reason, Step};

/// The result of a dead server cleanup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PruneReport {
    /// The removed servers, in order.
    pub removed: Vec<RemovedServer>,
    /// The servers that are dead or of unknown status and were kept, with the reasons.
    pub kept: Vec<KeptServer>,
}

/// A dead server that was removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedServer {
    /// The id that it had as a member.
    pub id: ServerId,
    /// Whether it was stale or failed, and whether it voted.
    pub class: DeadClass,
    /// The log index of the configuration that removed it.
    pub index: LogIndex,
}

/// A dead server that was not removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptServer {
    /// Its id in the Raft configuration.
    pub id: ServerId,
    /// Why it was kept.
    pub reason: Reason,
}

/// The result of applying a dry-run plan.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplyReport {
    /// The steps that were performed, in order.
    pub performed: Vec<AppliedStep>,
    /// How many steps of the plan remain, because they have to wait or the cluster has changed.
    pub left: usize,
    /// Why it ended before the last step that was due, if it did.
    pub stopped: Option<Reason>,
}

/// One step that was performed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedStep {
    /// The change that was made.
    pub step: Step,
    /// The log index of the resulting configuration; `None` for a leadership transfer.
    pub index: Option<LogIndex>,
}

/// The result of adding a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "kebab-case")]
#[non_exhaustive]
pub enum AddServerOutcome {
    /// It was a member at this address already.
    Unchanged,
    /// It was added as a non-voter.
    Added {
        /// The log index of the configuration that added it.
        index: LogIndex,
        /// Members that had the same address under another id and were removed for it.
        removed: Vec<ServerId>,
    },
    /// It was a member at another address; its address was changed and its suffrage was kept.
    AddressChanged {
        /// The log index of the configuration with the new address.
        index: LogIndex,
        /// Members that had the same address under another id and were removed for it.
        removed: Vec<ServerId>,
    },
}

/// An entry of the event log. The events for which [`Event::is_change`] is true form the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the remaining fields are self-explanatory")]
pub struct Event {
    /// Its number since autopilot started, from 1, without gaps.
    pub sequence: u64,
    pub at: Time,
    pub term: Term,
    /// The actor that caused or observed it.
    pub actor: Actor,
    pub what: EventKind,
    /// The affected server; the leader for a cluster-wide event.
    pub server: ServerId,
    pub reason: Reason,
    /// The index of the configuration that a membership change or leadership transfer was based on.
    #[serde(default)]
    pub decided_on: Option<LogIndex>,
    /// The log index of the resulting configuration, if there is one.
    pub index: Option<LogIndex>,
    /// The hash of the inputs on which it was decided, if any. It identifies the record in
    /// `Autopilot::records`.
    #[serde(default)]
    pub inputs: Option<InputsHash>,
}

impl Event {
    /// Whether the event is a change, an attempted change or an operator override, not just an observation.
    #[must_use]
    pub const fn is_change(&self) -> bool {
        !matches!(
            self.what,
            EventKind::Refused | EventKind::Suspended | EventKind::BecameHealthy | EventKind::BecameUnhealthy
        )
    }
}

/// A deterministic hash of the control loop's inputs. It identifies records and is not cryptographic.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct InputsHash(pub u64);

impl fmt::Display for InputsHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for InputsHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for InputsHash {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for InputsHash {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        u64::from_str_radix(&text, 16).map(Self).map_err(D::Error::custom)
    }
}

/// The kind of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum EventKind {
    /// A server became a member, or its address changed.
    Added,
    /// A non-voter was promoted.
    Promoted,
    /// A voter was demoted.
    Demoted,
    /// A server was removed.
    Removed,
    /// Leadership was transferred.
    Transferred,
    /// A step was refused; reported once, and again when the reason changes.
    Refused,
    /// A step failed. If the reason says that the outcome is unknown, it may still have taken effect.
    Failed,
    /// A non-voter replaced a voter.
    Swapped,
    /// A server was cordoned.
    Cordoned,
    /// A cordon was lifted.
    Uncordoned,
    /// A drain started.
    Draining,
    /// A drain completed.
    DrainDone,
    /// A drain was lifted.
    Undrained,
    /// Autopilot was paused.
    Paused,
    /// Autopilot resumed, on request or because the pause expired.
    Resumed,
    /// A maintenance window was set.
    Scheduled,
    /// A maintenance window was cancelled.
    Unscheduled,
    /// A server was approved to stop.
    Released,
    /// A removed server was allowed to rejoin.
    Readmitted,
    /// Removals and demotions were suspended, because the leader's observations are unreliable.
    Suspended,
    /// A previous leader's health history was restored from the ledger.
    LedgerTaken,
    /// A previous leader's health history was discarded.
    LedgerRefused,
    /// A server became healthy.
    BecameHealthy,
    /// A server became unhealthy.
    BecameUnhealthy,
}

impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Added => "added",
            Self::Promoted => "promoted",
            Self::Demoted => "demoted",
            Self::Removed => "removed",
            Self::Transferred => "transferred",
            Self::Refused => "refused",
            Self::Failed => "failed",
            Self::Swapped => "swapped",
            Self::Cordoned => "cordoned",
            Self::Uncordoned => "uncordoned",
            Self::Draining => "draining",
            Self::DrainDone => "drain-done",
            Self::Undrained => "undrained",
            Self::Paused => "paused",
            Self::Resumed => "resumed",
            Self::Scheduled => "scheduled",
            Self::Unscheduled => "unscheduled",
            Self::Released => "released",
            Self::Readmitted => "readmitted",
            Self::Suspended => "suspended",
            Self::LedgerTaken => "ledger-taken",
            Self::LedgerRefused => "ledger-refused",
            Self::BecameHealthy => "became-healthy",
            Self::BecameUnhealthy => "became-unhealthy",
        })
    }
}
