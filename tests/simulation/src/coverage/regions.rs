//! The conditions under which a run enters each coverage region. A region has the id of its failure mode in
//! `tests/simulation/catalogue.md`, and [`REGIONS`] describes each id used below.

use raft::core::{Effect, EntryKind, Event, Input, Outcome, RaftCore, Refusal, Request, Response, Role};
use raft::{Configuration, LogIndex, Suffrage, Time};

use super::{ObservedStep, Regions};
use crate::server::SimServer;

/// The id and description of every region that random runs enter.
pub const REGIONS: &[(&str, &str)] = &[
    ("E01", "a server that has voted gets a vote request from another candidate of the same term"),
    ("E02", "a candidate restarts and gets a vote request for the term of its campaign"),
    ("E03", "a crash while a vote is being written"),
    ("E04", "a request has a stale term"),
    ("E05", "a vote arrives twice"),
    ("E06", "a pre-vote arrives after the campaign began"),
    ("E07", "a server campaigns with a different pre-vote setting than its peers"),
    ("E08", "a pre-vote rejection carries a newer term"),
    ("E09", "a pre-vote request reaches a server that still follows a deposed leader"),
    ("E10", "the candidate's log is longer but older than the voter's, or vice versa"),
    ("E11", "the candidate is not a voter in the receiver's configuration"),
    ("E12", "a campaign while a membership change is not known to be committed"),
    ("E13", "a non-member requests a vote"),
    ("E14", "a leader steps down during a one-way partition"),
    ("E15", "all servers are down at once"),
    ("E16", "a non-voter's timer fires"),
    ("E17", "a single voter becomes leader"),
    ("E18", "a TimeoutNow of another term, or from a server that is not the leader"),
    ("E19", "a leader sees a term that is two or more ahead"),
    ("R01", "a new leader has uncommitted entries of older terms that a quorum holds"),
    ("R02", "an append request matches the log and ends before its last entry"),
    ("R03", "an append request starts in the compacted prefix"),
    ("R04", "a write completes while a later truncation is pending"),
    ("R05", "a heartbeat while entries are not durable"),
    ("R06", "a leader commits entries that are not yet on its own disk"),
    ("R07", "a commit with an even number of voters, or a joint configuration"),
    ("R08", "a response is addressed to an earlier process generation"),
    ("R09", "an append rejection reports an index below the match index"),
    ("R10", "a write completion is reported out of order or twice"),
    ("R11", "a leader's request to a lagging follower fails"),
    ("R12", "an append request reaches a server whose disk is stalled"),
    ("R13", "entries are truncated"),
    ("R14", "five or more entries of several terms are truncated"),
    ("R15", "an empty append request advances the commit index"),
    ("R16", "a new leader has uncommitted entries"),
    ("R17", "one step commits a configuration and entries after it"),
    ("R18", "a leader's write completes after it has stepped down"),
    ("R19", "leadership ends with proposals pending"),
    ("R20", "a proposal is rejected because of the limit on uncommitted data"),
    ("R21", "a follower has a full window of pending append requests"),
    ("R22", "a heartbeat while the state machine lags"),
    ("D01", "a sync fails"),
    ("D02", "a store fails while several responses wait for it"),
    ("D03", "a leader steps down because its disk is stalled"),
    ("D04", "a leader's store fails"),
    ("D05", "a crash while a snapshot is written"),
    ("D06", "the length field of a stored record is corrupted"),
    ("D07", "a server detects corruption and refuses to start"),
    ("D08", "a crash while a truncation is being written"),
    ("D09", "a restart between a snapshot and the reset of the log"),
    ("D10", "a restart with a change in the log that is not known to be committed"),
    ("D11", "a disk is full"),
    ("D12", "a server with a corrupt disk is replaced, or a server returns with an empty or stale disk"),
    ("D15", "a backup is restored into the cluster"),
    ("D14", "a single voter restarts with entries to apply"),
    ("D16", "a crash while term and vote are being written"),
    ("P01", "a snapshot replaces a longer, conflicting log"),
    ("P02", "a restart between a snapshot and the reset of the log"),
    ("P03", "a snapshot is installed while entries wait to be applied"),
    ("P04", "a snapshot replaces an uncommitted configuration"),
    ("P05", "a snapshot is taken while an uncommitted configuration is in the log"),
    ("P06", "a backup with a different membership is restored"),
    ("P07", "restoring a snapshot takes longer than a request's timeout"),
    ("P08", "an append request starts right after the snapshot"),
    ("P09", "a snapshot is sent by a leader whose log is empty"),
    ("P11", "a leader takes a snapshot while it is sending an older one"),
    ("P12", "a snapshot arrives that is older than the commit index"),
    ("P13", "a snapshot arrives that ends at the same index as the receiver's"),
    ("P14", "an append request from index zero reaches a compacted log"),
    ("P16", "a snapshot arrives at a candidate"),
    ("M01", "a membership change is requested before the leader is ready"),
    ("M02", "a membership change is requested while another is in progress"),
    ("M03", "leadership ends while the configuration is joint"),
    ("M04", "a new leader has an uncommitted joint configuration"),
    ("M05", "a membership change in a cluster of one or two voters"),
    ("M06", "a server is added as a voter while it is down"),
    ("M07", "a removed server is added again"),
    ("M08", "a leader appends a configuration in which it is not a voter"),
    ("M09", "a member is removed while a snapshot is being sent to it"),
    ("M10", "voters change while there are learners"),
    ("M11", "a commit while there are learners"),
    ("M12", "a request is sent to a server's old address"),
    ("M13", "a configuration is truncated"),
    ("M14", "a membership change with reads pending"),
    ("M15", "a joint configuration while a new voter lags"),
    ("M16", "a request arrives from another cluster"),
    ("M17", "a server that was removed and added again replicates its own removal"),
    ("M18", "the active configuration is truncated"),
    ("L01", "a request arrives during a leadership transfer"),
    ("L02", "a leadership transfer fails"),
    ("L03", "a lease read during a leadership transfer"),
    ("L04", "a lease read after the leader has sent a TimeoutNow"),
    ("L05", "a response reaches the leader late"),
    ("L06", "a lease read is served while clocks drift"),
    ("L07", "a leader that serves lease reads is paused"),
    ("L08", "a read before the leader is ready"),
    ("L09", "a read while another is pending"),
    ("L10", "a read at a leader that is partitioned from the quorum"),
    ("L11", "a server campaigns before its lease of an earlier term has expired"),
    ("L13", "a client history with partitions, crashes, pauses and membership changes is checked"),
];

