//! The simulated control plane: the pure rounds of [`autopilot::core`] on the current leader, an application whose
//! gossip can be late, incomplete or wrong, and machines that join, leave and are lost.
//!
//! Events take the place of the tokio driver's tasks and deadlines. This module defines the state and the events;
//! [`crate::world`] handles them.

pub mod people;
pub mod policy;
pub mod ready_made;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use autopilot::config::{ChangePolicy, HealthPolicy, RemovalPolicy};
use autopilot::core::Inputs;
use autopilot::core::{Conditions, Outcome, Probing, Run, Sequence, Trigger};
use autopilot::plan::{Action, Plan};
use autopilot::{ClusterView, Config, KnownServer, NodeStatus, Overrides, ServerId, State, Step};
use raft::Time;
use raft::core::RequestId;
use rand::RngExt;

use crate::check::autopilot::Watch;
use crate::random::{Random, between, chance, stream};
use people::Lie;
pub use people::People;
pub use policy::Policy;
pub use ready_made::ReadyMade;

/// The share of runs that use the built-in policies, per mille.
const READY_MADE: u32 = 300;

/// The autopilot setup of one run.
#[derive(Clone, Debug)]
pub struct Flight {
    /// The configuration that the application supplies.
    pub config: Config,
    /// How often the state is computed.
    pub update: Duration,
    /// How often the membership is reconciled.
    pub reconcile: Duration,
    /// The maximum duration of a query to the application.
    pub query: Duration,
    /// How long a change may take before its outcome counts as unknown.
    pub change: Duration,
    /// How often gossip is exchanged.
    pub gossip: Duration,
    /// How long without gossip before a server is reported as failed.
    pub suspicion: Duration,
    /// Whether the application supplies server stats itself.
    pub measures: bool,
    /// The policy.
    pub policy: Policy,
    /// Mean time between machine and application faults and manual changes; zero for none.
    pub fleet_every: Duration,
    /// Whether the application stores ledgers in the replicated state. If so, a new leader starts autopilot only after
    /// it has applied all earlier entries.
    pub ledgers: bool,
    /// The minimum time between two stored ledgers. New overrides are stored at once; other ledgers may be skipped.
    pub ledger_every: Duration,
    /// Mean time between operator requests; zero for none.
    pub people_every: Duration,
}

impl Flight {
    /// The setup for scripted scenarios: no random events, and queries return at once.
    #[must_use]
    pub fn calm() -> Self {
        let ms = Duration::from_millis;
        Self {
            config: Config {
                last_contact_threshold: ms(200),
                server_stabilization_time: Duration::from_secs(2),
                ..Config::reference()
            },
            update: ms(200),
            reconcile: ms(1000),
            query: Duration::ZERO,
            change: ms(2000),
            gossip: ms(100),
            suspicion: ms(500),
            measures: false,
            policy: Policy::Stable,
            fleet_every: Duration::ZERO,
            ledgers: false,
            ledger_every: Duration::ZERO,
            people_every: Duration::ZERO,
        }
    }

    /// The library's default limits and intervals, with a policy that the seed chooses.
    #[must_use]
    pub fn with_defaults(seed: u64) -> Self {
        let r = &mut stream(seed, "defaults");
        let mut chosen = ReadyMade::from_seed(seed);
        // A single voter survives no failure.
        chosen.policies.target = chosen.policies.target.map(|target| target.max(3));
        let seconds = Duration::from_secs;
        Self {
            config: Config::default(),
            update: seconds(2),
            reconcile: seconds(10),
            query: Duration::from_millis(10),
            change: seconds(5),
            gossip: seconds(1),
            suspicion: between(r, seconds(2), seconds(5)),
            policy: match r.random_range(0..10) {
                0 => Policy::Stable,
                1 => Policy::ReadReplicas,
                _ => Policy::ReadyMade(Arc::new(chosen)),
            },
            ledgers: !chance(r, 200),
            ledger_every: seconds(r.random_range(0..=30)),
            ..Self::calm()
        }
    }

    /// An upper bound on how long the configured limits can delay one change.
    #[must_use]
    pub fn patience(&self) -> Duration {
        let Config { health, removal, changes, server_stabilization_time, .. } = &self.config;
        let dead = removal.voter_after.max(removal.nonvoter_after).unwrap_or_default();
        let slow = health.suspension + health.joining + removal.cool_down + dead;
        let windows = [(removal.budget, removal.window), (changes.max, changes.window)];
        let limits = windows.iter().filter(|(max, _)| *max > 0).map(|(_, window)| *window);
        let flaps = if health.flap_limit > 0 { health.flap_half_life * 6 } else { Duration::ZERO };
        let limits: Duration = limits.sum();
        // Covers the longest pause and the latest maintenance window.
        let orders = if self.people_every.is_zero() { Duration::ZERO } else { Duration::from_secs(5) };
        *server_stabilization_time * 2 + self.reconcile * 3 + self.suspicion + slow + limits + flaps + orders
    }

