//! One simulation run: the event queue, the virtual clock and the servers. Events are handled one at a time in time
//! order, and schedule their consequences as new events.

mod aftermath;
mod compaction;
mod departures;
mod directed;
mod ending;
mod engine;
mod event;
mod fleet;
mod flying;
mod identity;
mod lives;
mod neighbour;
mod operator;
mod orders;
mod perform;
mod probing;
mod refusals;
mod repairs;
mod report;
mod restores;
mod upgrades;
mod watched;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::sync::Arc;
use std::time::Duration;

use raft::core::{Effect, EntryKind, Input, ReplyToken, Request, Response, Role, Sequence};
use raft::{ClusterId, Configuration, LogIndex, Server, Time};
use rand::RngExt;

use crate::check::clusters::Clusters;
use crate::check::{Checks, Step, Verdict, memory, stability, stalled};
use crate::clock::Clock;
use crate::coverage::{Before, Regions};
use crate::machine::{Machine, Snapshot};
use crate::mutant::Mutant;
use crate::nemesis::Nemesis;
use crate::network::Network;
use crate::options::Options;
use crate::pilot::Fleet;
use crate::random::{Random, between, drift, fold_number, fold_shown, stream};
use crate::server::{Received, Seen, SimServer};
use crate::spec::trace::Trace;
use crate::workload::Workload;

pub use event::Event;
use event::{Scheduled, node_of};
pub use neighbour::Letter;
pub use repairs::Repair;
pub use report::{Failure, Report};

/// A scripted scenario's predicate on a request, called with the sender and the receiver.
pub type Filter = Box<dyn FnMut(usize, usize, &Request) -> bool>;

/// The state of one simulation run.
pub struct World {
    /// The parameters of the run.
    pub options: Options,
    /// True time.
    pub now: Time,
    /// All servers, including those that never joined.
    pub servers: Vec<SimServer>,
    /// The network.
    pub network: Network,
    /// The checkers.
    pub checks: Checks,
    /// Which regions of the catalogue were entered.
    pub regions: Regions,
    /// Checks the run against the specification.
    pub specification: Trace,
    /// The clients.
    pub workload: Workload,
    /// The first failure, if any.
    pub failure: Option<Failure>,
    /// The coverage counters.
    pub coverage: BTreeMap<&'static str, u64>,
    /// Drops the requests for which it returns false.
    pub filter: Option<Filter>,
    /// Holds back the requests for which it returns true, until [`World::release`].
    pub hold: Option<Filter>,
    /// Holds back the responses on this link (from, to), until [`World::release`].
    pub hold_answers: Option<(usize, usize)>,
    /// The responses to injected requests, with their senders.
    pub said: Vec<(usize, Response)>,
    held: Vec<Event>,
    /// Another cluster on the same network.
    pub neighbour: Option<Box<Self>>,
    /// Messages for the other cluster, with their arrival times.
    letters: Vec<(Time, Letter)>,
    /// Whether the input being handled comes from the other cluster.
    stranger_speaks: bool,
    /// The random stream for mix-ups and messages between the clusters.
    people: Random,
    /// Machines, applications and autopilot tasks, in runs with autopilot.
    pub fleet: Fleet,
    pub(crate) nemesis: Nemesis,
    pub(crate) disk_random: Random,
    /// The random stream that reorders write completions.
    reports_random: Random,
    operator: Random,
    repairs_random: Random,
    compaction_random: Random,
    /// The operator's backups. The first is the empty state.
    backups: Vec<Arc<Machine>>,
    pause_random: Random,
    queue: BinaryHeap<Reverse<Scheduled>>,
    order: u64,
    events: u64,
    hash: u64,
    next_token: u64,
    /// The number of completed syncs.
    looks: u64,
    faults: bool,
    /// Servers that stay down or partitioned after fault injection ends.
    broken: BTreeSet<usize>,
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
        if options.mutant == Some(Mutant::ClocksRunAway) {
            options.drift = 400_000;
        }
        let mut clocks = stream(options.seed, "clocks");
        let clusters = Clusters::of(options.cluster, options.older);
        let mut world = Self {
            now: Time::from_millis(1),
            network: Network::new(&options),
            checks: Checks { clusters, ..Checks::default() },
            specification: Trace::default(),
            regions: Regions::default(),
            workload: Workload::new(options.seed, clusters.before_values()),
            nemesis: Nemesis::new(options.seed),
            fleet: Fleet::new(options.seed),
            failure: None,
            coverage: BTreeMap::new(),
            filter: None,
            hold: None,
            hold_answers: None,
            said: Vec::new(),
            held: Vec::new(),
            neighbour: None,
            letters: Vec::new(),
            stranger_speaks: false,
            people: stream(options.seed, "two clusters"),
            disk_random: stream(options.seed, "disk"),
            reports_random: stream(options.seed, "reports"),
            operator: stream(options.seed, "operator"),
            repairs_random: stream(options.seed, "repairs"),
            compaction_random: stream(options.seed, "compaction"),
            backups: vec![Arc::default()],
            pause_random: stream(options.seed, "pauses"),
            queue: BinaryHeap::new(),
            order: 0,
            events: 0,
            hash: options.seed,
            next_token: 0,
            looks: 0,
            broken: BTreeSet::new(),
            snapshots_sent: BTreeMap::new(),
            faults: !options.fault_every.is_zero(),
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
        if !world.options.client_every.is_zero() {
            world.schedule(world.options.client_every, Event::Client);
        }
        if world.faults {
            world.schedule(world.options.fault_every, Event::Fault);
        }
        world.start_operator();
        world.start_repairs();
        world.start_fleet();
        world.found_neighbour();
        world
    }

