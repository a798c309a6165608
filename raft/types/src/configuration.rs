//! Cluster membership, its validation and changes to it.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use crate::{ClusterId, History, Incarnation, ServerAddress, ServerId};

/// Whether a server counts towards quorums.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum Suffrage {
    /// Votes, and counts for commits.
    Voter,
    /// Receives the log but does not vote or count for commits. Also known as a learner.
    #[doc(alias = "Learner")]
    Nonvoter,
}

/// One member of a [`Configuration`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Server {
    /// The server's id.
    pub id: ServerId,
    /// The server's Raft address.
    pub address: ServerAddress,
    /// Whether it votes.
    pub suffrage: Suffrage,
    /// For a voter, only this incarnation counts towards quorums. For a non-voter, any value other than
    /// [`Incarnation::BOOTSTRAP`] makes the leader promote it once it has responded and caught up.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Incarnation::is_bootstrap"))]
    pub incarnation: Incarnation,
}

impl Server {
    /// A voting member.
    pub fn voter(id: impl Into<ServerId>, address: impl Into<ServerAddress>) -> Self {
        Self {
            id: id.into(),
            address: address.into(),
            suffrage: Suffrage::Voter,
            incarnation: Incarnation::BOOTSTRAP,
        }
    }

    /// A member that does not vote.
    pub fn nonvoter(id: impl Into<ServerId>, address: impl Into<ServerAddress>) -> Self {
        Self { suffrage: Suffrage::Nonvoter, ..Self::voter(id, address) }
    }
}

/// The members of a cluster, in the order in which they were added.
///
/// While several voters change at once the configuration is *joint* (Raft paper, section 6): every decision
/// needs a quorum of both the old and the new voters.
///
/// Equality compares only the members and ignores the cluster id ([`Configuration::cluster`]).
#[derive(Clone, Debug, Default)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Configuration {
    servers: Vec<Server>,
    /// The members of the old configuration; empty unless joint.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Vec::is_empty"))]
    outgoing: Vec<Server>,
    /// See [`Configuration::raw_cluster_id`].
    #[cfg_attr(feature = "serde", serde(rename = "epoch", default, skip_serializing_if = "is_zero"))]
    cluster_id: u64,
    /// Set only in the metadata of a snapshot, whose own fields are fixed by released programs.
    #[cfg_attr(feature = "serde", serde(default, skip_serializing_if = "Option::is_none"))]
    history: Option<Arc<History>>,
}

/// Used by `skip_serializing_if`.
#[cfg(feature = "serde")]
#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl PartialEq for Configuration {
    fn eq(&self, other: &Self) -> bool {
        (&self.servers, &self.outgoing) == (&other.servers, &other.outgoing)
    }
}

impl Eq for Configuration {}

impl Hash for Configuration {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.servers, &self.outgoing).hash(state);
    }
}

impl Configuration {
    /// Creates a configuration without validating it, as decoders and tests require. See
    /// [`Configuration::validate`].
    #[must_use]
    pub const fn new(servers: Vec<Server>) -> Self {
        Self { servers, outgoing: Vec::new(), cluster_id: 0, history: None }
    }

    /// A joint configuration for the transition from `outgoing` to `servers`; not joint if `outgoing` is
    /// empty.
    #[must_use]
    pub const fn joint(servers: Vec<Server>, outgoing: Vec<Server>) -> Self {
        Self { servers, outgoing, cluster_id: 0, history: None }
    }

    /// Sets the raw cluster id ([`ClusterId`]).
    #[must_use]
    pub const fn with_raw_cluster_id(mut self, cluster_id: u64) -> Self {
        self.cluster_id = cluster_id;
        self
    }

    /// The raw value of [`Configuration::cluster`]; zero if there is none.
    #[must_use]
    pub const fn raw_cluster_id(&self) -> u64 {
        self.cluster_id
    }

