//! Refuses settings that would leave a server open by accident.

use std::net::SocketAddr;

use super::error::ConfigError;
use super::security::SecurityConfig;
use super::server::ServerConfig;
use crate::network::gossip::Keyring;
use crate::network::security::cluster_key::KeyConfig;
use crate::network::security::posture::{Port, Posture};

const SAY_INSECURE: &str = "AUTOPILOT_AGENT_INSECURE=true (or --insecure, or Builder::insecure)";

fn is_exposed(address: SocketAddr) -> bool {
    !address.ip().to_canonical().is_loopback()
}

impl SecurityConfig {
    fn posture(&self, raft_tls: bool, gossip: &Keyring) -> Posture {
        let cluster_key = self.cluster_key.as_ref().map(KeyConfig::plaintext);
        Posture::new(self.tls.as_ref(), raft_tls, cluster_key, &self.tokens, gossip)
    }

    /// Checks the address of an HTTP port without a Raft server behind it.
    pub(crate) fn check_http_address(&self, address: SocketAddr) -> Result<(), ConfigError> {
        match self.posture(false, &Keyring::default()).lack(Port::Http) {
            Some(lack) if is_exposed(address) && !self.insecure => Err(ConfigError::Value {
                key: "listen",
                message: format!("{address} is not loopback, and {lack}"),
            }),
            _ => Ok(()),
        }
    }
}

impl ServerConfig {
    pub(crate) fn posture(&self) -> Posture {
        self.security.posture(self.base.raft_tls.files().is_some(), &self.gossip)
    }

    /// Describes the ports that other machines could use without credentials.
    pub(crate) fn exposure(&self) -> Option<String> {
        let (config, posture) = (&self.base, self.posture());
        let mut open = Vec::new();
        for (port, address) in [
            (Port::Raft, config.raft_addr),
            (Port::Gossip, config.gossip_addr),
            (Port::Http, config.http_addr),
        ] {
            if is_exposed(address)
                && let Some(lack) = posture.lack(port)
            {
                open.push(format!("at {address}, {lack}"));
            }
        }
        (!open.is_empty()).then(|| open.join("; "))
    }

    /// Returns a warning if `insecure` is set although every port is protected.
    pub(crate) fn needless_insecure(&self) -> Option<String> {
        let posture = self.posture();
        let is_secured =
            [Port::Raft, Port::Gossip, Port::Http].iter().all(|port| posture.lack(*port).is_none());
        let text = "insecure is set, but this server is secured; remove it, so that a start without these settings is refused";
        (is_secured && self.security.insecure).then(|| text.to_owned())
    }

    pub(crate) fn check_one_source_of_tls(&self) -> Result<(), ConfigError> {
        let SecurityConfig { cluster_key, tls, .. } = &self.security;
        if cluster_key.is_some() && (tls.is_some() || self.base.raft_tls.files().is_some()) {
            let message =
                "conflicts with the certificates in [tls] or [raft]; use either a cluster key or a CA";
            return Err(ConfigError::Value { key: "cluster_key_file", message: message.to_owned() });
        }
        Ok(())
    }

    /// Checks that the security settings fit together, and protect every port that other machines can reach.
    pub(crate) fn check_exposure(&self) -> Result<(), ConfigError> {
        self.check_one_source_of_tls()?;
        let Some(open) = self.exposure().filter(|_| !self.security.insecure) else { return Ok(()) };
        let message = format!(
            "this server would be open to other machines: {open}. To join a secured cluster, give it the other servers' \
             settings. For a new cluster, give every server a cluster key (autopilot key new, --cluster-key-file) and a \
             token (autopilot token new). To keep a cluster open on a \
             trusted network, or until it is secured, set {SAY_INSECURE}"
        );
        Err(ConfigError::Value { key: "bind", message })
    }

    /// Checks that the data directory was not served with more security. Blocks.
    pub(crate) fn check_previous_run(&self) -> Result<(), ConfigError> {
        let Some(weaker) = self.posture().weaker_than_recorded(&self.base.data_dir) else { return Ok(()) };
        let problem = format!("this server is less secured than in its previous run: {weaker}");
        if self.security.insecure {
            tracing::warn!("{problem}; check its configuration");
            return Ok(());
        }
        let message = format!(
            "{problem}. Restore its security settings. If the change is intended, start it once with {SAY_INSECURE}"
        );
        Err(ConfigError::Value { key: "data_dir", message })
    }
}
