//! The state machine of a standalone leader election, without a log. It reads no clock and does no I/O.
//!
//! **Bound on overlapping leaders.** A server that acknowledges a heartbeat promises not to acknowledge
//! another leader's for `heartbeat_timeout`, unless that leader announces that it has stepped down. A server
//! leads only once a majority has acknowledged a heartbeat, and for `leader_quorum_timeout` after the last
//! such heartbeat was sent. Any two majorities overlap, so two leaders coexist for at most the difference
//! between the two timeouts.
//!
//! Votes and terms only speed up convergence. They follow the rules of the Go library mailgun/holster, where a leader
//! adopts any higher term that it sees.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_types::Time;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::config::{ElectionConfig, ElectionError, check_peers};
use super::message::{Request, Response, Role, State};

/// The largest accepted term increase. Elections cannot cause a larger one, and it could exhaust the term
/// space.
const TERM_JUMP_MAX: u64 = 1 << 32;

/// An event for the core to process.
#[derive(Clone, Debug)]
pub enum Input {
    /// Advances time. Every other input does so too.
    Tick,
    /// A request from a peer or the local application. Produces exactly one [`Effect::Respond`].
    Request(Request),
    /// The response to an [`Effect::Send`].
    Response {
        /// The peer that the request was sent to.
        from: String,
        /// The time of the step that sent the request.
        sent: Time,
        /// What the peer responded.
        response: Response,
    },
    /// Leave the election permanently.
    Stop,
}

/// An action for the driver. Perform effects in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send a request, and report any response with [`Input::Response`].
    Send {
        /// The recipient.
        to: String,
        /// What to pass to the recipient's core.
        request: Request,
    },
    /// Respond to this step's request.
    Respond(Response),
}

/// How long acknowledging a heartbeat binds a follower. Includes a 20% margin for clock drift and jumps.
fn promise_duration(config: &ElectionConfig) -> Duration {
    config.heartbeat_timeout * 6 / 5
}

/// One server's election state machine.
#[derive(Debug)]
pub struct ElectionCore {
    config: ElectionConfig,
    rng: Xoshiro256PlusPlus,
    now: Time,
    term: u64,
    /// The term and candidate of the last vote.
    vote: Option<(u64, String)>,
    role: RoleState,
    /// The elapsed time and the timeout of the follower's or candidate's timer.
    timer_elapsed: Duration,
    timer_timeout: Duration,
    /// The remaining startup delay. Until it ends this server acknowledges no heartbeat, because it may have
    /// promised to follow another leader before it restarted.
    startup_delay: Duration,
    /// Whether this server has postponed its own campaign in favour of another candidate since it last heard from a
    /// leader or requested votes. It does so only once, or a candidate that cannot win would block all others.
    postponed_campaign: bool,
    out: Vec<Effect>,
}

#[derive(Debug)]
enum RoleState {
    Follower {
        leader: Option<String>,
    },
    Candidate {
        /// The votes received; `None` until it requests them.
        votes: Option<BTreeSet<String>>,
    },
    Leader(LeaderState),
    Stopped,
}

#[derive(Debug)]
struct LeaderState {
    /// The term in which it was elected.
    term: u64,
    elected_at: Time,
    /// The start of the quorum timeout: the election, or the last quorum contact under an earlier peer list.
    since: Time,
    /// Whether a majority has acknowledged a heartbeat. Only then is it reported as leader.
    confirmed: bool,
    next_heartbeat: Time,
    /// The send time of the last heartbeat that each peer acknowledged.
    acknowledged: BTreeMap<String, Time>,
}

impl ElectionCore {
    /// Creates a server. It starts as a follower, so it does not disrupt an existing leader.
    ///
    /// # Errors
    /// The configuration is invalid.
    pub fn new(config: ElectionConfig, seed: u64, now: Time) -> Result<Self, ElectionError> {
        config.validate()?;
        let is_only_peer = config.peers.len() == 1;
        let mut core = Self {
            startup_delay: if is_only_peer { Duration::ZERO } else { promise_duration(&config) },
            config,
            rng: Xoshiro256PlusPlus::seed_from_u64(seed),
            now,
            term: 0,
            vote: None,
            role: RoleState::Stopped,
            timer_elapsed: Duration::ZERO,
            timer_timeout: Duration::ZERO,
            postponed_campaign: false,
            out: Vec::new(),
        };
        core.follow(None);
        Ok(core)
    }

