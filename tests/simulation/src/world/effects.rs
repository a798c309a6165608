//! Performs the effects that a Raft core outputs, as the production driver does: writing to disk, sending messages,
//! applying entries and taking snapshots.

use std::time::Duration;

use bytes::Bytes;
use raft::LogIndex;
use raft::core::{
    Effect, Entry, EntryKind, ExpectedPeer, Input, Peer, ReplyToken, Request, Response, SnapshotMeta, Write,
};

use super::{Event, World};
use crate::check::quorum_contact::SendTime;
use crate::check::{Step, acks_durable, failed_disk, transfer};
use crate::mutant::Mutant;
use crate::random::{between, chance_per_mille};
use crate::server::{CoreState, ReceivedRequest};
use crate::state_machine::{Snapshot, value};

impl World {
    pub(super) fn perform(&mut self, node: usize, before: CoreState, effect: Effect) {
        match effect {
            Effect::Persist(write) => self.persist(node, before, write),
            Effect::Send { to, sequence, request, regard: expected_peer } => {
                self.send(node, &to, sequence, request, expected_peer);
            }
            Effect::Respond { reply, response } => self.respond(node, before, reply, response),
            Effect::Ignore { reply } => {
                // The sender gets no response and times out.
                self.servers[node].received.remove(&reply);
                self.record_coverage("requests ignored");
            }
            Effect::Commit { through } => self.queue_committed(node, through),
            Effect::Restore { meta } => self.restore(node, &meta),
            Effect::Resolve { request, outcome } => self.resolve(node, before, request, outcome),
            Effect::Abandon { from } => self.abandon_from(node, from),
            Effect::Notify(_) => {}
        }
    }

    fn persist(&mut self, node: usize, before: CoreState, write: Write) {
        let step = Step { node, now: self.now, before, commits: Vec::new(), servers: &self.servers };
        let verdict = self.checks.check_write(&step, &write);
        if let Err((checker, message)) = verdict {
            self.check(checker, Err(message));
            if self.failure.is_some() {
                return;
            }
        }
        self.count_joint_configurations(node, &write);
        if write.truncate_from.is_some() {
            self.record_coverage("truncations");
        }
        if write.compact_through.is_some() {
            self.record_coverage("compactions");
        }
        let applied = self.servers[node].log.apply(&write);
        self.check("disk", applied);
        let mut latency = self.disk_delay();
        let now = self.now;
        let server = &mut self.servers[node];
        if server.disk.slow_until > now {
            latency *= 50;
        }
        let generation = server.generation;
        let through = write.id;
        server.disk.queue.push_back(write);
        server.unconfirmed_writes.push_back((through, server.clock.local(now)));
        // Writes complete in order, and queued writes share a sync. `report_durable` decides in which order the core is
        // notified.
        let mut done_at = server.disk.busy_until.max(now + latency + server.disk.sync_delay);
        let sync = self.options.latency_profile.sync(node);
        if !sync.is_zero() {
            // A write cannot join a sync that has begun.
            if server.disk.sync_begins <= now {
                server.disk.sync_begins = server.disk.busy_until.max(now);
            }
            done_at = done_at.max(server.disk.sync_begins + sync);
        }
        server.disk.busy_until = done_at;
        self.schedule_at(done_at, Event::DiskDone { node, generation, through, notify: true });
    }

    fn count_joint_configurations(&mut self, node: usize, write: &Write) {
        let leads = self.servers[node].leads();
        for entry in &write.entries {
            if let EntryKind::Configuration(configuration) = &entry.kind
                && configuration.is_joint()
            {
                self.record_coverage(if leads {
                    "joint configurations begun"
                } else {
                    "joint configurations followed"
                });
            }
        }
    }

