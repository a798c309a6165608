//! Pins the fields and variants of the exhaustive public types of the crate `autopilot`: the macros fail to compile if
//! one of them changes. The types must keep their released names here.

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
    HealthPolicy {
        bad_samples: u32, samples: u32, recovery_percent: u32, flap_limit: u32, flap_half_life: Duration,
        suspension: Duration, joining: Duration, witnesses: usize,
    }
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
    Order { by: Actor, why: String, at: Time }
    Pause { order: Order, until: Time }
    Window { server: Option<ServerId>, from: Time, until: Time, order: Order }
    Hand {
        paused: Option<Pause>, cordoned: CopyOnWrite<BTreeMap<ServerId, Order>>,
        drained: CopyOnWrite<BTreeMap<ServerId, Order>>, windows: CopyOnWrite<Vec<Window>>,
        leaving: CopyOnWrite<BTreeMap<ServerId, Time>>,
    }
    StopAnswer { server: ServerId, safe: bool, failure_tolerance: usize, reasons: Vec<Reason> }
    ServerHealth {
        healthy: bool, stable_since: Time, reasons: Vec<HealthReason>, doubts: Vec<HealthReason>,
    }
    Memory {
        first_state_at: Option<Time>, last_state_at: Option<Time>,
        servers: BTreeMap<ServerId, ServerMemory>, voters: usize, stable_size: Option<usize>,
        suspended: Option<Suspension>, changes: Vec<Time>, removals: Vec<Time>,
        voter_removed_at: Option<Time>, tombstones: CopyOnWrite<BTreeMap<ServerId, Tombstone>>,
        refused: Vec<Refusal>, drained: CopyOnWrite<Vec<ServerId>>,
    }
    ServerMemory {
        name: Arc<str>, version: Arc<str>, meta: Metadata, healthy: bool, since: Time, credit: Duration,
        stats: ServerStats, stats_at: Option<Time>, samples: u32, sampled_at: Option<Time>, flaps: u32,
        flaps_at: Time, flapping: bool, proven: bool, progress_at: Option<Time>,
    }
    Suspension { until: Time, cause: SuspensionCause }
    Refusal { server: ServerId, action: Action, code: String }
    Performed<'a> {
        at: Time, term: Term, by: &'a Actor, why: &'a Reason, index: Option<LogIndex>,
        incarnation: Option<u64>,
    }
    BlockedBy { reason: Reason, earliest: Option<Time> }
    PruneReport { removed: Vec<RemovedServer>, kept: Vec<KeptServer> }
    RemovedServer { id: ServerId, class: DeadClass, index: LogIndex }
    KeptServer { id: ServerId, reason: Reason }
    ApplyReport { performed: Vec<AppliedStep>, left: usize, stopped: Option<Reason> }
    AppliedStep { step: Step, index: Option<LogIndex> }
    Event {
        sequence: u64, at: Time, term: Term, actor: Actor, what: EventKind, server: ServerId,
        reason: Reason, decided_on: Option<LogIndex>, index: Option<LogIndex>, inputs: Option<InputsHash>,
    }
    KnownServer {
        id: ServerId, name: Arc<str>, address: ServerAddress, version: Arc<str>, node_status: NodeStatus,
        meta: Metadata, incarnation: Option<u64>,
    }
    ServerStats { last_contact: Option<Duration>, last_term: Term, last_index: LogIndex }
    Witnesses { dead: usize, alive: usize }
    State {
        at: Time, first_state_at: Time, term: Term, healthy: bool, severity: Severity,
        failure_tolerance: usize, optimistic_failure_tolerance: usize,
        domain_tolerance: Option<DomainTolerance>, stable_size: Option<usize>, quorum: usize,
        leader: Option<ServerId>, voters: Vec<ServerId>, last: EntryId, configuration_index: LogIndex,
        configuration_committed: bool, server_stabilization_time: Duration, promoter: String,
        details: BTreeMap<String, String>, servers: BTreeMap<ServerId, ServerState>,
    }
    ServerState {
        id: ServerId, name: Arc<str>, address: ServerAddress, version: Arc<str>, meta: Metadata,
        known: bool, node_status: NodeStatus, suffrage: Suffrage, raft_state: RaftState,
        joining_until: Option<Time>, node_type: NodeType, stats: ServerStats, stats_at: Option<Time>,
        health: ServerHealth, stable_at: Time, flapping_until: Option<Time>, flaps: u32,
        blocked_by: Option<BlockedBy>, details: BTreeMap<String, String>,
    }
    DomainTolerance { worst: usize, best: usize, domains: BTreeMap<String, DomainState> }
    DomainState { voters: usize, healthy_voters: usize, standbys: usize, expendable: bool }
    Tombstone {
        id: ServerId, incarnation: Option<u64>, by: Actor, why: Reason, at: Time, term: Term,
        index: Option<LogIndex>,
    }
    Intervals { update: Duration, reconcile: Duration, query: Duration, change: Duration }
    StoredLedger { ledger: Vec<u8>, age: Duration, age_min: Duration }
    PromoterInput<'a> { now: Time, config: &'a Config, state: &'a State, hand: &'a Hand }
    Changes { promotions: Vec<Wish>, demotions: Vec<Wish>, leader: Option<Wish> }
    Wish { server: ServerId, reason: String }
}