    /// Advances time to `now`, processes the input, and appends the resulting effects.
    pub fn step(&mut self, now: Time, input: Input, effects: &mut Vec<Effect>) {
        self.advance_time(now);
        match input {
            Input::Tick => {}
            Input::Request(request) => {
                let response =
                    self.handle_request(request).unwrap_or_else(|error| Response::Refused { error });
                self.out.push(Effect::Respond(response));
            }
            Input::Response { from, sent, response } => self.on_response(&from, sent, &response),
            Input::Stop => {
                if matches!(self.role, RoleState::Leader(_)) {
                    self.step_down(None);
                }
                self.role = RoleState::Stopped;
            }
        }
        effects.append(&mut self.out);
    }

    /// The deadline for the next step; [`Time::NEVER`] once stopped.
    #[must_use]
    pub fn next_wake(&self) -> Time {
        let due = match &self.role {
            RoleState::Stopped => return Time::NEVER,
            RoleState::Leader(leader_state) => {
                leader_state.next_heartbeat.min(self.leadership_deadline(leader_state))
            }
            _ => self.now + self.timer_timeout.saturating_sub(self.timer_elapsed),
        };
        due.min(self.now + self.tick_interval())
    }

    /// The state as of the last step.
    #[must_use]
    pub fn state(&self) -> State {
        let me = || Some(self.config.id.clone());
        let (role, leader) = match &self.role {
            RoleState::Follower { leader } => (Role::Follower, leader.clone()),
            RoleState::Leader(LeaderState { confirmed: true, .. }) => (Role::Leader, me()),
            RoleState::Candidate { .. } | RoleState::Leader(_) => (Role::Candidate, None),
            RoleState::Stopped => (Role::Shutdown, None),
        };
        State { leader, role, peers: self.config.peers.clone() }
    }

    /// Returns the highest term that this server has adopted since it started.
    #[must_use]
    pub const fn term(&self) -> u64 {
        self.term
    }

    /// Returns the term in which this server was elected, while it leads. See `Election::leader_term` for what
    /// it can fence.
    #[must_use]
    pub const fn leader_term(&self) -> Option<u64> {
        match &self.role {
            RoleState::Leader(LeaderState { confirmed: true, term, .. }) => Some(*term),
            _ => None,
        }
    }

    fn tick_interval(&self) -> Duration {
        self.config.heartbeat_timeout / 10
    }

    fn advance_time(&mut self, now: Time) {
        let went_back = now < self.now;
        // Cap the elapsed time, so that after a clock jump or a process pause a heartbeat can still arrive in time.
        let elapsed = now.since(self.now).min(self.tick_interval());
        self.now = now;
        self.timer_elapsed += elapsed;
        self.startup_delay = self.startup_delay.saturating_sub(elapsed);
        match &self.role {
            RoleState::Stopped => {}
            // The recorded acknowledgement times are no longer reliable.
            RoleState::Leader(_) if went_back => self.step_down(None),
            RoleState::Leader(_) => self.run_leader_timers(),
            _ if self.timer_elapsed < self.timer_timeout => {}
            RoleState::Candidate { votes: None } => self.request_votes(),
            RoleState::Follower { .. } | RoleState::Candidate { .. } => self.campaign(),
        }
    }

    /// Multiplies a duration by a random factor of 1 to 2.
    fn jittered(&mut self, base: Duration) -> Duration {
        base.mul_f64(self.rng.random_range(1.0..2.0))
    }

    fn reset_timer(&mut self, timer_timeout: Duration) {
        self.timer_elapsed = Duration::ZERO;
        self.timer_timeout = timer_timeout;
    }

    fn follow(&mut self, leader: Option<String>) {
        let timeout = self.config.heartbeat_timeout;
        let timer_timeout = if leader.is_none() && self.config.peers.len() == 1 {
            self.jittered(timeout / 5)
        } else {
            self.jittered(timeout) + promise_duration(&self.config).saturating_sub(timeout)
        };
        self.role = RoleState::Follower { leader };
        self.reset_timer(timer_timeout);
    }

    /// Becomes a candidate. A random delay before requesting votes avoids split votes.
    fn campaign(&mut self) {
        self.role = RoleState::Candidate { votes: None };
        let delay = self.jittered(self.config.heartbeat_timeout / 10);
        self.reset_timer(delay.max(self.startup_delay));
    }