/// The catalogue items whose regions random runs do not enter, and why.
pub const OUT_OF_REACH: &[(&str, &str)] = &[
    (
        "R23",
        "servers do not forward proposals, and sessions are outside the core; clients of the driver simulation retry commands",
    ),
    ("D13", "a durable state machine is the driver's concern; a scenario restarts one at every point"),
    ("P10", "needs a byte stream, which the simulated network is not; other tests cut and reject a stream"),
    (
        "P15",
        "needs a byte stream, which the simulated network is not; other tests interleave and restart two streams",
    ),
    ("L12", "concerns the application; other tests make it fail and hang"),
];

/// Regions that runs with autopilot enter: id, description, and the coverage counter that shows it.
pub const AUTOPILOT: &[(&str, &str, &str)] = &[
    ("A01", "machines are terminated one after another", "machines: terminated"),
    (
        "A02",
        "a removal is refused because the remaining voters would not be a quorum",
        "autopilot refuses: quorum-after",
    ),
    ("A03", "a rolling reboot of all servers", "machines: rolling reboots"),
    ("A04", "a server flaps", "machines: flapping"),
    ("A05", "a server's status is unknown", "autopilot refuses: status-unknown"),
    ("A06", "a dead voter is replaced", "autopilot: swaps for dead voters"),
    ("A07", "a running voter is demoted or removed", "autopilot: running servers demoted or removed"),
    ("A08", "the application does not know a voter that still responds", "autopilot refuses: still-answers"),
    ("A09", "an operator readmits a removed server", "operators: servers readmitted"),
    ("A10", "a server announces that it is leaving", "machines: leaving"),
    ("A11", "a dead server stays because cleanup is disabled", "autopilot refuses: cleanup-disabled"),
    ("A12", "a decision is stale by the time its step is due", "autopilot: stale decisions"),
    ("A13", "Raft refuses a step", "autopilot: steps refused by Raft"),
    (
        "A14",
        "the membership changes between a round and its step",
        "autopilot: steps decided on another configuration",
    ),
    ("A15", "a leader has no quorum contact", "autopilot refuses: no-quorum"),
    ("A16", "leadership is transferred", "autopilot: transfers"),
];