    fn send(
        &mut self,
        node: usize,
        to: &Peer,
        sequence: raft::core::Sequence,
        mut request: Request,
        expected_peer: ExpectedPeer,
    ) {
        let Some(target) = self.servers.iter().position(|server| server.peer == *to) else {
            if !self.send_to_other_cluster(node, to, sequence, &request, expected_peer) {
                self.send_to_stale_address(node, to, sequence);
            }
            return;
        };
        if let Some(term) = request.term()
            && !matches!(request, Request::PreVote { .. })
        {
            self.record_sent_term(node, term);
        }
        self.check_outgoing_request(node, to, &request);
        let generation = self.servers[node].generation;
        let sent = SendTime { at: self.now, local: self.servers[node].clock.local(self.now) };
        self.checks.quorum_contact.record_request(node, generation, sequence, target, sent);
        if self.servers[node].is_quarantined && matches!(request, Request::InstallSnapshot { .. }) {
            self.servers[node].sent.insert(sequence, target);
            return self.schedule(Duration::ZERO, Event::RequestFailed { node, generation, sequence });
        }
        let snapshot = self.snapshot_for(node, &request);
        let target_works = self.servers[target].is_up() && !self.left_broken.contains(&target);
        if snapshot.is_some() && target_works {
            *self.snapshots_sent.entry(target).or_default() += 1;
        }
        self.servers[node].sent.insert(sequence, target);
        let timeout = self.options.request_timeout;
        self.schedule(timeout, Event::RequestFailed { node, generation, sequence });
        if matches!(request, Request::InstallSnapshot { .. }) && snapshot.is_none() {
            self.record_coverage("snapshots deleted before they were sent");
            return;
        }
        if self.network.undialable == Some(target) {
            return;
        }
        let is_large = match &request {
            Request::Append { entries, .. } => !entries.is_empty(),
            _ => snapshot.is_some(),
        };
        if is_large && self.network.small_mtu.is_some_and(|it| it == node || it == target) {
            return;
        }
        if let Some(filter) = &mut self.request_filter
            && !filter(node, target, &request)
        {
            return;
        }
        if self.options.mutant == Some(Mutant::EntryAltered) && chance_per_mille(&mut self.disk_random, 5) {
            alter(&mut request);
        }
        let expected_peer = Some(expected_peer);
        let received = Box::new(ReceivedRequest { from: node, generation, sequence, request, expected_peer });
        if self.hold_requests.as_mut().is_some_and(|hold| hold(node, target, &received.request)) {
            self.held.push(Event::Request { node: target, received, snapshot: snapshot.map(Box::new) });
            return;
        }
        for delay in self.network.route(node, target) {
            let received = received.clone();
            let snapshot = snapshot.clone().map(Box::new);
            self.schedule(delay, Event::Request { node: target, received, snapshot });
        }
    }

    fn check_outgoing_request(&mut self, node: usize, to: &Peer, request: &Request) {
        if let Request::Vote { term, .. } = request {
            let server = &self.servers[node];
            let verdict = self.checks.one_vote.check_vote(server, *term, &server.peer.id);
            if let Some(core) = &server.core {
                self.checks.incarnation.record_campaign(node, *term, core.configuration(), core.last());
            }
            self.check("one_vote", verdict);
        }
        if let (Request::TimeoutNow { .. }, Some(core)) = (request, &self.servers[node].core) {
            let verdict = transfer::check_timeout_now(core, to);
            self.checks.lease_invalidation.record_timeout_now(node, core.term());
            self.check("transfer", verdict);
        }
        self.check("failed_disk", failed_disk::check_request(&self.servers[node], request));
    }

    /// Handles a request that is sent to a server's previous address (known failure mode M12 in
    /// `tests/simulation/catalogue.md`). If another server now has that address, it refuses the request. Otherwise the
    /// request times out.
    fn send_to_stale_address(&mut self, node: usize, to: &Peer, sequence: raft::core::Sequence) {
        let Some(intended) = self.servers.iter().position(|server| server.peer.id == to.id) else {
            return self.check(
                "addresses",
                Err(format!("{} sends to unknown server {to:?}", self.servers[node].peer.id)),
            );
        };
        let occupant = self.servers.iter().position(|server| server.peer.address == to.address);
        self.record_coverage(if occupant.is_some() {
            "requests refused by another server"
        } else {
            "requests to an old address"
        });
        let generation = self.servers[node].generation;
        self.servers[node].sent.insert(sequence, intended);
        let after = if occupant.is_some() { 2 * self.options.delay.1 } else { self.options.request_timeout };
        self.schedule(after, Event::RequestFailed { node, generation, sequence });
    }