    /// The cluster id. It is generated at bootstrap and replaced by a forced recovery; servers get the same
    /// new id only if they recover to the same members from the same last entry. Servers with different ids
    /// reject each other. `None` only if some members do not support cluster ids (older versions or other
    /// implementations).
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        (self.cluster_id != 0 && self.cluster_id != ClusterId::UNKNOWN.0)
            .then_some(ClusterId(self.cluster_id))
    }

    /// The history that a snapshot's configuration carries. A custom store or transport that does not use serde keeps it
    /// with this and [`Configuration::with_history`].
    #[must_use]
    pub fn history(&self) -> Option<&History> {
        self.history.as_deref()
    }

    /// Sets or removes the [history](Configuration::history).
    #[must_use]
    pub fn with_history(self, history: Option<History>) -> Self {
        Self { history: history.map(Arc::new), ..self }
    }

    /// Returns a copy in which `server` replaces the member with the same id, if there is one.
    #[must_use]
    pub fn with(&self, server: Server) -> Self {
        let mut next = self.clone();
        if let Some(member) = next.servers.iter_mut().find(|member| member.id == server.id) {
            *member = server;
        }
        next
    }

    /// The members; while joint, the new ones.
    #[must_use]
    pub fn servers(&self) -> &[Server] {
        &self.servers
    }

    /// The members of the old configuration; empty unless joint.
    #[must_use]
    pub fn outgoing(&self) -> &[Server] {
        &self.outgoing
    }

    /// Whether two sets of voters must agree.
    #[must_use]
    pub const fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// The final configuration that a joint one leads to; otherwise a copy.
    #[must_use]
    pub fn leave_joint(&self) -> Self {
        Self::new(self.servers.clone()).with_raw_cluster_id(self.cluster_id)
    }

    /// The bootstrap form of this configuration: not joint, with [`Incarnation::BOOTSTRAP`] for every member.
    #[must_use]
    pub fn for_bootstrap(&self) -> Self {
        let reset = |server: &Server| Server { incarnation: Incarnation::BOOTSTRAP, ..server.clone() };
        Self::new(self.servers.iter().map(reset).collect()).with_raw_cluster_id(self.cluster_id)
    }

    /// All servers that receive the log, including outgoing members while joint.
    pub fn all_servers(&self) -> impl Iterator<Item = &Server> {
        let is_outgoing_only = |server: &&Server| !self.servers.iter().any(|s| s.id == server.id);
        self.servers.iter().chain(self.outgoing.iter().filter(is_outgoing_only))
    }

    /// Finds a server by id, including outgoing members.
    #[must_use]
    pub fn server(&self, id: &ServerId) -> Option<&Server> {
        self.servers.iter().chain(&self.outgoing).find(|s| s.id == *id)
    }

    /// Finds a server by address, including outgoing members.
    #[must_use]
    pub fn server_at(&self, address: &ServerAddress) -> Option<&Server> {
        self.servers.iter().chain(&self.outgoing).find(|s| s.address == *address)
    }

    /// Whether this server votes, in either set while joint.
    #[must_use]
    pub fn is_voter(&self, id: &ServerId) -> bool {
        self.quorum_sets().any(|set| set.iter().any(|s| s.id == *id && s.suffrage == Suffrage::Voter))
    }

    /// Whether this incarnation of a server votes, in either set while joint.
    #[must_use]
    pub fn is_voter_as(&self, id: &ServerId, incarnation: Incarnation) -> bool {
        let is_match =
            |s: &Server| s.id == *id && s.suffrage == Suffrage::Voter && s.incarnation == incarnation;
        self.quorum_sets().any(|set| set.iter().any(is_match))
    }

    /// Finds a server by id. While joint, prefers the set in which it is a voter.
    #[must_use]
    pub fn voter_or_member(&self, id: &ServerId) -> Option<&Server> {
        let mut all = self.quorum_sets().flatten();
        all.find(|s| s.id == *id && s.suffrage == Suffrage::Voter).or_else(|| self.server(id))
    }

    /// The member sets that each need their own quorum: one, or two while joint.
    pub fn quorum_sets(&self) -> impl Iterator<Item = &[Server]> {
        [self.servers.as_slice(), self.outgoing.as_slice()].into_iter().take(1 + usize::from(self.is_joint()))
    }

    /// The voting members; while joint, the new ones.
    pub fn voters(&self) -> impl Iterator<Item = &Server> {
        self.servers.iter().filter(|s| s.suffrage == Suffrage::Voter)
    }

    /// How many members vote.
    #[must_use]
    pub fn voters_count(&self) -> usize {
        self.voters().count()
    }

    /// The quorum size: a majority of the voters. It is one if there are no voters, so that nothing can
    /// commit.
    #[must_use]
    pub fn quorum(&self) -> usize {
        self.voters_count() / 2 + 1
    }

    /// Whether there are no members, as on a server that has neither bootstrapped nor joined a cluster.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.servers.is_empty()
    }

    /// Checks what every configuration in a log must satisfy.
    ///
    /// # Errors
    /// An id or address is empty, invalid (see [`is_valid_name`]) or duplicated, or a member set has no
    /// voter.
    pub fn validate(&self) -> Result<(), ConfigurationError> {
        self.quorum_sets().try_for_each(Self::validate_set)
    }

    fn validate_set(servers: &[Server]) -> Result<(), ConfigurationError> {
        for (position, server) in servers.iter().enumerate() {
            if server.id.is_empty() {
                return Err(ConfigurationError::EmptyId { address: server.address.clone() });
            }
            if server.address.is_empty() {
                return Err(ConfigurationError::EmptyAddress { id: server.id.clone() });
            }
            if !is_valid_name(server.id.as_str()) {
                return Err(ConfigurationError::UnfitName { what: "id", position });
            }
            if !is_valid_name(server.address.as_str()) {
                return Err(ConfigurationError::UnfitName { what: "address", position });
            }
            for earlier in &servers[..position] {
                if earlier.id == server.id {
                    return Err(ConfigurationError::RepeatedId { id: server.id.clone() });
                }
                if earlier.address == server.address {
                    return Err(ConfigurationError::RepeatedAddress {
                        address: server.address.clone(),
                        first: earlier.id.clone(),
                        second: server.id.clone(),
                    });
                }
            }
        }
        if servers.iter().any(|s| s.suffrage == Suffrage::Voter) {
            Ok(())
        } else {
            Err(ConfigurationError::NoVoters)
        }
    }

    /// Applies several changes at once. The result is joint unless at most one voter is added or removed, in
    /// which case the old and new quorums already overlap.
    ///
    /// # Errors
    /// Those of [`Configuration::apply`], for the result of all changes together.
    pub fn apply_all(&self, changes: &[ConfigurationChange]) -> Result<Self, ConfigurationError> {
        let mut next = self.clone();
        for change in changes {
            next.change(change)?;
        }
        next.validate()?;
        let differs = |a: &Self, b: &Self| a.voters().filter(|s| !b.is_voter(&s.id)).count();
        if differs(self, &next) + differs(&next, self) > 1 {
            next.outgoing.clone_from(&self.servers);
        }
        Ok(next)
    }

    /// The configuration after one single-server change. Any quorum of the result and any quorum of `self`
    /// share a server (Raft dissertation, section 4.1).
    ///
    /// Adding an existing member updates its address; adding a voter as non-voter leaves it a voter, as
    /// hashicorp/raft does.
    ///
    /// # Errors
    /// The server to demote or remove is unknown, or the result fails [`Configuration::validate`].
    pub fn apply(&self, change: &ConfigurationChange) -> Result<Self, ConfigurationError> {
        let mut next = self.clone();
        next.change(change)?;
        next.validate()?;
        Ok(next)
    }

    fn change(&mut self, change: &ConfigurationChange) -> Result<(), ConfigurationError> {
        if self.is_joint() {
            return Err(ConfigurationError::Joint);
        }
        let known = self.servers.iter().position(|s| s.id == *change.id());
        match (change, known) {
            (ConfigurationChange::AddVoter { address, .. }, Some(at)) => {
                self.servers[at].address = address.clone();
                self.servers[at].suffrage = Suffrage::Voter;
            }
            (ConfigurationChange::AddNonvoter { address, .. }, Some(at)) => {
                self.servers[at].address = address.clone();
            }
            (ConfigurationChange::AddVoter { id, address }, None) => {
                self.servers.push(Server::voter(id.clone(), address.clone()));
            }
            (ConfigurationChange::AddNonvoter { id, address }, None) => {
                self.servers.push(Server::nonvoter(id.clone(), address.clone()));
            }
            (ConfigurationChange::DemoteVoter { .. }, Some(at)) => {
                self.servers[at].suffrage = Suffrage::Nonvoter;
                self.servers[at].incarnation = Incarnation::BOOTSTRAP;
            }
            (ConfigurationChange::RemoveServer { .. }, Some(at)) => {
                self.servers.remove(at);
            }
            (ConfigurationChange::DemoteVoter { id } | ConfigurationChange::RemoveServer { id }, None) => {
                return Err(ConfigurationError::UnknownServer { id: id.clone() });
            }
        }
        Ok(())
    }
}

