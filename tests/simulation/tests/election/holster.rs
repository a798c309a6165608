//! A server of mailgun/holster, as the others in its election see it. It promises nothing: it follows whoever
//! spoke last.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft::Time;
use raft::election::{Effect, ElectionConfig, Input, Request, Response, Role, State};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

pub(crate) struct Holster {
    config: ElectionConfig,
    rng: Xoshiro256PlusPlus,
    now: Time,
    role: Role,
    leader: Option<String>,
    term: u64,
    vote: Option<(u64, String)>,
    /// When it last heard a leader, or voted.
    contact: Time,
    votes: BTreeSet<String>,
    /// When each peer last answered a heartbeat.
    answered: BTreeMap<String, Time>,
    /// When a follower looks for its leader, a candidate asks for votes, a leader sends heartbeats.
    act: Time,
    /// When a candidate begins again, and a leader counts who answered.
    review: Time,
}

impl Holster {
    pub(crate) fn new(config: ElectionConfig, seed: u64, now: Time) -> Self {
        let mut server = Self {
            config,
            rng: Xoshiro256PlusPlus::seed_from_u64(seed),
            now,
            role: Role::Follower,
            leader: None,
            term: 0,
            vote: None,
            contact: Time::ZERO,
            votes: BTreeSet::new(),
            answered: BTreeMap::new(),
            act: now,
            review: now,
        };
        server.enter(Role::Follower, None);
        server
    }

    pub(crate) fn next_wake(&self) -> Time {
        self.act.min(self.review)
    }

    pub(crate) fn state(&self) -> State {
        State { leader: self.leader.clone(), role: self.role, peers: self.config.peers.clone() }
    }

    pub(crate) fn step(&mut self, now: Time, input: Input, effects: &mut Vec<Effect>) {
        self.now = now;
        match input {
            Input::Tick => {}
            Input::Request(request) => {
                let response = self.answer(request, effects);
                effects.push(Effect::Respond(response));
            }
            Input::Response { response, .. } => self.hear(response),
            Input::Stop => self.enter(Role::Shutdown, None),
        }
        if now >= self.act {
            self.act(effects);
        }
        if now >= self.review {
            self.review(effects);
        }
    }

    fn about(&mut self, least: Duration) -> Time {
        self.now + least.mul_f64(self.rng.random_range(1.0..2.0))
    }

    fn enter(&mut self, role: Role, leader: Option<String>) {
        let (timeout, election) = (self.config.heartbeat_timeout, self.config.election_timeout);
        (self.act, self.review) = match role {
            Role::Follower => (self.about(timeout), Time::NEVER),
            Role::Candidate => (self.about(timeout / 10), self.about(election)),
            Role::Leader => (self.about(timeout / 3), self.now + self.config.leader_quorum_timeout),
            Role::Shutdown => (Time::NEVER, Time::NEVER),
        };
        (self.role, self.leader) = (role, leader);
        self.votes.clear();
        self.answered.clear();
    }

    fn act(&mut self, effects: &mut Vec<Effect>) {
        let (id, timeout) = (self.config.id.clone(), self.config.heartbeat_timeout);
        match self.role {
            Role::Follower if self.now.since(self.contact) >= timeout => self.enter(Role::Candidate, None),
            Role::Follower => self.act = self.about(timeout),
            Role::Candidate => {
                self.act = Time::NEVER;
                self.term += 1;
                self.vote = Some((self.term, id.clone()));
                self.votes.insert(id.clone());
                self.send_all(&Request::Vote { candidate: id, term: self.term }, effects);
            }
            Role::Leader => {
                self.act = self.now + timeout / 3;
                self.send_all(&Request::Heartbeat { from: id, term: self.term }, effects);
            }
            Role::Shutdown => {}
        }
    }

    fn review(&mut self, effects: &mut Vec<Effect>) {
        let recent = |at: &&Time| self.now.since(**at) < self.config.heartbeat_timeout;
        if self.role == Role::Candidate {
            self.enter(Role::Candidate, None);
        } else if self.answered.values().filter(recent).count() < self.config.peers.len() / 2 {
            self.resign(effects);
        } else {
            self.review = self.now + self.config.leader_quorum_timeout;
        }
    }

    fn resign(&mut self, effects: &mut Vec<Effect>) {
        self.send_all(&Request::ResetElection { from: None, term: 0 }, effects);
        self.contact = self.now;
        self.enter(Role::Follower, None);
    }

    fn send_all(&self, request: &Request, effects: &mut Vec<Effect>) {
        let others = self.config.peers.iter().filter(|peer| **peer != self.config.id);
        effects.extend(others.map(|to| Effect::Send { to: to.clone(), request: request.clone() }));
    }

    fn answer(&mut self, request: Request, effects: &mut Vec<Effect>) -> Response {
        let id = self.config.id.clone();
        match request {
            _ if self.role == Role::Shutdown => Response::Refused { error: String::new() },
            Request::Heartbeat { from, term } => {
                let own = if self.role == Role::Follower { self.term } else { term };
                self.term = self.term.max(term);
                self.contact = self.now;
                match self.role {
                    Role::Follower => self.leader = Some(from),
                    _ => self.enter(Role::Follower, Some(from)),
                }
                Response::Heartbeat { from: id, term: own }
            }
            Request::Vote { candidate, term } => {
                let has_leader = self.leader.as_ref().is_some_and(|leader| *leader != candidate);
                if has_leader || term < self.term {
                    return Response::Vote { candidate: id, term: self.term, granted: false };
                }
                if term > self.term {
                    self.term = term;
                    if self.role != Role::Follower {
                        self.enter(Role::Follower, None);
                    }
                }
                if self.vote.as_ref().is_none_or(|(voted, _)| *voted != term) {
                    self.vote = Some((term, candidate.clone()));
                    self.contact = self.now;
                }
                let granted = self.vote == Some((term, candidate));
                Response::Vote { candidate: id, term, granted }
            }
            Request::ResetElection { .. } => {
                match self.role {
                    Role::Candidate => {}
                    _ => self.enter(Role::Candidate, None),
                }
                Response::ResetElection {}
            }
            Request::Resign {} => {
                let success = self.role == Role::Leader;
                if success {
                    self.resign(effects);
                }
                Response::Resign { success }
            }
            Request::SetPeers { peers } => {
                self.config.peers = peers;
                Response::SetPeers {}
            }
            Request::GetState {} => Response::GetState(self.state()),
        }
    }

    fn hear(&mut self, response: Response) {
        match (self.role, response) {
            (Role::Candidate, Response::Vote { term, .. }) if term > self.term => {
                self.term = term;
                self.enter(Role::Follower, None);
            }
            (Role::Candidate, Response::Vote { candidate, granted: true, .. }) => {
                self.votes.insert(candidate);
                if self.votes.len() > self.config.peers.len() / 2 {
                    self.enter(Role::Leader, Some(self.config.id.clone()));
                }
            }
            (Role::Leader, Response::Heartbeat { from, term }) => {
                self.term = self.term.max(term);
                self.answered.insert(from, self.now);
            }
            _ => {}
        }
    }
}
