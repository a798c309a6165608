//! Simulated clients: commands with unique values, reads, membership changes and leadership transfers.

mod lease;
mod several;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use raft::core::{Entry, Input, Outcome, Refusal, RequestId};
use raft::{ConfigurationChange, EntryId, LogIndex, ServerId, Suffrage, Time};
use rand::RngExt;

use crate::check::clients::Fate;
use crate::check::proposals;
use crate::check::reads::Reads;
use crate::linearizable::{Action, Answer, Key, Value};
use crate::mutant::Mutant;
use crate::random::{Random, chance, stream};
use crate::register;
use crate::server::{Reading, Seen, SimServer, Waiting};
use crate::world::{Event, World};

/// The number of shared registers. It is small, so that clients conflict.
const KEYS: Key = 3;

/// A pending client request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Asked {
    /// A batch of commands, identified by their values.
    Commands(Vec<u64>),
    /// A read through the log: an empty entry, after which the register is read.
    Barrier {
        /// The register to read.
        key: Key,
        /// When the client sent it.
        began: Time,
    },
    /// A read.
    Read {
        /// The lowest index that the read must reflect.
        floor: LogIndex,
        /// The register to read.
        key: Key,
        /// When the client sent it.
        began: Time,
    },
    /// A membership change.
    Change,
    /// A leadership transfer.
    Transfer,
    /// The first phase of restoring this backup: permission to store it.
    Restore(usize),
    /// The second phase of a restore: its completion.
    Restored,
}

/// All clients.
#[derive(Debug)]
pub struct Workload {
    random: Random,
    registers: Random,
    /// The last value read from each register, used as the expected value in compare-and-set.
    seen: BTreeMap<Key, Option<Value>>,
    next: u64,
    next_value: u64,
    pending: BTreeMap<RequestId, (usize, Asked)>,
    outcomes: BTreeMap<RequestId, Outcome>,
    /// Clients only read until this time.
    pub(crate) quiet_until: Time,
}

impl Workload {
    /// Creates idle clients, whose command values start above `value_base`.
    #[must_use]
    pub fn new(seed: u64, before: u64) -> Self {
        Self {
            random: stream(seed, "clients"),
            registers: stream(seed, "registers"),
            seen: BTreeMap::new(),
            next: 0,
            next_value: before,
            pending: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            quiet_until: Time::ZERO,
        }
    }

    /// Allocates a request id.
    pub const fn next_request(&mut self) -> RequestId {
        self.next += 1;
        RequestId(self.next)
    }

    /// Registers a pending request without submitting it, and returns its id.
    pub(crate) fn wait(&mut self, node: usize, asked: Asked) -> RequestId {
        let request = self.next_request();
        self.pending.insert(request, (node, asked));
        request
    }

    /// Picks a random register.
    fn key(&mut self) -> Key {
        self.registers.random_range(0..KEYS)
    }

    /// Picks an action for a new value. A compare-and-set usually expects the last value read.
    fn action(&mut self, value: Value) -> (Key, Action) {
        let key = self.key();
        let seen = self.seen.get(&key).copied().flatten();
        let action = match self.registers.random_range(0..100) {
            0..=54 => Action::Put(value),
            55..=84 => Action::CompareAndSet(seen, value),
            85..=89 => Action::CompareAndSet(Some(self.registers.random_range(1..=value)), value),
            _ => Action::Delete,
        };
        (key, action)
    }

    /// Cancels a membership change that has not reached a server yet. Returns false for any other input.
    pub(crate) fn withdraws(&mut self, input: &Input) -> bool {
        let (Input::Change { request, .. }
        | Input::AddVoter { request, .. }
        | Input::ChangeMembership { request, .. }) = input
        else {
            return false;
        };
        self.pending.remove(request);
        true
    }

    /// Whether no request is pending.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// The pending requests, each with its server.
    #[must_use]
    pub const fn pending(&self) -> &BTreeMap<RequestId, (usize, Asked)> {
        &self.pending
    }

    /// The outcome of a request. For a proposal, it only says whether it was appended.
    #[must_use]
    pub fn outcome(&self, request: RequestId) -> Option<&Outcome> {
        self.outcomes.get(&request)
    }
}

fn address_of(servers: &[SimServer], node: usize) -> (ServerId, raft::ServerAddress) {
    let peer = &servers[node].peer;
    (peer.id.clone(), peer.address.clone())
}