/// A single-server membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum ConfigurationChange {
    /// Add a voter, promote a non-voter, or change a voter's address.
    AddVoter {
        /// The server to add, promote or move.
        id: ServerId,
        /// Its Raft address from this change on.
        address: ServerAddress,
    },
    /// Add a non-voter, or change a member's address.
    AddNonvoter {
        /// The server to add or move.
        id: ServerId,
        /// Its Raft address from this change on.
        address: ServerAddress,
    },
    /// Demote a voter to non-voter.
    DemoteVoter {
        /// The voter to demote.
        id: ServerId,
    },
    /// Remove a member.
    RemoveServer {
        /// The member to remove.
        id: ServerId,
    },
}

impl ConfigurationChange {
    /// The one server that the change is about.
    #[must_use]
    pub const fn id(&self) -> &ServerId {
        match self {
            Self::AddVoter { id, .. }
            | Self::AddNonvoter { id, .. }
            | Self::DemoteVoter { id }
            | Self::RemoveServer { id } => id,
        }
    }
}

impl fmt::Display for ConfigurationChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AddVoter { id, address } => write!(f, "add voter {id} at {address}"),
            Self::AddNonvoter { id, address } => write!(f, "add non-voter {id} at {address}"),
            Self::DemoteVoter { id } => write!(f, "demote voter {id}"),
            Self::RemoveServer { id } => write!(f, "remove server {id}"),
        }
    }
}