/// Regions that are entered whenever a coverage counter is incremented.
pub(super) const BY_COUNTER: &[(&str, &str)] = &[
    ("R08", "responses to an earlier process generation"),
    ("R10", "write completions reported out of order or twice"),
    ("D01", "disks that fail to sync"),
    ("D06", "corrupted record lengths"),
    ("D07", "servers lost to corruption"),
    ("D09", "logs reset to a newer snapshot at a restart"),
    ("P02", "logs reset to a newer snapshot at a restart"),
    ("D11", "full disks"),
    ("D12", "servers replaced"),
    ("D12", "servers readmitted"),
    ("D12", "disks rolled back"),
    ("D15", "restores done"),
    ("P06", "restores of a backup with another membership"),
    ("P07", "restores that are slower than a request's timeout"),
    ("M12", "requests to an old address"),
    ("M16", "clusters: foreign requests"),
    ("L13", "histories checked with partitions, crashes, pauses and membership changes"),
];

fn is_voter(configuration: &Configuration, id: &raft::ServerId) -> bool {
    configuration.is_voter(id)
}

/// Whether the active configuration is not the initial one and is not known to be committed.
fn has_uncommitted_configuration(core: &RaftCore) -> bool {
    core.configuration_index() > core.commit_index().max(LogIndex(1))
}

fn has_learners(configuration: &Configuration) -> bool {
    configuration.servers().iter().any(|server| server.suffrage == Suffrage::Nonvoter)
}

impl Regions {
    /// Observes a step of a core.
    pub fn on_step(&mut self, step: &ObservedStep<'_>) {
        match step.input {
            Input::Request { from, request, .. } => {
                self.on_request(step, &from.id, request);
                self.on_snapshot_request(step, request);
            }
            Input::Response { from, sequence, response } => {
                let key = (step.node, step.server().generation, *sequence);
                self.on_response(step, from, key, response);
            }
            other => self.on_other_input(step, other),
        }
        self.observe_role(step);
        step.effects.iter().for_each(|effect| self.on_effect(step, effect));
        self.observe_commit(step);
        self.observe_membership(step);
    }

    fn on_request(&mut self, step: &ObservedStep<'_>, from: &raft::ServerId, request: &Request) {
        let before = &step.before;
        let stale_term = request.term().is_some_and(|term| term < before.term);
        self.enter_if("E04", stale_term && !matches!(request, Request::TimeoutNow { .. }));
        match request {
            Request::Vote { term, last, .. } => {
                let own_last = before.last;
                let me = &step.core.me().id;
                let voted = before.voted_for.as_ref().filter(|_| *term == before.term);
                self.enter_if("E01", voted.is_some_and(|candidate| candidate != from));
                let started = self.start_terms.get(&step.node) == Some(term);
                self.enter_if("E02", started && voted == Some(me) && from != me);
                let crossed = (last.term < own_last.term && last.index > own_last.index)
                    || (last.term > own_last.term && last.index < own_last.index);
                self.enter_if("E10", crossed);
                self.on_vote_request(step, from);
            }
            Request::PreVote { .. } => {
                let leader = before.leader.as_ref().and_then(|leader| step.server_of(leader));
                self.enter_if("E09", leader.is_some_and(|leader| !leader.leads()));
                self.on_vote_request(step, from);
            }
            Request::Heartbeat { .. } => {
                self.enter_if("R05", before.durable < before.last.index);
                self.enter_if("R22", before.applied < before.commit);
            }
            Request::TimeoutNow { term } => {
                let wrong_term = term.is_some_and(|term| term != before.term);
                self.enter_if("E18", wrong_term || before.leader.as_ref() != Some(from));
            }
            Request::Append { prev, entries, .. } => self.on_append(step, prev.index, entries),
            Request::InstallSnapshot { .. } | Request::ReadIndex => {}
        }
    }

