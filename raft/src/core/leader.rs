//! The leader's side of replication: appending, sending and committing entries.
//!
//! The leader writes to its disk and replicates in parallel. It probes a follower until their logs match, and then
//! pipelines up to `inflight_max` requests. A new leader appends a no-op at once, because only entries of its own term are
//! committed by counting replicas.
//!
//! Followers learn the commit index from the next append. The leader sends a separate request if none follows within
//! `COMMIT_WAIT`, or if a follower read is waiting. With a single client, a request for every commit would account for
//! about half of all requests.
//!
//! In each heartbeat interval, an idle follower gets an empty append with the commit index. That counts as contact, so it
//! gets a separate heartbeat only once per election timeout.

use std::collections::btree_map;
use std::time::Duration;

use bytes::Bytes;
use raft_types::{EntryId, LogIndex, Server, ServerId, Time};

use super::fetch::ReadAhead;
use super::io::{Effect, Event, Outcome, Refusal, RequestId, Sequence};
use super::landmark;
use super::message::{Entry, EntryKind, ExpectedPeer, Features, Request};
use super::progress::{Divergence, Mode, Progress, SentRequest};
use super::quorum;
use super::role::{Leader, RoleState};
use super::state::RaftCore;

/// How long a new commit index waits to be piggybacked on new entries. It is sent immediately if a follower
/// may be waiting for it, and on every heartbeat tick.
const COMMIT_WAIT: Duration = Duration::from_millis(2);

impl RaftCore {
    pub(super) fn leader_mut(&mut self) -> Option<&mut Leader> {
        match &mut self.role {
            RoleState::Leader(leader) => Some(leader),
            RoleState::Follower | RoleState::Candidate(_) => None,
        }
    }

    /// Appends an entry in the current term.
    pub(super) fn append_as_leader(&mut self, kind: EntryKind, data: Bytes, extensions: Bytes) -> EntryId {
        let id = EntryId { term: self.hard_state.term, index: self.log.last().index.next() };
        self.push_as_leader(vec![Entry { id, kind, data, extensions }]);
        id
    }

    fn push_as_leader(&mut self, entries: Vec<Entry>) {
        if let Some(leader) = self.leader_mut() {
            leader.uncommitted_bytes += entries.iter().map(Entry::size).sum::<usize>();
        }
        self.push_entries(entries);
    }

    pub(super) fn on_propose(&mut self, request: RequestId, commands: Vec<(Bytes, Bytes)>) {
        if let Err(refusal) = self.may_append() {
            self.refuse(request, refusal);
            return;
        }
        let is_write =
            |(_, extensions): &(Bytes, Bytes)| landmark::is_client_write(&EntryKind::Command, extensions);
        if self.awaits_choice() && commands.iter().any(is_write) {
            self.refuse(request, Refusal::AwaitsChoice);
            return;
        }
        let count = commands.len() as u64;
        let first = EntryId { term: self.hard_state.term, index: self.log.last().index.next() };
        let entries = commands.into_iter().enumerate().map(|(position, (data, extensions))| {
            let id = EntryId { index: LogIndex(first.index.0 + position as u64), ..first };
            Entry { id, kind: EntryKind::Command, data, extensions }
        });
        self.push_as_leader(entries.collect());
        self.out.push(Effect::Resolve { request, outcome: Outcome::Proposed { first, count } });
        self.replicate_to_all();
    }

    pub(super) fn on_barrier(&mut self, request: RequestId, extensions: Bytes) {
        if let Err(refusal) = self.may_append() {
            self.refuse(request, refusal);
            return;
        }
        let first = self.append_as_leader(EntryKind::Barrier, Bytes::new(), extensions);
        self.out.push(Effect::Resolve { request, outcome: Outcome::Proposed { first, count: 1 } });
        self.replicate_to_all();
    }

    pub(super) fn may_append(&self) -> Result<(), Refusal> {
        let RoleState::Leader(leader) = &self.role else { return Err(self.not_leader()) };
        if leader.transfer.is_some() {
            return Err(Refusal::TransferInProgress);
        }
        if self.is_restore_pending() {
            return Err(Refusal::RestoreInProgress);
        }
        if self.is_overloaded() {
            return Err(Refusal::Overloaded);
        }
        Ok(())
    }

