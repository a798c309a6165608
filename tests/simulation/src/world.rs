//! One simulation run: the event queue, the virtual clock and the servers. Events are handled one at a time in time
//! order, and schedule their consequences as new events.

mod admission;
mod autopilot_driver;
mod cluster_id;
mod cluster_view;
mod compaction;
mod convergence;
mod dead_ends;
mod delivery;
mod effects;
mod event;
mod fetches;
mod fleet;
mod identity;
mod other_cluster;
mod overrides;
mod probing;
mod processes;
mod rebuild;
mod rejoin;
mod repairs;
mod replacement;
mod report;
mod requests;
mod restores;
mod scripted;
mod stability;
mod step;
mod upgrades;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;
use std::time::Duration;

use raft::core::{EntryKind, Input, Request, Response};
use raft::{ClusterId, Configuration, LogIndex, Server, Time};
use rand::RngExt;

use crate::check::clusters::Clusters;
use crate::check::{Checks, Verdict};
use crate::clock::Clock;
use crate::control_plane::Fleet;
use crate::coverage::Regions;
use crate::mutant::Mutant;
use crate::nemesis::Nemesis;
use crate::network::Network;
use crate::options::Options;
use crate::random::{Random, between, drift, hash_number, stream};
use crate::server::SimServer;
use crate::spec::trace::RefinementChecker;
use crate::state_machine::StateMachine;
use crate::workload::Workload;

pub use event::Event;
use event::{Scheduled, node_of};
pub use other_cluster::ForeignMessage;
pub use repairs::Repair;
pub use report::{Failure, Report};

/// A scripted scenario's predicate on a request, called with the sender and the receiver.
pub type Filter = Box<dyn FnMut(usize, usize, &Request) -> bool>;

/// The state of one simulation run. Its methods identify a server by its `node`, an index into `servers`.
pub struct World {
    /// The parameters of the run.
    pub options: Options,
    /// The true time. Each server's own clock may deviate from it.
    pub now: Time,
    /// All servers, including those that never joined.
    pub servers: Vec<SimServer>,
    /// Decides when each message arrives, if at all.
    pub network: Network,
    /// What the checkers remember of the run so far.
    pub checks: Checks,
    /// The coverage regions that this run has entered.
    pub fault_coverage: Regions,
    /// Checks the run against the executable Raft specification.
    pub spec_checker: RefinementChecker,
    /// The clients, with their pending requests and outcomes.
    pub workload: Workload,
    /// The first failure, if any.
    pub failure: Option<Failure>,
    /// The coverage counters.
    pub coverage: BTreeMap<&'static str, u64>,
    /// Drops the requests for which it returns false.
    pub request_filter: Option<Filter>,
    /// Holds back the requests for which it returns true, until [`World::deliver_held_messages`].
    pub hold_requests: Option<Filter>,
    /// Holds back the responses on this link (from, to), until [`World::deliver_held_messages`].
    pub hold_responses: Option<(usize, usize)>,
    /// The responses to injected requests, with their senders.
    pub injected_responses: Vec<(usize, Response)>,
    /// The messages that `hold_requests` and `hold_responses` have held back.
    held: Vec<Event>,
    /// Another cluster on the same network.
    pub other_cluster: Option<Box<Self>>,
    /// Messages for the other cluster, with their arrival times.
    foreign_outbox: Vec<(Time, ForeignMessage)>,
    /// Whether the input being handled comes from the other cluster.
    input_is_foreign: bool,
    /// The random stream for operator mistakes that confuse the two clusters, and for the messages between them.
    other_cluster_random: Random,
    /// Machines, applications and autopilot tasks, in runs with autopilot.
    pub fleet: Fleet,
    pub(crate) nemesis: Nemesis,
    pub(crate) disk_random: Random,
    /// The random stream that reorders write completions.
    completion_random: Random,
    operator_random: Random,
    repairs_random: Random,
    compaction_random: Random,
    /// The operator's backups. The first is the empty state.
    backups: Vec<Arc<StateMachine>>,
    pause_random: Random,
    queue: BinaryHeap<Reverse<Scheduled>>,
    scheduled_count: u64,
    /// The number of events handled so far.
    events: u64,
    /// A hash of everything that has happened, for determinism checks.
    hash: u64,
    /// The counter from which reply tokens are allocated.
    next_token: u64,
    /// The number of completed syncs.
    sync_count: u64,
    faults_enabled: bool,
    /// Servers that stay down or partitioned after fault injection ends.
    left_broken: BTreeSet<usize>,
    /// The number of snapshots sent to each server.
    snapshots_sent: BTreeMap<usize, u64>,
}

impl std::fmt::Debug for World {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("World")
            .field("now", &self.now)
            .field("servers", &self.servers)
            .finish_non_exhaustive()
    }
}

