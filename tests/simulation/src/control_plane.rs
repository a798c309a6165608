//! The simulated control plane: [`autopilot::core`] on the current leader, the application that embeds it and whose
//! gossip can be late, incomplete or wrong, and machines that join, leave and are lost.
//!
//! Events take the place of the production driver's tokio tasks and timers. This module defines the state and the
//! events; [`crate::world`] handles them.

pub mod builtin_policies;
pub mod operators;
pub mod policy;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use autopilot::config::{ChangePolicy, HealthPolicy, RemovalPolicy};
use autopilot::core::Inputs;
use autopilot::internals::requests::{self, Permit, Request, RequestSequence};
use autopilot::internals::{Conditions, Outcome, Probing, Run, Sequence, Trigger};
use autopilot::plan::{Action, Plan};
use autopilot::{ClusterView, Config, KnownServer, NodeStatus, Overrides, ServerId, State, Step};
use raft::Time;
use raft::core::RequestId;
use rand::RngExt;

use crate::check::autopilot::TaskChecks;
use crate::random::{Random, between, chance_per_mille, stream};
pub use builtin_policies::BuiltinPolicies;
pub use operators::Operators;
use operators::WitnessLie;
pub use policy::Policy;

/// The share of runs that use the built-in policies, per mille.
const BUILTIN_PER_MILLE: u32 = 300;

/// The autopilot setup of one run.
#[derive(Clone, Debug)]
pub struct AutopilotSettings {
    /// The configuration that the application supplies.
    pub config: Config,
    /// How often the state is computed.
    pub update_interval: Duration,
    /// How often the membership is reconciled.
    pub reconcile_interval: Duration,
    /// The maximum duration of a query to the application.
    pub query_time: Duration,
    /// How long a change may take before its outcome counts as unknown.
    pub change_timeout: Duration,
    /// How often gossip is exchanged.
    pub gossip_interval: Duration,
    /// How long without gossip before a server is reported as failed.
    pub suspicion_timeout: Duration,
    /// Whether the application supplies server stats itself.
    pub supplies_stats: bool,
    /// Whether the engine supports probes. A scenario turns them off to test the safeguards behind them.
    pub probes: bool,
    /// The promotion policy.
    pub policy: Policy,
    /// Mean time between machine faults, application faults and manual membership changes; zero for none.
    pub fleet_fault_interval: Duration,
    /// Whether the application stores ledgers in the replicated state. If so, a new leader starts autopilot only after
    /// it has applied all earlier entries.
    pub stores_ledgers: bool,
    /// The minimum time between two stored ledgers. New overrides are stored at once; other ledgers may be skipped.
    pub ledger_interval: Duration,
    /// Mean time between operator requests; zero for none.
    pub operator_interval: Duration,
}

impl AutopilotSettings {
    /// The setup for scripted scenarios: no random events, and queries return at once. It starts from the defaults of
    /// hashicorp/raft-autopilot.
    #[must_use]
    pub fn fault_free() -> Self {
        let ms = Duration::from_millis;
        Self {
            config: Config {
                last_contact_threshold: ms(200),
                server_stabilization_time: Duration::from_secs(2),
                ..Config::reference()
            },
            update_interval: ms(200),
            reconcile_interval: ms(1000),
            query_time: Duration::ZERO,
            change_timeout: ms(2000),
            gossip_interval: ms(100),
            suspicion_timeout: ms(500),
            supplies_stats: false,
            probes: true,
            policy: Policy::Stable,
            fleet_fault_interval: Duration::ZERO,
            stores_ledgers: false,
            ledger_interval: Duration::ZERO,
            operator_interval: Duration::ZERO,
        }
    }