    fn on_vote_request(&mut self, step: &ObservedStep<'_>, from: &raft::ServerId) {
        let configuration = step.core.configuration();
        self.enter_if("E11", !is_voter(configuration, from));
        self.enter_if("E13", configuration.server(from).is_none() && !configuration.is_empty());
    }

    fn on_append(&mut self, step: &ObservedStep<'_>, prev: LogIndex, entries: &[raft::core::Entry]) {
        let before = &step.before;
        let server = step.server();
        let end = prev.0 + entries.len() as u64;
        let log_unchanged = step.core.last() == before.last;
        let already_stored = entries.iter().all(|entry| server.log.covers(entry.id));
        self.enter_if(
            "R02",
            !entries.is_empty() && already_stored && log_unchanged && end < before.last.index.0,
        );
        self.enter_if("R03", prev < server.log.last_compacted.index);
        self.enter_if("P14", prev == LogIndex::ZERO && server.log.last_compacted.index > LogIndex::ZERO);
        self.enter_if("P08", prev > LogIndex::ZERO && prev == server.log.last_compacted.index);
        let stall_limit = step.options.config.election_timeout;
        self.enter_if("R12", server.disk.busy_until > step.now + stall_limit);
        self.enter_if("R15", entries.is_empty() && step.core.commit_index() > before.commit);
        let is_append = |r: &&crate::server::ReceivedRequest| matches!(r.request, Request::Append { .. });
        let window = step.options.config.inflight_max;
        self.enter_if("R21", server.received.values().filter(is_append).count() >= window);
        let me = &step.core.me().id;
        let removes_self = entries.iter().any(|entry| match &entry.kind {
            EntryKind::Configuration(configuration) => configuration.server(me).is_none(),
            EntryKind::Command | EntryKind::Noop | EntryKind::Barrier => false,
        });
        self.enter_if("M17", removes_self && step.core.configuration().server(me).is_some());
    }

    fn on_snapshot_request(&mut self, step: &ObservedStep<'_>, request: &Request) {
        let Request::InstallSnapshot { meta, .. } = request else { return };
        let before = &step.before;
        let last = meta.last.index;
        let restores = step.effects.iter().any(|effect| matches!(effect, Effect::Restore { .. }));
        let resets = step.effects.iter().any(|e| matches!(e, Effect::Persist(w) if w.reset_to.is_some()));
        self.enter_if("P01", restores && resets && before.last.index >= last);
        self.enter_if("P03", restores && before.applied < before.commit);
        let replaced = before.configuration > before.commit && before.configuration <= last;
        self.enter_if("P04", restores && (replaced || (resets && before.configuration > before.commit)));
        self.enter_if("P12", last < before.commit);
        self.enter_if("P13", step.server().state_machine.last_applied.index == last);
        self.enter_if("P16", before.role == Role::Candidate);
    }

