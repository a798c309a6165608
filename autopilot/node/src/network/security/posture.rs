//! Tracks a server's security posture, the level at which each security feature is enabled, for comparison across
//! reloads, restarts and servers.
//!
//! The levels of the previous run are in `security.json` in the data directory, and a start with lower ones needs `insecure`. A
//! server without any security has no such file, so a damaged one means that it had some.

use std::collections::BTreeMap;
use std::path::Path;

use autopilot::health::Enforcement;
use raft::internals::current_keys;
use raft::transport::tls::Plaintext;
use serde::{Deserialize, Serialize};

use super::Security;
use super::certificates::TlsConfig;
use super::tokens::Tokens;
use crate::network::gossip::{Keyring, PlaintextMode};
use crate::system::files;

/// The file in the data directory that holds the posture of the previous run.
pub(crate) const FILE: &str = "security.json";

/// Each feature with its key and its name in messages.
const FEATURES: [(&str, &str); 5] = [
    ("tls", "TLS"),
    ("raft_tls", "TLS for Raft"),
    ("verify_clients", "client certificate verification"),
    ("tokens", "token authentication"),
    ("gossip_encryption", "gossip encryption"),
];

/// The level of each feature. A feature that is missing is unknown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Posture(BTreeMap<String, Enforcement>);

impl Posture {
    pub(crate) fn new(
        tls: Option<&TlsConfig>,
        raft_tls: bool,
        cluster_key: Option<Plaintext>,
        tokens: &Tokens,
        gossip: &Keyring,
    ) -> Self {
        let level = |on: bool, optional: bool| match (on, optional) {
            (false, _) => Enforcement::Off,
            (true, true) => Enforcement::Optional,
            (true, false) => Enforcement::Required,
        };
        let tls_level = match cluster_key {
            Some(plaintext) => level(plaintext != Plaintext::Send, plaintext == Plaintext::Accept),
            None => level(tls.is_some(), tls.is_some_and(|tls| tls.optional)),
        };
        let levels = [
            tls_level,
            tls_level.max(level(raft_tls, false)),
            level(tls.is_some_and(|tls| tls.verify_clients), false),
            level(tokens.is_enabled(), tokens.is_open()),
            level(
                gossip.plain().is_some_and(|plain| plain != PlaintextMode::Send),
                gossip.plain() == Some(PlaintextMode::Accept),
            ),
        ];
        Self::of(FEATURES.map(|(key, _)| key).into_iter().zip(levels))
    }

    pub(crate) fn of<'a>(levels: impl IntoIterator<Item = (&'a str, Enforcement)>) -> Self {
        Self(levels.into_iter().map(|(key, level)| (key.to_owned(), level)).collect())
    }

    /// Returns the posture of a running server.
    pub(crate) fn running(security: &Security, gossip: &Keyring) -> Self {
        let tls = security.certificates.as_ref().map(|certificates| certificates.current());
        Self::new(
            tls.as_ref().map(|tls| &tls.config),
            security.raft_certificates.is_some(),
            current_keys(&security.keyring).plaintext(),
            &security.tokens(),
            gossip,
        )
    }

    /// Returns the levels as `/v1/agent/self` shows them.
    pub(crate) fn stats(&self) -> BTreeMap<&'static str, String> {
        let known = FEATURES.iter().filter_map(|(key, _)| Some((*key, self.0.get(*key)?)));
        known.map(|(key, level)| (key, level.as_str().to_owned())).collect()
    }

    /// Returns the levels by the features' names in messages.
    pub(crate) fn by_name(&self) -> BTreeMap<String, Enforcement> {
        FEATURES.iter().filter_map(|(key, name)| Some(((*name).to_owned(), *self.0.get(*key)?))).collect()
    }

    /// Describes the features that are weaker than in `other`, as in "TLS is off".
    pub(crate) fn weaker_than(&self, other: &Self) -> Option<String> {
        let weaker = FEATURES.iter().filter_map(|(key, name)| {
            let own = self.0.get(*key)?;
            (own < other.0.get(*key)?).then(|| format!("{name} is {}", own.as_str()))
        });
        Some(weaker.collect::<Vec<_>>().join(", ")).filter(|text| !text.is_empty())
    }

    fn requires(&self, key: &str) -> bool {
        self.0.get(key) == Some(&Enforcement::Required)
    }

    fn is_off(&self) -> bool {
        self.0.values().all(|level| *level == Enforcement::Off)
    }

    /// Describes what a port lacks before other machines may reach it.
    pub(crate) fn lack(&self, port: Port) -> Option<&'static str> {
        let knows_clients = self.requires("tokens") || self.requires("verify_clients");
        match port {
            Port::Raft => (!self.requires("raft_tls")).then_some("Raft accepts plaintext"),
            Port::Gossip => (!self.requires("gossip_encryption")).then_some("gossip accepts plaintext"),
            Port::Http => match (self.requires("tls"), knows_clients) {
                (true, true) => None,
                (true, false) => Some("HTTP needs no token"),
                (false, true) => Some("HTTP accepts plaintext"),
                (false, false) => Some("HTTP accepts plaintext and needs no token"),
            },
        }
    }

    /// Describes what is weaker than in the previous run. Blocks.
    pub(crate) fn weaker_than_recorded(&self, data_dir: &Path) -> Option<String> {
        match std::fs::read(data_dir.join(FILE)).map(|json| serde_json::from_slice::<Self>(&json)) {
            Ok(Ok(recorded)) => self.weaker_than(&recorded),
            // Opening the directory reports what is wrong with it.
            Err(_) if !data_dir.join(FILE).exists() => None,
            _ => self.is_off().then(|| format!("nothing is enabled, and {FILE} cannot be read")),
        }
    }

    /// Stores this posture for the next start. A full disk must not stop a server, so a failure is only logged. Blocks.
    pub(crate) fn record(&self, data_dir: &Path) {
        let path = data_dir.join(FILE);
        let json = serde_json::to_vec(self).expect("a map of texts");
        let recorded = if self.is_off() {
            files::remove(&path)
        } else if std::fs::read(&path).is_ok_and(|stored| stored == json) {
            Ok(())
        } else {
            files::replace(&path, &json)
        };
        if let Err(error) = recorded {
            tracing::warn!(%error, "cannot write {}", path.display());
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Port {
    Raft,
    Gossip,
    Http,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::gossip::Key;

    #[test]
    fn partly_migrated_gossip_encryption_cannot_be_dropped() {
        let key = Key::parse(&format!("{}=", "A".repeat(43))).expect("32 zero bytes");
        let posture = |gossip: &Keyring| Posture::new(None, false, None, &Tokens::default(), gossip);
        let with = |mode| posture(&Keyring::new(vec![key.clone()], mode).expect("one key"));
        let (accepting, required) = (with(PlaintextMode::Accept), with(PlaintextMode::Refuse));
        for weaker in [posture(&Keyring::default()), with(PlaintextMode::Send)] {
            assert_eq!(weaker.weaker_than(&accepting).as_deref(), Some("gossip encryption is off"));
        }
        assert_eq!(accepting.weaker_than(&required).as_deref(), Some("gossip encryption is optional"));
    }
}
