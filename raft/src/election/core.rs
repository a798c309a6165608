//! Who leads, decided without a clock, a network or a disk.
//!
//! **Why two do not lead for long.** Whoever answers a leader's heartbeat promises to answer no other server's
//! for `heartbeat_timeout`, unless that leader says that it leads no more. A server leads only once a majority
//! has answered it, and for `leader_quorum_timeout` after the last such heartbeat was sent. Two majorities share
//! a server. So two lead at once for as long as the second timeout exceeds the first, and no longer.
//!
//! Votes and terms only help to agree soon. They follow the rules of holster, where a leader takes over a
//! higher term that it meets.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_types::Time;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::config::{ElectionConfig, ElectionError, check_peers};
use super::message::{Request, Response, Role, State};

/// How far a message may be ahead in terms. More cannot be reached by elections, and would use up all terms.
const TERM_JUMP_MAX: u64 = 1 << 32;

/// Something happened.
#[derive(Clone, Debug)]
pub enum Input {
    /// Time passed; every other input lets it pass too.
    Tick,
    /// A server, or this program itself, asks. The effects hold one [`Effect::Respond`].
    Request(Request),
    /// A server answered what it was sent with [`Effect::Send`].
    Response {
        /// Who was asked.
        from: String,
        /// The time of the step that sent the request.
        sent: Time,
        /// The answer.
        response: Response,
    },
    /// Leave the election for good.
    Stop,
}

/// Something to do, in this order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send a request, and report the answer, if there is one, with [`Input::Response`].
    Send {
        /// To whom.
        to: String,
        /// What.
        request: Request,
    },
    /// Answer the request of this step.
    Respond(Response),
}

/// How long an answer to a heartbeat binds: a fifth more than it must, for a clock that runs faster than the
/// leader's, or jumps.
fn promise(config: &ElectionConfig) -> Duration {
    config.heartbeat_timeout * 6 / 5
}

/// One server's part in an election.
#[derive(Debug)]
pub struct ElectionCore {
    config: ElectionConfig,
    rng: Xoshiro256PlusPlus,
    now: Time,
    term: u64,
    /// The last vote: in which term, for whom.
    vote: Option<(u64, String)>,
    part: Part,
    /// For how long a follower or candidate has waited, and for how long it will.
    waited: Duration,
    patience: Duration,
    /// For so long it promises nothing: before its start it may have promised to follow somebody else.
    silence: Duration,
    /// Whether it has postponed its own campaign for a candidate since it last heard a leader or asked for
    /// votes. It does so only once, or a candidate that cannot win would block all others.
    deferred: bool,
    out: Vec<Effect>,
}

#[derive(Debug)]
enum Part {
    Follower {
        leader: Option<String>,
    },
    Candidate {
        /// Who voted for it; `None` until it asks.
        votes: Option<BTreeSet<String>>,
    },
    /// It won the vote.
    Leader(Leading),
    Stopped,
}

#[derive(Debug)]
struct Leading {
    /// The term in which it won.
    term: u64,
    /// When it won.
    won: Time,
    /// When it won, or when it last heard from a majority of an earlier list of peers.
    since: Time,
    /// Whether a majority has answered a heartbeat: only then it leads.
    confirmed: bool,
    next_heartbeat: Time,
    /// When the last heartbeat was sent that a peer answered.
    answered: BTreeMap<String, Time>,
}

impl ElectionCore {
    /// A server that starts now, as a follower: it disturbs no leader that there is.
    ///
    /// # Errors
    /// The configuration makes no sense.
    pub fn new(config: ElectionConfig, seed: u64, now: Time) -> Result<Self, ElectionError> {
        config.validate()?;
        let alone = config.peers.len() == 1;
        let mut core = Self {
            silence: if alone { Duration::ZERO } else { promise(&config) },
            config,
            rng: Xoshiro256PlusPlus::seed_from_u64(seed),
            now,
            term: 0,
            vote: None,
            part: Part::Stopped,
            waited: Duration::ZERO,
            patience: Duration::ZERO,
            deferred: false,
            out: Vec::new(),
        };
        core.follow(None);
        Ok(core)
    }

