//! A model of a server that uses the election of mailgun/holster (a Go library with which `raft::election`
//! interoperates), as its peers observe it. It gives no guarantees: it follows the sender of the latest heartbeat.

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
    /// When it last received a heartbeat or cast a vote.
    last_contact: Time,
    votes: BTreeSet<String>,
    /// When each peer last responded to a heartbeat.
    last_responses: BTreeMap<String, Time>,
    /// When a follower checks for leader contact, a candidate requests votes, or a leader sends heartbeats.
    action_at: Time,
    /// When a candidate restarts its election, or a leader checks its quorum.
    deadline: Time,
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
            last_contact: Time::ZERO,
            votes: BTreeSet::new(),
            last_responses: BTreeMap::new(),
            action_at: now,
            deadline: now,
        };
        server.enter(Role::Follower, None);
        server
    }

    pub(crate) fn next_wake(&self) -> Time {
        self.action_at.min(self.deadline)
    }

    pub(crate) fn state(&self) -> State {
        State { leader: self.leader.clone(), role: self.role, peers: self.config.peers.clone() }
    }

    pub(crate) fn step(&mut self, now: Time, input: Input, effects: &mut Vec<Effect>) {
        self.now = now;
        match input {
            Input::Tick => {}
            Input::Request(request) => {
                let response = self.handle_request(request, effects);
                effects.push(Effect::Respond(response));
            }
            Input::Response { response, .. } => self.handle_response(response),
            Input::Stop => self.enter(Role::Shutdown, None),
        }
        if now >= self.action_at {
            self.on_action_timer(effects);
        }
        if now >= self.deadline {
            self.on_deadline(effects);
        }
    }

    fn random_deadline(&mut self, min_delay: Duration) -> Time {
        self.now + min_delay.mul_f64(self.rng.random_range(1.0..2.0))
    }

    fn enter(&mut self, role: Role, leader: Option<String>) {
        let (timeout, election) = (self.config.heartbeat_timeout, self.config.election_timeout);
        (self.action_at, self.deadline) = match role {
            Role::Follower => (self.random_deadline(timeout), Time::NEVER),
            Role::Candidate => (self.random_deadline(timeout / 10), self.random_deadline(election)),
            Role::Leader => (self.random_deadline(timeout / 3), self.now + self.config.leader_quorum_timeout),
            Role::Shutdown => (Time::NEVER, Time::NEVER),
        };
        self.role = role;
        self.leader = leader;
        self.votes.clear();
        self.last_responses.clear();
    }

    fn on_action_timer(&mut self, effects: &mut Vec<Effect>) {
        let (id, timeout) = (self.config.id.clone(), self.config.heartbeat_timeout);
        match self.role {
            Role::Follower if self.now.since(self.last_contact) >= timeout => {
                self.enter(Role::Candidate, None);
            }
            Role::Follower => self.action_at = self.random_deadline(timeout),
            Role::Candidate => {
                self.action_at = Time::NEVER;
                self.term += 1;
                self.vote = Some((self.term, id.clone()));
                self.votes.insert(id.clone());
                self.broadcast(&Request::Vote { candidate: id, term: self.term }, effects);
            }
            Role::Leader => {
                self.action_at = self.now + timeout / 3;
                self.broadcast(&Request::Heartbeat { from: id, term: self.term }, effects);
            }
            Role::Shutdown => {}
        }
    }

    fn on_deadline(&mut self, effects: &mut Vec<Effect>) {
        let recent = |at: &&Time| self.now.since(**at) < self.config.heartbeat_timeout;
        if self.role == Role::Candidate {
            self.enter(Role::Candidate, None);
        } else if self.last_responses.values().filter(recent).count() < self.config.peers.len() / 2 {
            self.resign(effects);
        } else {
            self.deadline = self.now + self.config.leader_quorum_timeout;
        }
    }

    fn resign(&mut self, effects: &mut Vec<Effect>) {
        self.broadcast(&Request::ResetElection { from: None, term: 0 }, effects);
        self.last_contact = self.now;
        self.enter(Role::Follower, None);
    }

    fn broadcast(&self, request: &Request, effects: &mut Vec<Effect>) {
        let others = self.config.peers.iter().filter(|peer| **peer != self.config.id);
        effects.extend(others.map(|to| Effect::Send { to: to.clone(), request: request.clone() }));
    }

    fn handle_request(&mut self, request: Request, effects: &mut Vec<Effect>) -> Response {
        let id = self.config.id.clone();
        match request {
            _ if self.role == Role::Shutdown => Response::Refused { error: String::new() },
            Request::Heartbeat { from, term } => {
                let response_term = if self.role == Role::Follower { self.term } else { term };
                self.term = self.term.max(term);
                self.last_contact = self.now;
                match self.role {
                    Role::Follower => self.leader = Some(from),
                    _ => self.enter(Role::Follower, Some(from)),
                }
                Response::Heartbeat { from: id, term: response_term }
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
                if self.vote.as_ref().is_none_or(|(voted_term, _)| *voted_term != term) {
                    self.vote = Some((term, candidate.clone()));
                    self.last_contact = self.now;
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

    fn handle_response(&mut self, response: Response) {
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
                self.last_responses.insert(from, self.now);
            }
            _ => {}
        }
    }
}