impl World {
    pub(crate) fn client(&mut self) {
        let every = self.options.client_every;
        let next = every.mul_f64(self.workload.random.random_range(0.0..2.0));
        self.schedule(next.max(Duration::from_micros(10)), Event::Client);
        let up: Vec<usize> = (0..self.servers.len()).filter(|node| self.servers[*node].is_up()).collect();
        if up.is_empty() {
            return;
        }
        let random = &mut self.workload.random;
        let mut node = up[random.random_range(0..up.len())];
        // Most clients pick a server that believes it is the leader, even if it is deposed.
        let leaders: Vec<usize> = up.iter().copied().filter(|node| self.servers[*node].leads()).collect();
        if !leaders.is_empty() && chance(random, 850) {
            node = leaders[random.random_range(0..leaders.len())];
        }
        if self.now < self.workload.quiet_until {
            self.read(node);
            return;
        }
        // Stale reads are most likely at a leader that does not know that it is deposed.
        if leaders.len() > 1 && chance(random, 600) {
            let term = |node: &usize| self.servers[*node].core.as_ref().map(raft::core::RaftCore::term);
            let oldest = leaders.into_iter().min_by_key(term).unwrap_or(node);
            self.cover("reads at a deposed leader");
            self.read(oldest);
            return;
        }
        // A paused leader may be deposed meanwhile, and must not serve a stale read when it resumes (L07).
        let now = self.now;
        let frozen = leaders.iter().copied().find(|node| self.servers[*node].paused_until > now);
        if let Some(frozen) = frozen.filter(|_| chance(random, 500)) {
            self.read(frozen);
            return;
        }
        // A server must not expose a restored state that no quorum has.
        let astray = up.iter().copied().find(|node| {
            let server = &self.servers[*node];
            !server.leads() && !self.checks.commit.is_decided(server.machine.restored)
        });
        if let Some(astray) = astray.filter(|_| chance(&mut self.workload.registers, 300)) {
            self.cover("reads at a server with an uncommitted restore");
            self.read(astray);
            return;
        }
        // Leases only matter for reads, so runs with leases read more often.
        if self.options.config.lease_reads && chance(&mut self.workload.registers, 400) {
            self.read(node);
            return;
        }
        let random = &mut self.workload.random;
        let dice = random.random_range(0..100);
        let change = dice >= 90 && self.options.changes;
        match dice {
            _ if change && dice >= 97 => self.random_transfer(node),
            _ if change && chance(random, 400) => self.random_changes(node),
            _ if change => self.random_change(node),
            0..=6 if self.options.config.lease_reads => self.random_lease_read(node),
            0..=9 => {
                // Followers serve reads too.
                let anywhere = chance(&mut self.workload.registers, 500);
                let reader =
                    if anywhere { up[self.workload.registers.random_range(0..up.len())] } else { node };
                self.read(reader);
            }
            10..=12 => {
                let (key, began) = (self.workload.key(), self.now);
                self.ask(node, Asked::Barrier { key, began }, |request| Input::Barrier { request });
            }
            _ => {
                let count = 1 + self.workload.random.random_range(0..4) / 3 * 3;
                self.propose_batch(node, count);
            }
        }
    }

    pub(crate) fn ask(
        &mut self,
        node: usize,
        asked: Asked,
        input: impl FnOnce(RequestId) -> Input,
    ) -> RequestId {
        let request = self.workload.next_request();
        self.workload.pending.insert(request, (node, asked));
        if self.servers[node].paused_until > self.now {
            // The request waits in the socket, and may be the first input after the server resumes.
            let (epoch, input) = (self.servers[node].epoch, Box::new(input(request)));
            self.schedule(Duration::ZERO, Event::Ask { node, epoch, input });
        } else if self.servers[node].is_up() {
            self.step(node, input(request));
        } else {
            self.workload.pending.remove(&request);
        }
        request
    }

    /// Proposes `count` commands at a server, and returns their values.
    pub fn propose_batch(&mut self, node: usize, count: u64) -> Vec<u64> {
        let first = self.workload.next_value + 1;
        self.workload.next_value += count;
        let values: Vec<u64> = (first..first + count).collect();
        let padding = self.workload.random.random_range(0..64);
        let mut commands = Vec::new();
        for value in &values {
            let (key, action) = self.workload.action(*value);
            commands.push((register::encode(*value, key, action, padding), Bytes::new()));
            self.checks.clients.proposes(*value);
            self.checks.linearizable.writes(node, *value, key, action, self.now);
        }
        self.ask(node, Asked::Commands(values.clone()), |request| Input::Propose { request, commands });
        values
    }

