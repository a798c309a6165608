//! The consensus core: one Raft server as a pure state machine.
//!
//! [`RaftCore::step`] takes the time and one [`Input`] and appends [`Effect`]s to one ordered list. It reads
//! no clock, does no I/O, and draws randomness only from the seed given at construction, so that a simulator
//! can run it.
//!
//! **Invariants**, asserted after every step: compacted ≤ commit ≤ last, and snapshot ≤ commit; the active
//! configuration is the latest one in the snapshot and log; a follower's match index never exceeds the leader's last
//! index. No effect is emitted before the writes it depends on are reported durable.
//!
//! Threads, sockets, files and the state machine belong to the driver, [`crate::Raft`].
//!
//! Reading order: [`Input`] and [`Effect`], [`Request`] and [`Response`], `state`, this file, `election`, `follower`,
//! `leader`, `membership`, `cluster`, `incarnation`, `catch_up`, `transfer`, `applied`, `read`,
//! `follower_read`, `lease`, `snapshot`, `compaction`, `cache`, `restore`, `replacement`, `history`, `conflict`, `sides`,
//! `rivals`.
//!
//! # Names in etcd's raft and the MIT labs
//!
//! | there | here |
//! |---|---|
//! | `Step`, `Tick` | `RaftCore::step`, `RaftCore::next_wake` |
//! | `Ready`, `Advance` | `Effect`, `Input::Persisted`, `Input::Applied`; the core itself keeps the order |
//! | `ProposeConfChange`, `TransferLeadership`, `ReadIndex` | `Input::Change`, `Input::ChangeMembership`, `Input::Transfer`, `Input::Read` |
//! | `ReportUnreachable`, `ReportSnapshot` | `Input::SendFailed` |
//! | `Storage.Entries` | `RaftCore::next_fetch`, `RaftCore::fetched` |
//! | learners | `Suffrage::Nonvoter` |
//! | `Make` with `ApplyMsg` | `stream::channel`, `ApplyStream` |
//! | `Start(command)` | `Raft::submit` |
//! | `Snapshot`, `CondInstallSnapshot` | `ApplyStream::compact`, `ApplyStream::install_if_newer` |
//! | `Persister` | `MemoryLog::copy` |

mod applied;
mod cache;
mod catch_up;
mod cluster;
mod commit_stall;
mod compaction;
mod configurations;
mod conflict;
mod election;
pub(crate) mod entries;
mod fetch;
mod follower;
mod follower_read;
mod history;
mod incarnation;
mod io;
pub(crate) mod landmark;
mod latency;
mod leader;
mod lease;
mod log;
mod membership;
mod message;
mod progress;
mod quorum;
mod read;
mod replacement;
mod restore;
mod rivals;
mod role;
mod sides;
mod snapshot;
mod state;
mod status;
pub(crate) mod summary;
mod transfer;
mod writes;

use raft_types::{EntryId, LogIndex, ServerAddress, ServerId, Term, Time};
use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;

use crate::config::Config;

pub use fetch::{Consumer, Fetch, FetchError, LogDamage};
pub use io::{
    Effect, Event, HardState, Input, Outcome, Peer, Refusal, ReplyToken, RequestId, Role, Sequence, Write,
    WriteId,
};
pub(crate) use lease::promise_of;
#[cfg(feature = "tokio")]
pub(crate) use message::Promise;
pub use message::{Entry, EntryKind, ExpectedPeer, Features, Request, Response, SnapshotMeta};
pub use state::{Prefix, RaftCore};
pub use status::{FollowerView, Status};
pub use summary::LogSummary;

use configurations::Configurations;
use fetch::Cache;
use follower::RequestHeader;
use log::Log;
use role::RoleState;
use state::{
    ApplyTarget, Compaction, FollowerReads, Freshness, Integrity, Lease, Restore, SavedMatchIndexes,
};
use writes::Writes;

/// The largest accepted term increase. At one election per millisecond it takes 49 days to reach.
const TERM_JUMP_MAX: u64 = 1 << 32;