impl World {
    /// Creates and bootstraps a cluster.
    #[must_use]
    pub fn new(mut options: Options) -> Self {
        if options.mutant == Some(Mutant::ExcessiveClockDrift) {
            options.drift = 400_000;
        }
        let mut clocks = stream(options.seed, "clocks");
        let clusters = Clusters::new(options.cluster, options.legacy_bootstrap);
        let mut world = Self {
            now: Time::from_millis(1),
            network: Network::new(&options),
            checks: Checks { clusters, ..Checks::default() },
            spec_checker: RefinementChecker::default(),
            fault_coverage: Regions::default(),
            workload: Workload::new(options.seed, clusters.value_offset()),
            nemesis: Nemesis::new(options.seed),
            fleet: Fleet::new(options.seed),
            failure: None,
            coverage: BTreeMap::new(),
            request_filter: None,
            hold_requests: None,
            hold_responses: None,
            injected_responses: Vec::new(),
            held: Vec::new(),
            other_cluster: None,
            foreign_outbox: Vec::new(),
            input_is_foreign: false,
            other_cluster_random: stream(options.seed, "two clusters"),
            disk_random: stream(options.seed, "disk"),
            completion_random: stream(options.seed, "reports"),
            operator_random: stream(options.seed, "operator"),
            repairs_random: stream(options.seed, "repairs"),
            compaction_random: stream(options.seed, "compaction"),
            backups: vec![Arc::default()],
            pause_random: stream(options.seed, "pauses"),
            queue: BinaryHeap::new(),
            scheduled_count: 0,
            events: 0,
            hash: options.seed,
            next_token: 0,
            sync_count: 0,
            left_broken: BTreeSet::new(),
            snapshots_sent: BTreeMap::new(),
            faults_enabled: !options.fault_interval.is_zero(),
            servers: Vec::new(),
            options,
        };
        for number in 0..world.options.voters + world.options.spares {
            let mut server = world.new_server(number);
            let start = Duration::from_millis(clocks.random_range(0..10_000));
            server.clock = Clock::new(start, drift(&mut clocks, world.options.drift));
            world.servers.push(server);
        }
        for node in 0..world.servers.len() {
            world.start(node);
        }
        world.bootstrap();
        if !world.options.client_interval.is_zero() {
            world.schedule(world.options.client_interval, Event::Client);
        }
        if world.faults_enabled {
            world.schedule(world.options.fault_interval, Event::Fault);
        }
        world.start_backups();
        world.start_repairs();
        world.start_fleet();
        world.start_other_cluster();
        world
    }

    fn bootstrap(&mut self) {
        let members = self.servers[..self.options.voters].iter();
        let configuration = Configuration::new(
            members.map(|s| Server::voter(s.peer.id.clone(), s.peer.address.clone())).collect(),
        );
        let id = ClusterId::bootstrapped((1 + self.options.cluster) << 16).0;
        let without_shared_id = self.options.distinct_cluster_ids || self.options.legacy_bootstrap;
        let configuration =
            if without_shared_id { configuration } else { configuration.with_raw_cluster_id(id) };
        let count = if self.options.bootstrap_all { self.options.voters } else { 1 };
        for node in 0..count {
            let request = self.workload.next_request();
            self.step(node, Input::Bootstrap { request, configuration: configuration.clone() });
        }
        if self.options.legacy_bootstrap {
            (0..count).for_each(|node| self.restart_without_cluster_id(node));
        }
        // Wait until the bootstrap is durable, because nothing would repeat it after a crash.
        let is_durable = |world: &Self| world.servers[0].disk.log.last().index > LogIndex::ZERO;
        self.run_until(Duration::from_secs(1), is_durable);
    }

    /// Restarts a freshly bootstrapped server with what an older version would have written: a configuration without a
    /// cluster id.
    fn restart_without_cluster_id(&mut self, node: usize) {
        let disk = &mut self.servers[node].disk;
        for entry in disk.queue.iter_mut().flat_map(|write| &mut write.entries) {
            if let EntryKind::Configuration(configuration) = &mut entry.kind {
                *configuration = std::mem::take(configuration).with_raw_cluster_id(0);
            }
        }
        let written = disk.queue.back().map(|write| write.id).unwrap_or_default();
        let verdict = disk.complete(written).map(|_| ());
        self.check("disk", verdict);
        self.crash(node);
        self.start(node);
    }

    /// Runs the whole simulation: fault injection, healing, and the checks of liveness and of the clients' history.
    pub fn run(&mut self) -> Report {
        while self.events < self.options.events && self.failure.is_none() {
            self.advance();
        }
        if self.failure.is_none() {
            self.choose_ending();
            self.heal();
            self.in_other_cluster(|other| {
                other.choose_ending();
                other.heal();
            });
            self.check_convergence();
            self.in_other_cluster(Self::check_convergence);
        }
        if self.failure.is_none() {
            self.check_history();
            self.in_other_cluster(Self::check_history);
        }
        if self.options.full_hash {
            for files in self.servers.iter().filter_map(|server| server.disk.files.as_ref()) {
                self.hash = files.hash_contents(self.hash);
            }
        }
        self.report()
    }