    fn request_votes(&mut self) {
        let timer_timeout = self.jittered(self.config.election_timeout);
        self.reset_timer(timer_timeout);
        self.postponed_campaign = false;
        let mut votes = BTreeSet::new();
        if self.config.peers.len() >= self.config.minimum_quorum {
            let candidate = self.config.id.clone();
            self.term += 1;
            self.vote = Some((self.term, candidate.clone()));
            votes.insert(candidate.clone());
            self.send_all(&Request::Vote { candidate, term: self.term }, None);
        }
        self.role = RoleState::Candidate { votes: Some(votes) };
        self.count_votes();
    }

    fn count_votes(&mut self) {
        let RoleState::Candidate { votes: Some(votes) } = &self.role else { return };
        let peers = &self.config.peers;
        if peers.iter().filter(|peer| votes.contains(*peer)).count() > peers.len() / 2 {
            self.role = RoleState::Leader(LeaderState {
                term: self.term,
                elected_at: self.now,
                since: self.now,
                confirmed: false,
                next_heartbeat: self.now,
                acknowledged: BTreeMap::new(),
            });
            self.run_leader_timers();
        }
    }

    /// The latest time such that a majority has acknowledged a heartbeat sent at or after it.
    fn quorum_contact(&self, leader_state: &LeaderState) -> Option<Time> {
        let acknowledged_at = |peer: &String| match *peer == self.config.id {
            true => Some(self.now),
            false => leader_state.acknowledged.get(peer).copied(),
        };
        let mut sent: Vec<_> = self.config.peers.iter().map(acknowledged_at).collect();
        sent.sort_unstable();
        sent[(sent.len() - 1) / 2]
    }

    fn leadership_deadline(&self, leader_state: &LeaderState) -> Time {
        let contact = self.quorum_contact(leader_state).unwrap_or(Time::ZERO);
        contact.max(leader_state.since) + self.config.quorum_timeout()
    }

    fn run_leader_timers(&mut self) {
        let RoleState::Leader(leader_state) = &self.role else { return };
        let (contact, until) = (self.quorum_contact(leader_state), self.leadership_deadline(leader_state));
        if self.now >= until {
            return self.step_down(None);
        }
        let RoleState::Leader(leader_state) = &mut self.role else { return };
        leader_state.confirmed |= contact.is_some();
        if self.now >= leader_state.next_heartbeat {
            leader_state.next_heartbeat = self.now + self.config.heartbeat_timeout / 3;
            self.send_all(&Request::Heartbeat { from: self.config.id.clone(), term: self.term }, None);
        }
    }

    /// Steps down and follows `successor`, if any. Releases the other peers from their promise.
    fn step_down(&mut self, successor: Option<String>) {
        let reset = Request::ResetElection { from: Some(self.config.id.clone()), term: self.term };
        self.send_all(&reset, successor.as_deref());
        self.follow(successor);
    }

    fn send_all(&mut self, request: &Request, except: Option<&str>) {
        let others = self.config.peers.iter().filter(|peer| **peer != self.config.id);
        let others = others.filter(|peer| Some(peer.as_str()) != except);
        self.out.extend(others.map(|to| Effect::Send { to: to.clone(), request: request.clone() }));
    }

    /// The leader that this server has promised to follow.
    fn promised_leader(&self) -> Option<&str> {
        match &self.role {
            RoleState::Follower { leader } if self.timer_elapsed < promise_duration(&self.config) => {
                leader.as_deref()
            }
            RoleState::Leader(leader_state) => {
                let contact = self.quorum_contact(leader_state)?;
                (self.now.since(contact) < self.config.heartbeat_timeout).then_some(&self.config.id)
            }
            _ => None,
        }
    }

    /// Validates a message's sender and term. Only another peer can lead or be elected.
    fn check_sender(&self, from: &str, term: u64) -> Result<(), String> {
        let id = &self.config.id;
        if from == id || !self.config.peers.iter().any(|peer| peer == from) {
            return Err(format!("{from} is not a remote peer of {id}"));
        }
        if term > self.term.saturating_add(TERM_JUMP_MAX) {
            return Err(format!("term {term} is too far ahead of the current term {}", self.term));
        }
        Ok(())
    }

