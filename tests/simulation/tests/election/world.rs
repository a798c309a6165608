//! A simulated election with faulty clocks and a faulty network. The seed determines the whole run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft::Time;
use raft::election::{Effect, ElectionConfig, ElectionCore, Input, Request, Response, Role, State};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use crate::holster::Holster;

pub(crate) const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// The election implementation that a server runs.
enum Core {
    /// `raft::election`.
    Native(ElectionCore),
    /// A model of mailgun/holster.
    Holster(Holster),
}

impl Core {
    fn step(&mut self, now: Time, input: Input, effects: &mut Vec<Effect>) {
        match self {
            Self::Native(core) => core.step(now, input, effects),
            Self::Holster(core) => core.step(now, input, effects),
        }
    }

    fn next_wake(&self) -> Time {
        match self {
            Self::Native(core) => core.next_wake(),
            Self::Holster(core) => core.next_wake(),
        }
    }

    fn state(&self) -> State {
        match self {
            Self::Native(core) => core.state(),
            Self::Holster(core) => core.state(),
        }
    }
}

struct Server {
    core: Core,
    /// Incremented on each start. Responses to an earlier generation are dropped.
    generation: u64,
    clock: Clock,
    paused_until: Time,
    /// The key of its pending `Event::Wake` in `World::events`.
    wake: (Time, u64),
}

/// Reads `reading` at simulated time `at`, and runs `rate` times as fast as simulated time.
#[derive(Clone, Copy)]
struct Clock {
    reading: Time,
    at: Time,
    rate: f64,
}

impl Clock {
    fn now(&self, now: Time) -> Time {
        self.reading + now.since(self.at).mul_f64(self.rate)
    }

    /// The simulated time at which the clock reads `reading`.
    fn time_of(&self, reading: Time) -> Time {
        self.at + reading.since(self.reading).div_f64(self.rate) + Duration::from_nanos(1)
    }
}

enum Event {
    Wake { id: String },
    Request { from: String, generation: u64, sent: Time, to: String, request: Request },
    Response { from: String, sent: Time, to: String, generation: u64, response: Response },
}