    pub(crate) fn report(&mut self) -> Report {
        use crate::check::clients::CommandStatus;
        let clients = &self.checks.clients;
        for (name, count) in [
            ("elections won", self.checks.election_safety.elections()),
            ("entries committed", self.checks.committed_log.len()),
            ("commands acknowledged", clients.count(CommandStatus::Acknowledged)),
            ("commands refused", clients.count(CommandStatus::Refused)),
            ("commands with unknown outcome", clients.count(CommandStatus::Unknown)),
        ] {
            self.coverage.insert(name, count);
        }
        if let Some(other) = &mut self.other_cluster {
            let report = other.report();
            self.hash = hash_number(self.hash, report.hash);
            for (name, count) in report.coverage {
                let total = self.coverage.entry(name).or_default();
                *total = if name.ends_with("at most") { (*total).max(count) } else { *total + count };
            }
        }
        Report {
            seed: self.options.seed,
            events: self.events,
            time: self.now.since(Time::ZERO),
            hash: self.hash,
            coverage: self.coverage.clone(),
            regions: self.fault_coverage.entered().clone(),
            faults: self.nemesis.faults_started,
            failure: self.failure.clone(),
        }
    }

    /// Increments a coverage counter.
    pub fn record_coverage(&mut self, counter: &'static str) {
        self.fault_coverage.on_counter(counter);
        *self.coverage.entry(counter).or_default() += 1;
    }

    /// Prints a trace line, if tracing is enabled.
    pub fn trace(&self, line: impl FnOnce() -> String) {
        if self.options.trace {
            let prefix = if self.options.cluster > 0 { "(the other cluster) " } else { "" };
            println!("{} {prefix}{}", self.now, line());
        }
    }

    /// Records a checker's verdict. Only the first failure is kept.
    pub fn check(&mut self, checker: &'static str, verdict: Verdict) {
        if let Err(message) = verdict
            && self.failure.is_none()
            // Always report stuck timers, because the run would otherwise never end.
            && self.options.only_checker.is_none_or(|only| only == checker || checker == "timers")
        {
            self.trace(|| format!("FAILED {checker}: {message}"));
            self.failure = Some(Failure { checker, message, at: self.now });
        }
    }

    /// Schedules an event after a delay.
    pub fn schedule(&mut self, after: Duration, event: Event) {
        self.schedule_at(self.now + after, event);
    }

    fn schedule_at(&mut self, at: Time, event: Event) {
        self.scheduled_count += 1;
        self.queue.push(Reverse(Scheduled { at, order: self.scheduled_count, event: Box::new(event) }));
    }

    /// Handles the next event. Returns false if the queue is empty.
    pub fn advance(&mut self) -> bool {
        if self.advance_other_cluster() {
            return true;
        }
        let Some(Reverse(Scheduled { at, event, .. })) = self.queue.pop() else { return false };
        self.now = self.now.max(at);
        if let Some(node) = node_of(&event)
            && self.servers[node].paused_until > self.now
        {
            // A resumed process handles its timers and sockets in any order.
            let jitter = between(&mut self.pause_random, Duration::ZERO, Duration::from_millis(2));
            let later = self.servers[node].paused_until + jitter;
            self.schedule_at(later, *event);
            return true;
        }
        self.events += 1;
        self.handle_event(*event);
        self.forward_foreign_messages();
        true
    }

