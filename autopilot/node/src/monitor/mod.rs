//! Watches the expiry of certificates and the security settings of the other servers.

pub(crate) mod certificates;
// Compares the servers' security settings.
pub(crate) mod posture;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use raft::Raft;

use crate::gossip::Members;
use crate::peer_client::{LeaderClient, PeerClient};
use crate::security::Security;
use crate::security::posture::Posture;

#[derive(Debug)]
pub(crate) struct SecurityMonitor {
    pub(crate) node_name: String,
    pub(crate) raft: Raft,
    pub(crate) members: Members,
    pub(crate) security: Arc<Security>,
    pub(crate) peers: PeerClient,
    pub(crate) leader: LeaderClient,
    /// On the leader, the certificates that expire soon: by server id, the expiry and the time of the report.
    pub(crate) expiring: Mutex<BTreeMap<String, (u64, Instant)>>,
    /// On the leader, a warning for each server with weaker security settings than the others.
    pub(crate) weak_security_warnings: Mutex<Vec<String>>,
}

impl SecurityMonitor {
    /// Returns whether the cluster has other members.
    pub(crate) fn has_peers(&self) -> bool {
        self.raft.configuration().configuration.servers().iter().any(|server| server.id != *self.raft.id())
    }

    /// Returns this server's security posture: the level at which each security feature is enabled.
    pub(crate) fn posture(&self) -> Posture {
        Posture::running(&self.security, &self.members.keyring())
    }
}
