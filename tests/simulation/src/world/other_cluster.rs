//! Simulates a second cluster on the same network, whose data must never mix with that of the first (known failure mode
//! M16 in `tests/simulation/catalogue.md`). Both use the same server ids, and operator mistakes (mix-ups) bring them
//! into contact. Servers and messages of the other cluster are *foreign*.
//!
//! Each cluster is a separate [`World`] with its own checkers. The first owns the second, runs whichever event is due
//! first, and forwards messages between them. A server's identity is its disk, so moving a disk to a machine of the
//! other cluster is modelled as an address change.

use std::collections::BTreeSet;
use std::time::Duration;

use raft::core::{ExpectedPeer, Input, Peer, ReplyToken, Request, RequestId, Response, Sequence};
use raft::{ConfigurationChange, LogIndex, ServerId, Time};
use rand::RngExt;

use super::{Event, Failure, World};
use crate::check::liveness;
use crate::options::Options;
use crate::random::between;
use crate::server::ReceivedRequest;
use crate::state_machine::Snapshot;
use crate::workload::ClientRequest;

/// Added to a sender's index to mark it as a server of the other cluster.
const FOREIGN_OFFSET: usize = 1 << 32;
/// The mean time between mix-ups.
const MIX_UP_INTERVAL: Duration = Duration::from_millis(400);
/// How often the operator checks for foreign members and wrong addresses.
const CHECK_INTERVAL: Duration = Duration::from_millis(700);

/// A message between servers of different clusters.
#[derive(Clone, Debug)]
pub enum ForeignMessage {
    /// A request.
    Request {
        /// The intended receiver.
        to: Peer,
        /// The sender.
        from: Peer,
        /// The sender's index in its own cluster, its generation, and its sequence number.
        origin: (usize, u64, Sequence),
        /// What the sender's core sent.
        request: Request,
        /// The identity that the sender expects the receiver to have.
        expected_peer: ExpectedPeer,
        /// The snapshot data of an InstallSnapshot request.
        snapshot: Option<Box<Snapshot>>,
    },
    /// A response.
    Response {
        /// Identifies the request.
        origin: (usize, u64, Sequence),
        /// The responder.
        from: ServerId,
        /// What the responder's core answered.
        response: Response,
    },
    /// A request timed out.
    Timeout {
        /// Identifies the request.
        origin: (usize, u64, Sequence),
        /// The intended receiver.
        to: ServerId,
    },
}

impl World {
    /// Handles an event that involves both clusters.
    pub(super) fn handle_other_cluster_event(&mut self, event: Event) {
        match event {
            Event::Foreign(foreign) => self.deliver_foreign(*foreign),
            Event::MixUpClusters if !self.faults_enabled => {}
            Event::MixUpClusters => self.mix_up_clusters(),
            Event::RemoveForeignMembers => self.remove_foreign_member(),
            other => unreachable!("{other:?} is not a cross-cluster event"),
        }
    }

    /// Creates the other cluster, if the run has one.
    pub(super) fn start_other_cluster(&mut self) {
        let Some(options) = self.options.other_cluster.take() else { return };
        // The second cluster inherits the options that control how the run is simulated and checked.
        let Options { real_storage, only_checker, mutant, trace, full_hash, .. } = self.options;
        let other_cluster =
            Options { cluster: 1, real_storage, only_checker, mutant, trace, full_hash, ..*options };
        self.other_cluster = Some(Box::new(Self::new(other_cluster)));
        self.propagate_other_cluster_failure();
        if self.faults_enabled {
            self.schedule(MIX_UP_INTERVAL, Event::MixUpClusters);
            self.schedule_foreign_member_check();
            self.in_other_cluster(Self::schedule_foreign_member_check);
        }
    }

    /// Starts the operator's periodic removal of foreign members.
    pub(super) fn schedule_foreign_member_check(&mut self) {
        if self.has_other_cluster() {
            self.schedule(CHECK_INTERVAL, Event::RemoveForeignMembers);
        }
    }

    /// Whether the run has two clusters.
    const fn has_other_cluster(&self) -> bool {
        self.other_cluster.is_some() || self.options.cluster > 0
    }

