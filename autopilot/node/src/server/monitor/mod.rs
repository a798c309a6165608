//! Watches this server's certificates and security settings.

pub(crate) mod certificates;

use std::sync::Arc;

use raft::Raft;

use crate::network::gossip::Members;
use crate::network::security::Security;
use crate::network::security::posture::Posture;

#[derive(Debug)]
pub(crate) struct SecurityMonitor {
    pub(crate) node_name: String,
    pub(crate) raft: Raft,
    pub(crate) members: Members,
    pub(crate) security: Arc<Security>,
}

impl SecurityMonitor {
    pub(crate) fn has_peers(&self) -> bool {
        self.raft.configuration().configuration.servers().iter().any(|server| server.id != *self.raft.id())
    }

    pub(crate) fn posture(&self) -> Posture {
        Posture::running(&self.security, &self.members.keyring())
    }
}
