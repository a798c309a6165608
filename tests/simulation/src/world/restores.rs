//! The operator takes backups and occasionally restores one into the running cluster. Servers that miss a restore have
//! to recover without help.

use std::sync::Arc;
use std::time::Duration;

use raft::core::{Input, RequestId, Role, SnapshotMeta};
use raft::{EntryId, LogIndex};
use rand::RngExt;

use super::{Event, World};
use crate::machine::{Machine, Snapshot};
use crate::mutant::Mutant;
use crate::nemesis::Strike;
use crate::random::{between, chance};
use crate::server::{SimServer, Storing};
use crate::workload::Asked;

/// The maximum number of backups, besides the empty state.
const BACKUPS: usize = 6;

impl World {
    pub(super) fn start_operator(&mut self) {
        let every = self.options.restore_every;
        if !every.is_zero() {
            self.schedule(every, Event::Backup);
        }
    }

    pub(super) fn restores(&mut self, event: Event) {
        match event {
            Event::Backup if !self.faults => {}
            Event::Backup => self.backup_or_restore(),
            Event::OutsideStored { node, epoch, snapshot } => self.outside_stored(node, epoch, *snapshot),
            Event::OutsideTold { node, epoch, last, size } => self.outside_told(node, epoch, last, size),
            Event::OutsideRemoved { node, epoch, last } => self.outside_removed(node, epoch, last),
            Event::RefusedRemoved { node, epoch, last } => self.refused_removed(node, epoch, last),
            other => unreachable!("{other:?} is not a restore event"),
        }
    }

    /// Takes a backup or restores one, and schedules the next.
    fn backup_or_restore(&mut self) {
        let next = self.options.restore_every.mul_f64(self.operator.random_range(0.2..2.0));
        self.schedule(next, Event::Backup);
        let up: Vec<usize> = (0..self.servers.len()).filter(|node| self.servers[*node].is_up()).collect();
        if up.is_empty() {
            return;
        }
        let node = up[self.operator.random_range(0..up.len())];
        if chance(&mut self.operator, 400) {
            let machine = &self.servers[node].machine;
            if self.backups.len() <= BACKUPS && self.checks.commit.is_decided(machine.restored) {
                self.backups.push(Arc::new(machine.clone()));
            }
            return;
        }
        // Restores are rarely sent to a non-leader.
        let leaders: Vec<usize> = up.into_iter().filter(|node| self.servers[*node].leads()).collect();
        let leader = leaders.get(self.operator.random_range(0..leaders.len().max(1))).copied();
        let node = leader.filter(|_| chance(&mut self.operator, 950)).unwrap_or(node);
        if !self.checks.commit.is_empty() {
            let number = self.operator.random_range(0..self.backups.len());
            let of_origin = self.backups[number].last.index;
            let last = self.servers[node].log.last().index;
            let far = LogIndex(last.0 + self.operator.random_range(1..40));
            let above = [LogIndex::ZERO, of_origin, far][self.operator.random_range(0..3)];
            self.idle_follower(node);
            self.restore_backup(node, number, above);
        }
    }

    /// Sometimes stalls a follower's state machine from before the restore until about when the snapshot arrives, and
    /// sends reads to it. These reads then wait for the last write of a state that is being replaced.
    fn idle_follower(&mut self, leader: usize) {
        let others: Vec<usize> =
            (0..self.servers.len()).filter(|node| *node != leader && self.servers[*node].is_up()).collect();
        if others.is_empty() || !self.servers[leader].leads() || !chance(&mut self.operator, 300) {
            return;
        }
        self.cover("restores with a stalled follower");
        let node = others[self.operator.random_range(0..others.len())];
        let longest = self.options.config.election_timeout + self.options.disk.1 * 40;
        let lasts = between(&mut self.operator, Duration::ZERO, longest);
        self.servers[node].idle_until = self.now + lasts;
        self.propose(leader);
        for _ in 0..4 {
            let after = between(&mut self.operator, Duration::ZERO, lasts);
            self.read_later(node, after);
        }
    }

    /// Asks a server to restore a backup at an index greater than `above`.
    pub fn restore_backup(&mut self, node: usize, number: usize, above: LogIndex) -> RequestId {
        self.ask(node, Asked::Restore(number), |request| Input::BeginRestore { request, above })
    }

    /// Decides whether the operator copies the disk of a server that has just crashed.
    pub(crate) fn operator_copies(&mut self) -> bool {
        chance(&mut self.operator, 200)
    }

