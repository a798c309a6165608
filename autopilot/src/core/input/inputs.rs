//! The inputs of a round. They are complete, so a recorded round can be replayed.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::time::Duration;

use raft_types::{ServerId, Term, Time};
use serde::{Deserialize, Serialize};

use super::evidence::Evidence;
use crate::model::{
    Capabilities, ClusterView, Config, History, KnownServer, NodeStatus, Overrides, ServerStats, State, Step,
    Witnesses, duration_text,
};
use crate::promoter::PromoterInput;

/// The inputs of a round.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inputs {
    /// The current time.
    pub now: Time,
    /// The term in which autopilot was started. In any other term nothing is changed.
    pub term: Term,
    /// The configuration. Without one, health uses the defaults and no changes are made.
    pub config: Option<Config>,
    /// The capabilities of the engine.
    pub capabilities: Capabilities,
    /// The engine's view of the cluster.
    pub view: ClusterView,
    /// The servers that the application knows.
    pub known: KnownServers,
    /// The server statistics that the application fetched itself, if any. They replace the engine's.
    pub fetched: Option<BTreeMap<ServerId, ServerStats>>,
    /// The maximum age of a measurement.
    #[serde(with = "duration_text")]
    pub stats_age_max: Duration,
    /// What kind of round it is.
    pub mode: Mode,
    /// The time of the next round in `Mode::Reconcile`, if this round is not one and the time is known.
    pub next_reconcile: Option<Time>,
    /// Whether autopilot may change members on its own.
    pub reconciliation_enabled: bool,
    /// Steps that failed recently.
    #[serde(default)]
    pub cool_downs: Vec<CoolDown>,
    /// The operator overrides.
    #[serde(default, rename = "hand")]
    pub overrides: Overrides,
    /// Why the previous leader's overrides have not been read yet, if so. No changes are made until they are.
    #[serde(default, rename = "orders_unread")]
    pub overrides_load_error: Option<String>,
    /// What other servers report about those that the leader cannot reach, if requested. The leader's own entry
    /// counts the followers that can and cannot connect to it.
    #[serde(default)]
    pub witnesses: BTreeMap<ServerId, Witnesses>,
    /// Set if the promoter is unresponsive. It is then not called. Health is still evaluated, but no server is
    /// promoted, and none is removed, because the promoter might have vetoed that.
    #[serde(default, rename = "silent_promoter")]
    pub unresponsive_promoter: Option<UnresponsivePromoter>,
    /// The history from the previous round; the default value in the first round.
    #[serde(rename = "memory")]
    pub history: History,
    /// What the leader has measured and has been told, and what earlier rounds have found.
    #[serde(default, skip_serializing_if = "Evidence::is_empty")]
    pub evidence: Evidence,
}

impl Inputs {
    pub(crate) const fn promoter_input<'a>(
        &'a self,
        config: &'a Config,
        state: &'a State,
    ) -> PromoterInput<'a> {
        PromoterInput { now: self.now, config, state, overrides: &self.overrides }
    }
}

/// An unresponsive promoter.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct UnresponsivePromoter {
    /// Its name.
    pub name: String,
    /// A description of the fault.
    pub fault: String,
}

/// The kind of round.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// Observe and explain, but choose no step.
    #[default]
    Watch,
    /// Choose the next step, if one is needed.
    Reconcile,
    /// Choose a dead server to remove, on request.
    Prune,
}

/// The servers that the application knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KnownServers {
    /// By id.
    pub servers: BTreeMap<ServerId, KnownServer>,
    /// The error, if the application failed to respond this round. `servers` is then an earlier response, or empty.
    pub error: Option<String>,
}

impl KnownServers {
    /// Returns whether the application reports this server as alive.
    pub(crate) fn is_alive(&self, id: &ServerId) -> bool {
        self.servers.get(id).is_some_and(|server| server.node_status == NodeStatus::Alive)
    }

    pub(crate) fn has_incarnation(&self, id: &ServerId) -> bool {
        self.servers.get(id).is_some_and(|server| server.incarnation.is_some())
    }

    /// Returns the server's name for messages, or its id if it has no name.
    pub(crate) fn label<'a>(&'a self, id: &'a ServerId) -> &'a str {
        self.servers
            .get(id)
            .map(|server| &*server.name)
            .filter(|name| !name.is_empty())
            .unwrap_or(id.as_str())
    }
}

impl FromIterator<KnownServer> for KnownServers {
    fn from_iter<I: IntoIterator<Item = KnownServer>>(servers: I) -> Self {
        Self { servers: servers.into_iter().map(|server| (server.id.clone(), server)).collect(), error: None }
    }
}

/// A step that failed and is not repeated before a certain time.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the remaining fields are self-explanatory")]
pub struct CoolDown {
    pub step: Step,
    /// When it may be retried.
    pub until: Time,
    #[serde(rename = "error")]
    pub cause: CoolDownCause,
}

/// Why a step is not repeated yet. It is recorded as a text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CoolDownCause {
    /// The server still replicates, so its removal was refused.
    #[serde(rename = "still-answers")]
    FoundAlive,
    /// The engine has returned this error.
    #[serde(untagged)]
    Failed(String),
}

impl CoolDownCause {
    pub(crate) fn as_str(&self) -> &str {
        match self {
            Self::FoundAlive => "still-answers",
            Self::Failed(error) => error,
        }
    }
}

/// Like its text, because events refer to rounds by their hash.
impl Hash for CoolDownCause {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_str().hash(state);
    }
}

impl CoolDown {
    /// The cool-down of a removal that was refused because the server still replicates. It lasts for as long as the
    /// server responds.
    pub(crate) fn found_alive(step: Step) -> Self {
        Self { step, until: Time::NEVER, cause: CoolDownCause::FoundAlive }
    }

    /// Returns the server whose removal was refused because it still replicates, if that caused the cool-down.
    pub(crate) fn server_found_alive(&self) -> Option<&ServerId> {
        self.step.demoted_or_removed().filter(|_| self.cause == CoolDownCause::FoundAlive)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_is_the_name_or_else_the_id() {
        for (name, label) in [("alpha", "alpha"), ("", "n1")] {
            let server = KnownServer { name: name.into(), ..KnownServer::alive("n1", "n1:1") };
            assert_eq!(KnownServers::from_iter([server]).label(&"n1".into()), label);
        }
    }
}
