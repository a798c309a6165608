//! Findings about the cluster and its servers.

use std::fmt;

use raft_types::ServerId;
use serde::{Deserialize, Serialize};

/// A condition that needs an operator's attention: an alarm of the Raft engine, a slow disk, or the reason why
/// failure tolerance is lower than it could be.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Finding {
    /// A stable name in kebab case.
    pub code: String,
    /// The cause and the suggested fix, without a final full stop.
    pub text: String,
    /// The affected server, if there is exactly one.
    #[serde(default)]
    pub server: Option<ServerId>,
}

impl Finding {
    /// Creates a finding about the whole cluster.
    #[must_use]
    pub fn new(code: impl Into<String>, text: impl Into<String>) -> Self {
        Self { code: code.into(), text: text.into(), server: None }
    }

    /// Sets the affected server.
    #[must_use]
    pub fn about(self, server: impl Into<ServerId>) -> Self {
        Self { server: Some(server.into()), ..self }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