    /// Draws a setup from the seed. `heartbeat` and `delay` are the run's heartbeat interval and maximum network delay.
    #[must_use]
    pub fn from_seed(seed: u64, heartbeat: Duration, delay: Duration) -> Self {
        let r = &mut stream(seed, "flight");
        let ms = Duration::from_millis;
        let update = ms([150, 200, 300, 500][r.random_range(0..4)]);
        let gossip = between(r, ms(60), ms(300));
        Self {
            config: Config {
                cleanup_dead_servers: !chance(r, 100),
                last_contact_threshold: heartbeat * 3 + delay * 4,
                max_trailing_logs: [3, 10, 50, 250][r.random_range(0..4)],
                min_quorum: [0, 0, 0, 2, 3, 4][r.random_range(0..6)],
                server_stabilization_time: between(r, ms(600), ms(3000)),
                health: health(seed),
                removal: removal(seed),
                changes: changes(seed),
            },
            update,
            reconcile: update * r.random_range(1..5),
            query: between(r, Duration::ZERO, update / 2),
            change: ms(2000),
            gossip,
            suspicion: gossip * r.random_range(3..8),
            measures: chance(r, 400),
            policy: policy(seed, r.random_range(0..4)),
            fleet_every: between(r, ms(500), ms(5000)),
            ledgers: !chance(&mut stream(seed, "ledgers"), 300),
            ledger_every: between(&mut stream(seed, "ledger every"), ms(300), ms(4000)),
            people_every: people_every(seed),
        }
    }
}

fn policy(seed: u64, simple: usize) -> Policy {
    let chosen = ReadyMade::from_seed(seed);
    // Upgrades are slow, so only `--policies` runs them.
    if chance(&mut stream(seed, "policy"), READY_MADE) && chosen.upgrades().is_none() {
        return Policy::ReadyMade(Arc::new(chosen));
    }
    [Policy::Stable, Policy::Stable, Policy::ReadReplicas, Policy::Wilful][simple].clone()
}

fn people_every(seed: u64) -> Duration {
    let r = &mut stream(seed, "people every");
    let ms = Duration::from_millis;
    if chance(r, 400) { Duration::ZERO } else { between(r, ms(300), ms(4000)) }
}

fn health(seed: u64) -> HealthPolicy {
    let r = &mut stream(seed, "health");
    let witnesses = [0, 0, 0, 1, 2][stream(seed, "witnesses").random_range(0..5)];
    if chance(r, 500) {
        return HealthPolicy { witnesses, ..HealthPolicy::reference() };
    }
    let ms = Duration::from_millis;
    HealthPolicy {
        flap_limit: [0, 2, 3][r.random_range(0..3)],
        flap_half_life: between(r, ms(1000), ms(8000)),
        suspension: [Duration::ZERO, between(r, ms(200), ms(2000))][r.random_range(0..2)],
        joining: [Duration::ZERO, between(r, ms(500), ms(3000))][r.random_range(0..2)],
        witnesses,
        ..HealthPolicy::default()
    }
}

fn removal(seed: u64) -> RemovalPolicy {
    let r = &mut stream(seed, "removal");
    if chance(r, 400) {
        return RemovalPolicy::reference();
    }
    let ms = Duration::from_millis;
    let after = |r: &mut Random| chance(r, 500).then(|| between(r, ms(600), ms(4000)));
    RemovalPolicy {
        floor_from_size: chance(r, 500),
        only_when_replaced: chance(r, 200),
        swap: chance(r, 700),
        voter_after: after(r),
        nonvoter_after: after(r),
        replica_after: after(r),
        budget: [0, 1, 3][r.random_range(0..3)],
        window: between(r, ms(1000), ms(8000)),
        cool_down: [Duration::ZERO, between(r, ms(200), ms(2000))][r.random_range(0..2)],
    }
}

fn changes(seed: u64) -> ChangePolicy {
    let r = &mut stream(seed, "changes");
    let max = [0, 2, 30][r.random_range(0..3)];
    ChangePolicy { max, window: between(r, Duration::from_millis(1000), Duration::from_secs(8)) }
}

/// What an autopilot task is waiting for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The next update.
    Idle,
    /// The application's responses.
    Asking,
    /// The next operation of the update in progress.
    Updating,
    /// A probe that a step or a response depends on.
    Probing,
    /// The outcome of a change.
    Changing {
        /// The request.
        request: RequestId,
        /// The step being performed; `None` if the application is adding a server.
        step: Option<Step>,
    },
}

