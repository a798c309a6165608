//! Servers in an election, with clocks and a network on which anything can go wrong. A seed decides everything.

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

enum Core {
    Ours(ElectionCore),
    Holster(Holster),
}

impl Core {
    fn step(&mut self, now: Time, input: Input, effects: &mut Vec<Effect>) {
        match self {
            Self::Ours(core) => core.step(now, input, effects),
            Self::Holster(core) => core.step(now, input, effects),
        }
    }

    fn next_wake(&self) -> Time {
        match self {
            Self::Ours(core) => core.next_wake(),
            Self::Holster(core) => core.next_wake(),
        }
    }

    fn state(&self) -> State {
        match self {
            Self::Ours(core) => core.state(),
            Self::Holster(core) => core.state(),
        }
    }
}

struct Server {
    core: Core,
    /// Counts its starts: what was sent to an earlier life does not arrive.
    life: u64,
    clock: Clock,
    stands_still_until: Time,
    wake: (Time, u64),
}

/// Shows `shown` at `at`, and runs this much faster than time.
#[derive(Clone, Copy)]
struct Clock {
    shown: Time,
    at: Time,
    rate: f64,
}

impl Clock {
    fn now(&self, now: Time) -> Time {
        self.shown + now.since(self.at).mul_f64(self.rate)
    }

    /// When it will show this.
    fn when(&self, shown: Time) -> Time {
        self.at + shown.since(self.shown).div_f64(self.rate) + Duration::from_nanos(1)
    }
}

enum Event {
    Wake { id: String },
    Request { from: String, life: u64, sent: Time, to: String, request: Request },
    Response { from: String, sent: Time, to: String, life: u64, response: Response },
}