    fn record_sent_term(&mut self, node: usize, term: raft::Term) {
        let server = &mut self.servers[node];
        server.highest_sent_term = server.highest_sent_term.max(term);
    }

    pub(super) fn snapshot_for(&mut self, node: usize, request: &Request) -> Option<Snapshot> {
        let Request::InstallSnapshot { meta, .. } = request else { return None };
        self.record_coverage("snapshots sent");
        // A checkpoint has no data to send.
        if self.servers[node].disk.checkpoint == Some(meta.last) {
            self.check(
                "snapshots",
                Err(format!("{} sends the checkpoint at {}", self.servers[node].peer.id, meta.last)),
            );
        }
        let read = self.servers[node].disk.read_snapshot(meta.last);
        read.unwrap_or_else(|message| {
            self.check("snapshots", Err(message));
            None
        })
    }

    fn respond(&mut self, node: usize, before: CoreState, reply: ReplyToken, response: Response) {
        let Some(received) = self.servers[node].received.remove(&reply) else {
            return self.check(
                "responses",
                Err(format!("{} responds to {reply:?} twice", self.servers[node].peer.id)),
            );
        };
        if let Some(term) = response.term() {
            self.record_sent_term(node, term);
        }
        let server = &self.servers[node];
        let failed_disk_verdict = failed_disk::check_response(server, &response);
        let verdict = acks_durable::check_response(server, before.term, &received, &response);
        self.check("failed_disk", failed_disk_verdict);
        self.check("acks_durable", verdict);
        if self.respond_to_other_cluster(node, &received, &response) {
            return;
        }
        if let (Request::Vote { .. }, Response::Vote { term, granted: true, .. }) =
            (&received.request, &response)
        {
            let server = &self.servers[node];
            let candidate = &self.servers[received.from].peer.id;
            let verdict = self.checks.one_vote.check_vote(server, *term, candidate);
            let incarnation_verdict = self.checks.incarnation.check_vote(server, received.from, *term);
            self.check("one_vote", verdict);
            self.check("incarnation", incarnation_verdict);
        }
        if let (Response::ReadIndex { index: Some(_), .. }, Some(core)) =
            (&response, &self.servers[node].core)
        {
            let verdict =
                self.checks.quorum_contact.check_read_index((node, before), core, &self.servers, reply);
            self.check("reads", verdict);
        }
        let response = self.forge(response);
        // A generation of `u64::MAX` marks a request that a scripted scenario injected.
        if received.generation == u64::MAX {
            self.injected_responses.push((node, response));
        } else if self.hold_responses == Some((node, received.from)) {
            let ReceivedRequest { from, generation, sequence, .. } = received;
            self.held.push(Event::Response { node: from, generation, from: node, sequence, response });
            return;
        }
        for delay in self.network.route(node, received.from) {
            let ReceivedRequest { from, generation, sequence, .. } = received;
            self.schedule(delay, Event::Response { node: from, generation, from: node, sequence, response });
        }
    }

    /// Turns a rejection into a success if the planted defect calls for that.
    fn forge(&mut self, response: Response) -> Response {
        match (self.options.mutant, response) {
            (Some(Mutant::GrantForged), Response::Vote { term, granted: false, incarnation }) => {
                Response::Vote { term, granted: true, incarnation }
            }
            (
                Some(Mutant::AckForged),
                Response::Append { success: false, term, last_log, features, incarnation },
            ) => Response::Append { success: true, term, last_log, features, incarnation },
            (_, response) => response,
        }
    }

    pub(super) fn schedule_apply(&mut self, node: usize) {
        let server = &mut self.servers[node];
        if server.applying || server.restoring > 0 || !server.may_apply() || server.to_apply.is_empty() {
            return;
        }
        server.applying = true;
        server.applying_since = self.now;
        let generation = server.generation;
        let idle = server.apply_stalled_until.since(self.now);
        let latency = between(&mut self.disk_random, Duration::ZERO, self.options.apply_time);
        self.schedule(idle + latency, Event::ApplyDone { node, generation });
    }