    fn on_response(
        &mut self,
        step: &ObservedStep<'_>,
        from: &raft::ServerId,
        key: (usize, u64, raft::core::Sequence),
        response: &Response,
    ) {
        let before = &step.before;
        let ahead = response.term().is_some_and(|term| term.0 >= before.term.0 + 2);
        self.enter_if("E19", before.leads() && ahead);
        match response {
            Response::Vote { granted: true, .. } => {
                let duplicate = !self.grants.insert(key);
                self.enter_if("E05", duplicate);
            }
            Response::PreVote { granted: true, .. } => {
                let campaigning = before.voted_for.as_ref() == Some(&step.core.me().id) || before.leads();
                self.enter_if("E06", campaigning);
            }
            Response::PreVote { term, granted: false, .. } => self.enter_if("E08", *term > before.term),
            Response::Append { success, last_log, .. } if before.leads() => {
                let progress = step.core.follower(from);
                self.enter_if(
                    "R09",
                    !success && progress.is_some_and(|progress| progress.matched.index > *last_log),
                );
                let late_after = step.options.config.election_timeout / 2;
                let local = step.server().clock.local(step.now);
                self.enter_if(
                    "L05",
                    progress.is_some_and(|progress| local.since(progress.contact) > late_after),
                );
            }
            _ => {}
        }
    }

    fn on_other_input(&mut self, step: &ObservedStep<'_>, input: &Input) {
        let before = &step.before;
        let server = step.server();
        let disk = &server.disk;
        match input {
            Input::Tick => {
                let me = &step.core.me().id;
                self.enter_if("E16", !is_voter(step.core.configuration(), me));
            }
            Input::SendFailed { to, .. } => {
                let progress = step.core.follower(to);
                let behind = progress.is_some_and(|progress| progress.matched.index < before.last.index);
                self.enter_if("R11", before.leads() && behind);
            }
            Input::Persisted { .. } => {
                self.enter_if("R04", disk.queue.iter().any(|write| write.truncate_from.is_some()));
                let was_unsynced_leader = self.unsynced.remove(&step.node);
                self.enter_if("R18", was_unsynced_leader && before.role != Role::Leader);
            }
            Input::StorageFailed => {
                self.enter_if("D02", server.received.len() >= 2);
                self.enter_if("D04", before.leads());
            }
            Input::SnapshotTaken { .. } => {
                self.enter_if("P05", before.configuration > before.commit);
                let sending = self.snapshots.iter().any(|(node, to)| {
                    *node == step.node && step.core.follower(to).is_some_and(|f| f.snapshotting)
                });
                self.enter_if("P11", before.leads() && sending);
            }
            Input::Transfer { request, .. } if before.leads() => {
                self.transfers.insert((step.node, *request));
            }
            Input::Read { .. } | Input::LeaseRead { .. } if before.leads() => self.on_read(step, input),
            _ => {}
        }
    }

    fn on_read(&mut self, step: &ObservedStep<'_>, input: &Input) {
        let before = &step.before;
        let leased = matches!(input, Input::LeaseRead { .. });
        let sent_timeout_now = self.timeout_now_sent.contains(&(step.node, before.term));
        self.enter_if("L03", leased && self.transfers.iter().any(|(node, _)| *node == step.node));
        self.enter_if("L04", leased && sent_timeout_now);
        self.enter_if("L08", !before.ready);
        let waiting = self.pending_reads.entry(step.node).or_default();
        let others_pending = *waiting > 0;
        *waiting += 1;
        self.enter_if("L09", others_pending);
        let is_reachable = |id: &raft::ServerId| {
            let other = step.servers.iter().position(|server| server.peer.id == *id);
            other.is_some_and(|other| {
                other == step.node
                    || (step.servers[other].is_up() && !step.network.cuts.contains(&(other, step.node)))
            })
        };
        let configuration = step.core.configuration();
        let count = configuration.voters().filter(|voter| is_reachable(&voter.id)).count();
        self.enter_if("L10", count < configuration.quorum());
    }

