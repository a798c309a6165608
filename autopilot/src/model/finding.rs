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
    /// The parts of the text, if its remedy has commands that differ between engines. It is not serialized.
    #[serde(skip)]
    pub remedy: Option<Remedy>,
}

/// Advice to raise the cluster's size, or else to remove a server.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Remedy {
    /// The text before the commands.
    pub introduction: String,
    /// Describes the server to remove, if that would help.
    pub remove: Option<String>,
    /// The size to state.
    pub wanted_servers: usize,
}

impl Remedy {
    /// Returns the text of the finding. `remove` precedes the description of a server, and `set_size` a number.
    #[must_use]
    pub fn text(&self, remove: &str, set_size: &str) -> String {
        let removal = self.remove.as_ref().map(|which| format!(" run {remove} {which},")).unwrap_or_default();
        format!("{}{removal} or raise the size ({set_size} {})", self.introduction, self.wanted_servers)
    }
}

impl Finding {
    /// Creates a finding about the whole cluster.
    #[must_use]
    pub fn new(code: impl Into<String>, text: impl Into<String>) -> Self {
        Self { code: code.into(), text: text.into(), server: None, remedy: None }
    }

    pub(crate) fn with_remedy(code: &str, remedy: Remedy) -> Self {
        let text = remedy.text("`autopilot leave` on", "set-config --wanted-servers");
        Self { remedy: Some(remedy), ..Self::new(code, text) }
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
