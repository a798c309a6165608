//! Who should lead, where several could.

use std::time::Duration;

use autopilot::{ServerId, ServerState};
use serde::{Deserialize, Serialize};

use crate::zones::tag;

/// Where leadership should be, and where not. It moves only between healthy voters, when nothing else is to
/// be done, and not before the leader has led for [`LeaderPreference::settle`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct LeaderPreference {
    /// Who leads rather than others.
    pub preferred: Vec<Place>,
    /// Who leads only if nobody else can. A server that is in both lists is in neither.
    pub avoided: Vec<Place>,
    /// How long a leader leads at least: ten minutes are at most six moves an hour.
    #[serde(with = "crate::duration_text")]
    pub settle: Duration,
}

impl Default for LeaderPreference {
    fn default() -> Self {
        Self { preferred: Vec::new(), avoided: Vec::new(), settle: Duration::from_secs(600) }
    }
}

/// One server, or all that share a property.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Place {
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

impl Place {
    /// Whether the server is there.
    #[must_use]
    pub fn holds(&self, server: &ServerState) -> bool {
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
    /// Lower leads rather than higher.
    pub(crate) fn rank(&self, server: &ServerState) -> u8 {
        let holds = |places: &[Place]| places.iter().any(|place| place.holds(server));
        match (holds(&self.preferred), holds(&self.avoided)) {
            (true, false) => 0,
            (false, true) => 2,
            _ => 1,
        }
    }
}