    /// Backs up a server's current state, and returns the backup's number.
    pub fn back_up(&mut self, node: usize) -> usize {
        self.backups.push(Arc::new(self.servers[node].machine.clone()));
        self.backups.len() - 1
    }

    /// Whether a restore is in progress, or has left a server with a state that the cluster has not adopted.
    pub(crate) fn is_restoring(&self) -> bool {
        let astray = |of: EntryId| !self.checks.commit.is_decided(of);
        let unsettled = |server: &SimServer| {
            let stored = server.disk.newest().map(|snapshot| snapshot.state.restored);
            server.storing.is_some() || astray(server.machine.restored) || stored.is_some_and(astray)
        };
        let asked = self.workload.pending().values().any(|(_, operation)| matches!(operation, Asked::Restore(_)));
        asked || self.servers.iter().any(|server| !server.lost && unsettled(server))
    }

    /// Starts writing a backup to the leader's disk, under the metadata that the leader assigned.
    pub(crate) fn store_outside(&mut self, node: usize, meta: SnapshotMeta, number: usize) {
        let backup = Arc::clone(&self.backups[number]);
        if backup.configuration.0 < meta.configuration_index {
            self.cover("restores of a backup with another membership");
        }
        let last = meta.last;
        let state = backup.restored_as(&meta);
        self.checks.state_machine_safety.restores(&state);
        self.checks.commit.restores(last, self.servers[node].machine.restored);
        self.checks.linearizable.restores(last, &state.registers);
        let snapshot = Snapshot { meta, state: Arc::new(state) };
        let request = self.workload.wait(node, Asked::Restored);
        let server = &mut self.servers[node];
        server.storing = Some(Storing { request, last });
        if server.disk.writing.is_none() {
            server.disk.writing = Some(snapshot.clone());
        }
        let epoch = server.epoch;
        let takes = self.disk_delay() * self.operator.random_range(1..40);
        self.schedule(takes, Event::OutsideStored { node, epoch, snapshot: Box::new(snapshot) });
        self.strike_restorer(node);
    }

    /// Sometimes crashes the restoring leader, or partitions it alone or with one other server, so that the rest
    /// continue without it.
    fn strike_restorer(&mut self, node: usize) {
        if !self.faults || !chance(&mut self.operator, 400) {
            return;
        }
        self.cover("leaders disrupted during a restore");
        let timeout = self.options.config.election_timeout;
        let after = between(&mut self.operator, Duration::ZERO, self.options.delay.1);
        let lasts = between(&mut self.operator, timeout, timeout * 5);
        if chance(&mut self.operator, 300) {
            return self.schedule(after, Event::Strike(Strike::Kill { node, lasts }));
        }
        let friend = self.operator.random_range(0..self.servers.len() * 2);
        self.schedule(after, Event::Strike(Strike::Part { node, friend }));
        self.schedule(after + lasts, Event::Mend);
    }

    /// Finishes writing a backup, unless the restore is cancelled.
    fn outside_stored(&mut self, node: usize, epoch: u64, snapshot: Snapshot) {
        let last = snapshot.meta.last;
        if !self.is_storing(node, epoch, last) {
            return;
        }
        let server = &mut self.servers[node];
        server.disk.writing.take_if(|writing| writing.meta.last == last);
        let leads = server.core.as_ref().is_some_and(|c| c.role() == Role::Leader && c.term() == last.term);
        // The write races with its cancellation.
        let given_up = chance(&mut self.operator, if leads { 50 } else { 500 });
        if given_up {
            self.cover("restores cancelled");
            return self.tell_of_outside(node, last, None);
        }
        match self.servers[node].disk.store(snapshot) {
            Ok(Some(meta)) => {
                let verdict = self.specification.stored(node, &meta);
                self.judge("specification", verdict);
                let after = self.some_disk_delay();
                let size = Some(meta.size);
                self.schedule(after, Event::OutsideTold { node, epoch, last, size });
            }
            Ok(None) => self.fail_disk(node),
            Err(sentence) => self.judge("disk", Err(sentence)),
        }
    }

    fn is_storing(&self, node: usize, epoch: u64, last: EntryId) -> bool {
        let server = &self.servers[node];
        self.is_current(node, epoch)
            && !server.disk.failed
            && server.storing.as_ref().is_some_and(|storing| storing.last == last)
    }