pub(crate) struct World {
    pub(crate) now: Time,
    pub(crate) rng: Xoshiro256PlusPlus,
    pub(crate) config: ElectionConfig,
    /// The percentage of messages that are lost.
    pub(crate) loss_percent: u32,
    /// The longest message delay.
    pub(crate) max_delay: Duration,
    /// The ids of the servers that run the mailgun/holster model.
    pub(crate) holster: BTreeSet<String>,
    servers: BTreeMap<String, Server>,
    events: BTreeMap<(Time, u64), Event>,
    next_sequence: u64,
    /// The links that drop all messages, as (sender, receiver).
    cuts: BTreeSet<(String, String)>,
    /// Since when there has been more than one leader.
    overlap_since: Option<Time>,
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        let mut config = ElectionConfig::new("", ["placeholder"]);
        // The timeout of holster, whose tests add four servers at once to a leader.
        config.leader_quorum_timeout = seconds(12);
        Self {
            now: Time::ZERO,
            rng: Xoshiro256PlusPlus::seed_from_u64(seed),
            config,
            loss_percent: 0,
            max_delay: Duration::from_millis(20),
            holster: BTreeSet::new(),
            servers: BTreeMap::new(),
            events: BTreeMap::new(),
            next_sequence: 0,
            cuts: BTreeSet::new(),
            overlap_since: None,
        }
    }

    /// Starts or restarts a server.
    pub(crate) fn start(&mut self, id: &str, peers: &[&str]) {
        let generation = self.servers.get(id).map_or(0, |server| server.generation) + 1;
        self.kill(id);
        let reading = Time::ZERO + seconds(self.rng.random_range(10_000..20_000));
        let clock = Clock { reading, at: self.now, rate: self.rng.random_range(0.98..1.02) };
        let mut config = self.config.clone();
        config.id = id.to_owned();
        config.peers = peers.iter().map(|peer| (*peer).to_owned()).collect();
        let seed = self.rng.random();
        let core = match self.holster.contains(id) {
            true => Core::Holster(Holster::new(config, seed, reading)),
            false => Core::Native(ElectionCore::new(config, seed, reading).expect("a valid configuration")),
        };
        let server = Server { core, generation, clock, paused_until: self.now, wake: (self.now, 0) };
        self.servers.insert(id.to_owned(), server);
        self.step(id, Input::Tick);
    }

    /// Stops a server without notifying its peers. Its generation is kept for the next start.
    pub(crate) fn kill(&mut self, id: &str) {
        if let Some(server) = self.servers.get_mut(id) {
            self.events.remove(&server.wake);
            server.core.step(server.clock.now(self.now), Input::Stop, &mut Vec::new());
        }
    }

    /// Sends a request directly to a server, bypassing the network.
    pub(crate) fn request(&mut self, id: &str, request: Request) -> Response {
        self.step(id, Input::Request(request)).expect("a response")
    }

    pub(crate) fn set_peers(&mut self, ids: &[&str]) {
        for id in ids {
            let peers = ids.iter().map(|peer| (*peer).to_owned()).collect();
            assert_eq!(self.request(id, Request::SetPeers { peers }), Response::SetPeers {});
        }
    }

    /// Drops all messages from `from` to `to`.
    pub(crate) fn cut(&mut self, from: &str, to: &str) {
        self.cuts.insert((from.to_owned(), to.to_owned()));
    }

    pub(crate) fn isolate(&mut self, id: &str) {
        for other in self.servers.keys().cloned().collect::<Vec<_>>() {
            self.cut(id, &other);
            self.cut(&other, id);
        }
    }

    pub(crate) fn heal(&mut self) {
        self.cuts.clear();
    }

    pub(crate) fn jump_clock(&mut self, id: &str, ahead: bool, offset: Duration) {
        let clock = &mut self.servers.get_mut(id).expect("a server").clock;
        let now = clock.now(self.now);
        clock.at = self.now;
        clock.reading = if ahead { now + offset } else { now - offset };
        self.step(id, Input::Tick);
    }

    pub(crate) fn pause(&mut self, id: &str, time: Duration) {
        self.servers.get_mut(id).expect("a server").paused_until = self.now + time;
    }

    /// The leader according to this server.
    pub(crate) fn leader_of(&self, id: &str) -> Option<String> {
        self.servers[id].core.state().leader
    }

    pub(crate) fn leader_term(&self, id: &str) -> Option<u64> {
        match &self.servers[id].core {
            Core::Native(core) => core.leader_term(),
            Core::Holster(_) => None,
        }
    }

    /// The servers that consider themselves leaders, except paused ones, which cannot act.
    pub(crate) fn leaders(&self) -> Vec<String> {
        let leads =
            |server: &Server| server.core.state().role == Role::Leader && server.paused_until <= self.now;
        self.servers.iter().filter(|(_, server)| leads(server)).map(|(id, _)| id.clone()).collect()
    }

    /// How long there has been more than one leader.
    pub(crate) fn overlap(&self) -> Duration {
        self.overlap_since.map_or(Duration::ZERO, |since| self.now.since(since))
    }

    /// Runs for `time` and calls `check` after each event.
    pub(crate) fn run_for(&mut self, time: Duration, mut check: impl FnMut(&Self)) {
        let end = self.now + time;
        while self.process_next_event(end) {
            check(self);
        }
    }

    pub(crate) fn wait_for(&mut self, description: &str, condition: impl Fn(&Self) -> bool) {
        let end = self.now + seconds(60);
        while !condition(self) {
            assert!(
                self.process_next_event(end),
                "timed out waiting for: {description}; leaders: {:?}",
                self.leaders()
            );
        }
    }

    pub(crate) fn all_follow(&self, leader: &str, ids: &[&str]) -> bool {
        ids.iter().all(|id| self.leader_of(id).as_deref() == Some(leader))
    }

    /// Processes the next event. If none is due by `end`, advances the time to `end` and returns false.
    fn process_next_event(&mut self, end: Time) -> bool {
        let due = self.events.first_key_value().map(|(key, _)| *key).filter(|(at, _)| *at <= end);
        let Some(event) = due.and_then(|key| self.events.remove(&key)) else {
            self.now = end;
            return false;
        };
        self.now = due.map_or(end, |(at, _)| at.max(self.now));
        let (Event::Wake { id } | Event::Request { to: id, .. } | Event::Response { to: id, .. }) = &event;
        let resume_at = self.servers[id].paused_until;
        if resume_at > self.now {
            self.schedule(resume_at, event);
            return true;
        }
        match event {
            Event::Wake { id } => drop(self.step(&id, Input::Tick)),
            Event::Request { from, generation, sent, to, request } => {
                let response = self.request(&to, request);
                let event =
                    Event::Response { from: to.clone(), sent, to: from.clone(), generation, response };
                self.send(&to, &from, event);
            }
            Event::Response { from, sent, to, generation, response } => {
                if self.servers[&to].generation == generation {
                    self.step(&to, Input::Response { from, sent, response });
                }
            }
        }
        true
    }

    fn schedule(&mut self, at: Time, event: Event) -> (Time, u64) {
        self.next_sequence += 1;
        self.events.insert((at, self.next_sequence), event);
        (at, self.next_sequence)
    }

    fn send(&mut self, from: &str, to: &str, event: Event) {
        let cut = self.cuts.contains(&(from.to_owned(), to.to_owned()));
        if !cut && self.servers.contains_key(to) && self.rng.random_range(0..100) >= self.loss_percent {
            let delay = self.max_delay.mul_f64(self.rng.random_range(0.1..1.0));
            self.schedule(self.now + delay, event);
        }
    }

    fn step(&mut self, id: &str, input: Input) -> Option<Response> {
        let server = self.servers.get_mut(id).expect("a server");
        let (sent, generation) = (server.clock.now(self.now), server.generation);
        let mut effects = Vec::new();
        server.core.step(sent, input, &mut effects);
        let (old, next) = (server.wake, server.core.next_wake());
        let wake = server.clock.time_of(next);
        self.events.remove(&old);
        if next != Time::NEVER {
            let wake = self.schedule(wake, Event::Wake { id: id.to_owned() });
            self.servers.get_mut(id).expect("a server").wake = wake;
        }
        let mut reply = None;
        for effect in effects {
            match effect {
                Effect::Respond(response) => reply = Some(response),
                Effect::Send { to, request } => {
                    let from = id.to_owned();
                    self.send(id, &to.clone(), Event::Request { from, generation, sent, to, request });
                }
            }
        }
        self.overlap_since = (self.leaders().len() > 1).then(|| self.overlap_since.unwrap_or(self.now));
        reply
    }
}