pub(crate) struct World {
    pub(crate) now: Time,
    pub(crate) rng: Xoshiro256PlusPlus,
    pub(crate) config: ElectionConfig,
    /// How many of a hundred messages get lost, and how long the others take at most.
    pub(crate) lost: u32,
    pub(crate) slowest: Duration,
    /// Which of those that start are servers of mailgun/holster.
    pub(crate) holster: BTreeSet<String>,
    servers: BTreeMap<String, Server>,
    events: BTreeMap<(Time, u64), Event>,
    count: u64,
    cut: BTreeSet<(String, String)>,
    /// Since when more than one server leads.
    rivals: Option<Time>,
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            now: Time::ZERO,
            rng: Xoshiro256PlusPlus::seed_from_u64(seed),
            config: ElectionConfig::new("", ["nobody"]),
            lost: 0,
            slowest: Duration::from_millis(20),
            holster: BTreeSet::new(),
            servers: BTreeMap::new(),
            events: BTreeMap::new(),
            count: 0,
            cut: BTreeSet::new(),
            rivals: None,
        }
    }

    /// Starts a server, or starts it again.
    pub(crate) fn start(&mut self, id: &str, peers: &[&str]) {
        let life = self.servers.get(id).map_or(0, |server| server.life) + 1;
        self.kill(id);
        let shown = Time::ZERO + seconds(self.rng.random_range(10_000..20_000));
        let clock = Clock { shown, at: self.now, rate: self.rng.random_range(0.98..1.02) };
        let mut config = self.config.clone();
        config.id = id.to_owned();
        config.peers = peers.iter().map(|peer| (*peer).to_owned()).collect();
        let seed = self.rng.random();
        let core = match self.holster.contains(id) {
            true => Core::Holster(Holster::new(config, seed, shown)),
            false => Core::Ours(ElectionCore::new(config, seed, shown).expect("a good configuration")),
        };
        let server = Server { core, life, clock, stands_still_until: self.now, wake: (self.now, 0) };
        self.servers.insert(id.to_owned(), server);
        self.give(id, Input::Tick);
    }

    /// Ends a server without a word; its life goes on counting.
    pub(crate) fn kill(&mut self, id: &str) {
        if let Some(server) = self.servers.get_mut(id) {
            self.events.remove(&server.wake);
            server.core.step(server.clock.now(self.now), Input::Stop, &mut Vec::new());
        }
    }

    /// This program asks its own server.
    pub(crate) fn ask(&mut self, id: &str, request: Request) -> Response {
        self.give(id, Input::Request(request)).expect("an answer")
    }

    pub(crate) fn set_peers(&mut self, ids: &[&str]) {
        for id in ids {
            let peers = ids.iter().map(|peer| (*peer).to_owned()).collect();
            assert_eq!(self.ask(id, Request::SetPeers { peers }), Response::SetPeers {});
        }
    }

    /// What `from` sends does not reach `to` any more.
    pub(crate) fn cut(&mut self, from: &str, to: &str) {
        self.cut.insert((from.to_owned(), to.to_owned()));
    }

    pub(crate) fn cut_off(&mut self, id: &str) {
        for other in self.servers.keys().cloned().collect::<Vec<_>>() {
            self.cut(id, &other);
            self.cut(&other, id);
        }
    }

    pub(crate) fn heal(&mut self) {
        self.cut.clear();
    }

    pub(crate) fn jump(&mut self, id: &str, ahead: bool, by: Duration) {
        let clock = &mut self.servers.get_mut(id).expect("a server").clock;
        let now = clock.now(self.now);
        (clock.at, clock.shown) = (self.now, if ahead { now + by } else { now - by });
        self.give(id, Input::Tick);
    }

    pub(crate) fn stand_still(&mut self, id: &str, time: Duration) {
        self.servers.get_mut(id).expect("a server").stands_still_until = self.now + time;
    }

    /// Whom the server takes for the leader.
    pub(crate) fn leader_of(&self, id: &str) -> Option<String> {
        self.servers[id].core.state().leader
    }

    pub(crate) fn leader_term(&self, id: &str) -> Option<u64> {
        match &self.servers[id].core {
            Core::Ours(core) => core.leader_term(),
            Core::Holster(_) => None,
        }
    }

    /// Who leads, in their own view. One that stands still does nothing as a leader.
    pub(crate) fn leaders(&self) -> Vec<String> {
        let leads = |server: &Server| {
            server.core.state().role == Role::Leader && server.stands_still_until <= self.now
        };
        self.servers.iter().filter(|(_, server)| leads(server)).map(|(id, _)| id.clone()).collect()
    }

    /// For how long more than one server has been leading.
    pub(crate) fn rivalry(&self) -> Duration {
        self.rivals.map_or(Duration::ZERO, |since| self.now.since(since))
    }

    /// Lets time pass, and looks at the world after each event.
    pub(crate) fn run(&mut self, time: Duration, mut look: impl FnMut(&Self)) {
        let end = self.now + time;
        while self.next_event(end) {
            look(self);
        }
    }

    pub(crate) fn wait(&mut self, what: &str, until: impl Fn(&Self) -> bool) {
        let end = self.now + seconds(60);
        while !until(self) {
            assert!(self.next_event(end), "not within a minute: {what}; leaders: {:?}", self.leaders());
        }
    }

    pub(crate) fn all_follow(&self, leader: &str, ids: &[&str]) -> bool {
        ids.iter().all(|id| self.leader_of(id).as_deref() == Some(leader))
    }

    fn next_event(&mut self, end: Time) -> bool {
        let due = self.events.first_key_value().map(|(key, _)| *key).filter(|(at, _)| *at <= end);
        let Some(event) = due.and_then(|key| self.events.remove(&key)) else {
            self.now = end;
            return false;
        };
        self.now = due.map_or(end, |(at, _)| at.max(self.now));
        let (Event::Wake { id } | Event::Request { to: id, .. } | Event::Response { to: id, .. }) = &event;
        let free = self.servers[id].stands_still_until;
        if free > self.now {
            self.schedule(free, event);
            return true;
        }
        match event {
            Event::Wake { id } => drop(self.give(&id, Input::Tick)),
            Event::Request { from, life, sent, to, request } => {
                let response = self.ask(&to, request);
                let answer = Event::Response { from: to.clone(), sent, to: from.clone(), life, response };
                self.carry(&to, &from, answer);
            }
            Event::Response { from, sent, to, life, response } => {
                if self.servers[&to].life == life {
                    self.give(&to, Input::Response { from, sent, response });
                }
            }
        }
        true
    }

    fn schedule(&mut self, at: Time, event: Event) -> (Time, u64) {
        self.count += 1;
        self.events.insert((at, self.count), event);
        (at, self.count)
    }

    fn carry(&mut self, from: &str, to: &str, event: Event) {
        let cut = self.cut.contains(&(from.to_owned(), to.to_owned()));
        if !cut && self.servers.contains_key(to) && self.rng.random_range(0..100) >= self.lost {
            let delay = self.slowest.mul_f64(self.rng.random_range(0.1..1.0));
            self.schedule(self.now + delay, event);
        }
    }

    fn give(&mut self, id: &str, input: Input) -> Option<Response> {
        let server = self.servers.get_mut(id).expect("a server");
        let (sent, life) = (server.clock.now(self.now), server.life);
        let mut effects = Vec::new();
        server.core.step(sent, input, &mut effects);
        let (old, next) = (server.wake, server.core.next_wake());
        let wake = server.clock.when(next);
        self.events.remove(&old);
        if next != Time::NEVER {
            let wake = self.schedule(wake, Event::Wake { id: id.to_owned() });
            self.servers.get_mut(id).expect("a server").wake = wake;
        }
        let mut answer = None;
        for effect in effects {
            match effect {
                Effect::Respond(response) => answer = Some(response),
                Effect::Send { to, request } => {
                    let from = id.to_owned();
                    self.carry(id, &to.clone(), Event::Request { from, life, sent, to, request });
                }
            }
        }
        self.rivals = (self.leaders().len() > 1).then(|| self.rivals.unwrap_or(self.now));
        answer
    }
}