    /// Proposes one command at a server, and returns its value.
    pub fn propose(&mut self, node: usize) -> u64 {
        self.propose_batch(node, 1)[0]
    }

    /// Sends a linearizable read to a server.
    pub fn read(&mut self, node: usize) -> RequestId {
        let (floor, key, began) = (self.checks.reads.floor(), self.workload.key(), self.now);
        if self.options.mutant == Some(Mutant::UnconfirmedReads) && self.servers[node].leads() {
            self.serve_read(node, key, began);
            return self.workload.next_request();
        }
        if self.options.config.lease_reads && chance(&mut self.workload.registers, 500) {
            return self.lease_read(node);
        }
        self.ask(node, Asked::Read { floor, key, began }, |request| Input::Read { request })
    }

    /// Sends a read that arrives after a delay.
    pub(crate) fn read_later(&mut self, node: usize, after: Duration) {
        let (floor, key, began) = (self.checks.reads.floor(), self.workload.key(), self.now);
        let request = self.workload.wait(node, Asked::Read { floor, key, began });
        let (epoch, input) = (self.servers[node].epoch, Box::new(Input::Read { request }));
        self.schedule(after, Event::Ask { node, epoch, input });
    }

    /// Requests a membership change.
    pub fn change(&mut self, node: usize, change: ConfigurationChange) -> RequestId {
        self.ask(node, Asked::Change, |request| Input::Change { request, change, expected: None })
    }

    /// Requests a leadership transfer.
    pub fn transfer(&mut self, node: usize, to: Option<usize>) -> RequestId {
        let to = to.map(|to| self.servers[to].peer.id.clone());
        self.ask(node, Asked::Transfer, |request| Input::Transfer { request, to })
    }

    fn random_transfer(&mut self, node: usize) {
        let to = self.workload.random.random_range(0..=self.servers.len());
        self.transfer(node, Some(to).filter(|to| *to < self.servers.len()));
    }

    fn random_change(&mut self, node: usize) {
        let target = self.workload.random.random_range(0..self.servers.len());
        // Do not remove members while a lost server is being replaced.
        if self.servers[target].lost || self.is_replacing() {
            return;
        }
        let (id, address) = address_of(&self.servers, target);
        let Some(core) = &self.servers[node].core else { return };
        let dice = self.workload.random.random_range(0..100);
        let change = match core.configuration().server(&id).map(|server| server.suffrage) {
            None if dice < 70 => ConfigurationChange::AddNonvoter { id, address },
            None => ConfigurationChange::AddVoter { id, address },
            Some(Suffrage::Nonvoter) if dice < 80 => ConfigurationChange::AddVoter { id, address },
            Some(Suffrage::Voter) if dice < 40 => ConfigurationChange::DemoteVoter { id },
            Some(Suffrage::Nonvoter | Suffrage::Voter) => ConfigurationChange::RemoveServer { id },
        };
        let index = core.configuration_index();
        let expected = [None, Some(index), Some(index.previous())][self.workload.random.random_range(0..3)];
        match change {
            ConfigurationChange::AddVoter { id, address } => {
                self.ask(node, Asked::Change, |request| Input::AddVoter { request, id, address, expected });
            }
            change => {
                self.ask(node, Asked::Change, |request| Input::Change { request, change, expected });
            }
        }
    }

    pub(crate) fn resolve(&mut self, node: usize, before: Seen, request: RequestId, outcome: Outcome) {
        self.cover(kind(&outcome));
        let pending = self.workload.pending.remove(&request);
        self.checks.transfers.answered(request);
        let values = match &pending {
            Some((_, Asked::Commands(values))) => values.clone(),
            _ => Vec::new(),
        };
        match &outcome {
            Outcome::Proposed { first, count } => {
                self.proposed(node, request, *first, *count, pending, &values);
            }
            Outcome::Refused(refusal) => {
                let fate = if *refusal == Refusal::LeadershipLost { Fate::Unknown } else { Fate::Refused };
                values.iter().for_each(|value| self.learn(*value, fate));
            }
            Outcome::Read { index } | Outcome::LeaseRead { index, .. } => {
                if !self.servers[node].leads() {
                    self.cover("reads confirmed for followers");
                }
                if let Some((_, Asked::Read { floor, key, began })) = pending {
                    let lease = (Time::ZERO, Time::NEVER);
                    let reading = Reading { index: *index, floor, key, began, lease };
                    if let Outcome::LeaseRead { since, until, .. } = outcome {
                        self.judge_lease(node, before, until);
                        self.lease_told(node, Reading { lease: (since, until), ..reading });
                    } else {
                        self.judge_confirmed(node, before, request);
                        self.judge_read(node, &reading);
                        self.confirmed(node, reading);
                    }
                }
            }
            Outcome::Changed { index } => {
                if let Some(core) = &self.servers[node].core {
                    let verdict = self.checks.changes.done(core, request, *index);
                    self.judge("changes", verdict);
                }
            }
            Outcome::RestoreBegun { meta } => {
                if let Some((_, Asked::Restore(number))) = pending {
                    self.store_outside(node, meta.clone(), number);
                }
            }
            Outcome::Restored { last } => self.checks.commit.promises(*last),
            Outcome::Bootstrapped | Outcome::Transferred => {}
        }
        self.hear_outcome(node, request, &outcome);
        self.workload.outcomes.insert(request, outcome);
    }

