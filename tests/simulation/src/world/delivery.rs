//! Delivers requests, responses, request failures and client inputs to the simulated servers' Raft cores.

use raft::core::{Input, ReplyToken, Request, Response, Sequence};

use super::{Event, World};
use crate::mutant::Mutant;
use crate::server::ReceivedRequest;
use crate::state_machine::Snapshot;

impl World {
    /// Delivers a request to server `node`, after storing the snapshot that comes with it. If the server is down or its
    /// disk fails, the sender gets a failure after the maximum network delay.
    pub(super) fn deliver_request(
        &mut self,
        node: usize,
        received: ReceivedRequest,
        snapshot: Option<Snapshot>,
    ) {
        let sender = (received.from, received.generation, received.sequence);
        if !self.servers[node].is_up() || self.servers[node].disk.failed {
            let max_delay = self.options.delay.1;
            self.schedule(
                max_delay,
                Event::RequestFailed { node: sender.0, generation: sender.1, sequence: sender.2 },
            );
            return;
        }
        let snapshot = snapshot.filter(|snapshot| self.core(node).accepts_snapshot(&snapshot.meta));
        let snapshot_last = snapshot.as_ref().map(|snapshot| snapshot.meta.last);
        if let Some(mut snapshot) = snapshot {
            if self.options.mutant == Some(Mutant::SnapshotStale)
                && let Some(older) = self.servers[received.from].disk.snapshots.first()
            {
                snapshot.state = older.state.clone();
            }
            if !self.store_received_snapshot(node, snapshot) {
                let max_delay = self.options.delay.1;
                let (node, generation, sequence) = sender;
                return self.schedule(max_delay, Event::RequestFailed { node, generation, sequence });
            }
        }
        self.next_token += 1;
        let reply = ReplyToken(self.next_token);
        let from = self.servers[received.from].peer.clone();
        let request = received.request.clone();
        let expected_peer = received.expected_peer;
        if request == Request::ReadIndex {
            self.checks.quorum_contact.record_read_index_request(reply, self.now);
        }
        // If the receiver rejects the request because of the cluster id, the sender may need to learn that id.
        self.report_cluster_id(node, &received);
        self.servers[node].received.insert(reply, received);
        self.step(node, Input::Request { from, request, reply, regard: expected_peer });
        if let Some(last) = snapshot_last {
            self.discard_if_rejected(node, last);
        }
    }

    /// Stores a received snapshot. Returns false if the disk failed.
    pub(super) fn store_received_snapshot(&mut self, node: usize, snapshot: Snapshot) -> bool {
        self.check_snapshot(node, &snapshot);
        match self.servers[node].disk.store_snapshot(snapshot) {
            Ok(Some(meta)) => {
                let verdict = self.spec_checker.check_snapshot(node, &meta);
                self.check("specification", verdict);
            }
            Ok(None) => {
                self.record_coverage("snapshots that could not be stored");
                return false;
            }
            Err(message) => self.check("disk", Err(message)),
        }
        true
    }

    /// Checks that a snapshot holds the state that other servers had at its index, and no data of another cluster.
    pub(super) fn check_snapshot(&mut self, node: usize, snapshot: &Snapshot) {
        let id = self.servers[node].peer.id.as_str();
        let verdict = self.checks.state_machine_safety.check_snapshot(id, snapshot);
        let same_cluster = self.checks.clusters.check_state(id, &snapshot.state);
        self.check("state_machine_safety", verdict);
        self.check("clusters", same_cluster);
    }

    /// Delivers the response from server `from` to the request that `node` sent with this sequence number.
    pub(super) fn deliver_response(
        &mut self,
        node: usize,
        generation: u64,
        from: usize,
        sequence: Sequence,
        response: Response,
    ) {
        if !self.is_same_process(node, generation) {
            return self.record_coverage("responses to an earlier process generation");
        }
        self.checks.quorum_contact.record_response(
            node,
            generation,
            sequence,
            self.servers[node].clock.local(self.now),
        );
        if self.servers[node].sent.remove(&sequence).is_none() {
            self.record_coverage("responses after a timeout");
        }
        let mut sequence = sequence;
        if self.options.mutant == Some(Mutant::ResponsesMixedUp)
            && let Some((other, _)) =
                self.servers[node].sent.iter().next_back().filter(|(_, to)| **to == from)
        {
            sequence = *other;
        }
        let from = self.servers[from].peer.id.clone();
        self.step(node, Input::Response { from, sequence, response });
    }

    /// Tells a server that its request has failed, unless the response has already arrived.
    pub(super) fn fail_request(&mut self, node: usize, generation: u64, sequence: Sequence) {
        if !self.is_same_process(node, generation) {
            return;
        }
        if let Some(to) = self.servers[node].sent.remove(&sequence) {
            self.checks.quorum_contact.forget_request(node, generation, sequence);
            let to = self.servers[to].peer.id.clone();
            self.step(node, Input::SendFailed { to, sequence });
        }
    }

    pub(super) fn deliver_client_input(&mut self, node: usize, generation: u64, input: Input) {
        // A delayed membership change is cancelled if any server is permanently down by now, because the change could
        // add that server.
        let cancelled =
            self.servers.iter().any(|server| server.permanently_down) && self.workload.cancel_change(&input);
        if self.is_same_process(node, generation) && !cancelled {
            self.step(node, input);
        }
    }
}
