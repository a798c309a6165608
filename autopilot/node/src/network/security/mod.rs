//! The cluster key, certificates, tokens and rate limits.

pub mod ca;

pub(crate) mod caller;
pub(crate) mod capacity;
pub(crate) mod certificates;
pub(crate) mod chain;
pub(crate) mod cluster_key;
pub(crate) mod limits;
pub(crate) mod posture;
pub(crate) mod tokens;

use std::sync::Arc;

use autopilot::Finding;
use raft::transport::tls::Keyring;
use tokio::sync::watch::{Receiver, Sender};

use capacity::Capacity;
use certificates::Certificates;
use limits::{Limits, LimitsConfig};
use tokens::Tokens;
pub use tokens::{ANONYMOUS, Hash, Secret};

/// The active security settings of one server.
#[derive(Debug)]
pub(crate) struct Security {
    /// Used for HTTP, and for Raft unless it has its own certificates.
    pub(crate) certificates: Option<Arc<Certificates>>,
    /// The Raft-only certificates, from the `[raft]` section of the configuration file.
    pub(crate) raft_certificates: Option<Arc<Certificates>>,
    /// It has no key if there are certificates. Otherwise a reload may add the first.
    pub(crate) keyring: Keyring,
    /// The names besides IP addresses and `localhost` that a request may have as `Host`. `None` allows all.
    pub(crate) hosts: Option<Vec<String>>,
    tokens: Sender<Arc<Tokens>>,
    pub(crate) limits: Limits,
    pub(crate) capacity: Capacity,
    /// Held during a reload, so that two never interleave.
    pub(crate) reloading: tokio::sync::Mutex<()>,
}

impl Default for Security {
    fn default() -> Self {
        Self::new(Tokens::default(), LimitsConfig::default())
    }
}

impl Security {
    /// Returns settings without TLS.
    pub(crate) fn new(tokens: Tokens, limits: LimitsConfig) -> Self {
        Self {
            certificates: None,
            raft_certificates: None,
            keyring: raft::internals::keyring_without_keys(Vec::new()),
            hosts: None,
            tokens: Sender::new(Arc::new(tokens)),
            limits: Limits::new(limits),
            capacity: Capacity::default(),
            reloading: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn all_certificates(&self) -> impl Iterator<Item = &Arc<Certificates>> {
        self.certificates.iter().chain(&self.raft_certificates)
    }

    /// Returns the earliest expiry of this server's certificates, in seconds since 1970.
    pub(crate) fn expires(&self) -> Option<u64> {
        self.all_certificates().map(|certificates| certificates.current().expires).min()
    }

    /// Reports TLS files that were changed, but are not in use.
    pub(crate) fn rejected_renewal(&self, server: &str) -> Option<Finding> {
        let error = self.all_certificates().find_map(|certificates| certificates.rejected.lock().clone())?;
        let text =
            format!("{server} rejected its changed TLS files, and still uses the previous ones: {error}");
        Some(Finding::new(crate::system::notes::CERTIFICATE_REJECTED, text))
    }

    pub(crate) fn tokens(&self) -> Arc<Tokens> {
        Arc::clone(&self.tokens.borrow())
    }

    pub(crate) fn token_changes(&self) -> Receiver<Arc<Tokens>> {
        self.tokens.subscribe()
    }

    /// Replaces the tokens and returns whether they differ.
    pub(crate) fn replace_tokens(&self, tokens: Tokens) -> bool {
        self.tokens.send_if_modified(|current| {
            let different = **current != tokens;
            *current = Arc::new(tokens);
            different
        })
    }
}
