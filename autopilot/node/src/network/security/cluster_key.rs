//! The cluster key, from which a server gets TLS on both TCP ports, and its gossip key.

use raft::internals::Keys;
use raft::transport::tls::{ClusterKey, Plaintext};

use crate::network::gossip::{Key, KeyError, Keyring, PlaintextMode};

#[derive(Clone, Debug)]
pub(crate) struct KeyConfig {
    pub(crate) keys: Vec<ClusterKey>,
    pub(crate) plain: PlaintextMode,
}

impl KeyConfig {
    pub(crate) const fn plaintext(&self) -> Plaintext {
        match self.plain {
            PlaintextMode::Refuse => Plaintext::Refuse,
            PlaintextMode::Accept => Plaintext::Accept,
            PlaintextMode::Send => Plaintext::Send,
        }
    }

    /// Refuses a reload that skips a step, because that would cut this server off from the peers that have not reloaded yet.
    pub(crate) fn check_step_from(&self, running: &Keys) -> Result<(), String> {
        let ids: Vec<String> = self.keys.iter().map(ClusterKey::id).collect();
        let step = match (running.plaintext(), self.plaintext()) {
            (_, Plaintext::Send) => return Ok(()),
            (None, _) => "set cluster_key_plain = \"send\"",
            (Some(Plaintext::Send), Plaintext::Refuse) => "set cluster_key_plain = \"accept\"",
            _ if !running.ids().contains(&ids[0].as_str()) => "add the new key below the present one",
            _ if running.dialling_key().is_some_and(|used| !ids.iter().any(|id| id == used)) => {
                "move the new key above the old one, and keep both"
            }
            _ => return Ok(()),
        };
        Err(format!(
            "this change of the cluster key skips a step, and would cut this server off; first {step}, and reload \
             all servers. If the others already have these settings, restart this one instead"
        ))
    }

    /// Returns the keys for gossip. A cluster that already has some of its own changes over in the same three steps, and its
    /// gossip is never weaker meanwhile.
    pub(crate) fn gossip(&self, own: &Keyring) -> Result<Keyring, KeyError> {
        let derived: Vec<Key> = self.keys.iter().map(|key| Key::from_bytes(key.derive("gossip"))).collect();
        match (own.plain(), self.plain) {
            (None, plain) => Keyring::new(derived, plain),
            (Some(plain), PlaintextMode::Send) => Keyring::new([own.keys(), &derived].concat(), plain),
            (Some(PlaintextMode::Refuse), _) => {
                Keyring::new([&derived, own.keys()].concat(), PlaintextMode::Refuse)
            }
            (Some(_), plain) => Keyring::new([&derived, own.keys()].concat(), plain),
        }
    }
}
