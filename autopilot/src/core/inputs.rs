//! What goes into a round and what comes out: complete, so that a recorded round can be run again.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_types::{ServerId, Term, Time};
use serde::{Deserialize, Serialize};

use crate::model::{
    Capabilities, ClusterView, Config, EventKind, Hand, KnownServer, Memory, Plan, Reason, ServerStats,
    State, Step, Witnesses, duration_text,
};

/// Everything that a round may look at.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Inputs {
    /// The present.
    pub now: Time,
    /// The term in which this run was started. In any other term nothing is changed.
    pub term: Term,
    /// The tunables; without any the defaults judge and nothing is changed.
    pub config: Option<Config>,
    /// What the engine can do.
    pub capabilities: Capabilities,
    /// What the engine says.
    pub view: ClusterView,
    /// What the application says.
    pub known: KnownServers,
    /// What the application measured, if it measures: replaces the engine's measurements.
    pub fetched: Option<BTreeMap<ServerId, ServerStats>>,
    /// How old a measurement may be.
    #[serde(with = "duration_text")]
    pub stats_age_max: Duration,
    /// What kind of round it is.
    pub mode: Mode,
    /// When members may be changed next, if this round may not and if that can be told.
    pub next_reconcile: Option<Time>,
    /// Whether autopilot may change members on its own.
    pub reconciliation_enabled: bool,
    /// The steps that failed a moment ago.
    #[serde(default)]
    pub cool_downs: Vec<CoolDown>,
    /// What was ordered.
    #[serde(default)]
    pub hand: Hand,
    /// Why nobody knows yet what was ordered under an earlier leader, if so: then nothing is changed.
    #[serde(default)]
    pub orders_unread: Option<String>,
    /// What other servers say about those that the leader does not hear from, if anybody was asked.
    /// The leader's own entry counts the followers that can and cannot connect to it.
    #[serde(default)]
    pub witnesses: BTreeMap<ServerId, Witnesses>,
    /// The promoter that does not answer, if it does not: then none is asked. Everybody is judged, nobody
    /// gets a vote by its wish, and nobody is removed, since it may have wanted to keep all.
    #[serde(default)]
    pub silent_promoter: Option<SilentPromoter>,
    /// What the round before left behind; the default for the first round of a run.
    pub memory: Memory,
}

/// A promoter that does not answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SilentPromoter {
    /// Its name.
    pub name: String,
    /// What is wrong with it.
    pub fault: String,
}

/// What a round is for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// Look and explain; choose no step.
    #[default]
    Watch,
    /// Choose the step that is due.
    Reconcile,
    /// Choose a removal, because somebody asked for it.
    Prune,
}

/// The servers that the application knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KnownServers {
    /// By id.
    pub servers: BTreeMap<ServerId, KnownServer>,
    /// Why this is not this round's answer, if it is not: then it is an earlier one, or empty.
    pub error: Option<String>,
}

impl FromIterator<KnownServer> for KnownServers {
    fn from_iter<I: IntoIterator<Item = KnownServer>>(servers: I) -> Self {
        Self { servers: servers.into_iter().map(|server| (server.id.clone(), server)).collect(), error: None }
    }
}

/// A step that failed and is not repeated before a certain time.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names of the other fields say all")]
pub struct CoolDown {
    pub step: Step,
    /// From when on it may be tried again.
    pub until: Time,
    pub error: String,
}

/// What a round found and decided.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Round {
    /// The cluster.
    pub state: State,
    /// What to do about it.
    pub plan: Plan,
    /// What is new since the round before.
    pub events: Vec<News>,
    /// For the next round.
    pub memory: Memory,
    /// The earliest moment at which something may change by the mere passing of time.
    pub next_wake: Option<Time>,
}

/// Something that a round noticed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the names of the other fields say all")]
pub struct News {
    pub what: EventKind,
    /// About whom.
    pub server: ServerId,
    pub reason: Reason,
}
