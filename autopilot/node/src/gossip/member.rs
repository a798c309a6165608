//! One server as gossip shows it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use super::identity::Profile;

/// What gossip knows about a member's life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Liveness {
    /// It answers.
    Alive,
    /// It went on purpose, or was sent away.
    Left,
    /// It stopped answering.
    Failed,
}

/// One member.
#[derive(Clone, Debug)]
pub struct MemberView {
    /// Where its gossip listens.
    pub gossip: SocketAddr,
    /// The number of its present life: it grows with each start of the server and stays the same for as long as it runs.
    pub life: u64,
    /// Whether it lives.
    pub liveness: Liveness,
    /// When this server noticed the present liveness.
    pub since: Instant,
    /// What it says about itself.
    pub profile: Profile,
}

/// All members by name then id, this server included.
pub type MemberList = Arc<[MemberView]>;