    /// The library's default limits and intervals, with a policy that the seed chooses.
    #[must_use]
    pub fn with_defaults(seed: u64) -> Self {
        let r = &mut stream(seed, "defaults");
        let mut builtin = BuiltinPolicies::from_seed(seed);
        // A single voter survives no failure.
        builtin.policies.target = builtin.policies.target.map(|target| target.max(3));
        let seconds = Duration::from_secs;
        Self {
            config: Config::default(),
            update_interval: seconds(2),
            reconcile_interval: seconds(10),
            query_time: Duration::from_millis(10),
            change_timeout: seconds(5),
            gossip_interval: seconds(1),
            suspicion_timeout: between(r, seconds(2), seconds(5)),
            policy: match r.random_range(0..10) {
                0 => Policy::Stable,
                1 => Policy::ReadReplicas,
                _ => Policy::Builtin(Arc::new(builtin)),
            },
            stores_ledgers: !chance_per_mille(r, 200),
            ledger_interval: seconds(r.random_range(0..=30)),
            ..Self::fault_free()
        }
    }

    /// An upper bound on how long the configured limits can delay one change.
    #[must_use]
    pub fn change_delay_max(&self) -> Duration {
        let Config { health, removal, changes, server_stabilization_time, .. } = &self.config;
        let grace = removal.voter_after.max(removal.nonvoter_after).unwrap_or_default();
        let delays = health.suspension + health.joining + removal.cool_down + grace;
        let windows = [(removal.budget, removal.window), (changes.max, changes.window)];
        let limits = windows.iter().filter(|(max, _)| *max > 0).map(|(_, window)| *window);
        // A flapping server is not promoted until its failure count has decayed.
        let flaps = if health.flap_limit > 0 { health.flap_half_life * 6 } else { Duration::ZERO };
        let limits: Duration = limits.sum();
        // Covers the longest pause and the latest maintenance window.
        let overrides =
            if self.operator_interval.is_zero() { Duration::ZERO } else { Duration::from_secs(5) };
        *server_stabilization_time * 2
            + self.reconcile_interval * 3
            + self.suspicion_timeout
            + delays
            + limits
            + flaps
            + overrides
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
                cleanup_dead_servers: !chance_per_mille(r, 100),
                last_contact_threshold: heartbeat * 3 + delay * 4,
                max_trailing_logs: [3, 10, 50, 250][r.random_range(0..4)],
                min_quorum: [0, 0, 0, 2, 3, 4][r.random_range(0..6)],
                server_stabilization_time: between(r, ms(600), ms(3000)),
                health: random_health_policy(seed),
                removal: random_removal_policy(seed),
                changes: random_change_policy(seed),
            },
            update_interval: update,
            reconcile_interval: update * r.random_range(1..5),
            query_time: between(r, Duration::ZERO, update / 2),
            change_timeout: ms(2000),
            gossip_interval: gossip,
            suspicion_timeout: gossip * r.random_range(3..8),
            supplies_stats: chance_per_mille(r, 400),
            probes: true,
            policy: random_policy(seed, r.random_range(0..4)),
            fleet_fault_interval: between(r, ms(500), ms(5000)),
            stores_ledgers: !chance_per_mille(&mut stream(seed, "ledgers"), 300),
            ledger_interval: between(&mut stream(seed, "ledger every"), ms(300), ms(4000)),
            operator_interval: operator_interval(seed),
        }
    }
}

/// Draws a policy. `simple` selects the one to use if it is not the built-in ones.
fn random_policy(seed: u64, simple: usize) -> Policy {
    let builtin = BuiltinPolicies::from_seed(seed);
    // Upgrades are slow, so only `--policies` runs them.
    if chance_per_mille(&mut stream(seed, "policy"), BUILTIN_PER_MILLE) && builtin.upgrades().is_none() {
        return Policy::Builtin(Arc::new(builtin));
    }
    [Policy::Stable, Policy::Stable, Policy::ReadReplicas, Policy::Unsafe][simple].clone()
}

fn operator_interval(seed: u64) -> Duration {
    let r = &mut stream(seed, "people every");
    let ms = Duration::from_millis;
    if chance_per_mille(r, 400) { Duration::ZERO } else { between(r, ms(300), ms(4000)) }
}