    /// Lets time pass until `now`, takes the input, and appends what is to be done.
    pub fn step(&mut self, now: Time, input: Input, effects: &mut Vec<Effect>) {
        self.pass(now);
        match input {
            Input::Tick => {}
            Input::Request(request) => {
                let response = self.answer(request).unwrap_or_else(|error| Response::Refused { error });
                self.out.push(Effect::Respond(response));
            }
            Input::Response { from, sent, response } => self.hear(&from, sent, &response),
            Input::Stop => {
                if matches!(self.part, Part::Leader(_)) {
                    self.step_down(None);
                }
                self.part = Part::Stopped;
            }
        }
        effects.append(&mut self.out);
    }

    /// When to step it next at the latest; [`Time::NEVER`] once it has stopped.
    #[must_use]
    pub fn next_wake(&self) -> Time {
        let due = match &self.part {
            Part::Stopped => return Time::NEVER,
            Part::Leader(leading) => leading.next_heartbeat.min(self.leads_until(leading)),
            _ => self.now + self.patience.saturating_sub(self.waited),
        };
        due.min(self.now + self.tick())
    }

    /// What it knew at the last step.
    #[must_use]
    pub fn state(&self) -> State {
        let me = || Some(self.config.id.clone());
        let (role, leader) = match &self.part {
            Part::Follower { leader } => (Role::Follower, leader.clone()),
            Part::Leader(Leading { confirmed: true, .. }) => (Role::Leader, me()),
            Part::Candidate { .. } | Part::Leader(_) => (Role::Candidate, None),
            Part::Stopped => (Role::Shutdown, None),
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
        match &self.part {
            Part::Leader(Leading { confirmed: true, term, .. }) => Some(*term),
            _ => None,
        }
    }

    fn tick(&self) -> Duration {
        self.config.heartbeat_timeout / 10
    }

    fn pass(&mut self, now: Time) {
        let went_back = now < self.now;
        // After a jump of the clock, or a pause of this process, the leader gets time to be heard again.
        let passed = now.since(self.now).min(self.tick());
        self.now = now;
        self.waited += passed;
        self.silence = self.silence.saturating_sub(passed);
        match &self.part {
            Part::Stopped => {}
            // It cannot tell any more when others answered.
            Part::Leader(_) if went_back => self.step_down(None),
            Part::Leader(_) => self.lead(),
            _ if self.waited < self.patience => {}
            Part::Candidate { votes: None } => self.ask_for_votes(),
            Part::Follower { .. } | Part::Candidate { .. } => self.campaign(),
        }
    }

    /// One to two times as long.
    fn about(&mut self, least: Duration) -> Duration {
        least.mul_f64(self.rng.random_range(1.0..2.0))
    }

    fn wait(&mut self, patience: Duration) {
        self.waited = Duration::ZERO;
        self.patience = patience;
    }

    fn follow(&mut self, leader: Option<String>) {
        let timeout = self.config.heartbeat_timeout;
        let patience = if leader.is_none() && self.config.peers.len() == 1 {
            self.about(timeout / 5)
        } else {
            self.about(timeout) + promise(&self.config).saturating_sub(timeout)
        };
        self.part = Part::Follower { leader };
        self.wait(patience);
    }

    /// Draws lots first, so that not all ask for votes at the same time.
    fn campaign(&mut self) {
        self.part = Part::Candidate { votes: None };
        let lot = self.about(self.config.heartbeat_timeout / 10);
        self.wait(lot.max(self.silence));
    }

    fn ask_for_votes(&mut self) {
        let patience = self.about(self.config.election_timeout);
        self.wait(patience);
        self.deferred = false;
        let mut votes = BTreeSet::new();
        if self.config.peers.len() >= self.config.minimum_quorum {
            let candidate = self.config.id.clone();
            self.term += 1;
            self.vote = Some((self.term, candidate.clone()));
            votes.insert(candidate.clone());
            self.send_all(&Request::Vote { candidate, term: self.term }, None);
        }
        self.part = Part::Candidate { votes: Some(votes) };
        self.count_votes();
    }

    fn count_votes(&mut self) {
        let Part::Candidate { votes: Some(votes) } = &self.part else { return };
        let peers = &self.config.peers;
        if peers.iter().filter(|peer| votes.contains(*peer)).count() > peers.len() / 2 {
            self.part = Part::Leader(Leading {
                term: self.term,
                won: self.now,
                since: self.now,
                confirmed: false,
                next_heartbeat: self.now,
                answered: BTreeMap::new(),
            });
            self.lead();
        }
    }

    /// When the heartbeats were sent that a majority has answered: the oldest among its newest ones.
    fn heard(&self, leading: &Leading) -> Option<Time> {
        let answered = |peer: &String| match *peer == self.config.id {
            true => Some(self.now),
            false => leading.answered.get(peer).copied(),
        };
        let mut sent: Vec<_> = self.config.peers.iter().map(answered).collect();
        sent.sort_unstable();
        sent[(sent.len() - 1) / 2]
    }

    fn leads_until(&self, leading: &Leading) -> Time {
        let heard = self.heard(leading).unwrap_or(Time::ZERO);
        heard.max(leading.since) + self.config.leader_quorum_timeout
    }

    fn lead(&mut self) {
        let Part::Leader(leading) = &self.part else { return };
        let (heard, until) = (self.heard(leading), self.leads_until(leading));
        if self.now >= until {
            return self.step_down(None);
        }
        let Part::Leader(leading) = &mut self.part else { return };
        leading.confirmed |= heard.is_some();
        if self.now >= leading.next_heartbeat {
            leading.next_heartbeat = self.now + self.config.heartbeat_timeout / 3;
            self.send_all(&Request::Heartbeat { from: self.config.id.clone(), term: self.term }, None);
        }
    }

    /// Follows `heir`, if there is one, and lets everybody else do so.
    fn step_down(&mut self, heir: Option<String>) {
        let reset = Request::ResetElection { from: Some(self.config.id.clone()), term: self.term };
        self.send_all(&reset, heir.as_deref());
        self.follow(heir);
    }

    fn send_all(&mut self, request: &Request, except: Option<&str>) {
        let others = self.config.peers.iter().filter(|peer| **peer != self.config.id);
        let others = others.filter(|peer| Some(peer.as_str()) != except);
        self.out.extend(others.map(|to| Effect::Send { to: to.clone(), request: request.clone() }));
    }

    /// The leader that this server has promised to follow.
    fn promised(&self) -> Option<&str> {
        match &self.part {
            Part::Follower { leader } if self.waited < promise(&self.config) => leader.as_deref(),
            Part::Leader(leading) => {
                let heard = self.heard(leading)?;
                (self.now.since(heard) < self.config.heartbeat_timeout).then_some(&self.config.id)
            }
            _ => None,
        }
    }

    /// Whether to listen to this server. Who is no peer can neither lead here nor be elected.
    fn check(&self, from: &str, term: u64) -> Result<(), String> {
        let id = &self.config.id;
        if from == id || !self.config.peers.iter().any(|peer| peer == from) {
            return Err(format!("{from} is no other peer of {id}"));
        }
        if term > self.term.saturating_add(TERM_JUMP_MAX) {
            return Err(format!("no election leads from term {} to term {term}", self.term));
        }
        Ok(())
    }

    fn answer(&mut self, request: Request) -> Result<Response, String> {
        let id = self.config.id.clone();
        if matches!(self.part, Part::Stopped) && request != (Request::GetState {}) {
            return Err(format!("{id} has left the election"));
        }
        match request {
            Request::Heartbeat { from, term } => self.answer_heartbeat(from, term),
            Request::Vote { candidate, term } => self.answer_vote(candidate, term),
            Request::ResetElection { from, term } => {
                let of_leader = matches!(&self.part, Part::Follower { leader } if *leader == from);
                // One of an earlier time when it led is late.
                if from.is_some() && of_leader && term >= self.term {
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

    fn answer_heartbeat(&mut self, from: String, term: u64) -> Result<Response, String> {
        self.check(&from, term)?;
        let id = self.config.id.clone();
        if let Some(leader) = self.promised().filter(|leader| *leader != from) {
            return Err(format!("{id} follows {leader}"));
        }
        self.term = self.term.max(term);
        self.deferred = false;
        match self.part {
            Part::Leader(_) => self.step_down(Some(from)),
            _ => self.follow(Some(from)),
        }
        if !self.silence.is_zero() {
            return Err(format!("{id} has only just started"));
        }
        Ok(Response::Heartbeat { from: id, term: self.term })
    }

    fn answer_vote(&mut self, candidate: String, term: u64) -> Result<Response, String> {
        self.check(&candidate, term)?;
        let has_leader =
            matches!(self.part, Part::Leader(_)) || self.promised().is_some_and(|leader| leader != candidate);
        let voted_for_another =
            matches!(&self.vote, Some((voted, whom)) if *voted == term && *whom != candidate);
        let granted = !has_leader && term >= self.term && !voted_for_another;
        if granted {
            self.term = term;
            self.vote = Some((term, candidate));
            // A promise stands even if the leader itself asks for votes: it may have done so before it led.
            if self.promised().is_none() {
                if !std::mem::replace(&mut self.deferred, true) {
                    self.follow(None);
                } else if !matches!(self.part, Part::Candidate { votes: None }) {
                    // Its timer keeps running.
                    self.part = Part::Follower { leader: None };
                }
            }
        }
        Ok(Response::Vote { candidate: self.config.id.clone(), term: self.term, granted })
    }

    fn set_peers(&mut self, peers: Vec<String>) {
        let heard = if let Part::Leader(leading) = &self.part { self.heard(leading) } else { None };
        let old = std::mem::replace(&mut self.config.peers, peers);
        if old.len() == self.config.peers.len() && old.iter().all(|peer| self.config.peers.contains(peer)) {
            return;
        }
        if let Part::Leader(leading) = &mut self.part {
            // New peers get the time that is left from the old majority. The change itself adds none.
            leading.since = leading.since.max(heard.unwrap_or(Time::ZERO));
            leading.next_heartbeat = self.now;
            match self.config.peers.len() < self.config.minimum_quorum {
                true => self.step_down(None),
                false => self.lead(),
            }
        }
    }

    fn hear(&mut self, peer: &str, at: Time, response: &Response) {
        let (Response::Heartbeat { from, term } | Response::Vote { candidate: from, term, .. }) = response
        else {
            return;
        };
        // What another server answers went astray.
        if from != peer || self.check(from, *term).is_err() {
            return;
        }
        match (&mut self.part, response) {
            (Part::Leader(leading), Response::Heartbeat { .. }) if (leading.won..=self.now).contains(&at) => {
                let last = leading.answered.entry(from.clone()).or_insert(at);
                *last = at.max(*last);
                self.term = self.term.max(*term);
                self.lead();
            }
            (Part::Candidate { votes: Some(_) }, Response::Vote { .. }) if *term > self.term => {
                self.term = *term;
                self.follow(None);
            }
            (Part::Candidate { votes: Some(votes) }, Response::Vote { granted: true, .. })
                if *term == self.term =>
            {
                votes.insert(from.clone());
                self.count_votes();
            }
            _ => {}
        }
    }
}