    pub(super) fn apply_done(&mut self, node: usize, generation: u64) {
        if !self.is_same_process(node, generation) {
            return;
        }
        self.servers[node].applying = false;
        if self.servers[node].restoring > 0 || !self.servers[node].may_apply() {
            return;
        }
        let batch: Vec<Entry> = self.servers[node].to_apply.drain(..).collect();
        for entry in &batch {
            self.apply(node, entry);
            if self.failure.is_some() {
                return;
            }
        }
        self.serve_reads(node);
        if let Some(last) = batch.last() {
            self.step(node, Input::Applied { index: last.id.index });
        }
        self.maybe_snapshot(node);
        self.maybe_evict(node);
        self.schedule_apply(node);
    }

    fn apply(&mut self, node: usize, entry: &Entry) {
        let times = self.times_applied(entry);
        let server = &mut self.servers[node];
        if entry.id.index != server.state_machine.last_applied.index.next() {
            let message = format!(
                "{} applies {} after {}",
                server.peer.id, entry.id, server.state_machine.last_applied
            );
            return self.check("state_machine_safety", Err(message));
        }
        let mut response = None;
        for _ in 0..times {
            response = response.or(server.state_machine.apply(entry));
        }
        server.state_machine.last_applied = entry.id;
        let verdict =
            self.checks.state_machine_safety.check_state(server.peer.id.as_str(), &server.state_machine);
        self.check("state_machine_safety", verdict);
        if entry.kind == EntryKind::Command {
            let position = (self.servers[node].state_machine.last_restore, entry.id.index);
            let verdict = self.checks.clients.check_applied(value(entry), position);
            self.check("clients", verdict);
        }
        self.record_state_hash(node);
        self.respond_to_proposal(node, entry, response);
    }

    /// How often to apply this entry: once, unless a planted defect skips or repeats it.
    fn times_applied(&mut self, entry: &Entry) -> u32 {
        let affected = entry.kind == EntryKind::Command && chance_per_mille(&mut self.disk_random, 20);
        match self.options.mutant {
            Some(Mutant::ApplySkips) if affected => 0,
            Some(Mutant::ApplyRepeats) if affected => 2,
            _ => 1,
        }
    }

    /// Takes a snapshot if a follower needs one, because there may be no further entries to trigger it. The same holds if
    /// its log `may_be_full`, because the server has ignored a request or refused a proposal.
    pub(super) fn snapshot_on_demand(&mut self, node: usize, may_be_full: bool) {
        let server = &self.servers[node];
        let on_demand = server.core.as_ref().is_some_and(raft::core::RaftCore::wants_snapshot);
        if (on_demand || may_be_full) && server.restoring == 0 {
            self.maybe_snapshot(node);
        }
    }

    fn maybe_snapshot(&mut self, node: usize) {
        let server = &self.servers[node];
        let on_demand = server.core.as_ref().is_some_and(raft::core::RaftCore::wants_snapshot);
        let is_checkpoint = server.disk.checkpoint == Some(server.state_machine.last_applied);
        let threshold = if on_demand { u64::from(!is_checkpoint) } else { self.options.snapshot_every };
        self.snapshot_after(node, threshold);
    }

    /// Begins a snapshot if at least `threshold` entries were applied since the newest one.
    pub(super) fn snapshot_after(&mut self, node: usize, threshold: u64) {
        let server = &self.servers[node];
        let stored =
            server.disk.newest_snapshot().map_or(LogIndex::ZERO, |snapshot| snapshot.meta.last.index);
        let due = server.state_machine.last_applied.index.ahead_of(stored) >= threshold;
        let abandoning = server.core.as_ref().is_some_and(raft::core::RaftCore::is_abandoning_restore);
        let is_in_memory = server
            .core
            .as_ref()
            .is_some_and(|core| core.term_at(server.state_machine.last_applied.index).is_some());
        if !due
            || !is_in_memory
            || abandoning
            || server.snapshotting
            || !server.may_apply()
            || server.disk.failed
        {
            return;
        }
        let mut snapshot = self.snapshot_of(node);
        let server = &mut self.servers[node];
        server.snapshotting = true;
        if self.options.mutant == Some(Mutant::SnapshotConfigurationAhead)
            && let Some(core) = &server.core
        {
            snapshot.meta.configuration = core.configuration().clone();
            snapshot.meta.configuration_index = core.configuration_index();
        }
        let generation = server.generation;
        server.disk.snapshot_in_progress = Some(snapshot.clone());
        let latency = self.disk_delay() * 3;
        self.schedule(latency, Event::SnapshotDone { node, generation, snapshot: Box::new(snapshot) });
    }

