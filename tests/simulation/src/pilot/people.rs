//! Simulated operators, and the guarantees that autopilot gives them. Once a leader's ledger is replicated, its
//! guarantees bind all later leaders too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use autopilot::ledger::Ledger;
use autopilot::overrides::OverrideRequest;
use autopilot::{LogIndex, ServerId, Term};
use raft::Time;

use crate::random::{Random, stream};

/// A ledger in the replicated state, with context for the checkers.
#[derive(Clone, Debug)]
pub struct Kept {
    /// The ledger.
    pub ledger: Arc<Ledger>,
    /// When it was exported, in true time.
    pub at: Time,
    /// The task that exported it.
    pub run: u64,
    /// Its term.
    pub term: Term,
    /// The latest configuration index that the task had seen.
    pub configuration: LogIndex,
    /// How many guarantees had been given by then.
    pub promises: usize,
    /// How long each healthy member had been healthy, according to the checkers.
    pub healthy_for: BTreeMap<ServerId, Duration>,
    /// The largest number of voters that were all stable at once.
    pub size: Option<usize>,
}

/// What a guarantee requires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Promised {
    /// The server is neither promoted nor made leader.
    Cordoned(ServerId),
    /// The server loses its vote and leadership, and regains neither.
    Drained(ServerId),
    /// Autopilot makes no automatic changes.
    Paused,
    /// A maintenance window for one server, or for all.
    Maintained(Option<ServerId>),
    /// The server was removed in this process generation, if known.
    Buried(ServerId, Option<u64>),
    /// The server was approved as safe to stop.
    Released(ServerId),
    /// A dead server was removed, which counts against the removal budget.
    Spent,
    /// A dead voter was removed, so the next removal has to wait.
    Cooling,
    /// A step was performed, which counts against the rate limit.
    Stepped,
}

/// A guarantee, with its origin and validity.
#[derive(Clone, Debug)]
pub struct Promise {
    /// What it requires.
    pub what: Promised,
    /// The task that gave it.
    pub run: u64,
    /// That task's term.
    pub term: Term,
    /// When it was given, in true time and in that task's local time.
    pub given: (Time, Time),
    /// The start and end of its validity, relative to that local time.
    pub holds: (Duration, Duration),
    /// How many clock jumps had occurred before.
    pub jumps: u64,
    /// Whether a ledger that contains it is known to be replicated, so that it binds the leaders of later terms.
    pub kept: bool,
    /// Whether an operator has asked to lift it.
    pub lifted: bool,
}

impl Promise {
    /// Whether it binds this task now. For another task's guarantee, it must be valid under any clock skew and drift.
    #[must_use]
    pub fn binds(&self, run: u64, term: Term, now: (Time, Time), jumps: u64) -> bool {
        let (from, until) = self.holds;
        if self.lifted {
            return false;
        }
        if self.run == run {
            let passed = now.1.since(self.given.1);
            return passed >= from && passed < until;
        }
        if until == Duration::MAX {
            return self.kept && term > self.term;
        }
        let passed = now.0.since(self.given.0);
        // Each failover can add the skew between two clocks, and clock rates differ by at most a fifth.
        let lost = SKEW * u32::try_from(run.abs_diff(self.run)).unwrap_or(u32::MAX);
        let certain = passed > from * 3 / 2 + lost && passed + lost < until * 3 / 4;
        self.kept && term > self.term && certain && jumps == self.jumps
    }
}

/// The maximum skew between the clocks that determine a ledger's age.
pub const SKEW: Duration = Duration::from_millis(200);

/// The operators of one cluster.
#[derive(Debug)]
pub struct People {
    /// The random stream for operator actions.
    pub random: Random,
    /// The ledgers, by the values of the commands that carry them.
    pub ledgers: BTreeMap<u64, Kept>,
    /// The ledger commands that are not yet known to be committed.
    pub unsettled: BTreeSet<u64>,
    /// All guarantees given so far, in order.
    pub promises: Vec<Promise>,
    /// Removed servers that an operator wants readmitted.
    pub wanted_back: BTreeSet<usize>,
    /// Overrides that wait for an idle leader.
    pub waiting: Vec<OverrideRequest>,
    /// The latest safe-to-stop response.
    pub stop_answer: Option<bool>,
    /// The process generation that the leader knew when it first approved stopping each server.
    pub released_in: BTreeMap<ServerId, Option<u64>>,
}

impl People {
    /// Creates the operators for a seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            random: stream(seed, "people"),
            ledgers: BTreeMap::new(),
            unsettled: BTreeSet::new(),
            promises: Vec::new(),
            wanted_back: BTreeSet::new(),
            waiting: Vec::new(),
            stop_answer: None,
            released_in: BTreeMap::new(),
        }
    }

    /// Records that a ledger is replicated. The guarantees that its task had given by then now bind later leaders.
    pub fn is_kept(&mut self, value: u64) {
        self.unsettled.remove(&value);
        let Some(Kept { run, promises, .. }) = self.ledgers.get(&value) else { return };
        self.promises.iter_mut().take(*promises).filter(|p| p.run == *run).for_each(|p| p.kept = true);
    }

    /// Lifts the matching guarantees. It is enough that an operator asked, because the outcome may be unknown.
    pub fn lift(&mut self, which: impl Fn(&Promised) -> bool) {
        self.promises.iter_mut().filter(|promise| which(&promise.what)).for_each(|p| p.lifted = true);
    }
}

/// A fault that makes a witness give the same report about every server.
#[derive(Clone, Copy, Debug)]
pub struct Lie {
    /// When the fault ends.
    pub until: Time,
    /// Whether it reports every server as dead, rather than alive.
    pub dead: bool,
}

/// A witness's report about a server that the leader suspects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Word {
    /// The witness.
    pub by: ServerId,
    /// Whether it reports the server as dead.
    pub dead: bool,
    /// Whether the witness is lying.
    pub lies: bool,
}