    fn observe_role(&mut self, step: &ObservedStep<'_>) {
        let (before, core) = (&step.before, step.core);
        let stepped_down = before.leads() && !step.leads();
        if stepped_down {
            self.pending_reads.remove(&step.node);
            let one_way = |(from, to): &&(usize, usize)| !step.network.cuts.contains(&(*to, *from));
            let same_term = before.term == core.term();
            self.enter_if("E14", same_term && step.network.cuts.iter().any(|cut| one_way(&cut)));
            let server = step.server();
            let limit = step.options.config.disk_stall_limit;
            let is_stalled =
                |(_, issued_at): &(_, Time)| server.clock.local(step.now).since(*issued_at) > limit;
            self.enter_if("D03", same_term && server.unconfirmed_writes.front().is_some_and(is_stalled));
            self.enter_if("R19", !server.pending_proposals.is_empty());
            self.enter_if("M03", before.joint);
            if before.durable < before.last.index {
                self.unsynced.insert(step.node);
            }
        }
        let campaigns = core.role() == Role::Candidate && core.term() > before.term;
        let local = step.server().clock.local(step.now);
        self.enter_if("L11", campaigns && self.leases.get(&step.node).is_some_and(|until| *until > local));
        if let Some(until) = core.lease() {
            self.leases.insert(step.node, until);
        }
        self.enter_if("E07", campaigns && step.options.mixed_pre_vote.contains(&step.node));
        self.enter_if("E12", campaigns && has_uncommitted_configuration(core));
        if !step.became_leader() {
            return;
        }
        self.enter_if("E17", core.configuration().voters_count() == 1 && !core.configuration().is_joint());
        self.enter_if("R16", before.last.index > before.commit.max(LogIndex(1)));
        self.enter_if("M04", before.joint && before.configuration > before.commit);
        let committed =
            step.servers.iter().filter_map(|server| server.core.as_ref()).map(RaftCore::commit_index);
        let uncommitted = before.last.index > committed.max().unwrap_or_default();
        let holders = core.configuration().voters().filter(|voter| {
            step.server_of(&voter.id).is_some_and(|server| server.disk.log.covers(before.last))
        });
        self.enter_if("R01", uncommitted && holders.count() >= core.configuration().quorum());
    }

    fn on_effect(&mut self, step: &ObservedStep<'_>, effect: &Effect) {
        let before = &step.before;
        match effect {
            Effect::Persist(write) => {
                if let Some(from) = write.truncate_from {
                    self.enter("R13");
                    let spans_terms = step.server().log.term_at(from) < Some(before.last.term);
                    self.enter_if("R14", spans_terms && from.0 + 5 <= before.last.index.next().0);
                    self.enter_if("M13", from <= before.configuration);
                    self.enter_if("M18", from == before.configuration);
                }
            }
            Effect::Send { to, request: Request::InstallSnapshot { .. }, .. } => {
                self.snapshots.insert((step.node, to.id.clone()));
                self.enter_if("P09", step.server().log.entries.is_empty());
            }
            Effect::Send { request: Request::TimeoutNow { .. }, .. } => {
                self.timeout_now_sent.insert((step.node, before.term));
            }
            Effect::Resolve { request, outcome } => {
                self.transfers.remove(&(step.node, *request));
                self.on_outcome(step, outcome);
            }
            _ => {}
        }
    }

    fn on_outcome(&mut self, step: &ObservedStep<'_>, outcome: &Outcome) {
        let is_change = matches!(step.input, Input::Change { .. } | Input::ChangeMembership { .. });
        match outcome {
            Outcome::Refused(Refusal::Overloaded) => self.enter("R20"),
            Outcome::Refused(Refusal::NotReady) => self.enter_if("M01", is_change),
            Outcome::Refused(Refusal::ChangeInProgress { .. }) => self.enter_if("M02", is_change),
            Outcome::Refused(Refusal::TransferInProgress) => self.enter("L01"),
            Outcome::Refused(Refusal::TransferFailed) => self.enter("L02"),
            Outcome::Read { .. } | Outcome::LeaseRead { .. } => {
                if let Some(waiting) = self.pending_reads.get_mut(&step.node) {
                    *waiting = waiting.saturating_sub(1);
                }
                let leased = matches!(outcome, Outcome::LeaseRead { .. });
                self.enter_if("L06", leased && step.options.drift > 0);
            }
            _ => {}
        }
    }

