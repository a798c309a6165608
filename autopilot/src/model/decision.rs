//! Plans, steps and decisions: the result of a round.

use std::fmt;

use raft_types::{
    Configuration, ConfigurationChange, ConfigurationError, LogIndex, ServerAddress, ServerId, Suffrage,
    Term, Time,
};
use serde::{Deserialize, Serialize};

use super::Reason;

/// The result of a round: at most one step, and a decision for every change that was considered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// When it was made.
    pub at: Time,
    /// The Raft term it is valid in.
    pub term: Term,
    /// The log index of the configuration it is based on; the step is refused on any other.
    pub configuration_index: LogIndex,
    /// The step, if one is due and safe.
    pub step: Option<PlannedStep>,
    /// The changes that were considered, in order of priority.
    pub decisions: Vec<Decision>,
}

/// A step and why it is taken.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedStep {
    /// What to do.
    pub step: Step,
    /// The rule or proposal that calls for the step.
    pub reason: Reason,
}

/// A membership change or a leadership transfer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
#[allow(missing_docs, reason = "the remaining fields are self-explanatory")]
pub enum Step {
    /// Promote a non-voter.
    Promote {
        id: ServerId,
        /// Its address in the Raft configuration.
        address: ServerAddress,
    },
    /// Demote a voter.
    Demote { id: ServerId },
    /// Remove a dead server.
    Remove {
        id: ServerId,
        /// Whether it is stale or failed, and whether it votes.
        class: DeadClass,
    },
    /// Replace a voter with a standby in one atomic change.
    Swap {
        /// The server to promote.
        id: ServerId,
        /// Its address in the Raft configuration.
        address: ServerAddress,
        /// The voter to replace.
        out: ServerId,
        /// Set if `out` is dead and is removed. With `None` it is demoted to a non-voter.
        class: Option<DeadClass>,
    },
    /// Transfer leadership.
    Transfer {
        /// The new leader.
        id: ServerId,
    },
}

impl Step {
    /// The affected server; for a swap, the one that is promoted.
    #[must_use]
    pub const fn id(&self) -> &ServerId {
        match self {
            Self::Promote { id, .. }
            | Self::Demote { id }
            | Self::Remove { id, .. }
            | Self::Swap { id, .. }
            | Self::Transfer { id } => id,
        }
    }

    /// The server that the step demotes or removes.
    #[must_use]
    pub const fn demoted_or_removed(&self) -> Option<&ServerId> {
        match self {
            Self::Demote { id } | Self::Remove { id, .. } => Some(id),
            Self::Swap { out, .. } => Some(out),
            Self::Promote { .. } | Self::Transfer { .. } => None,
        }
    }

    /// The membership changes that the step makes atomically; none for a leadership transfer.
    #[must_use]
    pub fn changes(&self) -> Vec<ConfigurationChange> {
        let promote = |id: &ServerId, address: &ServerAddress| ConfigurationChange::AddVoter {
            id: id.clone(),
            address: address.clone(),
        };
        let demote = |id: &ServerId| ConfigurationChange::DemoteVoter { id: id.clone() };
        match self {
            Self::Promote { id, address } => vec![promote(id, address)],
            Self::Demote { id } => vec![demote(id)],
            Self::Remove { id, .. } => vec![ConfigurationChange::RemoveServer { id: id.clone() }],
            Self::Swap { id, address, out, class: None } => vec![promote(id, address), demote(out)],
            Self::Swap { id, address, out, class: Some(_) } => {
                vec![promote(id, address), ConfigurationChange::RemoveServer { id: out.clone() }]
            }
            Self::Transfer { .. } => Vec::new(),
        }
    }

    /// The configuration after the step has completed; unchanged for a leadership transfer.
    ///
    /// # Errors
    /// When the changes do not fit the configuration.
    pub fn apply(&self, before: &Configuration) -> Result<Configuration, ConfigurationError> {
        let after = before.apply_all(&self.changes())?;
        Ok(after.leave_joint())
    }

