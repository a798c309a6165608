//! Simulated clients: commands with unique values, reads, membership changes and leadership transfers.

mod batch_changes;
mod lease;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use raft::core::{Entry, Input, Outcome, Refusal, RequestId};
use raft::{ConfigurationChange, EntryId, LogIndex, ServerId, Suffrage, Time};
use rand::RngExt;

use crate::check::clients::CommandStatus;
use crate::check::proposals;
use crate::check::reads::Reads;
use crate::linearizable::{Action, Key, Output, Value};
use crate::mutant::Mutant;
use crate::random::{Random, chance_per_mille, stream};
use crate::register;
use crate::server::{CoreState, PendingProposal, PendingRead, SimServer};
use crate::world::{Event, World};

/// The number of shared registers. It is small, so that clients conflict.
const KEYS: Key = 3;

/// A pending client request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientRequest {
    /// A batch of commands, identified by their values.
    Commands(Vec<u64>),
    /// A read through the log: the leader appends an empty entry, and reads the register once that is applied.
    Barrier {
        /// The register to read.
        key: Key,
        /// When the client sent it.
        began: Time,
    },
    /// A read.
    Read {
        /// The lowest index that the read must reflect.
        min_index: LogIndex,
        /// The register to read.
        key: Key,
        /// When the client sent it.
        began: Time,
    },
    /// A membership change.
    Change,
    /// A leadership transfer.
    Transfer,
    /// The first phase of restoring the backup with this number: the leader gives permission to store it.
    BeginRestore(usize),
    /// The second phase of a restore: its completion.
    FinishRestore,
}

/// All clients.
#[derive(Debug)]
pub struct Workload {
    random: Random,
    /// A separate random stream, mainly for the choice of registers and reads.
    register_random: Random,
    /// The last value read from each register, used as the expected value in compare-and-set.
    last_read: BTreeMap<Key, Option<Value>>,
    last_request: u64,
    last_value: u64,
    pending: BTreeMap<RequestId, (usize, ClientRequest)>,
    outcomes: BTreeMap<RequestId, Outcome>,
    /// Clients only read until this time.
    pub(crate) read_only_until: Time,
}

impl Workload {
    /// Creates idle clients, whose command values start above `value_base`.
    #[must_use]
    pub fn new(seed: u64, value_base: u64) -> Self {
        Self {
            random: stream(seed, "clients"),
            register_random: stream(seed, "registers"),
            last_read: BTreeMap::new(),
            last_request: 0,
            last_value: value_base,
            pending: BTreeMap::new(),
            outcomes: BTreeMap::new(),
            read_only_until: Time::ZERO,
        }
    }

    /// Allocates a request id.
    pub const fn next_request(&mut self) -> RequestId {
        self.last_request += 1;
        RequestId(self.last_request)
    }

    /// Registers a pending request without submitting it, and returns its id.
    pub(crate) fn register_pending(&mut self, node: usize, operation: ClientRequest) -> RequestId {
        let request = self.next_request();
        self.pending.insert(request, (node, operation));
        request
    }

    fn random_key(&mut self) -> Key {
        self.register_random.random_range(0..KEYS)
    }

    /// Picks an action for a new value. A compare-and-set usually expects the last value read.
    fn random_action(&mut self, value: Value) -> (Key, Action) {
        let key = self.random_key();
        let last_read = self.last_read.get(&key).copied().flatten();
        let action = match self.register_random.random_range(0..100) {
            0..=54 => Action::Put(value),
            55..=84 => Action::CompareAndSet(last_read, value),
            85..=89 => Action::CompareAndSet(Some(self.register_random.random_range(1..=value)), value),
            _ => Action::Delete,
        };
        (key, action)
    }