    fn observe_commit(&mut self, step: &ObservedStep<'_>) {
        let (before, core) = (&step.before, step.core);
        let Some(through) = step.committed_through().filter(|_| before.leads()) else { return };
        self.enter_if("R06", through > before.durable);
        self.enter_if("R07", before.joint || before.voters.is_multiple_of(2));
        let crosses = before.configuration > before.commit && through > before.configuration;
        self.enter_if("R17", crosses && before.configuration > LogIndex(1));
        self.enter_if("M11", has_learners(core.configuration()));
    }

    /// Observes the configurations that a leader appends.
    fn observe_membership(&mut self, step: &ObservedStep<'_>) {
        let core = step.core;
        let appended = step.effects.iter().any(|effect| {
            matches!(effect, Effect::Notify(Event::Configuration { index }) if *index > step.before.last.index)
        });
        if !appended || !step.before.leads() || !step.leads() {
            return;
        }
        let (_, old) = core.configuration_at(core.configuration_index().previous());
        let new = core.configuration();
        let members = |configuration: &Configuration| -> Vec<raft::ServerId> {
            configuration.all_servers().map(|s| s.id.clone()).collect()
        };
        for id in members(old).into_iter().filter(|id| new.server(id).is_none()) {
            let snapshot_sent = self.snapshots.contains(&(step.node, id.clone()));
            self.enter_if("M09", snapshot_sent);
            self.removed.insert(id);
        }
        for id in members(new).into_iter().filter(|id| old.server(id).is_none()) {
            let readded = self.removed.contains(&id);
            self.enter_if("M07", readded);
        }
        let added = || new.voters().filter(|voter| !is_voter(old, &voter.id));
        let down = |id: &raft::ServerId| step.server_of(id).is_none_or(|server| !server.is_up());
        self.enter_if("M06", added().any(|voter| down(&voter.id)));
        let behind = |id: &raft::ServerId| {
            core.follower(id).is_some_and(|progress| progress.matched.index < step.before.last.index)
        };
        self.enter_if("M15", new.is_joint() && added().any(|voter| behind(&voter.id)));
        self.enter_if("M05", old.voters_count() <= 2 && new.voters_count() != old.voters_count());
        self.enter_if("M08", !is_voter(new, &core.me().id));
        self.enter_if("M10", has_learners(old) && has_learners(new));
        let reads_pending =
            self.pending_reads.get(&step.node).is_some_and(|reads_pending| *reads_pending > 0);
        self.enter_if("M14", reads_pending);
    }

    /// Observes a crash, before any state is lost.
    pub fn on_crash(&mut self, node: usize, servers: &[SimServer]) {
        let disk = &servers[node].disk;
        let vote = |write: &raft::core::Write| {
            write.hard_state.as_ref().is_some_and(|hard_state| hard_state.voted_for.is_some())
        };
        self.enter_if("E03", disk.queue.iter().any(vote));
        self.enter_if("D16", disk.queue.iter().any(|write| write.hard_state.is_some()));
        self.enter_if("D08", disk.queue.iter().any(|write| write.truncate_from.is_some()));
        self.enter_if("D05", disk.snapshot_in_progress.is_some());
        let up = servers.iter().filter(|server| server.is_up()).count();
        self.enter_if("E15", up == 1 && servers.len() > 1);
        self.unsynced.remove(&node);
        self.transfers.retain(|(other, _)| *other != node);
        self.pending_reads.remove(&node);
    }

    /// Observes a server that has just started.
    pub fn on_start(&mut self, node: usize, core: &RaftCore) {
        self.start_terms.insert(node, core.term());
        self.enter_if("D10", has_uncommitted_configuration(core));
        let alone = core.configuration().voters_count() == 1 && core.configuration().is_voter(&core.me().id);
        self.enter_if("D14", alone && core.last().index > core.commit_index());
    }

    /// Observes the start of a process pause.
    pub fn on_pause(&mut self, server: &SimServer, leases: bool) {
        self.enter_if("L07", leases && server.leads());
    }
}