    /// The time of this cluster's next event.
    fn next_own_event_at(&self) -> Time {
        self.queue.peek().map_or(Time::NEVER, |Reverse(scheduled)| scheduled.at)
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Wake { node, generation } => self.wake(node, generation),
            Event::Request { node, received, snapshot } => {
                self.deliver_request(node, *received, snapshot.map(|s| *s));
            }
            Event::Response { node, generation, from, sequence, response } => {
                self.deliver_response(node, generation, from, sequence, response);
            }
            Event::RequestFailed { node, generation, sequence } => {
                self.fail_request(node, generation, sequence);
            }
            Event::RequestRefused { node, generation, sequence, cluster } => {
                self.on_request_refused(node, generation, sequence, cluster);
            }
            Event::DiskDone { node, generation, through, notify } => {
                self.disk_done(node, generation, through, notify);
            }
            Event::Persisted { node, generation, through } => self.persisted(node, generation, through),
            Event::FetchDone { node, generation, fetch } => self.fetch_done(node, generation, fetch),
            Event::ApplyDone { node, generation } => self.apply_done(node, generation),
            Event::SnapshotDone { node, generation, snapshot } => {
                self.snapshot_done(node, generation, *snapshot);
            }
            Event::Restored { node, generation, index } => self.restored(node, generation, index),
            Event::Restart { node, generation } => {
                let dead = self.servers[node].generation == generation && !self.servers[node].is_up();
                if dead && !self.left_broken.contains(&node) {
                    self.start(node);
                }
            }
            Event::ReplaceDisk { node, generation } => {
                if self.is_same_process(node, generation) && self.servers[node].disk.is_failing() {
                    self.crash(node);
                    self.start(node);
                }
            }
            Event::ReplaceServer { lost, replacement } => self.replace_server(lost, replacement),
            Event::Repair(step) => self.repair(step),
            Event::UpdateAddress { node } => self.update_address(node),
            event @ (Event::Foreign(_) | Event::MixUpClusters | Event::RemoveForeignMembers) => {
                self.handle_other_cluster_event(event);
            }
            event @ (Event::Backup
            | Event::BackupStored { .. }
            | Event::ReportBackupStored { .. }
            | Event::DeleteUnusedBackup { .. }
            | Event::DeleteRejectedSnapshot { .. }) => self.handle_restore_event(event),
            Event::Control(control) => self.handle_control_event(*control),
            Event::ClientInput { node, generation, input } => {
                self.deliver_client_input(node, generation, *input);
            }
            Event::StaleClockRead { node, generation, clock } => {
                self.on_stale_clock_read(node, generation, clock);
            }
            Event::LeaseReadDue { node, generation, read } => {
                self.on_lease_read_due(node, generation, read);
            }
            Event::Client | Event::Fault | Event::FaultStep(_) if !self.faults_enabled => {}
            Event::Client => self.run_client(),
            Event::Fault => self.inject_fault(),
            Event::FaultStep(step) => self.run_fault_step(step),
            Event::ReadAtDeposedLeader { node, until } => self.read_at_deposed_leader(node, until),
            Event::HealNetwork => {
                self.network.cuts.clear();
                self.network.link_delays.clear();
                self.network.loss = if self.faults_enabled { self.options.loss } else { 0 };
                self.trace(|| "network healed".to_owned());
            }
        }
    }

    /// Whether fault injection and the clients are still active.
    pub(crate) const fn is_injecting_faults(&self) -> bool {
        self.faults_enabled
    }

    pub(crate) fn is_same_process(&self, node: usize, generation: u64) -> bool {
        self.servers[node].is_up() && self.servers[node].generation == generation
    }

    fn wake(&mut self, node: usize, generation: u64) {
        if !self.is_same_process(node, generation) {
            return;
        }
        // A superseded wake-up would schedule yet another one. A run with operator routines covers hours, in which
        // these would fill the queue, so it drops them. Other runs keep them: their length is counted in events, so
        // dropping any would change what each seed does.
        if self.options.routines.is_some() && self.servers[node].next_wake.is_none_or(|at| at > self.now) {
            return;
        }
        self.servers[node].next_wake = None;
        let local = self.servers[node].clock.local(self.now);
        let due = self.servers[node].core.as_ref().is_some_and(|core| core.next_wake() <= local);
        if due {
            self.step(node, Input::Tick);
            let server = &self.servers[node];
            let stuck = server.core.as_ref().is_some_and(|core| core.next_wake() <= local);
            if stuck {
                let message = format!("{} requests a wake-up in the past", server.peer.id);
                self.check("timers", Err(message));
            }
        } else {
            self.schedule_wake(node);
        }
    }

    pub(crate) fn schedule_wake(&mut self, node: usize) {
        let server = &self.servers[node];
        let Some(core) = &server.core else { return };
        if self.options.mutant == Some(Mutant::TimersStop) && server.generation > 1 {
            return;
        }
        let at = server.clock.global(core.next_wake()).max(self.now + Duration::from_nanos(1));
        if at == Time::NEVER || server.next_wake.is_some_and(|planned| planned <= at) {
            return;
        }
        let generation = server.generation;
        self.servers[node].next_wake = Some(at);
        self.schedule_at(at, Event::Wake { node, generation });
    }

    /// Handles events until `condition` holds. Returns false on a timeout or an invariant violation.
    pub fn run_until(&mut self, limit: Duration, mut condition: impl FnMut(&Self) -> bool) -> bool {
        let deadline = self.now + limit;
        while self.failure.is_none() {
            if condition(self) {
                return true;
            }
            if self.next_event_at() > deadline {
                self.now = deadline;
                return false;
            }
            self.advance();
        }
        false
    }

    /// Draws the duration of a disk write.
    pub(crate) fn disk_delay(&mut self) -> Duration {
        let (low, high) = self.options.write_time;
        between(&mut self.disk_random, low, high)
    }
}