fn random_health_policy(seed: u64) -> HealthPolicy {
    let r = &mut stream(seed, "health");
    let witnesses = [0, 0, 0, 1, 2][stream(seed, "witnesses").random_range(0..5)];
    if chance_per_mille(r, 500) {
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

fn random_removal_policy(seed: u64) -> RemovalPolicy {
    let r = &mut stream(seed, "removal");
    if chance_per_mille(r, 400) {
        return RemovalPolicy::reference();
    }
    let ms = Duration::from_millis;
    let after = |r: &mut Random| chance_per_mille(r, 500).then(|| between(r, ms(600), ms(4000)));
    RemovalPolicy {
        floor_from_size: chance_per_mille(r, 500),
        only_when_replaced: chance_per_mille(r, 200),
        swap: chance_per_mille(r, 700),
        voter_after: after(r),
        nonvoter_after: after(r),
        replica_after: after(r),
        budget: [0, 1, 3][r.random_range(0..3)],
        window: between(r, ms(1000), ms(8000)),
        cool_down: [Duration::ZERO, between(r, ms(200), ms(2000))][r.random_range(0..2)],
    }
}

fn random_change_policy(seed: u64) -> ChangePolicy {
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
    Querying,
    /// The next operation of the update in progress.
    Updating,
    /// A probe that a step or a response depends on.
    Probing,
    /// The outcome of a change.
    Changing {
        /// Identifies the change in Raft's response.
        request: RequestId,
        /// The step being performed; `None` for a requested change.
        step: Option<Step>,
    },
}

/// An autopilot task: the control loop of one leader in one term.
#[derive(Debug)]
pub struct AutopilotTask {
    /// Unique within the simulation.
    pub id: u64,
    /// The server's process generation.
    pub generation: u64,
    /// What the autopilot library keeps between rounds.
    pub loop_state: Run,
    /// The latest state; empty until the first round has finished.
    pub state: State,
    /// The latest plan.
    pub plan: Plan,
    /// What the task is waiting for.
    pub stage: Stage,
    /// The probe in flight.
    pub probing: Option<Probing>,
    /// The inputs of the latest round.
    pub inputs: Option<Inputs>,
    /// The request in progress.
    pub request: Option<RequestSequence>,
    /// The permit of the change that is under way.
    pub permit: Option<Permit>,
    /// The remaining operations of the update in progress.
    pub operations: Option<Sequence>,
    /// The storage alarms and slow disks that autopilot knows of.
    pub storage_alarms: Conditions,
    /// The number of completed rounds.
    pub rounds: u64,
    /// Until when the first round waits for responses, in local time.
    pub first_round_deadline: Time,
    /// When the update interval next ends, in true time.
    pub next_tick: Time,
    /// Identifies the pending timer; earlier ones are ignored.
    pub timer: u64,
    /// The actions that autopilot refused in the last round, with the reason codes, so that each is counted only once.
    pub refusals: BTreeSet<(ServerId, Action, &'static str)>,
    /// The joins that are still to be tried before the next update.
    pub joins: Vec<Request>,
    /// The active operator overrides.
    pub overrides: Overrides,
    /// Whether the task has asked the application for the previous leader's ledger.
    pub ledger_loaded: bool,
    /// Whether to store the ledger at the end of this round.
    pub ledger_due: bool,
    /// When the ledger was last stored, in true time.
    pub ledger_stored_at: Time,
    /// The checkers' state for this task.
    pub checks: TaskChecks,
}

/// One server's gossip state. It is lost on a restart.
#[derive(Clone, Debug, Default)]
pub struct Gossip {
    /// The process generation that this state belongs to.
    pub generation: u64,
    /// The last contact with each server, direct or relayed.
    pub last_contact: BTreeMap<usize, Time>,
    /// When each server was first seen.
    pub first_contact: BTreeMap<usize, Time>,
    /// The servers that have announced that they are leaving.
    pub left: BTreeSet<usize>,
    /// The last direct contact with each server.
    pub last_direct_contact: BTreeMap<usize, Time>,
    /// The latest known process generation of each server.
    pub generations: BTreeMap<usize, u64>,
}

/// A wrong status that one server's application reports for another server.
#[derive(Clone, Copy, Debug)]
pub struct FalseStatus {
    /// When the fault ends.
    pub until: Time,
    /// The reported status; `None` omits the server.
    pub status: Option<NodeStatus>,
}

/// The faults of one server's application, each with its end time.
#[derive(Clone, Copy, Debug, Default)]
pub struct ApplicationFaults {
    /// Queries for the known servers fail.
    pub unresponsive_until: Time,
    /// The list of known servers is empty.
    pub empty_until: Time,
    /// Incoming gossip is dropped.
    pub no_gossip_until: Time,
    /// The end of the fault, and the past time as of which the application reports statuses until then.
    pub frozen_view: (Time, Time),
    /// It supplies no configuration.
    pub no_config_until: Time,
    /// It supplies stats for only some servers, or none.
    pub partial_stats_until: Time,
}

/// All machines, and everything that runs on them besides Raft.
#[derive(Debug)]
pub struct Fleet {
    /// The random stream for machine and application events.
    pub random: Random,
    /// The autopilot task of each server.
    pub tasks: BTreeMap<usize, AutopilotTask>,
    /// The gossip state of each server.
    pub gossip: BTreeMap<usize, Gossip>,
    /// Wrong statuses, by reporting server and subject.
    pub false_statuses: BTreeMap<(usize, usize), FalseStatus>,
    /// The application faults of each server.
    pub application_faults: BTreeMap<usize, ApplicationFaults>,
    /// Servers that are leaving gracefully.
    pub leaving: BTreeSet<usize>,
    /// Servers that are permanently terminated.
    pub terminated: BTreeSet<usize>,
    /// Servers that an operator removed permanently, so that autopilot must not add them again.
    pub excluded: BTreeSet<usize>,
    /// The software version of each server, known to every application.
    pub versions: BTreeMap<usize, u32>,
    /// The placement of each server that replaces another, see [`Fleet::placement`].
    pub placements: BTreeMap<usize, usize>,
    /// The latest released version.
    pub latest_version: u32,
    /// Servers that run the latest version after their next start.
    pub upgrade_on_restart: BTreeSet<usize>,
    /// The random stream for upgrades.
    pub upgrade_random: Random,
    /// The operators' requests, and the guarantees that they were given.
    pub operators: Operators,
    /// The servers that currently lie when they are asked to confirm another's failure.
    pub lying_witnesses: BTreeMap<usize, WitnessLie>,
    /// The server for which Raft rejects every change, and until when.
    pub rejected_server: Option<(ServerId, Time)>,
    /// Reconciliation is disabled until this time.
    pub reconciliation_disabled_until: Time,
    /// Whether an operator changes the membership after autopilot next chooses a step, and before it takes that step.
    pub race_with_next_step: bool,
    /// How long the leader is paused after autopilot next chooses a step, and before it takes that step.
    pub pause_before_next_step: Option<Duration>,
    pub(crate) last_task_id: u64,
}

impl Fleet {
    /// Creates an empty fleet.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            random: stream(seed, "fleet"),
            tasks: BTreeMap::new(),
            gossip: BTreeMap::new(),
            false_statuses: BTreeMap::new(),
            application_faults: BTreeMap::new(),
            leaving: BTreeSet::new(),
            terminated: BTreeSet::new(),
            excluded: BTreeSet::new(),
            versions: BTreeMap::new(),
            placements: BTreeMap::new(),
            latest_version: 1,
            upgrade_on_restart: BTreeSet::new(),
            upgrade_random: stream(seed, "releases"),
            operators: Operators::new(seed),
            lying_witnesses: BTreeMap::new(),
            rejected_server: None,
            reconciliation_disabled_until: Time::ZERO,
            race_with_next_step: false,
            pause_before_next_step: None,
            last_task_id: 0,
        }
    }

    /// The number that determines a server's zone and role: its own, or that of the server it replaces.
    #[must_use]
    pub fn placement(&self, node: usize) -> usize {
        self.placements.get(&node).copied().unwrap_or(node)
    }

    /// Ends all faults of applications, Raft and operators.
    pub fn heal(&mut self) {
        self.false_statuses.clear();
        self.application_faults.clear();
        self.lying_witnesses.clear();
        self.operators.queued_overrides.clear();
        self.rejected_server = None;
        self.reconciliation_disabled_until = Time::ZERO;
        self.race_with_next_step = false;
        self.pause_before_next_step = None;
    }
}

/// An event outside Raft: autopilot, gossip, machines or operators.
#[derive(Clone, Debug)]
pub enum ControlEvent {
    /// A server checks whether it is the leader, and starts or stops its autopilot task.
    LeadershipChanged {
        /// The server whose role may have changed.
        node: usize,
        /// Its process generation.
        generation: u64,
    },
    /// The first round begins, or is repeated.
    FirstRound {
        /// The server that runs the task.
        node: usize,
        /// Its autopilot task.
        task_id: u64,
    },
    /// An update is due: the rounds of one timer tick, and the steps that they decide.
    Update {
        /// The server that runs the task.
        node: usize,
        /// Its autopilot task.
        task_id: u64,
        /// Identifies the timer.
        timer: u64,
        /// Why it is due.
        trigger: Trigger,
    },
    /// The queries of a round have returned.
    Decide {
        /// The server that runs the task.
        node: usize,
        /// Its autopilot task.
        task_id: u64,
        /// What Raft and the application returned.
        results: Box<QueryResults>,
    },
    /// An operation of the update has ended.
    Continue {
        /// The server that runs the task.
        node: usize,
        /// Its autopilot task.
        task_id: u64,
        /// Its outcome.
        outcome: Box<Outcome>,
    },
    /// A requested change has finished.
    ContinueRequest {
        /// The server that runs the task.
        node: usize,
        /// Its autopilot task.
        task_id: u64,
        /// Its outcome.
        outcome: Box<requests::Outcome>,
    },
    /// A probe polls the followers' progress.
    PollProbe {
        /// The server that runs the task.
        node: usize,
        /// Its autopilot task.
        task_id: u64,
        /// Identifies the probe.
        began: Time,
    },
    /// A membership change times out.
    ChangeTimeout {
        /// The server that runs the task.
        node: usize,
        /// Its autopilot task.
        task_id: u64,
        /// The change's request.
        request: RequestId,
    },
    /// A server exchanges gossip.
    Gossip {
        /// The server whose gossip interval has ended.
        node: usize,
        /// Its process generation.
        generation: u64,
    },
    /// A random machine, application or operator fault occurs.
    FleetFault,
    /// A server crashes and restarts later.
    Crash {
        /// The server to crash.
        node: usize,
        /// The downtime.
        duration: Duration,
    },
    /// A leaving server checks whether it can shut down.
    Depart {
        /// The server that announced its departure.
        node: usize,
        /// When it stops waiting for its removal.
        deadline: Time,
    },
    /// A new machine is started.
    Spawn,
    /// A task stores its ledger.
    StoreLedger {
        /// The server that runs the task.
        node: usize,
        /// Its autopilot task.
        task_id: u64,
    },
    /// An operator sends a random request.
    OperatorRequest,
    /// Queued overrides are submitted to the leader.
    SubmitOverrides,
    /// The operator checks the progress of an upgrade.
    PollUpgrade,
}

/// The results of a round's queries, except for the stats.
#[derive(Clone, Debug)]
pub struct QueryResults {
    /// When the queries were made, in local time.
    pub at: Time,
    /// What the round is for.
    pub mode: autopilot::core::Mode,
    /// The cluster as Raft sees it.
    pub view: ClusterView,
    /// The configuration from the application.
    pub config: Option<Config>,
    /// The servers that the application knows.
    pub known: Result<Vec<KnownServer>, String>,
}

impl ControlEvent {
    /// The server that handles this event. The event is postponed while that server is paused.
    #[must_use]
    pub const fn node(&self) -> Option<usize> {
        match self {
            Self::LeadershipChanged { node, .. }
            | Self::FirstRound { node, .. }
            | Self::Update { node, .. }
            | Self::Decide { node, .. }
            | Self::PollProbe { node, .. }
            | Self::Continue { node, .. }
            | Self::ContinueRequest { node, .. }
            | Self::ChangeTimeout { node, .. }
            | Self::StoreLedger { node, .. }
            | Self::Gossip { node, .. } => Some(*node),
            Self::FleetFault
            | Self::Crash { .. }
            | Self::Depart { .. }
            | Self::Spawn
            | Self::OperatorRequest
            | Self::SubmitOverrides
            | Self::PollUpgrade => None,
        }
    }
}