/// The persistent state that a server loads at startup.
#[derive(Clone, Debug, Default)]
pub struct Persisted {
    /// Term and vote.
    pub hard_state: HardState,
    /// The newest snapshot.
    pub snapshot: Option<SnapshotMeta>,
    /// The entry before the first of the log.
    pub base: EntryId,
    /// The log, after any entries in [`Prefix::summary`].
    pub entries: Vec<Entry>,
    /// The stored commit index; zero if the store keeps none.
    pub commit: LogIndex,
}

/// The persistent state is invalid: entries are missing between the snapshot and the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the log starts after {base}, but the newest snapshot ends at {snapshot}: entries are missing between them"
)]
pub struct RestoreError {
    /// The entry before the log's first one.
    pub base: EntryId,
    /// The last entry in the snapshot; zero without one.
    pub snapshot: EntryId,
}

impl RestoreError {
    /// Fails if a log that starts after `base` does not continue the snapshot.
    ///
    /// A gap is allowed if the snapshot has a higher term than the base: the cluster continued without a restore that
    /// only this server applied, so the log is obsolete.
    pub(crate) fn check(base: EntryId, snapshot: EntryId) -> Result<(), Self> {
        if base.index > snapshot.index && base.term >= snapshot.term {
            Err(Self { base, snapshot })
        } else {
            Ok(())
        }
    }
}

impl RaftCore {
    /// Rebuilds a server from its persistent state. The state machine must already hold
    /// `persisted.snapshot`'s state, if there is one.
    ///
    /// If the newest snapshot replaced the log but the server crashed before the log was reset, the log is
    /// reset again here; `effects` then holds the write.
    ///
    /// # Errors
    /// Entries are missing between the snapshot and the log.
    pub fn restore(
        me: Peer,
        config: &Config,
        seed: u64,
        now: Time,
        persisted: Persisted,
        effects: &mut Vec<Effect>,
    ) -> Result<Self, RestoreError> {
        Self::restore_with(me, config, seed, now, (Prefix::default(), persisted), effects)
    }

    /// Like [`RaftCore::restore`], for entries that do not follow the snapshot directly. `prefix` describes the part of
    /// the log in between. The state machine must hold its checkpoint.
    ///
    /// # Errors
    /// Entries are missing before the log, and the prefix does not account for them.
    pub fn restore_with(
        me: Peer,
        config: &Config,
        seed: u64,
        now: Time,
        (mut prefix, persisted): (Prefix, Persisted),
        effects: &mut Vec<Effect>,
    ) -> Result<Self, RestoreError> {
        let Persisted { mut hard_state, snapshot, base, entries, commit } = persisted;
        let LogSummary { spans, landmarks, writes } = std::mem::take(&mut prefix.summary);
        let record = std::mem::take(&mut prefix.fence);
        let origin = prefix.checkpoint.as_ref().or(snapshot.as_ref());
        let history = origin.unwrap_or(&SnapshotMeta::default()).history();
        let snapshot_last = history.last();
        let gap = RestoreError::check(base, snapshot_last);
        if prefix.evicted_bytes == 0 {
            gap?;
        }
        let log = Log::new(base, spans, entries);
        // The server crashed after storing a leader's snapshot but before persisting its incarnation.
        let incarnation_missing = hard_state.term == Term(0) && snapshot.is_some();
        // A term is always persisted before its entries are.
        let newest = log.last().term.max(snapshot_last.term);
        if newest > hard_state.term {
            // No vote can have been sent in a term that was not durable yet.
            hard_state = HardState { term: newest, voted_for: None, ..hard_state };
        }
        let durable = log.last().index;
        let mut core = Self {
            configurations: Configurations::recompute(origin, &prefix.configurations, &landmarks, &log),
            me,
            config: config.clone(),
            rng: Xoshiro256PlusPlus::seed_from_u64(seed),
            now,
            last_leader_term: hard_state.term,
            failed_elections: 0,
            hard_state,
            role: RoleState::Follower,
            leader: None,
            leader_contact: None,
            reported_cluster: None,
            election_deadline: now,
            successor_deadline: now,
            lease: Lease::new(promise_of(config), prefix.promise),
            log,
            cache: Cache::default(),
            commit: snapshot_last.index,
            applied: snapshot_last.index,
            apply_target: ApplyTarget::new(snapshot_last.index, now),
            snapshot,
            compaction: Compaction::new(prefix, base.index, now),
            restore: Restore::new(&history),
            history,
            writes: Writes::new(durable),
            saved_match_indexes: SavedMatchIndexes::new(),
            follower_reads: FollowerReads::default(),
            joint_leader: None,
            first_candidates: std::collections::BTreeSet::new(),
            known_commit: EntryId::default(),
            freshness: Freshness::default(),
            state_index: None,
            next_sequence: 1,
            start_index: durable.max(snapshot_last.index),
            lacks_snapshot_header: false,
            storage_failed: false,
            integrity: Integrity { record, ..Integrity::default() },
            step_down_reason: None,
            out: Vec::new(),
        };
        core.restore_log(gap.is_ok(), &landmarks, &writes);
        core.restore_commit_index(commit.max(core.log.cache_base().index));
        if incarnation_missing {
            core.start_new_incarnation();
        }
        core.stop_if_fenced();
        core.recall_state_index();
        core.delay_votes_after_restart();
        core.reset_election_deadline();
        core.finish(effects);
        Ok(core)
    }