    /// What kind of step it is.
    #[must_use]
    pub const fn action(&self) -> Action {
        match self {
            Self::Promote { .. } => Action::Promote,
            Self::Demote { .. } => Action::Demote,
            Self::Remove { .. } => Action::Remove,
            Self::Swap { .. } => Action::Swap,
            Self::Transfer { .. } => Action::Transfer,
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Promote { id, address } => write!(f, "promote server {id} at {address}"),
            Self::Demote { id } => write!(f, "demote server {id}"),
            Self::Remove { id, class } => write!(f, "remove {class} {id}"),
            Self::Swap { id, out, class: None, .. } => {
                write!(f, "replace voter {out} with standby {id}")
            }
            Self::Swap { id, out, class: Some(class), .. } => {
                write!(f, "replace {class} {out} with standby {id}")
            }
            Self::Transfer { id } => write!(f, "transfer leadership to server {id}"),
        }
    }
}

/// A kind of step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Promote a non-voter.
    Promote,
    /// Demote a voter.
    Demote,
    /// Remove a server from the configuration.
    Remove,
    /// Replace a voter with a non-voter.
    Swap,
    /// Transfer leadership.
    Transfer,
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Promote => "promote",
            Self::Demote => "demote",
            Self::Remove => "remove",
            Self::Swap => "swap",
            Self::Transfer => "transfer",
        })
    }
}

/// The class of a dead server. It is *stale* if the application does not know it, and *failed* if the application
/// reports it as failed or left. The classes are in removal order: non-voters first, because their removal cannot
/// affect quorum, and stale servers before failed ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DeadClass {
    /// A non-voter that the application does not know.
    StaleNonvoter,
    /// A non-voter that failed or left.
    FailedNonvoter,
    /// A voter that the application does not know.
    StaleVoter,
    /// A voter that failed or left.
    FailedVoter,
}

impl DeadClass {
    /// The class of a dead member.
    #[must_use]
    pub const fn of(known: bool, suffrage: Suffrage) -> Self {
        match (known, suffrage) {
            (false, Suffrage::Nonvoter) => Self::StaleNonvoter,
            (true, Suffrage::Nonvoter) => Self::FailedNonvoter,
            (false, Suffrage::Voter) => Self::StaleVoter,
            (true, Suffrage::Voter) => Self::FailedVoter,
        }
    }

    /// Whether such a server votes.
    #[must_use]
    pub const fn is_voter(self) -> bool {
        matches!(self, Self::StaleVoter | Self::FailedVoter)
    }

    /// Whether the application knows such a server, and therefore must be notified of its removal.
    #[must_use]
    pub const fn is_failed(self) -> bool {
        matches!(self, Self::FailedNonvoter | Self::FailedVoter)
    }
}

impl fmt::Display for DeadClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::StaleNonvoter => "stale non-voter",
            Self::FailedNonvoter => "failed non-voter",
            Self::StaleVoter => "stale voter",
            Self::FailedVoter => "failed voter",
        })
    }
}

/// The decision about one step that the promotion policy, an operator or a rule proposed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// The affected server. A policy may name servers that do not exist.
    pub server: ServerId,
    /// The proposed action.
    pub action: Action,
    /// Whether the action is taken now, has to wait or is refused.
    pub verdict: Verdict,
    /// The rule or proposal that led to the verdict.
    pub reason: Reason,
}

impl fmt::Display for Decision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} {}: {} ({}: {})",
            self.action,
            self.server,
            self.verdict,
            self.reason.code(),
            self.reason
        )
    }
}

/// The outcome of a proposed step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// It is the step of this plan.
    Chosen,
    /// It is allowed, but has to wait.
    Deferred,
    /// It is not allowed in the current state.
    Refused,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Chosen => "chosen",
            Self::Deferred => "deferred",
            Self::Refused => "refused",
        })
    }
}
