//! Membership and leadership changes, and how to recognize their outcome in Raft's view of the cluster.

use raft_types::{Configuration, ConfigurationChange, ServerAddress, ServerId};

use super::{ClusterView, Step};

/// A change to submit to the engine.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are self-explanatory")]
pub enum Change {
    /// A step that the control loop chose.
    Step(Step),
    /// A requested removal.
    Remove { id: ServerId, was_voter: bool },
    /// A new member, or an address change.
    Add { id: ServerId, address: ServerAddress, as_voter: bool, is_member: bool },
    /// A requested leadership transfer.
    Transfer(ServerId),
}

#[allow(missing_docs, reason = "the other methods are self-explanatory")]
impl Change {
    pub const fn server(&self) -> &ServerId {
        match self {
            Self::Step(step) => step.id(),
            Self::Remove { id, .. } | Self::Add { id, .. } | Self::Transfer(id) => id,
        }
    }

    pub const fn demoted_or_removed(&self) -> Option<&ServerId> {
        match self {
            Self::Step(step) => step.demoted_or_removed(),
            Self::Remove { id, .. } => Some(id),
            Self::Add { .. } | Self::Transfer(_) => None,
        }
    }

    /// Returns the changes of the configuration; none for a transfer.
    pub fn changes(&self) -> Vec<ConfigurationChange> {
        match self.clone() {
            Self::Step(step) => step.changes(),
            Self::Remove { id, .. } => vec![ConfigurationChange::RemoveServer { id }],
            Self::Add { id, address, as_voter: true, .. } => {
                vec![ConfigurationChange::AddVoter { id, address }]
            }
            Self::Add { id, address, .. } => vec![ConfigurationChange::AddNonvoter { id, address }],
            Self::Transfer(_) => Vec::new(),
        }
    }

    /// Whether the view reflects this change.
    pub fn is_reflected_in(&self, view: &ClusterView) -> bool {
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
    pub fn has_same_effect(&self, other: &Self) -> bool {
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

    pub const fn is_transfer(&self) -> bool {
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