/// The maximum length of a server id or address, in bytes. The wire protocol rejects longer ones, so a
/// configuration that contained one could never be replicated.
pub const NAME_BYTES_MAX: usize = 1024;

/// Whether `text` is valid as a server id or address: at most [`NAME_BYTES_MAX`] bytes, with no line breaks
/// or control characters.
#[must_use]
pub fn is_valid_name(text: &str) -> bool {
    let is_forbidden = |c: char| c.is_control() || matches!(c, '\u{2028}' | '\u{2029}');
    text.len() <= NAME_BYTES_MAX && !text.contains(is_forbidden)
}

/// Why a configuration is invalid. Nothing was changed, and retrying the same change fails again.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConfigurationError {
    /// A server without an id.
    EmptyId {
        /// Its address.
        address: ServerAddress,
    },
    /// A server without an address.
    EmptyAddress {
        /// Its id.
        id: ServerId,
    },
    /// Two servers have the same id.
    RepeatedId {
        /// The id that they share.
        id: ServerId,
    },
    /// Two servers have the same address.
    RepeatedAddress {
        /// The address that they share.
        address: ServerAddress,
        /// The server that already has the address.
        first: ServerId,
        /// The conflicting server.
        second: ServerId,
    },
    /// Invalid name: an id or address is too long or contains control characters. The value is omitted, so the error
    /// is safe to log.
    #[doc(alias = "InvalidName")]
    UnfitName {
        /// "id" or "address".
        what: &'static str,
        /// The server's zero-based position in the list.
        position: usize,
    },
    /// The configuration would have no voter, so nothing could be committed again.
    NoVoters,
    /// The configuration is joint and cannot be changed until that transition completes.
    Joint,
    /// The server to demote or remove is not a member.
    UnknownServer {
        /// The requested id.
        id: ServerId,
    },
}