enums! {
    Step {
        Promote { id: ServerId, address: ServerAddress }, Demote { id: ServerId },
        Remove { id: ServerId, class: DeadClass },
        Swap { id: ServerId, address: ServerAddress, out: ServerId, class: Option<DeadClass> },
        Transfer { id: ServerId },
    }
    Action { Promote, Demote, Remove, Swap, Transfer }
    DeadClass { StaleNonvoter, FailedNonvoter, StaleVoter, FailedVoter }
    Verdict { Chosen, Deferred, Refused }
    Severity { Healthy, Informational, Degraded, QuorumAtRisk }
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
        Inputs {
            now: Time, term: Term, config: Option<Config>, capabilities: Capabilities, view: ClusterView,
            known: KnownServers, fetched: Option<BTreeMap<ServerId, ServerStats>>, stats_age_max: Duration,
            mode: Mode, next_reconcile: Option<Time>, reconciliation_enabled: bool, cool_downs: Vec<CoolDown>,
            hand: Hand, orders_unread: Option<String>, witnesses: BTreeMap<ServerId, Witnesses>,
            silent_promoter: Option<SilentPromoter>, memory: Memory,
        }
        SilentPromoter { name: String, fault: String }
        KnownServers { servers: BTreeMap<ServerId, KnownServer>, error: Option<String> }
        CoolDown { step: Step, until: Time, error: String }
        Round { state: State, plan: Plan, events: Vec<News>, memory: Memory, next_wake: Option<Time> }
        News { what: EventKind, server: ServerId, reason: Reason }
        Takeover { memory: Memory, hand: Hand, refused: Option<LedgerError> }
        Proposal {
            at: Time, term: Term, configuration_index: LogIndex, failure_tolerance: usize,
            steps: Vec<ProposedStep>, complete: bool,
        }
        ProposedStep {
            planned: PlannedStep, wait: Duration, tolerance_before: usize, tolerance_during: usize,
            tolerance_after: usize,
        }
        Record { inputs: Inputs, step: Option<PlannedStep> }
        ReplayedRound {
            at: Time, mode: Mode, then: Option<PlannedStep>, replayed: Option<PlannedStep>,
            decisions: Vec<Decision>, blocked_by: Option<BlockedBy>,
        }
        Gathered {
            view: ClusterView, capabilities: Capabilities, fetched: Option<BTreeMap<ServerId, ServerStats>>,
            witnesses: BTreeMap<ServerId, Witnesses>, hand: Hand, reconciliation_enabled: bool,
        }
    }

    enums! {
        Topic { Health, Vote, Removal, Leadership }
        Mode { Watch, Reconcile, Prune }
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
        Situation { inputs: Inputs }
    }

    enums! {
        Behaviour { Answer, Delay(Duration), Hang, Panic }
    }
}