    fn bootstrap(&mut self) {
        let members = self.servers[..self.options.voters].iter();
        let configuration = Configuration::new(
            members.map(|s| Server::voter(s.peer.id.clone(), s.peer.address.clone())).collect(),
        );
        let id = ClusterId::bootstrapped((1 + self.options.cluster) << 16).0;
        let drawn = self.options.own_ids || self.options.older;
        let configuration = if drawn { configuration } else { configuration.with_raw_cluster_id(id) };
        let count = if self.options.bootstrap_all { self.options.voters } else { 1 };
        for node in 0..count {
            let request = self.workload.next_request();
            self.step(node, Input::Bootstrap { request, configuration: configuration.clone() });
        }
        if self.options.older {
            (0..count).for_each(|node| self.upgrade(node));
        }
        // Wait until the bootstrap is durable, because nothing would repeat it after a crash.
        let begun = |world: &Self| world.servers[0].disk.log.last().index > LogIndex::ZERO;
        self.run_until(Duration::from_secs(1), begun);
    }

    /// Restarts a freshly bootstrapped server with what an older version would have written: a configuration without a
    /// cluster id.
    fn upgrade(&mut self, node: usize) {
        let disk = &mut self.servers[node].disk;
        for entry in disk.queue.iter_mut().flat_map(|write| &mut write.entries) {
            if let EntryKind::Configuration(configuration) = &mut entry.kind {
                *configuration = std::mem::take(configuration).with_raw_cluster_id(0);
            }
        }
        let written = disk.queue.back().map(|write| write.id).unwrap_or_default();
        let verdict = disk.complete(written).map(|_| ());
        self.judge("disk", verdict);
        self.crash(node);
        self.start(node);
    }

    /// Runs the whole simulation: fault injection, healing, and the liveness checks.
    pub fn run(&mut self) -> Report {
        while self.events < self.options.events && self.failure.is_none() {
            self.advance();
        }
        if self.failure.is_none() {
            self.choose_ending();
            self.heal();
            self.in_the_other(|other| {
                other.choose_ending();
                other.heal();
            });
            self.settle();
            self.in_the_other(Self::settle);
        }
        if self.failure.is_none() {
            self.judge_history();
            self.in_the_other(Self::judge_history);
        }
        if self.options.exact {
            for files in self.servers.iter().filter_map(|server| server.disk.files.as_ref()) {
                self.hash = files.fold(self.hash);
            }
        }
        self.report()
    }