    fn handle_request(&mut self, request: Request) -> Result<Response, String> {
        let id = self.config.id.clone();
        if matches!(self.role, RoleState::Stopped) && request != (Request::GetState {}) {
            return Err(format!("{id} has left the election"));
        }
        match request {
            Request::Heartbeat { from, term } => self.on_heartbeat(from, term),
            Request::Vote { candidate, term } => self.on_vote(candidate, term),
            Request::ResetElection { from, term } => {
                let from_leader = matches!(&self.role, RoleState::Follower { leader } if *leader == from);
                // Ignore a delayed reset from an earlier term of the same leader.
                if from.is_some() && from_leader && term >= self.term {
                    self.campaign();
                }
                Ok(Response::ResetElection {})
            }
            Request::Resign {} => {
                let success = self.state().role == Role::Leader;
                if success {
                    self.step_down(None);
                }
                Ok(Response::Resign { success })
            }
            Request::SetPeers { peers } => {
                check_peers(&id, &peers).map_err(|error| error.to_string())?;
                self.set_peers(peers);
                Ok(Response::SetPeers {})
            }
            Request::GetState {} => Ok(Response::GetState(self.state())),
        }
    }

    fn on_heartbeat(&mut self, from: String, term: u64) -> Result<Response, String> {
        self.check_sender(&from, term)?;
        let id = self.config.id.clone();
        if let Some(leader) = self.promised_leader().filter(|leader| *leader != from) {
            return Err(format!("{id} follows {leader}"));
        }
        self.term = self.term.max(term);
        self.postponed_campaign = false;
        match self.role {
            RoleState::Leader(_) => self.step_down(Some(from)),
            _ => self.follow(Some(from)),
        }
        if !self.startup_delay.is_zero() {
            return Err(format!("{id} has only just started"));
        }
        Ok(Response::Heartbeat { from: id, term: self.term })
    }

    fn on_vote(&mut self, candidate: String, term: u64) -> Result<Response, String> {
        self.check_sender(&candidate, term)?;
        let has_leader = matches!(self.role, RoleState::Leader(_))
            || self.promised_leader().is_some_and(|leader| leader != candidate);
        let voted_for_another =
            matches!(&self.vote, Some((vote_term, id)) if *vote_term == term && *id != candidate);
        let granted = !has_leader && term >= self.term && !voted_for_another;
        if granted {
            self.term = term;
            self.vote = Some((term, candidate));
            // A promise stands even if the leader itself asks for votes: it may have done so before it led.
            if self.promised_leader().is_none() {
                if !std::mem::replace(&mut self.postponed_campaign, true) {
                    self.follow(None);
                } else if !matches!(self.role, RoleState::Candidate { votes: None }) {
                    // Its timer keeps running.
                    self.role = RoleState::Follower { leader: None };
                }
            }
        }
        Ok(Response::Vote { candidate: self.config.id.clone(), term: self.term, granted })
    }

    fn set_peers(&mut self, peers: Vec<String>) {
        let contact = if let RoleState::Leader(leader_state) = &self.role {
            self.quorum_contact(leader_state)
        } else {
            None
        };
        let old = std::mem::replace(&mut self.config.peers, peers);
        if old.len() == self.config.peers.len() && old.iter().all(|peer| self.config.peers.contains(peer)) {
            return;
        }
        if let RoleState::Leader(leader_state) = &mut self.role {
            // The new peers must acknowledge before the current quorum timeout ends. The change does not extend it.
            leader_state.since = leader_state.since.max(contact.unwrap_or(Time::ZERO));
            leader_state.next_heartbeat = self.now;
            match self.config.peers.len() < self.config.minimum_quorum {
                true => self.step_down(None),
                false => self.run_leader_timers(),
            }
        }
    }

    fn on_response(&mut self, peer: &str, sent: Time, response: &Response) {
        let (Response::Heartbeat { from, term } | Response::Vote { candidate: from, term, .. }) = response
        else {
            return;
        };
        // Ignore a response from a server other than the one addressed.
        if from != peer || self.check_sender(from, *term).is_err() {
            return;
        }
        match (&mut self.role, response) {
            (RoleState::Leader(leader_state), Response::Heartbeat { .. })
                if (leader_state.elected_at..=self.now).contains(&sent) =>
            {
                let last = leader_state.acknowledged.entry(from.clone()).or_insert(sent);
                *last = sent.max(*last);
                self.term = self.term.max(*term);
                self.run_leader_timers();
            }
            (RoleState::Candidate { votes: Some(_) }, Response::Vote { .. }) if *term > self.term => {
                self.term = *term;
                self.follow(None);
            }
            (RoleState::Candidate { votes: Some(votes) }, Response::Vote { granted: true, .. })
                if *term == self.term =>
            {
                votes.insert(from.clone());
                self.count_votes();
            }
            _ => {}
        }
    }
}