    /// Finishes what a crash may have interrupted after a snapshot was stored.
    fn restore_log(
        &mut self,
        reaches_origin: bool,
        landmarks: &[Entry],
        writes: &raft_types::internals::ClientWrites,
    ) {
        if reaches_origin && self.log_lacks_entry(self.origin()) {
            self.reset_log(self.history.clone());
            // A configuration in the log that the snapshot replaced was never committed.
            self.configurations = Configurations::recompute(self.snapshot.as_ref(), &[], &[], &self.log);
        } else {
            self.restore_history(landmarks, writes);
            // A full log would accept no entries.
            self.compact();
        }
    }

    /// Restores the stored commit index, capped at the last log index.
    fn restore_commit_index(&mut self, known: LogIndex) {
        let known = known.min(self.log.last().index);
        if known > self.commit {
            self.commit = known;
            self.out.push(Effect::Commit { through: known });
        }
    }

    /// Processes one input, runs due timers, and appends the resulting effects to `effects`.
    ///
    /// `now` must be monotonic. An earlier value is replaced by the latest one seen and marks the clock as
    /// unreliable: a leader loses its lease for the rest of its term.
    ///
    /// # Panics
    /// If one of the module's invariants is violated, because continuing would risk committed data.
    pub fn step(&mut self, now: Time, input: Input, effects: &mut Vec<Effect>) {
        self.advance_clock(now);
        if self.storage_failed {
            self.reject_input(&input);
        } else {
            self.dispatch(input);
            if !self.storage_failed {
                self.run_timers();
                self.compact_step();
                self.cache_step();
            }
        }
        self.finish(effects);
    }

    /// Like a step with [`Input::Barrier`], for an entry with extensions. Older versions ignore them.
    pub(crate) fn step_barrier_with_extensions(
        &mut self,
        now: Time,
        request: RequestId,
        extensions: bytes::Bytes,
        effects: &mut Vec<Effect>,
    ) {
        if self.storage_failed {
            return self.step(now, Input::Barrier { request }, effects);
        }
        self.advance_clock(now);
        self.on_barrier(request, extensions);
        self.step(now, Input::Tick, effects);
    }

