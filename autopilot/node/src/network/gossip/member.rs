//! Gossip's view of a server.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use super::identity::Profile;

/// A member's status according to gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Liveness {
    /// The member responds.
    Alive,
    /// The member left gracefully or was forced to leave.
    Left,
    /// The member stopped responding.
    Failed,
}

/// A snapshot of one member.
#[derive(Clone, Debug)]
pub struct MemberView {
    /// The gossip address.
    pub gossip: SocketAddr,
    /// The member's [generation](super::Identity::life).
    pub life: u64,
    /// The current status.
    pub liveness: Liveness,
    /// When this server first observed the current status.
    pub since: Instant,
    /// What the member advertises about itself.
    pub profile: Profile,
}

impl MemberView {
    pub(crate) const fn generation(&self) -> u64 {
        self.life
    }
}

/// All members, including this server, sorted by name and then id.
pub type MemberList = Arc<[MemberView]>;
