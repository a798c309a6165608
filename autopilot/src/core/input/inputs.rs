//! The inputs of a round. They are complete, so a recorded round can be replayed.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_types::{ServerId, Term, Time};
use serde::{Deserialize, Serialize};

use crate::compat::codes;
use crate::model::{
    Capabilities, ClusterView, Config, History, KnownServer, NodeStatus, Overrides, ServerStats, State, Step,
    Witnesses, duration_text,
};
use crate::promoter::PromoterInput;

/// The inputs of a round, apart from the [`Evidence`](crate::core::Evidence).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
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
    #[serde(default)]
    pub hand: Overrides,
    /// Why the previous leader's overrides have not been read yet, if so. No changes are made until they are.
    #[serde(default)]
    pub orders_unread: Option<String>,
    /// What other servers report about those that the leader cannot reach, if requested. The leader's own entry
    /// counts the followers that can and cannot connect to it.
    #[serde(default)]
    pub witnesses: BTreeMap<ServerId, Witnesses>,
    /// Set if the promoter is unresponsive. It is then not called. Health is still evaluated, but no server is
    /// promoted, and none is removed, because the promoter might have vetoed that.
    #[serde(default)]
    pub silent_promoter: Option<UnresponsivePromoter>,
    /// The history from the previous round; the default value in the first round.
    pub memory: History,
}

impl Inputs {
    /// Returns the operator overrides.
    #[must_use]
    pub const fn overrides(&self) -> &Overrides {
        &self.hand
    }

    /// Returns the history from the previous round.
    #[must_use]
    pub const fn history(&self) -> &History {
        &self.memory
    }

    /// Returns why the previous leader's overrides are not loaded yet, or `None` once they are.
    pub(crate) const fn overrides_load_error(&self) -> Option<&String> {
        self.orders_unread.as_ref()
    }

    pub(crate) const fn promoter_input<'a>(
        &'a self,
        config: &'a Config,
        state: &'a State,
    ) -> PromoterInput<'a> {
        PromoterInput { now: self.now, config, state, hand: self.overrides() }
    }

    pub(crate) const fn overrides_mut(&mut self) -> &mut Overrides {
        &mut self.hand
    }

    pub(crate) const fn history_mut(&mut self) -> &mut History {
        &mut self.memory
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
    pub error: String,
}

impl CoolDown {
    /// The cool-down of a removal that was refused because the server still replicates. It lasts for as long as the
    /// server responds.
    pub(crate) fn found_alive(step: Step) -> Self {
        Self { step, until: Time::NEVER, error: codes::FOUND_ALIVE.to_owned() }
    }

    /// Returns the server whose removal was refused because it still replicates, if that caused the cool-down.
    pub(crate) fn server_found_alive(&self) -> Option<&ServerId> {
        self.step.demoted_or_removed().filter(|_| self.error == codes::FOUND_ALIVE)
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