    /// Continues from other persistent state, as after a restart. No write may be pending.
    #[cfg(feature = "tokio")]
    pub(crate) fn restart(
        &mut self,
        now: Time,
        (persisted, fence): (Persisted, crate::fence::Record),
        effects: &mut Vec<Effect>,
    ) -> Result<(), RestoreError> {
        let seed = rand::RngExt::random(&mut self.rng);
        let prefix = Prefix { promise: self.longest_promise(), fence, ..Prefix::default() };
        let mut core =
            Self::restore_with(self.me.clone(), &self.config, seed, now, (prefix, persisted), effects)?;
        core.set_meeting_timeout(self.integrity.meeting_timeout);
        core.set_snapshot_schedule(self.compaction.chosen_schedule);
        core.lease.promise = self.lease.promise;
        core.cache.limit = self.cache.limit;
        // Responses to the old requests may still arrive.
        *self = Self {
            next_sequence: self.next_sequence,
            start_index: self.start_index.min(core.start_index),
            lacks_snapshot_header: self.lacks_snapshot_header,
            ..core
        };
        self.integrity.restored = self.commit;
        let events = [
            Event::Role { role: self.role(), term: self.term() },
            Event::Configuration { index: self.configuration_index() },
        ];
        effects.extend(events.map(Effect::Notify));
        Ok(())
    }

    fn advance_clock(&mut self, now: Time) {
        if self.lease.record_clock(now < self.now) {
            self.out.push(Effect::Notify(Event::ClockWentBack { by: self.now.since(now) }));
        }
        self.now = self.now.max(now);
    }

    /// Applies new settings, which the caller must have validated. Running timers keep their deadlines.
    ///
    /// Settings that leases depend on keep their startup values, because the promise that follows from them is
    /// stored at the start.
    pub fn reload(&mut self, config: &Config) {
        let Config { lease_reads, clock_drift_permille, election_timeout, .. } = self.config;
        self.config = Config { lease_reads, clock_drift_permille, ..config.clone() };
        if lease_reads {
            self.config.election_timeout = election_timeout;
        }
    }

    fn dispatch(&mut self, input: Input) {
        match input {
            Input::Tick => {
                self.assign_cluster_id();
                self.readmit_restarted_voters();
            }
            Input::Request { from, request, reply, regard: expected_peer } => {
                self.on_request(from, request, reply, expected_peer);
            }
            Input::Response { from, sequence, response } => self.on_response(&from, sequence, response),
            Input::SendFailed { to, sequence } => self.on_send_failed(&to, sequence),
            Input::Persisted { through } => self.on_persisted(through),
            Input::StorageFailed => self.on_storage_failed(),
            Input::Applied { index } => self.on_applied(index),
            Input::SnapshotTaken { meta } => self.on_snapshot_taken(meta),
            Input::Bootstrap { request, configuration } => self.on_bootstrap(request, &configuration),
            Input::Propose { request, commands } => self.on_propose(request, commands),
            Input::Barrier { request } => self.on_barrier(request, bytes::Bytes::new()),
            Input::Read { request } => self.on_read(request),
            Input::VerifyLeader { request } => self.on_verify_leader(request),
            Input::LeaseRead { request } => self.on_lease_read(request),
            Input::Change { request, change, expected } => self.on_change(request, &change, expected),
            Input::ChangeMembership { request, changes, expected } => {
                self.on_change_membership(request, &changes, expected);
            }
            Input::AddVoter { request, id, address, expected } => {
                self.on_add_voter(request, id, address, expected);
            }
            Input::Transfer { request, to } => self.on_transfer(request, to),
            Input::BeginRestore { request, above } => self.on_begin_restore(request, above),
            Input::RestoreStored { request, last, size } => self.on_restore_stored(request, last, size),
            Input::Committed { id } => self.on_committed(id),
            Input::Campaign => self.on_campaign(),
            Input::ForgetLeader => self.on_forget_leader(),
        }
    }