    /// The applied state of a running server.
    pub(super) fn snapshot_of(&self, node: usize) -> Snapshot {
        let state = &self.servers[node].state_machine;
        state.snapshot(self.snapshot_meta(node, state.last_applied.index))
    }

    /// In one seed in three, half of the snapshots have no history, like those of earlier releases.
    pub(super) fn snapshot_meta(&self, node: usize, index: LogIndex) -> SnapshotMeta {
        let mut meta = self.core(node).snapshot_meta(index);
        if self.options.seed.is_multiple_of(3) && (index.0 + node as u64).is_multiple_of(2) {
            meta.configuration = meta.configuration.with_history(None);
        }
        meta
    }

    pub(super) fn snapshot_done(&mut self, node: usize, generation: u64, snapshot: Snapshot) {
        if !self.is_same_process(node, generation) || self.servers[node].disk.failed {
            return;
        }
        self.servers[node].snapshotting = false;
        self.check_snapshot(node, &snapshot);
        self.record_coverage("snapshots taken");
        self.servers[node].disk.snapshot_in_progress = None;
        match self.servers[node].disk.store_snapshot(snapshot) {
            Ok(Some(meta)) => {
                let verdict = self.spec_checker.check_snapshot(node, &meta);
                self.check("specification", verdict);
                self.report_stored(node, meta);
            }
            Ok(None) => self.record_coverage("snapshots that could not be stored"),
            Err(message) => self.check("disk", Err(message)),
        }
    }

    /// Replaces the state machine with a stored snapshot. The index may move back only from a restore that never
    /// committed.
    pub(super) fn restore(&mut self, node: usize, meta: &SnapshotMeta) {
        self.record_coverage("snapshots installed");
        let server = &mut self.servers[node];
        let Ok(Some(snapshot)) = server.disk.read_snapshot(meta.last) else {
            let message =
                format!("{} installs a snapshot of {} that is not stored", server.peer.id, meta.last);
            return self.check("snapshots", Err(message));
        };
        let index = meta.last.index;
        let before = std::mem::replace(&mut server.state_machine, (*snapshot.state).clone());
        let (before, applied) = (before.last_restore, before.last_applied.index);
        server.to_apply.retain(|entry| entry.id.index > index);
        server.recent_hashes.clear();
        let generation = server.generation;
        self.count_restore_recovery(before, &snapshot.state);
        self.check_rollback(node, (before, applied), index);
        // A confirmed read must not be served from a different state.
        if !self.servers[node].pending_reads.is_empty() {
            self.record_coverage("reads overtaken by a snapshot");
        }
        if self.options.mutant != Some(Mutant::ReadsOutliveRestore) {
            self.servers[node].pending_reads.clear();
        }
        self.serve_reads(node);
        self.abandon_through(node, index);
        self.servers[node].restoring += 1;
        let mut latency = between(&mut self.disk_random, Duration::ZERO, self.options.apply_time);
        if self.is_injecting_faults() && chance_per_mille(&mut self.disk_random, 100) {
            latency += self.options.request_timeout * 3;
            self.record_coverage("restores that are slower than a request's timeout");
        }
        // The driver runs one restore at a time, so they end in order.
        let server = &mut self.servers[node];
        server.restoring_until = server.restoring_until.max(self.now + latency);
        let latency = server.restoring_until.since(self.now);
        self.schedule(latency, Event::Restored { node, generation, index });
    }

    /// Finishes a snapshot restore, and resumes applying entries.
    pub(super) fn restored(&mut self, node: usize, generation: u64, index: LogIndex) {
        if !self.is_same_process(node, generation) {
            return;
        }
        self.servers[node].restoring -= 1;
        self.servers[node].is_blocked = false;
        self.step(node, Input::Applied { index });
        self.schedule_apply(node);
    }
}

fn alter(request: &mut Request) {
    if let Request::Append { entries, .. } = request
        && let Some(entry) = entries.iter_mut().rev().find(|entry| entry.kind == EntryKind::Command)
    {
        entry.data = Bytes::from_static(b"altered on its way");
    }
}
