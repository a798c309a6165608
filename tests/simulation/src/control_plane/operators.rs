//! Simulated operators, and the guarantees that autopilot gives them. A guarantee *binds* an autopilot task if the task
//! must honour it. Once a leader's ledger is replicated, its guarantees bind all later leaders too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use autopilot::internals::requests::Response;
use autopilot::ledger::Ledger;
use autopilot::overrides::OverrideRequest;
use autopilot::{LogIndex, ServerId, Term};
use raft::Time;

use crate::random::{Random, stream};

/// A ledger in the replicated state, with context for the checkers.
#[derive(Clone, Debug)]
pub struct StoredLedger {
    /// What the next leader imports.
    pub ledger: Arc<Ledger>,
    /// When it was exported, in true time.
    pub at: Time,
    /// The task that exported it.
    pub task_id: u64,
    /// That task's term.
    pub term: Term,
    /// The latest configuration index that the task had seen.
    pub configuration: LogIndex,
    /// How many guarantees had been given by then.
    pub guarantees: usize,
    /// How long each healthy member had been healthy, according to the checkers.
    pub healthy_for: BTreeMap<ServerId, Duration>,
    /// The stable size at that time, according to the checkers.
    pub stable_size: Option<usize>,
    /// The checkers' count of the voters at that time.
    pub voter_count: Option<(usize, bool)>,
}

/// What a guarantee requires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GuaranteeKind {
    /// The server is neither promoted nor made leader.
    Cordoned(ServerId),
    /// The server loses its vote and leadership, and regains neither.
    Drained(ServerId),
    /// Autopilot makes no automatic changes.
    Paused,
    /// A maintenance window for one server, or for all.
    Maintenance(Option<ServerId>),
    /// The server was removed, and must not rejoin until it restarts. The number is its process generation at the
    /// removal, if known.
    Tombstoned(ServerId, Option<u64>),
    /// The server was approved as safe to stop.
    StopApproved(ServerId),
    /// A dead server was removed, which counts against the removal budget.
    RemovalBudgetUsed,
    /// A dead voter was removed, so the next removal has to wait.
    RemovalCoolDown,
    /// A membership change or leadership transfer was performed, which counts against the rate limit.
    RateLimitUsed,
}

/// A guarantee, with its origin and validity.
#[derive(Clone, Debug)]
pub struct Guarantee {
    /// What it requires.
    pub kind: GuaranteeKind,
    /// The task that gave it.
    pub task_id: u64,
    /// That task's term.
    pub term: Term,
    /// When it was given, in true time and in that task's local time.
    pub given_at: (Time, Time),
    /// The start and end of its validity, relative to that local time.
    pub validity: (Duration, Duration),
    /// How many clock jumps had occurred before.
    pub clock_jumps: u64,
    /// Whether a ledger that contains it is known to be replicated, so that it binds the leaders of later terms.
    pub replicated: bool,
    /// Whether an operator has asked to lift it.
    pub lifted: bool,
}

impl Guarantee {
    /// Whether the guarantee binds this task at `now`, given in true and in local time. A guarantee of another task
    /// binds only if it is valid under any possible clock skew and drift.
    #[must_use]
    pub fn binds(&self, task_id: u64, term: Term, now: (Time, Time), clock_jumps: u64) -> bool {
        let (from, until) = self.validity;
        if self.lifted {
            return false;
        }
        if self.task_id == task_id {
            let elapsed = now.1.since(self.given_at.1);
            return elapsed >= from && elapsed < until;
        }
        if until == Duration::MAX {
            return self.replicated && term > self.term;
        }
        let elapsed = now.0.since(self.given_at.0);
        // Each failover can add the skew between two clocks, and clock rates differ by at most a fifth.
        let skew = SKEW * u32::try_from(task_id.abs_diff(self.task_id)).unwrap_or(u32::MAX);
        let certain = elapsed > from * 3 / 2 + skew && elapsed + skew < until * 3 / 4;
        self.replicated && term > self.term && certain && clock_jumps == self.clock_jumps
    }
}

/// The maximum skew between the clocks that determine a ledger's age.
pub const SKEW: Duration = Duration::from_millis(200);

/// The operators of one cluster.
#[derive(Debug)]
pub struct Operators {
    /// The random stream for operator actions.
    pub random: Random,
    /// The stored ledgers, by the unique value of the Raft command that carries each.
    pub ledgers: BTreeMap<u64, StoredLedger>,
    /// The ledger commands that are not yet known to be committed.
    pub uncommitted_ledgers: BTreeSet<u64>,
    /// All guarantees given so far, in order.
    pub guarantees: Vec<Guarantee>,
    /// Removed servers that an operator wants readmitted.
    pub to_readmit: BTreeSet<usize>,
    /// The servers that autopilot has removed for silence, with the index in their tombstones. No operator readmits them.
    pub removed_for_silence: BTreeMap<ServerId, LogIndex>,
    /// Overrides that wait until the leader's task is idle.
    pub queued_overrides: Vec<OverrideRequest>,
    /// The response to the latest request.
    pub response: Option<Response>,
    /// The process generation that the leader knew when it first approved stopping each server.
    pub approved_generations: BTreeMap<ServerId, Option<u64>>,
}

impl Operators {
    /// Creates the operators for a seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            random: stream(seed, "people"),
            ledgers: BTreeMap::new(),
            uncommitted_ledgers: BTreeSet::new(),
            guarantees: Vec::new(),
            to_readmit: BTreeSet::new(),
            removed_for_silence: BTreeMap::new(),
            queued_overrides: Vec::new(),
            response: None,
            approved_generations: BTreeMap::new(),
        }
    }

    /// Records that a ledger is replicated. The guarantees that its task had given by then now bind later leaders.
    pub fn mark_replicated(&mut self, value: u64) {
        self.uncommitted_ledgers.remove(&value);
        let Some(StoredLedger { task_id, guarantees, .. }) = self.ledgers.get(&value) else { return };
        self.guarantees
            .iter_mut()
            .take(*guarantees)
            .filter(|g| g.task_id == *task_id)
            .for_each(|g| g.replicated = true);
    }

    /// Lifts the matching guarantees. This is done as soon as an operator asks, because a request with an unknown
    /// outcome may have taken effect.
    pub fn lift(&mut self, predicate: impl Fn(&GuaranteeKind) -> bool) {
        self.guarantees
            .iter_mut()
            .filter(|guarantee| predicate(&guarantee.kind))
            .for_each(|g| g.lifted = true);
    }
}

/// A fault that makes a witness give the same report about every server.
#[derive(Clone, Copy, Debug)]
pub struct WitnessLie {
    /// When the fault ends.
    pub until: Time,
    /// Whether it reports every server as dead, rather than alive.
    pub dead: bool,
}

/// A witness's report about a server that the leader suspects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WitnessReport {
    /// The server that the leader asked.
    pub witness: ServerId,
    /// Whether it reports the server as dead.
    pub dead: bool,
    /// Whether the witness is lying.
    pub is_lie: bool,
}