    pub(crate) fn report(&mut self) -> Report {
        use crate::check::clients::Fate;
        let clients = &self.checks.clients;
        for (name, count) in [
            ("elections won", self.checks.election_safety.elections()),
            ("entries committed", self.checks.commit.len()),
            ("commands acknowledged", clients.count(Fate::Acknowledged)),
            ("commands refused", clients.count(Fate::Refused)),
            ("commands with unknown fate", clients.count(Fate::Unknown)),
        ] {
            self.coverage.insert(name, count);
        }
        if let Some(other) = &mut self.neighbour {
            let report = other.report();
            self.hash = fold_number(self.hash, report.hash);
            for (name, count) in report.coverage {
                let known = self.coverage.entry(name).or_default();
                *known = if name.ends_with("at most") { (*known).max(count) } else { *known + count };
            }
        }
        Report {
            seed: self.options.seed,
            events: self.events,
            time: self.now.since(Time::ZERO),
            hash: self.hash,
            coverage: self.coverage.clone(),
            regions: self.regions.entered().clone(),
            faults: self.nemesis.begun,
            failure: self.failure.clone(),
        }
    }

    /// Increments a coverage counter.
    pub fn cover(&mut self, what: &'static str) {
        self.regions.counts(what);
        *self.coverage.entry(what).or_default() += 1;
    }

    /// Prints a trace line, if tracing is enabled.
    pub fn trace(&self, line: impl FnOnce() -> String) {
        if self.options.trace {
            let whose = if self.options.cluster > 0 { "(the other cluster) " } else { "" };
            println!("{} {whose}{}", self.now, line());
        }
    }

    /// Records a checker's verdict. Only the first failure is kept.
    pub fn judge(&mut self, check: &'static str, verdict: Verdict) {
        if let Err(sentence) = verdict
            && self.failure.is_none()
            // Always report stuck timers, because the run would otherwise never end.
            && self.options.only.is_none_or(|only| only == check || check == "timers")
        {
            self.trace(|| format!("FAILED {check}: {sentence}"));
            self.failure = Some(Failure { check, sentence, at: self.now });
        }
    }

    /// Schedules an event after a delay.
    pub fn schedule(&mut self, after: Duration, event: Event) {
        self.schedule_at(self.now + after, event);
    }

    fn schedule_at(&mut self, at: Time, event: Event) {
        self.order += 1;
        self.queue.push(Reverse(Scheduled { at, order: self.order, event: Box::new(event) }));
    }