    /// Runs `action` on the other cluster, with the roles of the two swapped. Does nothing if there is none.
    pub fn in_other_cluster(&mut self, action: impl FnOnce(&mut Self)) {
        if self.swap_with_other_cluster() {
            action(self);
            self.swap_with_other_cluster();
            self.propagate_other_cluster_failure();
        }
    }

    fn swap_with_other_cluster(&mut self) -> bool {
        let Some(mut other) = self.other_cluster.take() else { return false };
        other.now = other.now.max(self.now);
        std::mem::swap(self, &mut other);
        self.other_cluster = Some(other);
        true
    }

    fn propagate_other_cluster_failure(&mut self) {
        let failure = self.other_cluster.as_ref().and_then(|other| other.failure.clone());
        if let Some(Failure { checker: check, message, at }) = failure.filter(|_| self.failure.is_none()) {
            self.failure =
                Some(Failure { checker: check, message: format!("in the other cluster: {message}"), at });
        }
    }

    /// The time of the next event in either cluster.
    pub(super) fn next_event_at(&self) -> Time {
        let other_cluster_at =
            self.other_cluster.as_ref().map_or(Time::NEVER, |other| other.next_own_event_at());
        self.next_own_event_at().min(other_cluster_at)
    }

    /// Handles the other cluster's next event if it is due first. Returns whether it did.
    pub(super) fn advance_other_cluster(&mut self) -> bool {
        let own = self.next_own_event_at();
        let Some(other) = self.other_cluster.as_mut().filter(|other| other.next_own_event_at() < own) else {
            return false;
        };
        other.advance();
        self.now = self.now.max(other.now);
        self.events += 1;
        self.forward_foreign_messages();
        self.propagate_other_cluster_failure();
        true
    }

    /// Moves each cluster's outgoing messages into the other's event queue.
    pub(super) fn forward_foreign_messages(&mut self) {
        let Some(mut other) = self.other_cluster.take() else { return };
        for (at, foreign) in std::mem::take(&mut self.foreign_outbox) {
            other.schedule_at(at.max(other.now), Event::Foreign(Box::new(foreign)));
        }
        for (at, foreign) in std::mem::take(&mut other.foreign_outbox) {
            self.schedule_at(at.max(self.now), Event::Foreign(Box::new(foreign)));
        }
        self.other_cluster = Some(other);
    }

    fn enqueue_foreign(&mut self, foreign: ForeignMessage) {
        let (low, high) = self.options.delay;
        let latency = between(&mut self.other_cluster_random, low, high);
        self.foreign_outbox.push((self.now + latency, foreign));
    }

    /// Sends a request whose address belongs to no server of this cluster. Returns false if there is no other cluster.
    pub(super) fn send_to_other_cluster(
        &mut self,
        node: usize,
        to: &Peer,
        sequence: Sequence,
        request: &Request,
        expected_peer: ExpectedPeer,
    ) -> bool {
        if !self.has_other_cluster() {
            return false;
        }
        let snapshot = self.snapshot_for(node, request).map(Box::new);
        let from = self.servers[node].peer.clone();
        let origin = (node, self.servers[node].generation, sequence);
        let timeout = ForeignMessage::Timeout { origin, to: to.id.clone() };
        self.schedule(self.options.request_timeout, Event::Foreign(Box::new(timeout)));
        if snapshot.is_some() || !matches!(request, Request::InstallSnapshot { .. }) {
            self.enqueue_foreign(ForeignMessage::Request {
                to: to.clone(),
                from,
                origin,
                request: request.clone(),
                expected_peer,
                snapshot,
            });
        }
        true
    }

    /// Sends the response to the other cluster if the request came from there. Returns whether it did.
    pub(super) fn respond_to_other_cluster(
        &mut self,
        node: usize,
        received: &ReceivedRequest,
        response: &Response,
    ) -> bool {
        let Some(origin) = received.from.checked_sub(FOREIGN_OFFSET) else { return false };
        self.record_coverage("clusters: responses to foreign requests");
        let from = self.servers[node].peer.id.clone();
        let origin = (origin, received.generation, received.sequence);
        self.enqueue_foreign(ForeignMessage::Response { origin, from, response: *response });
        true
    }

