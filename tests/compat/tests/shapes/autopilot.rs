//! Pins the fields and variants of the exhaustive public types of the crate `autopilot`: the macros fail to compile if
//! one of them changes. The types must keep their released names here, so comments give the current names and meanings.
//!
//! A round is one iteration of autopilot's control loop, and a step is a membership change or leadership transfer. The
//! application is the program that embeds autopilot and tells it which servers are alive.

use autopilot::config::{ChangePolicy, HealthPolicy, Intervals, RemovalPolicy};
use autopilot::core::{CopyOnWrite, InputsHash, Performed, Refusal, Suspension};
use autopilot::health::{
    BlockedBy, DomainState, DomainTolerance, Metadata, NodeType, RaftState, ServerStats, SuspensionCause,
    Witnesses,
};
use autopilot::ledger::StoredLedger;
use autopilot::membership::{
    Configuration, DeadClass, EntryId, KeptServer, RemovedServer, Suffrage, Tombstone,
};
use autopilot::overrides::{Actor, Pause};
use autopilot::plan::{Action, AppliedStep, ApplyReport, Decision, Plan, PlannedStep, Verdict};
use autopilot::{
    Capabilities, Changes, ClusterView, Config, Event, EventKind, Hand, HealthReason, KnownServer,
    Leadership, LogIndex, Memory, NodeStatus, Order, PromoterInput, PruneReport, Reason, ServerAddress,
    ServerHealth, ServerId, ServerMemory, ServerState, Severity, StablePromoter, State, Status, Step,
    StopAnswer, Term, Time, Window, Wish,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

tuples! {
    // A promoter is a policy that selects voters. This one promotes the servers that have been healthy long enough.
    InputsHash(u64); StablePromoter;
}

structs! {
    Capabilities { nonvoters: bool, demotion: bool, transfer: bool, compare_and_set: bool, atomic: bool }
    ClusterView {
        id: ServerId, term: Term, leader: Option<ServerId>, is_leader: bool, ready: bool,
        configuration: Configuration, configuration_index: LogIndex, configuration_committed: bool,
        last: EntryId, stats: BTreeMap<ServerId, ServerStats>, installing: BTreeSet<ServerId>,
    }
    Config {
        cleanup_dead_servers: bool, last_contact_threshold: Duration, max_trailing_logs: u64,
        min_quorum: usize, server_stabilization_time: Duration, health: HealthPolicy,
        removal: RemovalPolicy, changes: ChangePolicy,
    }
    // A server is unhealthy once `bad_samples` of its last `samples` checks have failed. To recover, it must be within
    // `recovery_percent` of the health limits. `suspension` is how long removals pause when the leader may itself be
    // faulty, and `joining` is the grace period of a new server. `witnesses` is the number of other servers that must
    // confirm a failure.
    HealthPolicy {
        bad_samples: u32, samples: u32, recovery_percent: u32, flap_limit: u32, flap_half_life: Duration,
        suspension: Duration, joining: Duration, witnesses: usize,
    }
    // The floor is the minimum number of voters that removals must leave; `floor_from_size` derives it from the number
    // of voters that the cluster had. `swap` replaces a dead voter in one step. The `_after` fields say how long a
    // voter, non-voter or read replica must be dead, and `budget` is the number of removals per `window`.
    RemovalPolicy {
        floor_from_size: bool, only_when_replaced: bool, swap: bool, voter_after: Option<Duration>,
        nonvoter_after: Option<Duration>, replica_after: Option<Duration>, budget: usize, window: Duration,
        cool_down: Duration,
    }
    ChangePolicy { max: usize, window: Duration }
    Plan {
        at: Time, term: Term, configuration_index: LogIndex, step: Option<PlannedStep>,
        decisions: Vec<Decision>,
    }
    PlannedStep { step: Step, reason: Reason }
    Decision { server: ServerId, action: Action, verdict: Verdict, reason: Reason }
    // Now `Override`: who set a manual exception to autopilot's decisions, why and when.
    Order { by: Actor, why: String, at: Time }
    Pause { order: Order, until: Time }
    // Now `MaintenanceWindow`.
    Window { server: Option<ServerId>, from: Time, until: Time, order: Order }
    // Now `Overrides`. A cordoned server is not promoted, a drained one also gives up its vote, and a leaving one is
    // approved to stop.
    Hand {
        paused: Option<Pause>, cordoned: CopyOnWrite<BTreeMap<ServerId, Order>>,
        drained: CopyOnWrite<BTreeMap<ServerId, Order>>, windows: CopyOnWrite<Vec<Window>>,
        leaving: CopyOnWrite<BTreeMap<ServerId, Time>>,
    }
    // Now `StopResponse`.
    StopAnswer { server: ServerId, safe: bool, failure_tolerance: usize, reasons: Vec<Reason> }
    // `doubts` are the checks that failed recently, but not yet often enough to make the server unhealthy.
    ServerHealth {
        healthy: bool, stable_since: Time, reasons: Vec<HealthReason>, doubts: Vec<HealthReason>,
    }
    // Now `History`: the state that one round passes to the next. `stable_size` is the number of voters that autopilot
    // maintains, and a tombstone is the record of a removed server.
    Memory {
        first_state_at: Option<Time>, last_state_at: Option<Time>,
        servers: BTreeMap<ServerId, ServerMemory>, voters: usize, stable_size: Option<usize>,
        suspended: Option<Suspension>, changes: Vec<Time>, removals: Vec<Time>,
        voter_removed_at: Option<Time>, tombstones: CopyOnWrite<BTreeMap<ServerId, Tombstone>>,
        refused: Vec<Refusal>, drained: CopyOnWrite<Vec<ServerId>>,
    }
    // Now `ServerHistory`. `since` is when its health last changed. `credit` adjusts that, for example by the time that
    // an earlier leader saw the server healthy, and `proven` is whether it has ever been healthy.
    ServerMemory {
        name: Arc<str>, version: Arc<str>, meta: Metadata, healthy: bool, since: Time, credit: Duration,
        stats: ServerStats, stats_at: Option<Time>, samples: u32, sampled_at: Option<Time>, flaps: u32,
        flaps_at: Time, flapping: bool, proven: bool, progress_at: Option<Time>,
    }
    Suspension { until: Time, cause: SuspensionCause }
    Refusal { server: ServerId, action: Action, code: String }
    // An applied step. In this crate, an incarnation is the restart counter of a server's process.
    Performed<'a> {
        at: Time, term: Term, by: &'a Actor, why: &'a Reason, index: Option<LogIndex>,
        incarnation: Option<u64>,
    }
    BlockedBy { reason: Reason, earliest: Option<Time> }
    PruneReport { removed: Vec<RemovedServer>, kept: Vec<KeptServer> }
    RemovedServer { id: ServerId, class: DeadClass, index: LogIndex }
    KeptServer { id: ServerId, reason: Reason }
    // `left` is the number of steps that remain.
    ApplyReport { performed: Vec<AppliedStep>, left: usize, stopped: Option<Reason> }
    AppliedStep { step: Step, index: Option<LogIndex> }
    // `decided_on` is the index of the configuration that a change was based on.
    Event {
        sequence: u64, at: Time, term: Term, actor: Actor, what: EventKind, server: ServerId,
        reason: Reason, decided_on: Option<LogIndex>, index: Option<LogIndex>, inputs: Option<InputsHash>,
    }
    KnownServer {
        id: ServerId, name: Arc<str>, address: ServerAddress, version: Arc<str>, node_status: NodeStatus,
        meta: Metadata, incarnation: Option<u64>,
    }
    ServerStats { last_contact: Option<Duration>, last_term: Term, last_index: LogIndex }
    // How many other servers consider a server dead, and how many alive.
    Witnesses { dead: usize, alive: usize }
    // `optimistic_failure_tolerance` assumes that there is time to replace each failed server before the next fails.
    State {
        at: Time, first_state_at: Time, term: Term, healthy: bool, severity: Severity,
        failure_tolerance: usize, optimistic_failure_tolerance: usize,
        domain_tolerance: Option<DomainTolerance>, stable_size: Option<usize>, quorum: usize,
        leader: Option<ServerId>, voters: Vec<ServerId>, last: EntryId, configuration_index: LogIndex,
        configuration_committed: bool, server_stabilization_time: Duration, promoter: String,
        details: BTreeMap<String, String>, servers: BTreeMap<ServerId, ServerState>,
    }
    // `known` is whether the application knows the server.
    ServerState {
        id: ServerId, name: Arc<str>, address: ServerAddress, version: Arc<str>, meta: Metadata,
        known: bool, node_status: NodeStatus, suffrage: Suffrage, raft_state: RaftState,
        joining_until: Option<Time>, node_type: NodeType, stats: ServerStats, stats_at: Option<Time>,
        health: ServerHealth, stable_at: Time, flapping_until: Option<Time>, flaps: u32,
        blocked_by: Option<BlockedBy>, details: BTreeMap<String, String>,
    }
    // How many failure domains, such as zones, the cluster can lose in the worst and in the best case.
    DomainTolerance { worst: usize, best: usize, domains: BTreeMap<String, DomainState> }
    // A standby is a healthy non-voter, and a domain is expendable if the quorum survives its loss.
    DomainState { voters: usize, healthy_voters: usize, standbys: usize, expendable: bool }
    Tombstone {
        id: ServerId, incarnation: Option<u64>, by: Actor, why: Reason, at: Time, term: Term,
        index: Option<LogIndex>,
    }
    Intervals { update: Duration, reconcile: Duration, query: Duration, change: Duration }
    // The ledger is autopilot's state that survives a failover. `age` and `age_min` are the bounds on its age.
    StoredLedger { ledger: Vec<u8>, age: Duration, age_min: Duration }
    PromoterInput<'a> { now: Time, config: &'a Config, state: &'a State, hand: &'a Hand }
    Changes { promotions: Vec<Wish>, demotions: Vec<Wish>, leader: Option<Wish> }
    // Now `ProposedChange`.
    Wish { server: ServerId, reason: String }
}