    /// Handles the next event. Returns false if the queue is empty.
    pub fn advance(&mut self) -> bool {
        if self.neighbour_advances() {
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
        self.happen(*event);
        self.carry_letters();
        true
    }

    /// The time of this cluster's next event.
    fn own_next_at(&self) -> Time {
        self.queue.peek().map_or(Time::NEVER, |Reverse(scheduled)| scheduled.at)
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Wake { node, epoch } => self.wake(node, epoch),
            Event::Deliver { node, received, snapshot } => {
                self.deliver(node, *received, snapshot.map(|s| *s));
            }
            Event::Answer { node, epoch, from, sequence, response } => {
                self.answer(node, epoch, from, sequence, response);
            }
            Event::GiveUp { node, epoch, sequence } => self.give_up(node, epoch, sequence),
            Event::Refused { node, epoch, sequence, cluster } => self.refused(node, epoch, sequence, cluster),
            Event::DiskDone { node, epoch, through, told } => self.disk_done(node, epoch, through, told),
            Event::Persisted { node, epoch, through } => self.persisted(node, epoch, through),
            Event::ApplyDone { node, epoch } => self.apply_done(node, epoch),
            Event::SnapshotDone { node, epoch, snapshot } => self.snapshot_done(node, epoch, *snapshot),
            Event::Restored { node, epoch, index } => self.restored(node, epoch, index),
            Event::Restart { node, epoch } => {
                let dead = self.servers[node].epoch == epoch && !self.servers[node].is_up();
                if dead && !self.broken.contains(&node) {
                    self.start(node);
                }
            }
            Event::Replace { node, epoch } => {
                if self.is_current(node, epoch) && self.servers[node].disk.is_doomed() {
                    self.crash(node);
                    self.start(node);
                }
            }
            Event::Operate { lost, fresh } => self.operate(lost, fresh),
            Event::Repair(step) => self.repair(step),
            Event::Moved { node } => self.tell_address(node),
            event @ (Event::Letter(_) | Event::Mistake | Event::PartWays) => self.meets(event),
            event @ (Event::Backup
            | Event::OutsideStored { .. }
            | Event::OutsideTold { .. }
            | Event::OutsideRemoved { .. }
            | Event::RefusedRemoved { .. }) => self.restores(event),
            Event::Flying(flying) => self.fly(*flying),
            Event::Ask { node, epoch, input } => {
                // Cancel a membership change if a server was lost while it waited in the socket: it could add that
                // server.
                let too_late =
                    self.servers.iter().any(|server| server.lost) && self.workload.withdraws(&input);
                if self.is_current(node, epoch) && !too_late {
                    self.step(node, *input);
                }
            }
            Event::LateAsk { node, epoch, clock } => self.late_ask(node, epoch, clock),
            Event::LeaseLook { node, epoch, told } => self.lease_look(node, epoch, told),
            Event::Client => {
                if self.faults {
                    self.client();
                }
            }
            Event::Fault => {
                if self.faults {
                    self.fault();
                }
            }
            Event::Strike(strike) => {
                if self.faults {
                    self.strike(strike);
                }
            }
            Event::AskDeposed { node, until } => self.ask_deposed(node, until),
            Event::Mend => {
                self.network.cuts.clear();
                self.network.slow.clear();
                self.network.loss = if self.faults { self.options.loss } else { 0 };
                self.trace(|| "network healed".to_owned());
            }
        }
    }

    /// Whether fault injection and the clients are still active.
    pub(crate) const fn has_faults(&self) -> bool {
        self.faults
    }

    pub(crate) fn is_current(&self, node: usize, epoch: u64) -> bool {
        self.servers[node].is_up() && self.servers[node].epoch == epoch
    }

    fn wake(&mut self, node: usize, epoch: u64) {
        if !self.is_current(node, epoch) {
            return;
        }
        // A superseded wake-up would schedule another one, and over hours they would fill the queue. Short runs keep them:
        // their length, and with it what each seed does, is counted in events.
        if self.options.routines.is_some() && self.servers[node].wake.is_none_or(|at| at > self.now) {
            return;
        }
        self.servers[node].wake = None;
        let local = self.servers[node].clock.local(self.now);
        let due = self.servers[node].core.as_ref().is_some_and(|core| core.next_wake() <= local);
        if due {
            self.step(node, Input::Tick);
            let server = &self.servers[node];
            let stuck = server.core.as_ref().is_some_and(|core| core.next_wake() <= local);
            if stuck {
                let sentence = format!("{} requests a wake-up in the past", server.peer.id);
                self.judge("timers", Err(sentence));
            }
        } else {
            self.plan_wake(node);
        }
    }

    pub(crate) fn plan_wake(&mut self, node: usize) {
        let server = &self.servers[node];
        let Some(core) = &server.core else { return };
        if self.options.mutant == Some(Mutant::TimersStop) && server.epoch > 1 {
            return;
        }
        let at = server.clock.global(core.next_wake()).max(self.now + Duration::from_nanos(1));
        if at == Time::NEVER || server.wake.is_some_and(|planned| planned <= at) {
            return;
        }
        let epoch = server.epoch;
        self.servers[node].wake = Some(at);
        self.schedule_at(at, Event::Wake { node, epoch });
    }

