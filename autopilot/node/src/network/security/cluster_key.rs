//! The cluster key, from which a server gets TLS on both TCP ports, and its gossip key.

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