    /// Whether a request came from the other cluster.
    pub(super) const fn is_from_other_cluster(received: &ReceivedRequest) -> bool {
        received.from >= FOREIGN_OFFSET
    }

    fn deliver_foreign(&mut self, foreign: ForeignMessage) {
        let receiver = match &foreign {
            ForeignMessage::Request { to, .. } => self.servers.iter().position(|server| server.peer == *to),
            ForeignMessage::Response { origin, .. } | ForeignMessage::Timeout { origin, .. } => {
                Some(origin.0)
            }
        };
        let Some(node) = receiver else { return };
        let resumes_at = self.servers[node].paused_until;
        if resumes_at > self.now {
            return self.schedule_at(resumes_at, Event::Foreign(Box::new(foreign)));
        }
        match foreign {
            ForeignMessage::Request { from, origin, request, expected_peer, snapshot, .. } => {
                let Some(core) = &self.servers[node].core else { return };
                // A server without a configuration may join any cluster, by design.
                if core.configuration().is_empty() || self.servers[node].disk.failed {
                    return;
                }
                let accepted = core.accepts_peer(&from, Some(expected_peer));
                // The same goes for an initial voter that has only the bootstrap entry: it follows the first leader
                // that has a member's id.
                if core.commit_index() == LogIndex::ZERO && core.last().index == LogIndex(1) {
                    return;
                }
                self.record_coverage("clusters: foreign requests");
                let stored = snapshot.as_ref().map(|snapshot| snapshot.meta.last).filter(|_| accepted);
                if let Some(snapshot) = snapshot.filter(|_| accepted)
                    && !self.store_received_snapshot(node, *snapshot)
                {
                    return;
                }
                self.next_token += 1;
                let reply = ReplyToken(self.next_token);
                let (sender, generation, sequence) = origin;
                let sender = FOREIGN_OFFSET + sender;
                let request_copy = request.clone();
                let received = ReceivedRequest {
                    from: sender,
                    generation,
                    sequence,
                    request,
                    expected_peer: Some(expected_peer),
                };
                self.servers[node].received.insert(reply, received);
                self.step_foreign(
                    node,
                    Input::Request { from, request: request_copy, reply, regard: Some(expected_peer) },
                );
                if let Some(last) = stored {
                    self.discard_if_rejected(node, last);
                }
            }
            ForeignMessage::Response { origin: (node, generation, sequence), from, response } => {
                if self.is_same_process(node, generation) {
                    self.step_foreign(node, Input::Response { from, sequence, response });
                }
            }
            ForeignMessage::Timeout { origin: (node, generation, sequence), to } => {
                if self.is_same_process(node, generation) {
                    self.step(node, Input::SendFailed { to, sequence });
                }
            }
        }
    }

    /// Passes a foreign input to a Raft core. The checker of the Raft specification does not see the input, so any
    /// state change that it causes is reported as a violation.
    fn step_foreign(&mut self, node: usize, input: Input) {
        self.input_is_foreign = true;
        self.step(node, input);
        self.input_is_foreign = false;
    }

    /// The running servers of the other cluster that have committed an entry.
    fn foreign_servers(&self) -> Vec<usize> {
        let Some(other) = &self.other_cluster else { return Vec::new() };
        let has_committed = |node: &usize| {
            let core = other.servers[*node].core.as_ref();
            core.is_some_and(|core| core.commit_index() > LogIndex::ZERO)
        };
        (0..other.servers.len()).filter(has_committed).collect()
    }

    /// An operator of either cluster confuses a server with one of the other cluster.
    fn mix_up_clusters(&mut self) {
        let next = MIX_UP_INTERVAL.mul_f64(self.other_cluster_random.random_range(0.1..2.0));
        self.schedule(next, Event::MixUpClusters);
        if self.other_cluster_random.random_range(0..2) == 0 {
            self.inject_mix_up();
        } else {
            self.in_other_cluster(Self::inject_mix_up);
        }
    }