    fn deliver(&mut self, node: usize, received: Received, snapshot: Option<Snapshot>) {
        let asker = (received.from, received.epoch, received.sequence);
        if !self.servers[node].is_up() || self.servers[node].disk.failed {
            let after = self.options.delay.1;
            self.schedule(after, Event::GiveUp { node: asker.0, epoch: asker.1, sequence: asker.2 });
            return;
        }
        let stored = snapshot.as_ref().map(|snapshot| snapshot.meta.last);
        if let Some(mut snapshot) = snapshot {
            if self.options.mutant == Some(Mutant::SnapshotStale)
                && let Some(older) = self.servers[received.from].disk.snapshots.first()
            {
                snapshot.state = older.state.clone();
            }
            if !self.stores(node, snapshot) {
                let after = self.options.delay.1;
                let (node, epoch, sequence) = asker;
                return self.schedule(after, Event::GiveUp { node, epoch, sequence });
            }
        }
        self.next_token += 1;
        let reply = ReplyToken(self.next_token);
        let from = self.servers[received.from].peer.clone();
        let (request, regard) = (received.request.clone(), received.regard);
        if request == Request::ReadIndex {
            self.checks.contact.read_index(reply, self.now);
        }
        self.report_cluster_id(node, &received);
        self.servers[node].received.insert(reply, received);
        self.step(node, Input::Request { from, request, reply, regard });
        if let Some(last) = stored {
            self.remove_refused(node, last);
        }
    }

    /// Stores a received snapshot. Returns false if the disk failed.
    fn stores(&mut self, node: usize, snapshot: Snapshot) -> bool {
        self.judge_stored(node, &snapshot);
        match self.servers[node].disk.store(snapshot) {
            Ok(Some(meta)) => {
                let verdict = self.specification.stored(node, &meta);
                self.judge("specification", verdict);
            }
            Ok(None) => {
                self.cover("snapshots that could not be stored");
                return false;
            }
            Err(sentence) => self.judge("disk", Err(sentence)),
        }
        true
    }

    fn judge_stored(&mut self, node: usize, snapshot: &Snapshot) {
        let who = self.servers[node].peer.id.as_str();
        let verdict = self.checks.state_machine_safety.stored(who, snapshot);
        let owned = self.checks.clusters.holds(who, &snapshot.state);
        self.judge("state_machine_safety", verdict);
        self.judge("clusters", owned);
    }

    fn answer(&mut self, node: usize, epoch: u64, from: usize, sequence: Sequence, response: Response) {
        if !self.is_current(node, epoch) {
            return self.cover("responses to an earlier process generation");
        }
        self.checks.contact.answered(node, epoch, sequence, self.servers[node].clock.local(self.now));
        if self.servers[node].sent.remove(&sequence).is_none() {
            self.cover("responses after a timeout");
        }
        let mut sequence = sequence;
        if self.options.mutant == Some(Mutant::AnswersMixedUp)
            && let Some((other, _)) =
                self.servers[node].sent.iter().next_back().filter(|(_, to)| **to == from)
        {
            sequence = *other;
        }
        let from = self.servers[from].peer.id.clone();
        self.step(node, Input::Response { from, sequence, response });
    }

    fn give_up(&mut self, node: usize, epoch: u64, sequence: Sequence) {
        if !self.is_current(node, epoch) {
            return;
        }
        if let Some(to) = self.servers[node].sent.remove(&sequence) {
            self.checks.contact.gives_up(node, epoch, sequence);
            let to = self.servers[to].peer.id.clone();
            self.step(node, Input::SendFailed { to, sequence });
        }
    }

    /// Steps a core, performs its effects, and checks all invariants.
    pub fn step(&mut self, node: usize, input: Input) {
        let local = self.servers[node].clock.local(self.now);
        self.step_at(node, local, input);
    }