enums! {
    // In a swap, `id` replaces the voter `out`.
    Step {
        Promote { id: ServerId, address: ServerAddress }, Demote { id: ServerId },
        Remove { id: ServerId, class: DeadClass },
        Swap { id: ServerId, address: ServerAddress, out: ServerId, class: Option<DeadClass> },
        Transfer { id: ServerId },
    }
    Action { Promote, Demote, Remove, Swap, Transfer }
    // A stale server is in the configuration, but unknown to the application.
    DeadClass { StaleNonvoter, FailedNonvoter, StaleVoter, FailedVoter }
    Verdict { Chosen, Deferred, Refused }
    Severity { Healthy, Informational, Degraded, QuorumAtRisk }
    // The leader's process was paused or its clock jumped, or it was partitioned from most servers.
    SuspensionCause { TimeGap, CutOff }
    NodeStatus { Unknown, Alive, Failed, Left }
    RaftState { None, Leader, Voter, Nonvoter, Staging }
    Status { NotRunning, Running, ShuttingDown }
    Leadership { Leader { term: Term }, Follower }
}

mod core {
    use autopilot::core::{AddPlan, AddRefusal, Gathered, Takeover};
    use autopilot::core::{CoolDown, Inputs, KnownServers, Mode, Record, ReplayedRound, Round};
    use autopilot::health::{BlockedBy, ServerStats, Witnesses};
    use autopilot::ledger::LedgerError;
    use autopilot::plan::{Decision, Explanation, Fact, Plan, PlannedStep, ProposedStep, Topic};
    use autopilot::{
        Capabilities, ClusterView, Config, EventKind, Hand, KnownServer, LogIndex, Memory, News, Proposal,
        Reason, ServerId, SilentPromoter, State, Step, Term, Time,
    };
    use std::collections::BTreeMap;
    use std::sync::Arc;
    use std::time::Duration;

