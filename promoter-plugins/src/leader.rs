//! The leader preference: which servers should or should not lead.

use std::time::Duration;

use autopilot::{ServerId, ServerState};
use serde::{Deserialize, Serialize};

use crate::zones::tag;

/// Which servers should or should not lead. Leadership is transferred only to a healthy voter, when no other
/// change is pending, and not before the leader has led for [`LeaderPreference::settle`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct LeaderPreference {
    /// The servers that are preferred as leader.
    pub preferred: Vec<Selector>,
    /// The servers that lead only if no other can. A server in both lists counts as in neither.
    pub avoided: Vec<Selector>,
    /// The minimum time before a leader is replaced. The default of ten minutes allows six transfers an hour.
    #[serde(with = "autopilot::internals::duration_text")]
    pub settle: Duration,
}

impl Default for LeaderPreference {
    fn default() -> Self {
        Self { preferred: Vec::new(), avoided: Vec::new(), settle: Duration::from_secs(600) }
    }
}

/// Selects one server, or all servers with a metadata value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Selector {
    /// The server with this id, or with this name.
    Server(ServerId),
    /// The servers with this metadata, for example those of a zone.
    Tagged {
        /// The key, such as `zone`.
        key: String,
        /// Its value.
        value: String,
    },
}

impl Selector {
    /// Whether the selector matches the server.
    #[must_use]
    pub fn matches(&self, server: &ServerState) -> bool {
        match self {
            Self::Server(id) => server.id == *id || *server.name == *id.as_str(),
            Self::Tagged { key, value } => tag(server, key) == Some(value.trim()),
        }
    }

    pub(crate) fn text(&self) -> String {
        match self {
            Self::Server(id) => id.to_string(),
            Self::Tagged { key, value } => format!("{key}={value}"),
        }
    }
}

impl LeaderPreference {
    /// A lower rank is preferred as leader: 0 if preferred, 2 if avoided, and otherwise 1.
    pub(crate) fn rank(&self, server: &ServerState) -> u8 {
        let matches_any = |selectors: &[Selector]| selectors.iter().any(|selector| selector.matches(server));
        match (matches_any(&self.preferred), matches_any(&self.avoided)) {
            (true, false) => 0,
            (false, true) => 2,
            _ => 1,
        }
    }
}