    /// Like [`World::step`], with a local time that may be stale.
    pub(crate) fn step_at(&mut self, node: usize, local: Time, input: Input) {
        if self.failure.is_some() {
            return;
        }
        self.trace(|| format!("{} <- {input:?}", self.servers[node].peer.id));
        let SimServer { core: Some(core), unfinished, .. } = &mut self.servers[node] else { return };
        if let Input::Persisted { through } = &input {
            unfinished.retain(|(write, _)| write > through);
        }
        self.checks.changes.asked(core, &input);
        if let Input::Transfer { request, .. } = &input {
            self.checks.transfers.asked(*request, node, local);
        }
        // The leader confirms a follower's read, so only the usual staleness check applies to that.
        if let Input::Read { request } | Input::LeaseRead { request } = &input
            && core.role() == Role::Leader
        {
            self.checks.contact.reads(*request, self.now);
        }
        let (before, shown, told) = (Seen::of(core), Before::of(core), input.clone());
        let asked = stability::Asked::of(core, &input, local, self.options.config.election_timeout);
        let mut effects = Vec::new();
        core.step(local, input, &mut effects);
        if let Some(Err(sentence)) = asked.map(|asked| asked.judge(core, &effects)) {
            self.judge("stability", Err(sentence));
        }
        if !self.stranger_speaks {
            self.enter_regions(node, shown, &told, &effects);
        }
        let specified = self.specify(node, Some(&told).filter(|_| !self.stranger_speaks), &effects);
        self.take_in(node, before, effects);
        self.snapshot_if_wanted(node);
        // With a stale clock reading, a server cannot know how long it has been without contact.
        if local == self.servers[node].clock.local(self.now) && self.servers[node].is_up() {
            self.judge_by_clock(node, before, local);
            if matches!(told, Input::Tick) {
                self.judge_timers(node, local);
            }
        }
        self.judge("specification", specified);
    }

    /// Checks the deadlines that a server must have met when it handles a tick.
    fn judge_timers(&mut self, node: usize, local: Time) {
        let (Some(core), config) = (&self.servers[node].core, &self.options.config) else { return };
        let step = self.checks.contact.slowest_response(node);
        let verdict = self.checks.transfers.ticked(node, core, local, config.election_timeout, step);
        self.judge("transfer", verdict);
    }

    fn judge_by_clock(&mut self, node: usize, before: Seen, local: Time) {
        let step = Step { node, now: self.now, before, commits: Vec::new(), servers: &self.servers };
        let config = &self.options.config;
        // A leader checks its quorum contact once per heartbeat interval.
        let bound = config.election_timeout + config.heartbeat_interval;
        let verdicts = [
            ("stalled", stalled::stepped(&step, local, config)),
            ("memory", memory::stepped(&step, config)),
            ("lease_void", {
                let hands_over = self.checks.transfers.hands_over(node);
                self.checks.lease_void.stepped(&step, local, hands_over, config)
            }),
            ("contact", self.checks.contact.stepped(&step, local, bound, config.election_timeout)),
        ];
        verdicts.into_iter().for_each(|(check, verdict)| self.judge(check, verdict));
    }

    fn take_in(&mut self, node: usize, before: Seen, effects: Vec<Effect>) {
        let commits = Step::commits_of(before, &effects);
        for effect in effects {
            if self.failure.is_some() {
                return;
            }
            self.trace(|| format!("{}    -> {effect:?}", self.servers[node].peer.id));
            if self.options.exact {
                self.hash = fold_shown(self.hash, &effect);
            }
            self.perform(node, before, effect);
        }
        let step = Step { node, now: self.now, before, commits, servers: &self.servers };
        let verdict = self.checks.stepped(&step);
        if let Err((check, sentence)) = verdict {
            self.judge(check, Err(sentence));
        }
        let Some(core) = &self.servers[node].core else { return };
        let now = Seen::of(core);
        for number in
            [self.now.as_nanos(), node as u64, now.term.0, now.last.index.0, now.commit.0, now.applied.0]
        {
            self.hash = fold_number(self.hash, number);
        }
        self.servers[node].highest_term = self.servers[node].highest_term.max(now.term);
        self.plan_wake(node);
        self.follow_leadership(node);
    }

    /// Handles events until `condition` holds. Returns false on a timeout or an invariant violation.
    pub fn run_until(&mut self, limit: Duration, mut holds: impl FnMut(&Self) -> bool) -> bool {
        let deadline = self.now + limit;
        while self.failure.is_none() {
            if holds(self) {
                return true;
            }
            if self.next_at() > deadline {
                self.now = deadline;
                return false;
            }
            self.advance();
        }
        false
    }

    /// Draws the duration of a disk write.
    pub(crate) fn disk_delay(&mut self) -> Duration {
        let (low, high) = self.options.disk;
        between(&mut self.disk_random, low, high)
    }
}