    fn on_request(
        &mut self,
        from: Peer,
        request: Request,
        reply: ReplyToken,
        expected_peer: Option<ExpectedPeer>,
    ) {
        if request.term().is_some_and(|term| self.is_term_too_far_ahead(term))
            || !self.accepts_peer(&from, expected_peer)
        {
            self.out.push(Effect::Ignore { reply });
            return;
        }
        match request {
            Request::PreVote { last, .. } | Request::Vote { last, .. }
                if self.is_forked_candidate(&from.id, last) =>
            {
                self.ignore_rival(from, reply);
            }
            Request::PreVote { term, last } => {
                let eligible = self.may_vote_for(last, expected_peer);
                self.on_pre_vote(&from, term, last, eligible, reply);
            }
            Request::Vote { term, last, .. }
                if !self.check_vote_eligibility(&from, term, last, expected_peer) =>
            {
                self.refuse_vote(reply);
            }
            Request::Vote { term, last, transfer } => self.on_vote(&from, term, last, transfer, reply),
            Request::Append { term, prev, entries, commit } => {
                self.on_append(RequestHeader { from, term, expected_peer, reply }, prev, entries, commit);
                if expected_peer.is_none() {
                    // The sender is a hashicorp/raft leader, which ignores incarnations, so return to the initial one.
                    self.adopt_bootstrap_incarnation(term, commit);
                }
            }
            Request::Heartbeat { term, features } => {
                self.on_heartbeat(RequestHeader { from, term, expected_peer, reply }, features);
            }
            Request::ReadIndex => self.on_read_index(reply),
            Request::InstallSnapshot { term, meta } => {
                self.on_install_snapshot(RequestHeader { from, term, expected_peer, reply }, meta);
            }
            Request::TimeoutNow { term } => self.on_timeout_now(&from, term, reply),
        }
    }

    /// Whether `term` is implausibly far ahead. Adopting it could exhaust the term space.
    fn is_term_too_far_ahead(&self, term: Term) -> bool {
        term.0.saturating_sub(self.hard_state.term.0) > TERM_JUMP_MAX
    }

    fn on_response(&mut self, from: &ServerId, sequence: Sequence, response: Response) {
        if response.term().is_some_and(|term| self.is_term_too_far_ahead(term)) {
            return;
        }
        // hashicorp/raft echoes the requested term when it rejects a pre-vote, so `on_pre_vote_response`
        // checks the term of those responses itself.
        if !matches!(response, Response::PreVote { .. })
            && let Some(term) = response.term()
            && term > self.hard_state.term
        {
            // If the responder is the target of a leadership transfer, the higher term shows that it succeeded.
            self.record_takeover(from, term);
            self.become_follower(term, None);
            return;
        }
        self.record_incarnation(from, sequence, &response);
        match response {
            Response::PreVote { term, granted, incarnation, is_empty } => {
                self.on_pre_vote_response(from, sequence, term, granted, incarnation, is_empty);
            }
            Response::Vote { granted, incarnation, .. } => {
                self.on_vote_response(from, sequence, granted, incarnation);
            }
            Response::Append { success, last_log, features, .. } => {
                self.record_features(from, features);
                self.record_promise(from, sequence, features.promise());
                self.record_follower_divergence(from, sequence, success, features);
                if features.contains(Features::UNCONFIRMED) {
                    self.on_unconfirmed_append(from, sequence);
                } else {
                    self.on_append_response(from, sequence, success, last_log);
                }
            }
            Response::InstallSnapshot { success, .. } => self.on_snapshot_response(from, sequence, success),
            Response::TimeoutNow => self.on_timeout_now_response(from, sequence),
            Response::ReadIndex { index, .. } => self.on_read_index_response(from, sequence, index),
        }
    }

    fn on_persisted(&mut self, through: WriteId) {
        let voting = self.is_persisting_vote();
        let released = self.writes.persisted(through, self.now);
        self.out.extend(released);
        if voting && !self.is_persisting_vote() {
            // The vote or the vote requests are sent only now.
            self.reset_election_deadline();
        }
        self.count_own_vote();
        self.advance_commit();
    }

    /// Ends a step: flushes the pending write and emits the effects.
    fn finish(&mut self, effects: &mut Vec<Effect>) {
        if let Some(write) = self.writes.flush(self.now, self.log.last().index, self.commit) {
            self.out.push(Effect::Persist(write));
        }
        self.advance_apply_target();
        self.check_invariants();
        effects.append(&mut self.out);
    }

