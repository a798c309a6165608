//! Tracks a server's security posture, the level at which each security feature is enabled, for comparison across
//! reloads, restarts and servers.
//!
//! The levels of the previous run are in `security.json` in the data directory. A start with lower ones logs a warning.

use std::collections::BTreeMap;
use std::path::Path;

use autopilot::health::Enforcement;
use serde::{Deserialize, Serialize};

use super::Security;
use super::certificates::TlsConfig;
use super::tokens::Tokens;
use crate::network::gossip::{Keyring, PlaintextMode};

/// The file in the data directory that holds the posture of the previous run.
const FILE: &str = "security.json";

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
    pub(crate) fn new(tls: Option<&TlsConfig>, raft_tls: bool, tokens: &Tokens, gossip: &Keyring) -> Self {
        let level = |on: bool, optional: bool| match (on, optional) {
            (false, _) => Enforcement::Off,
            (true, true) => Enforcement::Optional,
            (true, false) => Enforcement::Required,
        };
        let tls_level = level(tls.is_some(), tls.is_some_and(|tls| tls.optional));
        // Tokens count as optional if a caller without one may change the cluster (`operate`) and write every key.
        let write_all_keys = autopilot_operator::http::Access::new(true, String::new());
        let anonymous_has_full_access = tokens
            .anonymous
            .as_ref()
            .is_some_and(|permissions| permissions.operate && permissions.allow(&write_all_keys));
        let levels = [
            tls_level,
            tls_level.max(level(raft_tls, false)),
            level(tls.is_some_and(|tls| tls.verify_clients), false),
            level(tokens.is_enabled(), anonymous_has_full_access),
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

    /// Stores this posture for the next start, and logs a warning if the stored one was stronger. Blocks.
    pub(crate) fn record(&self, data_dir: &Path) {
        let path = data_dir.join(FILE);
        let stored = std::fs::read(&path).ok().and_then(|json| serde_json::from_slice::<Self>(&json).ok());
        if let Some(weaker) = stored.as_ref().and_then(|stored| self.weaker_than(stored)) {
            tracing::warn!(
                "this server is less secured than in its previous run: {weaker}; check its configuration"
            );
        }
        if stored.as_ref() != Some(self) {
            let json = serde_json::to_vec(self).expect("a map of texts");
            if let Err(error) = crate::system::files::replace(&path, &json) {
                tracing::warn!(%error, "cannot write {}", path.display());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::gossip::Key;

    #[test]
    fn partly_migrated_gossip_encryption_cannot_be_dropped() {
        let key = Key::parse(&format!("{}=", "A".repeat(43))).expect("32 zero bytes");
        let posture = |gossip: &Keyring| Posture::new(None, false, &Tokens::default(), gossip);
        let with = |mode| posture(&Keyring::new(vec![key.clone()], mode).expect("one key"));
        let (accepting, required) = (with(PlaintextMode::Accept), with(PlaintextMode::Refuse));
        for weaker in [posture(&Keyring::default()), with(PlaintextMode::Send)] {
            assert_eq!(weaker.weaker_than(&accepting).as_deref(), Some("gossip encryption is off"));
        }
        assert_eq!(accepting.weaker_than(&required).as_deref(), Some("gossip encryption is optional"));
    }
}
