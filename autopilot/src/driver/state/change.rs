//! Membership and leadership changes, and how to recognize their outcome in Raft's view of the cluster.

use raft_types::{Configuration, LogIndex, ServerAddress, ServerId};

use crate::model::{Actor, ClusterView, InputsHash, Reason, Step};

/// The state that a change is based on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Precondition {
    /// The configuration index.
    pub(crate) index: LogIndex,
    /// The hash of the control loop's inputs at the time that the change was decided.
    pub(crate) inputs: Option<InputsHash>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// A step that the control loop chose.
    Step(Step),
    /// A requested removal.
    Remove { id: ServerId, was_voter: bool },
    /// A new member, or an address change.
    Add { id: ServerId, address: ServerAddress, as_voter: bool },
    /// A requested leadership transfer.
    Transfer(ServerId),
}

impl Change {
    pub(crate) const fn server(&self) -> &ServerId {
        match self {
            Self::Step(step) => step.id(),
            Self::Remove { id, .. } | Self::Add { id, .. } | Self::Transfer(id) => id,
        }
    }

    pub(crate) const fn demoted_or_removed(&self) -> Option<&ServerId> {
        match self {
            Self::Step(step) => step.demoted_or_removed(),
            Self::Remove { id, .. } => Some(id),
            Self::Add { .. } | Self::Transfer(_) => None,
        }
    }

    /// Whether the view reflects this change.
    pub(crate) fn is_reflected_in(&self, view: &ClusterView) -> bool {
        let configuration = &view.configuration;
        match self {
            Self::Step(Step::Promote { id, .. }) => is_voter(configuration, id),
            Self::Step(Step::Demote { id }) => {
                configuration.server(id).is_some() && !is_voter(configuration, id)
            }
            Self::Step(Step::Remove { id, .. }) | Self::Remove { id, .. } => {
                configuration.server(id).is_none()
            }
            Self::Step(Step::Swap { id, out, .. }) => {
                is_voter(configuration, id) && !is_voter(configuration, out)
            }
            Self::Add { id, address, .. } => {
                configuration.server(id).is_some_and(|server| server.address == *address)
            }
            Self::Step(Step::Transfer { id }) | Self::Transfer(id) => view.leader.as_ref() == Some(id),
        }
    }

    /// Whether both changes have the same effect, so that a view cannot tell them apart.
    pub(crate) fn has_same_effect(&self, other: &Self) -> bool {
        match (self.removed_server(), other.removed_server()) {
            (Some(one), Some(other)) => one == other,
            _ => self == other,
        }
    }

    const fn removed_server(&self) -> Option<&ServerId> {
        match self {
            Self::Step(Step::Remove { id, .. }) | Self::Remove { id, .. } => Some(id),
            _ => None,
        }
    }

    pub(crate) const fn is_transfer(&self) -> bool {
        matches!(self, Self::Step(Step::Transfer { .. }) | Self::Transfer(_))
    }
}

fn is_voter(configuration: &Configuration, id: &ServerId) -> bool {
    configuration.voters().any(|voter| voter.id == *id)
}

impl std::fmt::Display for Change {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Step(step) => step.fmt(f),
            Self::Remove { id, .. } => write!(f, "remove server {id}"),
            Self::Add { id, address, .. } => write!(f, "add server {id} at {address}"),
            Self::Transfer(id) => write!(f, "transfer leadership to server {id}"),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct ChangeRequest {
    pub(crate) change: Change,
    pub(crate) reason: Reason,
    pub(crate) by: Actor,
    pub(crate) precondition: Precondition,
}

impl ChangeRequest {
    /// Whether the outcome is final, because a configuration newer than that of its precondition is committed.
    pub(crate) fn has_final_outcome(&self, view: &ClusterView) -> bool {
        view.configuration_committed && view.configuration_index > self.precondition.index
    }
}