    fn inject_mix_up(&mut self) {
        let candidates = self.foreign_servers();
        let Some(leader) = liveness::established_leader(&self.servers).filter(|_| !candidates.is_empty())
        else {
            return;
        };
        let foreign = candidates[self.other_cluster_random.random_range(0..candidates.len())];
        match self.other_cluster_random.random_range(0..4) {
            0 | 1 => {
                let shares_id = self.servers.len() > foreign;
                if !shares_id || (self.can_lose_permanently(&BTreeSet::from([foreign])) && foreign != leader)
                {
                    let as_voter = self.other_cluster_random.random_range(0..2) == 0;
                    self.add_foreign_server(leader, foreign, as_voter);
                }
            }
            2 => self.swap_addresses_if_safe(foreign),
            _ => {
                // Restart a single-server cluster, which raises its term each time.
                self.in_other_cluster(|other| {
                    if other.options.voters == 1 {
                        other.crash(foreign);
                        other.start(foreign);
                    }
                });
            }
        }
    }

    /// Adds a server of the other cluster to this one. If a member has the same id, this looks like an address change.
    ///
    /// # Panics
    /// If there is no other cluster.
    pub fn add_foreign_server(&mut self, leader: usize, foreign: usize, as_voter: bool) -> RequestId {
        let Peer { id, address } =
            self.other_cluster.as_ref().expect("the run has a second cluster").servers[foreign].peer.clone();
        self.record_coverage("clusters: foreign servers added");
        if let Some(server) = self.servers.get_mut(foreign).filter(|server| !server.moved) {
            server.moved = true;
            self.schedule(CHECK_INTERVAL, Event::UpdateAddress { node: foreign });
        }
        if as_voter {
            return self.submit(leader, ClientRequest::Change, |request| Input::AddVoter {
                request,
                id,
                address,
                expected: None,
            });
        }
        self.change_membership(leader, ConfigurationChange::AddNonvoter { id, address })
    }

    /// If both clusters can tolerate it, swaps the addresses of their servers with this id, as if the machines or disks
    /// had been mixed up.
    fn swap_addresses_if_safe(&mut self, node: usize) {
        let affected = BTreeSet::from([node]);
        let mut is_safe = node < self.servers.len()
            && !self.servers[node].permanently_down
            && self.can_lose_permanently(&affected);
        self.in_other_cluster(|other| {
            is_safe &= other.can_lose_permanently(&affected) && !other.servers[node].permanently_down;
        });
        if is_safe {
            self.swap_addresses(node);
            self.servers[node].moved = true;
            self.schedule(CHECK_INTERVAL, Event::UpdateAddress { node });
            self.in_other_cluster(|other| {
                other.servers[node].moved = true;
                other.schedule(CHECK_INTERVAL, Event::UpdateAddress { node });
            });
        }
    }

    /// Restarts the two servers with this id, each at the other's address.
    ///
    /// # Panics
    /// If there is no other cluster with a server of this id.
    pub fn swap_addresses(&mut self, node: usize) {
        self.record_coverage("clusters: addresses swapped");
        self.crash(node);
        let own_address = self.servers[node].peer.address.clone();
        let mut other_address = None;
        self.in_other_cluster(|other| {
            other.crash(node);
            other_address = Some(std::mem::replace(&mut other.servers[node].peer.address, own_address));
            other.start(node);
        });
        self.servers[node].peer.address = other_address.expect("the run has a second cluster");
        self.start(node);
    }

    /// The operator removes a member that is not one of this cluster's servers.
    fn remove_foreign_member(&mut self) {
        self.schedule(CHECK_INTERVAL, Event::RemoveForeignMembers);
        let Some(leader) = liveness::established_leader(&self.servers) else { return };
        let Some(core) = &self.servers[leader].core else { return };
        let is_from_other_cluster =
            |member: &&raft::Server| self.servers.iter().all(|server| server.peer.id != member.id);
        let foreign_id =
            core.configuration().servers().iter().find(is_from_other_cluster).map(|member| member.id.clone());
        if let Some(id) = foreign_id {
            self.change_membership(leader, ConfigurationChange::RemoveServer { id });
        }
    }
}