    /// Cancels a membership change that has not reached a server yet. Returns false for any other input.
    pub(crate) fn cancel_change(&mut self, input: &Input) -> bool {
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
    pub const fn pending(&self) -> &BTreeMap<RequestId, (usize, ClientRequest)> {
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
    pub(crate) fn run_client(&mut self) {
        let interval = self.options.client_interval;
        let next = interval.mul_f64(self.workload.random.random_range(0.0..2.0));
        self.schedule(next.max(Duration::from_micros(10)), Event::Client);
        let up: Vec<usize> = (0..self.servers.len()).filter(|node| self.servers[*node].is_up()).collect();
        if up.is_empty() {
            return;
        }
        let random = &mut self.workload.random;
        let mut node = up[random.random_range(0..up.len())];
        // Most clients pick a server that believes it is the leader, even if it is deposed.
        let leaders: Vec<usize> = up.iter().copied().filter(|node| self.servers[*node].leads()).collect();
        if !leaders.is_empty() && chance_per_mille(random, 850) {
            node = leaders[random.random_range(0..leaders.len())];
        }
        if self.now < self.workload.read_only_until {
            self.read(node);
            return;
        }
        // Stale reads are most likely at a leader that does not know that it is deposed.
        if leaders.len() > 1 && chance_per_mille(random, 600) {
            let term = |node: &usize| self.servers[*node].core.as_ref().map(raft::core::RaftCore::term);
            let oldest = leaders.into_iter().min_by_key(term).unwrap_or(node);
            self.record_coverage("reads at a deposed leader");
            self.read(oldest);
            return;
        }
        // A paused leader may be deposed meanwhile, and must not serve a stale read when it resumes (known failure mode
        // L07 in `tests/simulation/catalogue.md`).
        let now = self.now;
        let paused = leaders.iter().copied().find(|node| self.servers[*node].paused_until > now);
        if let Some(paused) = paused.filter(|_| chance_per_mille(random, 500)) {
            self.read(paused);
            return;
        }
        // A server must not expose a restored backup that no quorum has.
        let with_uncommitted_restore = up.iter().copied().find(|node| {
            let server = &self.servers[*node];
            !server.leads()
                && !self.checks.committed_log.is_restore_committed(server.state_machine.last_restore)
        });
        if let Some(with_uncommitted_restore) =
            with_uncommitted_restore.filter(|_| chance_per_mille(&mut self.workload.register_random, 300))
        {
            self.record_coverage("reads at a server with an uncommitted restore");
            self.read(with_uncommitted_restore);
            return;
        }
        // Leases only matter for reads, so runs with leases read more often.
        if self.options.config.lease_reads && chance_per_mille(&mut self.workload.register_random, 400) {
            self.read(node);
            return;
        }
        self.send_random_request(node, &up);
    }

    /// Sends a random kind of request to `node`. A read may go to any of the servers that are `up`.
    fn send_random_request(&mut self, node: usize, up: &[usize]) {
        let random = &mut self.workload.random;
        let roll = random.random_range(0..100);
        let change = roll >= 90 && self.options.membership_changes;
        match roll {
            _ if change && roll >= 97 => self.random_transfer(node),
            _ if change && chance_per_mille(random, 400) => self.random_change_batch(node),
            _ if change => self.random_change(node),
            0..=6 if self.options.config.lease_reads => self.random_lease_read(node),
            0..=9 => {
                // Followers serve reads too.
                let anywhere = chance_per_mille(&mut self.workload.register_random, 500);
                let reader =
                    if anywhere { up[self.workload.register_random.random_range(0..up.len())] } else { node };
                self.read(reader);
            }
            10..=12 => self.barrier(node),
            _ => {
                let count = 1 + self.workload.random.random_range(0..4) / 3 * 3;
                self.propose_batch(node, count);
            }
        }
    }

    /// Sends a read through the log.
    pub(crate) fn barrier(&mut self, node: usize) {
        let key = self.workload.random_key();
        let began = self.now;
        self.submit(node, ClientRequest::Barrier { key, began }, |request| Input::Barrier { request });
    }

    /// Sends a client request to a server. It is delayed if the server is paused, and dropped if the server is down.
    pub(crate) fn submit(
        &mut self,
        node: usize,
        operation: ClientRequest,
        input: impl FnOnce(RequestId) -> Input,
    ) -> RequestId {
        let request = self.workload.next_request();
        self.workload.pending.insert(request, (node, operation));
        if self.servers[node].paused_until > self.now {
            // The request waits in the socket, and may be the first input after the server resumes.
            let generation = self.servers[node].generation;
            let input = Box::new(input(request));
            self.schedule(Duration::ZERO, Event::ClientInput { node, generation, input });
        } else if self.servers[node].is_up() {
            self.step(node, input(request));
        } else {
            self.workload.pending.remove(&request);
        }
        request
    }

    /// Proposes `count` commands at a server, and returns their values.
    pub fn propose_batch(&mut self, node: usize, count: u64) -> Vec<u64> {
        let first = self.workload.last_value + 1;
        self.workload.last_value += count;
        let values: Vec<u64> = (first..first + count).collect();
        let padding = self.workload.random.random_range(0..64);
        let mut commands = Vec::new();
        for value in &values {
            let (key, action) = self.workload.random_action(*value);
            commands.push((register::encode(*value, key, action, padding), Bytes::new()));
            self.checks.clients.record_proposal(*value);
            self.checks.linearizable.record_write(node, *value, key, action, self.now);
        }
        self.submit(node, ClientRequest::Commands(values.clone()), |request| Input::Propose {
            request,
            commands,
        });
        values
    }

    /// Proposes one command at a server, and returns its value.
    pub fn propose(&mut self, node: usize) -> u64 {
        self.propose_batch(node, 1)[0]
    }

    /// Sends a linearizable read to a server.
    pub fn read(&mut self, node: usize) -> RequestId {
        let min_index = self.checks.reads.min_index();
        let key = self.workload.random_key();
        let began = self.now;
        if self.options.mutant == Some(Mutant::UnconfirmedReads) && self.servers[node].leads() {
            self.serve_read(node, key, began);
            return self.workload.next_request();
        }
        if self.options.config.lease_reads && chance_per_mille(&mut self.workload.register_random, 500) {
            return self.lease_read(node);
        }
        self.submit(node, ClientRequest::Read { min_index, key, began }, |request| Input::Read { request })
    }

    /// Sends a read that arrives after a delay.
    pub(crate) fn read_later(&mut self, node: usize, after: Duration) {
        let min_index = self.checks.reads.min_index();
        let key = self.workload.random_key();
        let began = self.now;
        let request = self.workload.register_pending(node, ClientRequest::Read { min_index, key, began });
        let generation = self.servers[node].generation;
        let input = Box::new(Input::Read { request });
        self.schedule(after, Event::ClientInput { node, generation, input });
    }

    /// Requests a membership change.
    pub fn change_membership(&mut self, node: usize, change: ConfigurationChange) -> RequestId {
        self.submit(node, ClientRequest::Change, |request| Input::Change { request, change, expected: None })
    }

    /// Requests a leadership transfer.
    pub fn transfer_leadership(&mut self, node: usize, to: Option<usize>) -> RequestId {
        let to = to.map(|to| self.servers[to].peer.id.clone());
        self.submit(node, ClientRequest::Transfer, |request| Input::Transfer { request, to })
    }

    fn random_transfer(&mut self, node: usize) {
        let to = self.workload.random.random_range(0..=self.servers.len());
        self.transfer_leadership(node, Some(to).filter(|to| *to < self.servers.len()));
    }

    fn random_change(&mut self, node: usize) {
        let target = self.workload.random.random_range(0..self.servers.len());
        // Do not remove members while a lost server is being replaced.
        if self.servers[target].permanently_down || self.is_recovering_server() {
            return;
        }
        let (id, address) = address_of(&self.servers, target);
        let Some(core) = &self.servers[node].core else { return };
        let roll = self.workload.random.random_range(0..100);
        let change = match core.configuration().server(&id).map(|server| server.suffrage) {
            None if roll < 70 => ConfigurationChange::AddNonvoter { id, address },
            None => ConfigurationChange::AddVoter { id, address },
            Some(Suffrage::Nonvoter) if roll < 80 => ConfigurationChange::AddVoter { id, address },
            Some(Suffrage::Voter) if roll < 40 => ConfigurationChange::DemoteVoter { id },
            Some(Suffrage::Nonvoter | Suffrage::Voter) => ConfigurationChange::RemoveServer { id },
        };
        let index = core.configuration_index();
        let expected = [None, Some(index), Some(index.previous())][self.workload.random.random_range(0..3)];
        match change {
            ConfigurationChange::AddVoter { id, address } => {
                self.submit(node, ClientRequest::Change, |request| Input::AddVoter {
                    request,
                    id,
                    address,
                    expected,
                });
            }
            change => {
                self.submit(node, ClientRequest::Change, |request| Input::Change {
                    request,
                    change,
                    expected,
                });
            }
        }
    }

    /// Handles and checks the outcome that a Raft core reports for a client request.
    pub(crate) fn resolve(&mut self, node: usize, before: CoreState, request: RequestId, outcome: Outcome) {
        self.record_coverage(outcome_counter(&outcome));
        let pending = self.workload.pending.remove(&request);
        self.checks.transfers.record_response(request);
        let values = match &pending {
            Some((_, ClientRequest::Commands(values))) => values.clone(),
            _ => Vec::new(),
        };
        match &outcome {
            Outcome::Proposed { first, count } => {
                self.on_proposed(node, request, *first, *count, pending, &values);
            }
            Outcome::Refused(refusal) => {
                let status = if *refusal == Refusal::LeadershipLost {
                    CommandStatus::Unknown
                } else {
                    CommandStatus::Refused
                };
                values.iter().for_each(|value| self.record_status(*value, status));
            }
            Outcome::Read { index } | Outcome::LeaseRead { index, .. } => {
                if !self.servers[node].leads() {
                    self.record_coverage("reads confirmed for followers");
                }
                if let Some((_, ClientRequest::Read { min_index, key, began })) = pending {
                    let lease = (Time::ZERO, Time::NEVER);
                    let read = PendingRead { index: *index, min_index, key, began, lease };
                    if let Outcome::LeaseRead { since, until, .. } = outcome {
                        self.check_lease(node, before, until);
                        self.on_lease_confirmed(node, PendingRead { lease: (since, until), ..read });
                    } else {
                        self.check_read_confirmation(node, before, request);
                        self.check_read(node, &read);
                        self.on_read_confirmed(node, read);
                    }
                }
            }
            Outcome::Changed { index } => {
                if let Some(core) = &self.servers[node].core {
                    let verdict = self.checks.changes.check_completed(core, request, *index);
                    self.check("changes", verdict);
                }
            }
            Outcome::RestoreBegun { meta } => {
                if let Some((_, ClientRequest::BeginRestore(backup))) = pending {
                    self.store_backup(node, meta.clone(), backup);
                }
            }
            Outcome::Restored { last } => self.checks.committed_log.record_restore_completed(*last),
            Outcome::Bootstrapped | Outcome::Transferred => {}
        }
        self.notify_autopilot(node, request, &outcome);
        self.workload.outcomes.insert(request, outcome);
    }

    fn on_proposed(
        &mut self,
        node: usize,
        request: RequestId,
        first: EntryId,
        count: u64,
        pending: Option<(usize, ClientRequest)>,
        values: &[u64],
    ) {
        if let Some(core) = &self.servers[node].core {
            let transferring = self.checks.transfers.is_transferring(node);
            let bytes_max = self.options.config.uncommitted_bytes_max;
            let verdict = proposals::check_accepted(core, (first, count), transferring, bytes_max);
            self.check("proposals", verdict);
        }
        if let Some(pending) = pending {
            self.workload.pending.insert(request, pending);
        }
        if self.options.mutant == Some(Mutant::FalseRejection)
            && chance_per_mille(&mut self.workload.random, 50)
        {
            values.iter().for_each(|value| self.record_status(*value, CommandStatus::Refused));
            self.workload.pending.remove(&request);
            return;
        }
        if self.options.mutant == Some(Mutant::EarlyResponse)
            && chance_per_mille(&mut self.workload.random, 50)
        {
            values.iter().for_each(|value| self.record_status(*value, CommandStatus::Acknowledged));
            self.workload.pending.remove(&request);
            return;
        }
        let restored = self.servers[node].state_machine.last_restore;
        values.iter().for_each(|value| self.checks.linearizable.record_append(*value, restored));
        for offset in 0..count {
            let value = values.get(usize::try_from(offset).unwrap_or(usize::MAX)).copied();
            let index = LogIndex(first.index.0 + offset);
            self.servers[node]
                .pending_proposals
                .insert(index, PendingProposal { term: first.term, request, value });
        }
    }

    fn check_read_confirmation(&mut self, node: usize, before: CoreState, request: RequestId) {
        let Some(core) = &self.servers[node].core else { return };
        let verdict = self.checks.quorum_contact.check_read((node, before), core, &self.servers, request);
        self.check("reads", verdict);
    }

    fn check_read(&mut self, node: usize, read: &PendingRead) {
        let id = self.servers[node].peer.id.clone();
        let verdict = self.checks.reads.check_index(id.as_str(), read.min_index, read.index);
        self.check("reads", verdict);
        self.checks.reads.record_visible(read.index);
    }

    fn on_read_confirmed(&mut self, node: usize, read: PendingRead) {
        if self.options.mutant == Some(Mutant::EarlyReads) {
            self.serve_read(node, read.key, read.began);
        } else {
            self.servers[node].pending_reads.push(read);
            self.serve_reads(node);
        }
    }

    /// Serves the confirmed reads whose index the server has applied.
    pub(crate) fn serve_reads(&mut self, node: usize) {
        let applied = self.servers[node].state_machine.last_applied.index;
        let pending = std::mem::take(&mut self.servers[node].pending_reads);
        let (due, later): (Vec<PendingRead>, _) = pending.into_iter().partition(|r| r.index <= applied);
        self.servers[node].pending_reads = later;
        for pending in due {
            let PendingRead { key, began, lease: (since, until), .. } = pending;
            // Read the clock last: the server may have been paused and deposed since the lease was confirmed (L07).
            let ignored = self.options.mutant == Some(Mutant::LeaseEndIgnored);
            if ignored || (since..until).contains(&self.servers[node].clock.local(self.now)) {
                self.check_read(node, &pending);
                self.serve_read(node, key, began);
            } else {
                self.record_coverage("leases expired before the response");
            }
        }
    }

    fn serve_read(&mut self, node: usize, key: Key, began: Time) {
        let server = &self.servers[node];
        if server.is_quarantined {
            return self.record_coverage("reads refused in quarantine");
        }
        self.workload.last_read.insert(key, server.state_machine.registers.get(key));
        self.checks.linearizable.record_read(node, key, began, &server.state_machine, self.now);
        let id = server.peer.id.as_str();
        let restored = server.state_machine.last_restore;
        let verdict = Reads::check_history(id, restored, began, &self.checks.committed_log);
        let same_cluster = self.checks.clusters.check_state(id, &server.state_machine);
        self.check("reads", verdict);
        self.check("clusters", same_cluster);
        self.record_coverage("reads served");
    }

    fn record_status(&mut self, value: u64, status: CommandStatus) {
        if status == CommandStatus::Refused {
            self.checks.linearizable.record_refusal(value);
        }
        let verdict = self.checks.clients.check_outcome(value, status);
        self.check("clients", verdict);
    }

    /// Responds to the client that is waiting for this applied entry, if any.
    pub(crate) fn respond_to_proposal(&mut self, node: usize, entry: &Entry, response: Option<Output>) {
        let Some(proposal) = self.servers[node].pending_proposals.remove(&entry.id.index) else { return };
        if proposal.term != entry.id.term {
            let message =
                format!("the client waiting for {} was not notified that its entry was lost", entry.id.index);
            return self.check("clients", Err(message));
        }
        self.checks.reads.record_visible(entry.id.index);
        let operation = self.workload.pending.remove(&proposal.request);
        if let Some((_, ClientRequest::Barrier { key, began })) = operation {
            self.record_coverage("reads by log");
            self.serve_read(node, key, began);
        }
        if let Some(value) = proposal.value {
            self.record_status(value, CommandStatus::Acknowledged);
            if let Some(response) = response {
                self.record_coverage(if response == Output::Swapped(false) {
                    "compare-and-set mismatches"
                } else {
                    "writes acknowledged"
                });
                self.checks.linearizable.record_response(value, response, self.now);
            }
        }
    }

    /// Fails the proposals from this index on with an unknown outcome.
    pub(crate) fn abandon_from(&mut self, node: usize, from: LogIndex) {
        let lost = self.servers[node].pending_proposals.split_off(&from);
        self.abandon_proposals(lost);
    }

    /// Fails the proposals that an installed snapshot covers. As in the production driver, their outcome is unknown,
    /// because this server never applies them.
    pub(crate) fn abandon_through(&mut self, node: usize, through: LogIndex) {
        let proposals = &mut self.servers[node].pending_proposals;
        let later = proposals.split_off(&through.next());
        let lost = std::mem::replace(proposals, later);
        self.abandon_proposals(lost);
    }

    fn abandon_proposals(&mut self, lost: BTreeMap<LogIndex, PendingProposal>) {
        for proposal in lost.into_values() {
            self.workload.pending.remove(&proposal.request);
            if let Some(value) = proposal.value {
                self.record_status(value, CommandStatus::Unknown);
            }
        }
    }

    /// Fails all requests that are pending at a server that has crashed.
    pub(crate) fn abandon_clients_of(&mut self, node: usize) {
        let lost = std::mem::take(&mut self.servers[node].pending_proposals);
        self.abandon_proposals(lost);
        self.checks.transfers.record_crash(node);
        let is_at_node = |pending: &(usize, ClientRequest)| pending.0 == node;
        let abandoned: Vec<RequestId> = self
            .workload
            .pending
            .iter()
            .filter(|(_, pending)| is_at_node(pending))
            .map(|(id, _)| *id)
            .collect();
        for request in abandoned {
            if let Some((_, ClientRequest::Commands(values))) = self.workload.pending.remove(&request) {
                values.iter().for_each(|value| self.record_status(*value, CommandStatus::Unknown));
            }
        }
    }
}

/// The name of the coverage counter for this outcome.
const fn outcome_counter(outcome: &Outcome) -> &'static str {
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