    fn proposed(
        &mut self,
        node: usize,
        request: RequestId,
        first: EntryId,
        count: u64,
        pending: Option<(usize, Asked)>,
        values: &[u64],
    ) {
        if let Some(core) = &self.servers[node].core {
            let hands_over = self.checks.transfers.hands_over(node);
            let most = self.options.config.uncommitted_bytes_max;
            let verdict = proposals::taken(core, (first, count), hands_over, most);
            self.judge("proposals", verdict);
        }
        if let Some(pending) = pending {
            self.workload.pending.insert(request, pending);
        }
        if self.options.mutant == Some(Mutant::RefusalLies) && chance(&mut self.workload.random, 50) {
            values.iter().for_each(|value| self.learn(*value, Fate::Refused));
            self.workload.pending.remove(&request);
            return;
        }
        if self.options.mutant == Some(Mutant::EarlyAnswer) && chance(&mut self.workload.random, 50) {
            values.iter().for_each(|value| self.learn(*value, Fate::Acknowledged));
            self.workload.pending.remove(&request);
            return;
        }
        let restored = self.servers[node].machine.restored;
        values.iter().for_each(|value| self.checks.linearizable.logged(*value, restored));
        for offset in 0..count {
            let value = values.get(usize::try_from(offset).unwrap_or(usize::MAX)).copied();
            let index = LogIndex(first.index.0 + offset);
            self.servers[node].waiting.insert(index, Waiting { term: first.term, request, value });
        }
    }

    fn judge_confirmed(&mut self, node: usize, before: Seen, request: RequestId) {
        let Some(core) = &self.servers[node].core else { return };
        let verdict = self.checks.contact.confirmed((node, before), core, &self.servers, request);
        self.judge("reads", verdict);
    }

    fn judge_read(&mut self, node: usize, reading: &Reading) {
        let who = self.servers[node].peer.id.clone();
        let verdict = self.checks.reads.read(who.as_str(), reading.floor, reading.index);
        self.judge("reads", verdict);
        self.checks.reads.saw(reading.index);
    }

    fn confirmed(&mut self, node: usize, reading: Reading) {
        if self.options.mutant == Some(Mutant::EarlyReads) {
            self.serve_read(node, reading.key, reading.began);
        } else {
            self.servers[node].reading.push(reading);
            self.serve_reads(node);
        }
    }

    /// Serves the confirmed reads whose index the server has applied.
    pub(crate) fn serve_reads(&mut self, node: usize) {
        let applied = self.servers[node].machine.last.index;
        let reading = std::mem::take(&mut self.servers[node].reading);
        let (due, later): (Vec<Reading>, _) = reading.into_iter().partition(|r| r.index <= applied);
        self.servers[node].reading = later;
        for reading in due {
            let Reading { key, began, lease: (since, until), .. } = reading;
            // Read the clock last: the server may have been paused since the lease was confirmed (L07).
            let ignored = self.options.mutant == Some(Mutant::LeaseEndIgnored);
            if ignored || (since..until).contains(&self.servers[node].clock.local(self.now)) {
                self.judge_read(node, &reading);
                self.serve_read(node, key, began);
            } else {
                self.cover("leases expired before the response");
            }
        }
    }

    fn serve_read(&mut self, node: usize, key: Key, began: Time) {
        let server = &self.servers[node];
        self.workload.seen.insert(key, server.machine.registers.get(key));
        self.checks.linearizable.read(node, key, began, &server.machine, self.now);
        let (who, restored) = (server.peer.id.as_str(), server.machine.restored);
        let verdict = Reads::served(who, restored, began, &self.checks.commit);
        let owned = self.checks.clusters.holds(who, &server.machine);
        self.judge("reads", verdict);
        self.judge("clusters", owned);
        self.cover("reads served");
    }