    fn some_disk_delay(&mut self) -> Duration {
        let longest = self.disk_delay() * 20;
        between(&mut self.operator, Duration::ZERO, longest)
    }

    fn fail_disk(&mut self, node: usize) {
        self.cover("disk failures during a restore");
        self.servers[node].disk.failed = true;
        self.step(node, Input::StorageFailed);
    }

    fn outside_told(&mut self, node: usize, epoch: u64, last: EntryId, size: Option<u64>) {
        if self.is_storing(node, epoch, last) {
            self.tell_of_outside(node, last, size);
        }
    }

    fn tell_of_outside(&mut self, node: usize, last: EntryId, size: Option<u64>) {
        let Some(storing) = &self.servers[node].storing else { return };
        let request = storing.request;
        if size.is_none() {
            self.servers[node].storing = None;
            let verdict = self.specification.drops(node);
            self.judge("specification", verdict);
        }
        self.step(node, Input::RestoreStored { request, last, size });
        let server = &mut self.servers[node];
        let taken =
            server.core.as_ref().and_then(|core| core.snapshot()).is_some_and(|meta| meta.last == last);
        if taken {
            server.storing = None;
            self.cover("restores adopted by a leader");
            self.strike_restorer(node);
        } else if size.is_some() {
            let (epoch, after) = (self.servers[node].epoch, self.some_disk_delay());
            self.schedule(after, Event::OutsideRemoved { node, epoch, last });
        }
    }

    /// Deletes a leader's snapshot that the core rejected, at once or after a delay.
    pub(super) fn remove_refused(&mut self, node: usize, last: EntryId) {
        if self.rests_on(node, last) {
            return;
        }
        self.cover("snapshots stored and refused");
        let epoch = self.servers[node].epoch;
        if chance(&mut self.disk_random, 500) {
            return self.refused_removed(node, epoch, last);
        }
        let after = self.some_disk_delay();
        self.schedule(after, Event::RefusedRemoved { node, epoch, last });
    }

    /// Whether a snapshot must not be deleted: the server depends on it now or after a restart, or that cannot be
    /// decided yet. A snapshot at or below the commit index is redundant, but is kept.
    fn rests_on(&self, node: usize, last: EntryId) -> bool {
        let server = &self.servers[node];
        let taken = server.core.as_ref().is_none_or(|core| {
            let known = last.index <= core.commit_index();
            known || core.snapshot().is_some_and(|snapshot| snapshot.last == last)
        });
        taken
            || server.disk.failed
            || server.storing.as_ref().is_some_and(|storing| storing.last == last)
            || !server.disk.snapshots.iter().any(|snapshot| snapshot.meta.last == last)
    }

    fn refused_removed(&mut self, node: usize, epoch: u64, last: EntryId) {
        if !self.is_current(node, epoch) || self.rests_on(node, last) {
            return;
        }
        let removed = self.servers[node].disk.remove(last);
        let verdict = self.specification.drops_snapshot(node, last);
        self.judge("specification", verdict);
        if !removed {
            self.fail_disk(node);
        }
    }

    /// S11: checks that a server only moves back to an earlier index if it abandons a restore that never committed.
    pub(super) fn judge_going_back(
        &mut self,
        node: usize,
        (history, applied): (EntryId, LogIndex),
        to: LogIndex,
    ) {
        if to >= applied {
            return;
        }
        self.cover("restores abandoned for the leader's shorter state");
        if self.checks.commit.is_decided(history) {
            let id = &self.servers[node].peer.id;
            let sentence = format!("{id} moves back from {applied} to {to}, although the restore at {history} is committed");
            self.judge("monotonic", Err(sentence));
        }
    }

    /// Deletes a backup that was stored too late to be restored.
    fn outside_removed(&mut self, node: usize, epoch: u64, last: EntryId) {
        if !self.is_storing(node, epoch, last) {
            return;
        }
        self.cover("restores that came too late");
        if self.options.mutant == Some(Mutant::RestoreLeftLying) {
            return self.tell_of_outside(node, last, None);
        }
        match self.servers[node].disk.remove(last) {
            true => self.tell_of_outside(node, last, None),
            false => self.fail_disk(node),
        }
    }

    /// Counts the cases in which a snapshot replaces the state of an uncommitted restore.
    pub(super) fn note_rescue(&mut self, from: EntryId, to: &Machine) {
        if !self.checks.commit.is_decided(from) && self.checks.commit.is_decided(to.restored) {
            self.cover("uncommitted restores replaced by a snapshot");
        }
    }
}