/// The autopilot task of one leader in one term.
#[derive(Debug)]
pub struct Pilot {
    /// Unique within the simulation.
    pub number: u64,
    /// The server's process generation.
    pub epoch: u64,
    /// The library's state between rounds.
    pub run: Run,
    /// The latest state; empty until the first round has finished.
    pub state: State,
    /// The latest plan.
    pub plan: Plan,
    /// What the task is waiting for.
    pub stage: Stage,
    /// The probe in flight.
    pub probing: Option<Probing>,
    /// The inputs of the round on which a pending request is decided.
    pub request: Option<Inputs>,
    /// The update in progress.
    pub sequence: Option<Sequence>,
    /// The alarms and slow disks.
    pub conditions: Conditions,
    /// The number of published rounds.
    pub looks: u64,
    /// How long the first round waits for responses, in local time.
    pub first_deadline: Time,
    /// When the update interval next ends, in true time.
    pub next_tick: Time,
    /// Identifies the pending timer; earlier ones are ignored.
    pub timer: u64,
    /// The refusals of the last round, so that each is counted only once.
    pub refused: BTreeSet<(ServerId, Action, &'static str)>,
    /// The server that the task last asked the engine to add.
    pub admitting: Option<ServerId>,
    /// The active operator overrides.
    pub hand: Overrides,
    /// Whether the task has asked the application for the previous leader's ledger.
    pub took_over: bool,
    /// Whether to store the ledger at the end of this round.
    pub keep_due: bool,
    /// When the ledger was last stored, in true time.
    pub kept_at: Time,
    /// The checkers' state for this task.
    pub watch: Watch,
}

/// One server's gossip state. It is lost on a restart.
#[derive(Clone, Debug, Default)]
pub struct Gossip {
    /// The process generation that this state belongs to.
    pub epoch: u64,
    /// The last contact with each server, direct or relayed.
    pub heard: BTreeMap<usize, Time>,
    /// When each server was first seen.
    pub met: BTreeMap<usize, Time>,
    /// The servers that have announced that they are leaving.
    pub left: BTreeSet<usize>,
    /// The last direct contact with each server.
    pub direct: BTreeMap<usize, Time>,
    /// The latest known process generation of each server.
    pub lives: BTreeMap<usize, u64>,
}

/// A wrong status that one server's application reports for another server.
#[derive(Clone, Copy, Debug)]
pub struct Rumour {
    /// When the fault ends.
    pub until: Time,
    /// The reported status; `None` omits the server.
    pub status: Option<NodeStatus>,
}

/// The faults of one server's application, each with its end time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ills {
    /// Queries for the known servers fail.
    pub mute_until: Time,
    /// The list of known servers is empty.
    pub blank_until: Time,
    /// Incoming gossip is dropped.
    pub deaf_until: Time,
    /// Until the first time, it reports the statuses as of the second.
    pub frozen: (Time, Time),
    /// It supplies no configuration.
    pub no_config_until: Time,
    /// It supplies stats for only some servers, or none.
    pub blind_until: Time,
}

/// All machines, and everything that runs on them besides Raft.
#[derive(Debug)]
pub struct Fleet {
    /// The random stream for machine and application events.
    pub random: Random,
    /// The autopilot task of each server.
    pub pilots: BTreeMap<usize, Pilot>,
    /// The gossip state of each server.
    pub gossip: BTreeMap<usize, Gossip>,
    /// Wrong statuses, by reporting server and subject.
    pub rumours: BTreeMap<(usize, usize), Rumour>,
    /// The application faults of each server.
    pub ills: BTreeMap<usize, Ills>,
    /// Servers that are leaving gracefully.
    pub leaving: BTreeSet<usize>,
    /// Servers that are permanently terminated.
    pub gone: BTreeSet<usize>,
    /// Servers that an operator removed and that must not be readmitted.
    pub kept_out: BTreeSet<usize>,
    /// The software version of each server, known to every application.
    pub versions: BTreeMap<usize, u32>,
    /// The slots of servers that replace others, see [`Fleet::slot`].
    pub slots: BTreeMap<usize, usize>,
    /// The latest released version.
    pub newest: u32,
    /// Servers that run the latest version after their next start.
    pub updating: BTreeSet<usize>,
    /// The random stream for upgrades.
    pub releases: Random,
    /// The operators.
    pub people: People,
    /// The witnesses that currently lie.
    pub lies: BTreeMap<usize, Lie>,
    /// The share of members that still get stats during a stats fault, per mille.
    pub measured_by_chance: u32,
    /// The server for which the engine rejects every change, and until when.
    pub refused: Option<(ServerId, Time)>,
    /// Reconciliation is disabled until this time.
    pub switched_off_until: Time,
    /// Whether an operator changes the membership between the next decision and its step.
    pub rival_next: bool,
    /// How long the leader is paused between the next decision and its step.
    pub freeze_next: Option<Duration>,
    pub(crate) next_pilot: u64,
}

