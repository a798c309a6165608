//! Certificates, tokens and rate limits. A server without any of them is open to every client.

pub mod ca;

pub(crate) mod caller;
pub(crate) mod capacity;
pub(crate) mod certificates;
pub(crate) mod chain;
pub(crate) mod limits;
pub(crate) mod posture;
pub(crate) mod tokens;

use std::sync::Arc;

use autopilot::Finding;
use tokio::sync::watch::{Receiver, Sender};

use capacity::Capacity;
use certificates::Certificates;
use limits::{Limits, LimitsConfig};
use tokens::Tokens;
pub use tokens::{ANONYMOUS, Hash, Secret};

/// The active security settings of one server.
#[derive(Debug, Default)]
pub(crate) struct Security {
    /// Used for HTTP, and for Raft unless it has its own certificates.
    pub(crate) certificates: Option<Arc<Certificates>>,
    /// The Raft-only certificates, from the `[raft]` section of the configuration file.
    pub(crate) raft_certificates: Option<Arc<Certificates>>,
    tokens: Sender<Arc<Tokens>>,
    pub(crate) limits: Limits,
    pub(crate) capacity: Capacity,
    /// Held during a reload, so that two never interleave.
    pub(crate) reloading: tokio::sync::Mutex<()>,
}

impl Security {
    pub(crate) fn new(
        certificates: Option<Arc<Certificates>>,
        raft_certificates: Option<Arc<Certificates>>,
        tokens: Tokens,
        limits: LimitsConfig,
    ) -> Self {
        let limits = Limits::new(limits);
        Self {
            certificates,
            raft_certificates,
            tokens: Sender::new(Arc::new(tokens)),
            limits,
            ..Self::default()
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