    /// Returns whether this server leads and refuses proposals until entries are committed, synced or compacted.
    #[must_use]
    pub(crate) fn is_overloaded(&self) -> bool {
        let RoleState::Leader(leader) = &self.role else { return false };
        // The followers can commit without this server, whose entries stay in memory until its own disk has them.
        let unsynced_bytes = self.log.bytes_between(self.writes.durable(), self.log.last().index);
        leader.uncommitted_bytes.max(unsynced_bytes) >= self.config.uncommitted_bytes_max
            || self.backlog_bytes(self.log.last().index) >= self.config.log_bytes_max
    }

    fn followers(&self) -> btree_map::Iter<'_, ServerId, Progress> {
        match &self.role {
            RoleState::Leader(leader) => leader.followers.iter(),
            RoleState::Follower | RoleState::Candidate(_) => btree_map::Iter::default(),
        }
    }

    fn follower_ids(&self) -> Vec<ServerId> {
        self.followers().map(|(id, _)| id.clone()).collect()
    }

    pub(super) fn replicate_to_all(&mut self) {
        for id in self.follower_ids() {
            self.replicate(&id);
        }
    }

    /// Sends a follower as much as flow control allows.
    pub(super) fn replicate(&mut self, id: &ServerId) {
        while let Some((next, mode)) = self.may_send(id) {
            let prev = next.previous();
            let divergence =
                self.progress(id).is_some_and(|progress| progress.divergence == Divergence::NeedsSnapshot);
            let Some(prev_term) = self.log.term_at(prev).filter(|_| !divergence) else {
                self.send_snapshot(id);
                return;
            };
            let Some(entries) = self.entries_to_send(id, next) else { return };
            if entries.is_empty() && mode == Mode::Replicate && self.has_announced_commit(id) {
                return;
            }
            self.send_append(id, EntryId { term: prev_term, index: prev }, entries);
        }
    }

    /// Whether the follower needs no separate message for the commit index.
    fn has_announced_commit(&self, id: &ServerId) -> bool {
        let RoleState::Leader(leader) = &self.role else { return true };
        leader.followers.get(id).is_none_or(|progress| progress.commit_sent >= leader.commit_to_announce)
    }

    /// Makes the next replication pass send the commit index even without new entries.
    pub(super) fn announce_commit(&mut self) {
        let commit = self.commit;
        if let Some(leader) = self.leader_mut() {
            leader.commit_due = Time::NEVER;
            leader.commit_to_announce = commit;
        }
    }

    pub(super) fn progress(&self, id: &ServerId) -> Option<&Progress> {
        match &self.role {
            RoleState::Leader(leader) => leader.followers.get(id),
            RoleState::Follower | RoleState::Candidate(_) => None,
        }
    }

    /// The next entry to send and in which mode; `None` while nothing may be sent.
    fn may_send(&self, id: &ServerId) -> Option<(LogIndex, Mode)> {
        let progress = self.progress(id)?;
        let (count, bytes) = progress.in_flight();
        let allowed = match progress.mode {
            Mode::Probe => !progress.paused && count == 0,
            Mode::Replicate => {
                count < self.config.inflight_max && (count == 0 || bytes < self.config.inflight_bytes_max)
            }
            Mode::Snapshot => false,
        };
        allowed.then_some((progress.next, progress.mode))
    }

    fn send_append(&mut self, id: &ServerId, prev: EntryId, entries: Vec<Entry>) {
        let sequence = self.take_sequence();
        let now = self.now;
        let term = self.hard_state.term;
        let commit = self.commit;
        let last = entries.last().map_or(prev.index, |entry| entry.id.index);
        let is_cached = prev.index >= self.log.cache_base().index;
        let bytes = if is_cached {
            self.log.bytes_between(prev.index, last)
        } else {
            entries.iter().map(Entry::size).sum()
        };
        let Some(progress) = self.leader_mut().and_then(|leader| leader.followers.get_mut(id)) else {
            return;
        };
        progress.record_sent(sequence, now, SentRequest::Append { prev: prev.index, last, bytes });
        progress.commit_sent = commit;
        if is_cached {
            progress.read_ahead = ReadAhead::default();
        }
        if progress.mode == Mode::Replicate {
            progress.next = last.next();
        }
        let to = progress.peer.clone();
        let request = Request::Append { term, prev, entries, commit };
        let expected_peer = self.expected_peer(id);
        self.out.push(Effect::send(to, sequence, request, expected_peer));
    }

    fn send_heartbeats(&mut self, is_needed: fn(&Self, &Progress) -> bool) {
        let now = self.now;
        let term = self.hard_state.term;
        let expected_peers: Vec<Option<ExpectedPeer>> = self
            .followers()
            .map(|(id, progress)| {
                (progress.may_send_heartbeat() && is_needed(self, progress)).then(|| self.expected_peer(id))
            })
            .collect();
        let RoleState::Leader(leader) = &mut self.role else { return };
        for (progress, expected_peer) in leader.followers.values_mut().zip(expected_peers) {
            let Some(expected_peer) = expected_peer else { continue };
            let sequence = Sequence(self.next_sequence);
            self.next_sequence += 1;
            progress.record_sent(sequence, now, SentRequest::Heartbeat);
            let to = progress.peer.clone();
            let mark = self.history.mark_at(progress.next.previous());
            let request = Request::Heartbeat { term, features: Features::OURS.with_mark(term, mark) };
            self.out.push(Effect::send(to, sequence, request, expected_peer));
        }
    }

    pub(super) fn run_leader_timers(&mut self) {
        let now = self.now;
        let interval = self.config.heartbeat_interval;
        self.expire_transfer();
        self.begin_restore();
        let Some(leader) = self.leader_mut() else { return };
        if now < leader.heartbeat_due {
            if now >= leader.commit_due {
                self.announce_commit();
                self.replicate_to_all();
            }
            return;
        }
        leader.heartbeat_due = now + interval;
        for progress in leader.followers.values_mut() {
            progress.paused = false;
            if progress.in_flight().0 == 0 {
                // Resend the commit index: heartbeats do not carry it, and a restarted follower may have lost
                // it.
                progress.commit_sent = LogIndex::ZERO;
            }
        }
        self.check_quorum();
        self.step_down_if_commit_stalls();
        self.transfer_if_apply_stalls();
        self.send_heartbeats(|core, progress| {
            !core.is_ready()
                || !progress.is_idle(core.log.last().index, core.now, core.config.election_timeout)
        });
        self.announce_commit();
        self.replicate_to_all();
        self.continue_catch_up();
    }

    /// Sends an extra round of heartbeats to the voters, so that a read need not wait for the next interval.
    pub(super) fn send_read_round(&mut self) -> Sequence {
        let first = Sequence(self.next_sequence);
        self.send_heartbeats(|core, progress| core.configuration().is_voter(&progress.peer.id));
        first
    }

    pub(super) fn on_append_response(
        &mut self,
        from: &ServerId,
        sequence: Sequence,
        success: bool,
        last_log: LogIndex,
    ) {
        let now = self.now;
        let Some(leader) = self.leader_mut() else { return };
        let first = leader.first_index;
        let Some(progress) = leader.followers.get_mut(from) else { return };
        if success {
            progress.measure(sequence, now);
        }
        match progress.record_response(sequence) {
            Some(SentRequest::Append { last, .. }) if success => {
                if last >= first {
                    progress.divergence = Divergence::No;
                }
                progress.matched_through(last);
                if progress.mode == Mode::Probe {
                    progress.mode = Mode::Replicate;
                }
                progress.paused = false;
                self.advance_commit();
                self.replicate(from);
                self.continue_transfer(from);
                self.continue_catch_up();
            }
            Some(SentRequest::Append { prev, .. }) => {
                let probing = progress.mode == Mode::Probe;
                if probing && prev <= progress.matched && progress.features == Features(0) {
                    // A server of another implementation restarted without its log and cannot report that in
                    // any other way.
                    progress.matched = LogIndex::ZERO;
                }
                let next = LogIndex(last_log.0.saturating_add(1)).min(prev).max(LogIndex(1));
                progress.probe_from(next);
                // Pause if the next probe would repeat the rejected one.
                progress.paused = probing && progress.next > prev;
                self.replicate(from);
            }
            Some(SentRequest::Heartbeat) => {
                // Resume replication to a follower whose requests were silently lost.
                progress.paused = false;
                self.replicate(from);
            }
            Some(SentRequest::Snapshot { .. } | SentRequest::TimeoutNow) | None => return,
        }
        self.confirm_reads();
    }

    /// Repeats the append once a heartbeat has carried the mark that the follower waits for.
    pub(super) fn on_unconfirmed_append(&mut self, from: &ServerId, sequence: Sequence) {
        let Some(progress) = self.leader_mut().and_then(|leader| leader.followers.get_mut(from)) else {
            return;
        };
        if let Some(SentRequest::Append { prev, .. }) = progress.record_response(sequence) {
            progress.probe_from(prev.next());
            progress.paused = true;
        }
        self.confirm_reads();
    }

    pub(super) fn on_send_failed(&mut self, to: &ServerId, sequence: Sequence) {
        self.on_read_index_failed(to, sequence);
        let Some(progress) = self.leader_mut().and_then(|leader| leader.followers.get_mut(to)) else {
            return;
        };
        match progress.record_failure(sequence) {
            Some(sent @ (SentRequest::Append { .. } | SentRequest::Snapshot { .. })) => {
                // An unanswered probe says nothing about where the logs match. Backing up could send a
                // snapshot to a follower that was only briefly unreachable.
                let probing = progress.mode == Mode::Probe;
                progress.probe_from(if probing { progress.next } else { progress.matched.next() });
                progress.paused = true;
                if matches!(sent, SentRequest::Snapshot { .. }) {
                    self.postpone_snapshot(to);
                }
            }
            Some(SentRequest::TimeoutNow) => self.on_timeout_now_failed(sequence),
            Some(SentRequest::Heartbeat) | None => {}
        }
    }

    /// Advances the commit index to the highest entry of the current term that a quorum has (Raft paper,
    /// section 5.4.2). The leader counts only its synced entries, and only if it is a voter.
    pub(super) fn advance_commit(&mut self) {
        let RoleState::Leader(leader) = &self.role else { return };
        let matched = |server: &Server| {
            if server.id == self.me.id {
                return self.writes.durable();
            }
            leader.progress_for_quorum(server).map_or(LogIndex::ZERO, |progress| progress.matched)
        };
        let Some(index) = quorum::reached_by_quorum(self.configuration(), matched) else { return };
        if index <= self.commit || self.log.term_at(index) != Some(self.hard_state.term) {
            return;
        }
        let from = self.commit.next();
        // Followers can act on a committed configuration or a new leader's first entry, so notify them at
        // once.
        let urgent = (from..=index).contains(&self.configuration_index()) || !leader.committed_in_term;
        let released = self.log.bytes_between(self.commit, index);
        let due = self.now + COMMIT_WAIT;
        if let Some(leader) = self.leader_mut() {
            leader.uncommitted_bytes = leader.uncommitted_bytes.saturating_sub(released);
            leader.commit_due = leader.commit_due.min(due);
        }
        self.commit_through(index);
        self.set_state_index(index);
        if urgent {
            self.announce_commit();
        }
        self.after_commit();
    }

    fn after_commit(&mut self) {
        let commit = self.commit;
        let term = self.hard_state.term;
        let Some(leader) = self.leader_mut() else { return };
        if !leader.committed_in_term && commit >= leader.first_index {
            leader.committed_in_term = true;
            // A quorum has accepted this log.
            self.integrity.record.conflict = None;
            self.out.push(Effect::Notify(Event::Ready { term }));
            self.start_read_round();
        }
        self.finish_restore();
        self.finish_change();
        self.replicate_to_all();
        self.continue_catch_up();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::tests::scripted::Scripted;

    #[test]
    fn only_a_leader_with_voters_replicates_and_commits() {
        Scripted::follower(&[], 0).assert_ignores(|core| {
            core.send_append(&"b".into(), core.last(), Vec::new());
            core.after_commit();
            assert!(core.has_announced_commit(&"b".into()));
        });
        let mut server = Scripted::leader();
        server.core.configurations.push(LogIndex(2), raft_types::Configuration::default());
        server.assert_ignores(RaftCore::advance_commit);
    }
}