impl fmt::Display for ConfigurationError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::EmptyId { address } => write!(f, "the server at {address} has an empty id"),
            Self::EmptyAddress { id } => write!(f, "server {id} has an empty address"),
            Self::RepeatedId { id } => write!(f, "server id {id} appears twice"),
            Self::UnfitName { what, position } => write!(
                f,
                "the {what} of server {} is longer than {NAME_BYTES_MAX} bytes or contains control characters",
                position + 1
            ),
            Self::RepeatedAddress { address, first, second } => {
                write!(f, "address {address} of server {second} already belongs to server {first}")
            }
            Self::NoVoters => f.write_str("the configuration would have no voter"),
            Self::Joint => f.write_str("a joint configuration change is in progress"),
            Self::UnknownServer { id } => write!(f, "server {id} is not in the configuration"),
        }
    }
}

impl std::error::Error for ConfigurationError {}

#[cfg(test)]
mod tests {
    use super::*;

    fn three() -> Configuration {
        Configuration::new(vec![
            Server::voter("a", "a:1"),
            Server::voter("b", "b:1"),
            Server::nonvoter("c", "c:1"),
        ])
    }

    #[test]
    fn nonvoters_never_count() {
        assert_eq!((three().voters_count(), three().quorum()), (2, 2));
        assert!(!three().is_voter(&"c".into()));
    }

    #[test]
    fn adding_voter_as_nonvoter_keeps_its_vote() {
        let change = ConfigurationChange::AddNonvoter { id: "a".into(), address: "a:2".into() };
        let next = three().apply(&change).expect("a plain address change");
        assert!(next.is_voter(&"a".into()));
        assert_eq!(next.server(&"a".into()).expect("still a member").address, "a:2".into());
    }

    fn add(id: &str) -> ConfigurationChange {
        ConfigurationChange::AddVoter { id: id.into(), address: format!("{id}:1").into() }
    }

    #[test]
    fn changing_several_voters_uses_joint_configuration() {
        let swap = [add("c"), ConfigurationChange::RemoveServer { id: "a".into() }];
        let joint = three().apply_all(&swap).expect("a valid swap");
        assert!(joint.is_joint() && joint.is_voter(&"a".into()) && joint.is_voter(&"c".into()));
        assert_eq!(joint.all_servers().count(), 3);
        assert_eq!(joint.apply(&add("d")), Err(ConfigurationError::Joint));
        let target = joint.leave_joint();
        assert!(!target.is_joint() && !target.is_voter(&"a".into()));
        let promoted = three().apply_all(&[add("c")]).expect("a valid promotion");
        assert!(!promoted.is_joint(), "a single promotion needs no joint configuration");
    }

    #[test]
    fn invalid_changes_are_rejected() {
        let unknown = ConfigurationChange::RemoveServer { id: "x".into() };
        assert_eq!(three().apply(&unknown), Err(ConfigurationError::UnknownServer { id: "x".into() }));
        let duplicate = ConfigurationChange::AddVoter { id: "d".into(), address: "a:1".into() };
        assert!(matches!(three().apply(&duplicate), Err(ConfigurationError::RepeatedAddress { .. })));
        for name in ["a\nb", "a\u{1b}[2J", "a\u{2028}", &"n".repeat(NAME_BYTES_MAX + 1)] {
            let id = ConfigurationChange::AddNonvoter { id: name.into(), address: "x:1".into() };
            let address = ConfigurationChange::AddNonvoter { id: "x".into(), address: name.into() };
            for change in [id, address] {
                assert!(
                    matches!(three().apply(&change), Err(ConfigurationError::UnfitName { .. })),
                    "{name:?}"
                );
            }
        }
        let longest = ConfigurationChange::AddNonvoter { id: "ü".repeat(512).into(), address: "x:1".into() };
        three().apply(&longest).expect("1024 bytes of text");
        let single = Configuration::new(vec![Server::voter("a", "a:1")]);
        let last = ConfigurationChange::DemoteVoter { id: "a".into() };
        assert_eq!(single.apply(&last), Err(ConfigurationError::NoVoters));
    }
}