    fn learn(&mut self, value: u64, fate: Fate) {
        if fate == Fate::Refused {
            self.checks.linearizable.refused(value);
        }
        let verdict = self.checks.clients.learns(value, fate);
        self.judge("clients", verdict);
    }

    /// Responds to the client that is waiting for this applied entry, if any.
    pub(crate) fn answer_proposal(&mut self, node: usize, entry: &Entry, answer: Option<Answer>) {
        let Some(waiting) = self.servers[node].waiting.remove(&entry.id.index) else { return };
        if waiting.term != entry.id.term {
            let sentence =
                format!("the client waiting for {} was not notified that its entry was lost", entry.id.index);
            return self.judge("clients", Err(sentence));
        }
        self.checks.reads.saw(entry.id.index);
        let asked = self.workload.pending.remove(&waiting.request);
        if let Some((_, Asked::Barrier { key, began })) = asked {
            self.cover("reads by log");
            self.serve_read(node, key, began);
        }
        if let Some(value) = waiting.value {
            self.learn(value, Fate::Acknowledged);
            if let Some(answer) = answer {
                self.cover(if answer == Answer::Held(false) {
                    "compare-and-set mismatches"
                } else {
                    "writes acknowledged"
                });
                self.checks.linearizable.answered(value, answer, self.now);
            }
        }
    }

    pub(crate) fn abandon(&mut self, node: usize, from: LogIndex) {
        let lost = self.servers[node].waiting.split_off(&from);
        self.forget_waiting(lost);
    }

    /// Abandons the proposals that a snapshot covers. As in the driver, their outcome is unknown, because this server
    /// never applies them.
    pub(crate) fn overtake(&mut self, node: usize, through: LogIndex) {
        let waiting = &mut self.servers[node].waiting;
        let later = waiting.split_off(&through.next());
        let lost = std::mem::replace(waiting, later);
        self.forget_waiting(lost);
    }

    fn forget_waiting(&mut self, lost: BTreeMap<LogIndex, Waiting>) {
        for waiting in lost.into_values() {
            self.workload.pending.remove(&waiting.request);
            if let Some(value) = waiting.value {
                self.learn(value, Fate::Unknown);
            }
        }
    }

    pub(crate) fn abandon_clients_of(&mut self, node: usize) {
        let lost = std::mem::take(&mut self.servers[node].waiting);
        self.forget_waiting(lost);
        self.checks.transfers.dies(node);
        let mine = |pending: &(usize, Asked)| pending.0 == node;
        let gone: Vec<RequestId> =
            self.workload.pending.iter().filter(|(_, pending)| mine(pending)).map(|(id, _)| *id).collect();
        for request in gone {
            if let Some((_, Asked::Commands(values))) = self.workload.pending.remove(&request) {
                values.iter().for_each(|value| self.learn(*value, Fate::Unknown));
            }
        }
    }
}

const fn kind(outcome: &Outcome) -> &'static str {
    match outcome {
        Outcome::Proposed { .. } => "proposals in a log",
        Outcome::Read { .. } => "reads confirmed",
        Outcome::LeaseRead { .. } => "reads by lease",
        Outcome::Changed { .. } => "membership changes committed",
        Outcome::Bootstrapped => "bootstraps",
        Outcome::Transferred => "transfers done",
        Outcome::RestoreBegun { .. } => "restores begun",
        Outcome::Restored { .. } => "restores done",
        Outcome::Refused(Refusal::NotLeader { .. }) => "refused: not leader",
        Outcome::Refused(Refusal::LeadershipLost) => "refused: leadership lost",
        Outcome::Refused(Refusal::TransferInProgress) => "refused: transfer in progress",
        Outcome::Refused(Refusal::Overloaded) => "refused: overloaded",
        Outcome::Refused(Refusal::NotReady) => "refused: not ready",
        Outcome::Refused(Refusal::ChangeInProgress { .. }) => "refused: change in progress",
        Outcome::Refused(Refusal::ConfigurationMoved { .. }) => "refused: configuration moved",
        Outcome::Refused(Refusal::TransferFailed) => "refused: transfer failed",
        Outcome::Refused(Refusal::NotSpoken { .. }) => "refused: unsupported by a peer",
        Outcome::Refused(_) => "refused: invalid",
    }
}
