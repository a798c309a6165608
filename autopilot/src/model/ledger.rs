//! The contents of the ledger, and the reasons to reject one.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use raft_types::{LogIndex, ServerId, Term, Time};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{AuditEntry, History, Listings, MemoryEntries, Overrides, Roster};

/// Autopilot state that survives a failover: health history, rate limit usage, removed servers, operator overrides,
/// the promotion policy's own state and the end of the audit log.
///
/// Stored as the output of [`Ledger::encode`]. New fields must be marked `#[serde(default)]`. Older versions reject
/// unknown fields, because these may contain an override that they would otherwise ignore.
#[doc(alias = "checkpoint")]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Ledger {
    pub(crate) term: Term,
    pub(crate) configuration_index: LogIndex,
    pub(crate) voters: Vec<ServerId>,
    /// The history and audit log. The serialized names of this field and the next are fixed by the stored format.
    #[serde(rename = "memory")]
    pub(crate) stored: StoredHistory,
    #[serde(rename = "hand")]
    pub(crate) overrides: Overrides,
    #[serde(skip)]
    pub(crate) local: ExportInfo,
}

/// The part of a ledger in which earlier versions ignore unknown fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredHistory {
    #[serde(flatten)]
    pub(crate) history: History,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) audit: Vec<AuditEntry>,
    /// When leadership last moved away from a healthy leader, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) transfers: Vec<Time>,
    #[serde(default, skip_serializing_if = "MemoryEntries::is_empty")]
    pub(crate) promoter: MemoryEntries,
    #[serde(default, skip_serializing_if = "Roster::is_empty")]
    pub(crate) roster: Roster,
    #[serde(default, skip_serializing_if = "Listings::is_empty")]
    pub(crate) listings: Listings,
    /// The cluster id, if a recovery has produced it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) recovered_as: Option<u64>,
    /// The number of voters, without one that was promoted in place of a failed voter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) settled_voters: Option<usize>,
    /// The incarnation of each server under a stop hold, at the time of its approval.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) held: BTreeMap<ServerId, u64>,
}

/// What only the exporting leader knows about a ledger. It is neither stored nor compared.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExportInfo {
    /// When it was exported, on that leader's clock.
    pub(crate) exported_at: Time,
    /// Set by the default `ApplicationIntegration::store_ledger`, which stores nothing.
    pub(crate) discarded: Arc<AtomicBool>,
    /// Set by `RaftApplication` if a server's `LedgerStateMachine` is missing or hidden.
    #[cfg_attr(not(feature = "tokio"), allow(dead_code, reason = "only the driver reads it"))]
    pub(crate) wrapper_fault: Arc<OnceLock<String>>,
}

impl Eq for ExportInfo {}

impl PartialEq for ExportInfo {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// A rejected ledger. The leader starts without history, and nothing else was changed. A retry fails again.
///
/// If [`LedgerError::is_unreadable`] returns true, the operator overrides are unknown.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum LedgerError {
    /// This version does not support the ledger's format.
    #[error("failed to decode the ledger: {why}")]
    Unreadable {
        /// The decoding error.
        why: String,
    },
    /// The checksum does not match, or the contents are invalid.
    #[error("the ledger is corrupt: {what}")]
    Corrupt {
        /// The check that failed.
        what: &'static str,
    },
    /// The ledger belongs to another cluster: too few of its voters are members here.
    #[error("the ledger belongs to another cluster: {members} of its {voters} voters are members here")]
    Foreign {
        /// How many of its voters are members here.
        members: usize,
        /// The number of voters in the ledger.
        voters: usize,
    },
    /// The ledger was not written by an earlier leader of this cluster.
    #[error("the ledger is from term {made}, which is not before the current term {current}")]
    NotEarlier {
        /// The term in which it was written.
        made: Term,
        /// The current term.
        current: Term,
    },
    /// The ledger's configuration is newer than the current one, so it belongs to a different history.
    #[error("the ledger is for configuration index {made}, which is ahead of the current index {current}")]
    Ahead {
        /// The log index of the ledger's configuration.
        made: LogIndex,
        /// The log index of the current configuration.
        current: LogIndex,
    },
    /// The ledger is older than [`Ledger::AGE_MAX`].
    #[error("the ledger is {} old; the limit is {}", humantime::format_duration(*.age), humantime::format_duration(Ledger::AGE_MAX))]
    TooOld {
        /// Its age, as reported by the application.
        age: Duration,
    },
}

impl LedgerError {
    /// Returns a stable error code.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Unreadable { .. } => "unreadable",
            Self::Corrupt { .. } => "corrupt",
            Self::Foreign { .. } => "foreign",
            Self::NotEarlier { .. } => "not-earlier",
            Self::Ahead { .. } => "ahead",
            Self::TooOld { .. } => "too-old",
        }
    }
}

impl LedgerError {
    /// Returns whether the contents, including the operator overrides, are unknown.
    #[must_use]
    pub const fn is_unreadable(&self) -> bool {
        matches!(self, Self::Unreadable { .. } | Self::Corrupt { .. })
    }
}

impl Ledger {
    /// Returns the term in which the ledger was written.
    #[must_use]
    pub const fn term(&self) -> Term {
        self.term
    }

    /// The maximum age at which health history is imported. Within this time a server is unlikely to have failed
    /// and recovered unobserved more than once.
    pub const AGE_MAX: Duration = Duration::from_secs(60);
    /// The maximum number of servers in a ledger.
    pub const SERVERS_MAX: usize = 65_536;
}