    structs! {
        Explanation { server: ServerId, name: Arc<str>, facts: Vec<Fact> }
        Fact { topic: Topic, reason: Reason, text: String, earliest: Option<Time> }
        // `fetched` holds the application's own measurements, and `orders_unread` is the reason why the previous
        // leader's overrides have not been loaded yet.
        Inputs {
            now: Time, term: Term, config: Option<Config>, capabilities: Capabilities, view: ClusterView,
            known: KnownServers, fetched: Option<BTreeMap<ServerId, ServerStats>>, stats_age_max: Duration,
            mode: Mode, next_reconcile: Option<Time>, reconciliation_enabled: bool, cool_downs: Vec<CoolDown>,
            hand: Hand, orders_unread: Option<String>, witnesses: BTreeMap<ServerId, Witnesses>,
            silent_promoter: Option<SilentPromoter>, memory: Memory,
        }
        // Now `UnresponsivePromoter`.
        SilentPromoter { name: String, fault: String }
        KnownServers { servers: BTreeMap<ServerId, KnownServer>, error: Option<String> }
        // A failed step, and when it may be retried.
        CoolDown { step: Step, until: Time, error: String }
        Round { state: State, plan: Plan, events: Vec<News>, memory: Memory, next_wake: Option<Time> }
        // Now `RoundEvent`.
        News { what: EventKind, server: ServerId, reason: Reason }
        // The state that a new leader imports from the ledger.
        Takeover { memory: Memory, hand: Hand, refused: Option<LedgerError> }
        // Now `DryRunPlan`.
        Proposal {
            at: Time, term: Term, configuration_index: LogIndex, failure_tolerance: usize,
            steps: Vec<ProposedStep>, complete: bool,
        }
        ProposedStep {
            planned: PlannedStep, wait: Duration, tolerance_before: usize, tolerance_during: usize,
            tolerance_after: usize,
        }
        Record { inputs: Inputs, step: Option<PlannedStep> }
        // `then` is the step that was originally chosen.
        ReplayedRound {
            at: Time, mode: Mode, then: Option<PlannedStep>, replayed: Option<PlannedStep>,
            decisions: Vec<Decision>, blocked_by: Option<BlockedBy>,
        }
        // The inputs that were collected for one round.
        Gathered {
            view: ClusterView, capabilities: Capabilities, fetched: Option<BTreeMap<ServerId, ServerStats>>,
            witnesses: BTreeMap<ServerId, Witnesses>, hand: Hand, reconciliation_enabled: bool,
        }
    }

    enums! {
        Topic { Health, Vote, Removal, Leadership }
        // A round only observes, chooses any kind of step, or removes dead servers on request.
        Mode { Watch, Reconcile, Prune }
        // How to add a server: `removals` are the members with the same address, and `member` is whether it is one
        // already.
        AddPlan { Unchanged, Change { removals: Vec<ServerId>, as_voter: bool, member: bool } }
        AddRefusal {
            TooManyRemovals { would_remove: usize, allowed: usize }, AddressOfLeader { leader: ServerId },
        }
    }
}

mod testing {
    use autopilot::core::Inputs;
    use autopilot::testing::{Behaviour, Situation};
    use std::time::Duration;

    structs! {
        // A builder for the inputs of a round.
        Situation { inputs: Inputs }
    }

    enums! {
        // How a fake responds to calls. `Answer` responds immediately.
        Behaviour { Answer, Delay(Duration), Hang, Panic }
    }
}