    fn check_invariants(&self) {
        let last = self.log.last().index;
        let droppable = self.droppable_index();
        assert!(self.log.base().index <= droppable, "compacted <= snapshot, checkpoint or evicted");
        assert!(droppable <= self.commit && self.commit <= last, "snapshot <= commit <= last");
        assert!(self.writes.durable() <= last, "durable <= last");
        if let RoleState::Leader(leader) = &self.role {
            for progress in leader.followers.values() {
                assert!(progress.matched < progress.next, "matched < next");
                assert!(progress.matched <= last, "matched <= last");
            }
        }
    }

    /// When [`RaftCore::step`] must be called next if no input arrives earlier.
    #[must_use]
    pub fn next_wake(&self) -> Time {
        if self.storage_failed {
            return Time::NEVER;
        }
        let by_role = match &self.role {
            RoleState::Leader(leader) => {
                let transfer = leader.transfer.as_ref().map_or(Time::NEVER, |t| t.deadline);
                leader
                    .heartbeat_due
                    .min(leader.commit_due)
                    .min(transfer)
                    .min(self.restore_due().unwrap_or(Time::NEVER))
            }
            RoleState::Follower | RoleState::Candidate(_) => self.election_deadline,
        };
        by_role.min(self.follower_reads.deadline()).min(self.compaction_due()).min(self.fetch_retry_due())
    }

    // Log mutation.

    /// Appends entries in memory and to the pending write.
    fn push_entries(&mut self, mut entries: Vec<Entry>) {
        let Some(first) = entries.first() else { return };
        self.writes.mark_entries(first.id.index);
        for entry in &entries {
            landmark::append(&mut self.history, entry.id, &entry.kind, &entry.extensions);
            if let EntryKind::Configuration(configuration) = &entry.kind {
                self.configurations.push(entry.id.index, configuration.clone());
                self.notify_configuration();
            }
            self.observe_sides(entry);
        }
        self.log.extend(&entries);
        match &mut self.writes.pending().entries {
            pending if pending.is_empty() => *pending = entries,
            pending => pending.append(&mut entries),
        }
    }

    /// Removes the uncommitted entries from `index` on.
    fn truncate_from(&mut self, index: LogIndex) {
        self.log.truncate_from(index);
        self.history.truncate_after(self.log.last());
        self.integrity.client_write.take_if(|at| *at >= index);
        self.start_index = self.start_index.min(index.previous());
        self.configurations.truncate_from(index);
        self.writes.mark_entries(index);
        self.writes.pending().truncate_from = Some(index);
        self.notify_configuration();
    }

    fn commit_through(&mut self, index: LogIndex) {
        if index > self.commit {
            self.commit = index;
            self.out.push(Effect::Commit { through: index });
            self.serve_follower_reads();
        }
    }

    fn notify_configuration(&mut self) {
        let index = self.configuration_index();
        self.out.push(Effect::Notify(Event::Configuration { index }));
    }

    /// Total size of the entries after the commit index, of any term.
    fn uncommitted_log_bytes(&self) -> usize {
        self.log.bytes_between(self.commit, self.log.last().index)
    }

    fn snapshot_last(&self) -> EntryId {
        self.snapshot.as_ref().map_or_else(EntryId::default, |meta| meta.last)
    }

    fn respond_after_hard_state(&mut self, reply: ReplyToken, response: Response) {
        let effect = Effect::Respond { reply, response };
        self.out.extend(self.writes.after_hard_state(effect));
    }

    fn refuse(&mut self, request: RequestId, refusal: Refusal) {
        self.out.push(Effect::Resolve { request, outcome: Outcome::Refused(refusal) });
    }

    fn not_leader(&self) -> Refusal {
        Refusal::NotLeader { leader: self.leader.clone() }
    }

    fn take_sequence(&mut self) -> Sequence {
        let sequence = Sequence(self.next_sequence);
        self.next_sequence += 1;
        sequence
    }
}

impl Peer {
    /// Creates a peer.
    pub fn new(id: impl Into<ServerId>, address: impl Into<ServerAddress>) -> Self {
        Self { id: id.into(), address: address.into() }
    }
}

#[cfg(test)]
mod tests;