impl Fleet {
    /// Creates an empty fleet.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            random: stream(seed, "fleet"),
            pilots: BTreeMap::new(),
            gossip: BTreeMap::new(),
            rumours: BTreeMap::new(),
            ills: BTreeMap::new(),
            leaving: BTreeSet::new(),
            gone: BTreeSet::new(),
            kept_out: BTreeSet::new(),
            versions: BTreeMap::new(),
            slots: BTreeMap::new(),
            newest: 1,
            updating: BTreeSet::new(),
            releases: stream(seed, "releases"),
            people: People::new(seed),
            lies: BTreeMap::new(),
            measured_by_chance: 300,
            refused: None,
            switched_off_until: Time::ZERO,
            rival_next: false,
            freeze_next: None,
            next_pilot: 0,
        }
    }

    /// The number that determines a server's zone and role: its own, or that of the server it replaces.
    #[must_use]
    pub fn slot(&self, node: usize) -> usize {
        self.slots.get(&node).copied().unwrap_or(node)
    }

    /// Ends all faults of applications, engines and operators.
    pub fn heal(&mut self) {
        self.rumours.clear();
        self.ills.clear();
        self.lies.clear();
        self.people.waiting.clear();
        self.refused = None;
        self.switched_off_until = Time::ZERO;
        self.rival_next = false;
        self.freeze_next = None;
    }
}

/// An event outside Raft: autopilot, gossip, machines or operators.
#[derive(Clone, Debug)]
pub enum Flying {
    /// A server's supervisor checks whether it is the leader.
    Supervise {
        /// The server.
        node: usize,
        /// Its process generation.
        epoch: u64,
    },
    /// The first round begins, or is repeated.
    FirstRound {
        /// The server.
        node: usize,
        /// Its autopilot task.
        pilot: u64,
    },
    /// An update is due.
    Update {
        /// The server.
        node: usize,
        /// Its autopilot task.
        pilot: u64,
        /// Identifies the timer.
        timer: u64,
        /// Why it is due.
        trigger: Trigger,
    },
    /// The queries of a round have returned.
    Decide {
        /// The server.
        node: usize,
        /// Its autopilot task.
        pilot: u64,
        /// The query results.
        asked: Box<Questions>,
    },
    /// An operation of the update has ended.
    Continue {
        /// The server.
        node: usize,
        /// Its autopilot task.
        pilot: u64,
        /// Its outcome.
        outcome: Box<Outcome>,
    },
    /// A probe polls the engine.
    Poll {
        /// The server.
        node: usize,
        /// Its autopilot task.
        pilot: u64,
        /// Identifies the probe.
        began: Time,
    },
    /// A membership change times out.
    Deadline {
        /// The server.
        node: usize,
        /// Its autopilot task.
        pilot: u64,
        /// The change's request.
        request: RequestId,
    },
    /// A server exchanges gossip.
    Gossip {
        /// The server.
        node: usize,
        /// Its process generation.
        epoch: u64,
    },
    /// A random machine, application or operator fault occurs.
    Fleet,
    /// A server crashes and restarts later.
    Down {
        /// The server.
        node: usize,
        /// The downtime.
        lasts: Duration,
    },
    /// A leaving server checks whether it can shut down.
    Depart {
        /// The server.
        node: usize,
        /// When it stops waiting for its removal.
        patience: Time,
    },
    /// A new machine is started.
    Spawn,
    /// A task stores its ledger.
    Keep {
        /// The server.
        node: usize,
        /// Its autopilot task.
        pilot: u64,
    },
    /// An operator sends a random request.
    People,
    /// Queued overrides are submitted to the leader.
    Orders,
    /// The operator checks the progress of an upgrade.
    Upgrade,
}

/// The results of a round's queries, except for the stats.
#[derive(Clone, Debug)]
pub struct Questions {
    /// When the queries were made, in local time.
    pub at: Time,
    /// What the round is for.
    pub mode: autopilot::core::Mode,
    /// The engine's view.
    pub view: ClusterView,
    /// The configuration from the application.
    pub config: Option<Config>,
    /// The servers that the application knows.
    pub known: Result<Vec<KnownServer>, String>,
}

impl Flying {
    /// The server that handles this event. The event is postponed while that server is paused.
    #[must_use]
    pub const fn node(&self) -> Option<usize> {
        match self {
            Self::Supervise { node, .. }
            | Self::FirstRound { node, .. }
            | Self::Update { node, .. }
            | Self::Decide { node, .. }
            | Self::Poll { node, .. }
            | Self::Continue { node, .. }
            | Self::Deadline { node, .. }
            | Self::Keep { node, .. }
            | Self::Gossip { node, .. } => Some(*node),
            Self::Fleet
            | Self::Down { .. }
            | Self::Depart { .. }
            | Self::Spawn
            | Self::People
            | Self::Orders
            | Self::Upgrade => None,
        }
    }
}
