//! Simulates an operator who takes backups and occasionally restores one into the running cluster. Servers that miss a
//! restore have to recover without the operator's help. Until a restore commits, a later leader may make a server
//! abandon it.

use std::sync::Arc;
use std::time::Duration;

use raft::core::{Input, RequestId, Role, SnapshotMeta};
use raft::{EntryId, LogIndex};
use rand::RngExt;

use super::{Event, World};
use crate::mutant::Mutant;
use crate::nemesis::FaultStep;
use crate::random::{between, chance_per_mille};
use crate::server::{PendingRestore, SimServer};
use crate::state_machine::{Snapshot, StateMachine};
use crate::workload::ClientRequest;

/// The maximum number of backups, besides the empty state.
const BACKUPS_MAX: usize = 6;

impl World {
    pub(super) fn start_backups(&mut self) {
        let every = self.options.restore_interval;
        if !every.is_zero() {
            self.schedule(every, Event::Backup);
        }
    }

    pub(super) fn handle_restore_event(&mut self, event: Event) {
        match event {
            Event::Backup if !self.faults_enabled => {}
            Event::Backup => self.backup_or_restore(),
            Event::BackupStored { node, generation, snapshot } => {
                self.on_backup_stored(node, generation, *snapshot);
            }
            Event::ReportBackupStored { node, generation, last, size } => {
                self.report_backup_if_pending(node, generation, last, size);
            }
            Event::DeleteUnusedBackup { node, generation, last } => {
                self.delete_unused_backup(node, generation, last);
            }
            Event::DeleteRejectedSnapshot { node, generation, last } => {
                self.delete_rejected_snapshot(node, generation, last);
            }
            other => unreachable!("{other:?} is not a restore event"),
        }
    }

    /// Takes a backup or restores one, and schedules the next.
    fn backup_or_restore(&mut self) {
        let next = self.options.restore_interval.mul_f64(self.operator_random.random_range(0.2..2.0));
        self.schedule(next, Event::Backup);
        let up: Vec<usize> = (0..self.servers.len()).filter(|node| self.servers[*node].is_up()).collect();
        if up.is_empty() {
            return;
        }
        let node = up[self.operator_random.random_range(0..up.len())];
        if chance_per_mille(&mut self.operator_random, 400) {
            let machine = &self.servers[node].state_machine;
            if self.backups.len() <= BACKUPS_MAX
                && self.checks.committed_log.is_restore_committed(machine.last_restore)
            {
                self.backups.push(Arc::new(machine.clone()));
            }
            return;
        }
        // Restores are rarely sent to a non-leader.
        let leaders: Vec<usize> = up.into_iter().filter(|node| self.servers[*node].leads()).collect();
        let leader = leaders.get(self.operator_random.random_range(0..leaders.len().max(1))).copied();
        let node = leader.filter(|_| chance_per_mille(&mut self.operator_random, 950)).unwrap_or(node);
        if !self.checks.committed_log.is_empty() {
            let backup_number = self.operator_random.random_range(0..self.backups.len());
            let backup_index = self.backups[backup_number].last_applied.index;
            let last = self.servers[node].log.last().index;
            let beyond_log = LogIndex(last.0 + self.operator_random.random_range(1..40));
            let above = [LogIndex::ZERO, backup_index, beyond_log][self.operator_random.random_range(0..3)];
            self.maybe_stall_follower(node);
            self.restore_backup(node, backup_number, above);
        }
    }

    /// Sometimes stalls a follower's state machine from before the restore until about when the snapshot arrives, and
    /// sends reads to that follower. The reads then wait for an entry of the old history, which the restore replaces.
    fn maybe_stall_follower(&mut self, leader: usize) {
        let others: Vec<usize> =
            (0..self.servers.len()).filter(|node| *node != leader && self.servers[*node].is_up()).collect();
        if others.is_empty()
            || !self.servers[leader].leads()
            || !chance_per_mille(&mut self.operator_random, 300)
        {
            return;
        }
        self.record_coverage("restores with a stalled follower");
        let node = others[self.operator_random.random_range(0..others.len())];
        let max = self.options.config.election_timeout + self.options.write_time.1 * 40;
        let duration = between(&mut self.operator_random, Duration::ZERO, max);
        self.servers[node].apply_stalled_until = self.now + duration;
        self.propose(leader);
        for _ in 0..4 {
            let after = between(&mut self.operator_random, Duration::ZERO, duration);
            self.read_later(node, after);
        }
    }

    /// Asks a server to restore a backup at an index greater than `above`.
    pub fn restore_backup(&mut self, node: usize, backup_number: usize, above: LogIndex) -> RequestId {
        self.submit(node, ClientRequest::BeginRestore(backup_number), |request| Input::BeginRestore {
            request,
            above,
        })
    }

    /// Decides whether the operator copies the disk of a server that has just crashed.
    pub(crate) fn should_copy_disk(&mut self) -> bool {
        chance_per_mille(&mut self.operator_random, 200)
    }

    /// Backs up a server's current state, and returns the backup's number.
    pub fn back_up(&mut self, node: usize) -> usize {
        self.backups.push(Arc::new(self.servers[node].state_machine.clone()));
        self.backups.len() - 1
    }

    /// Whether a restore is in progress, or has left a server with a state that the cluster has not adopted.
    pub(crate) fn is_restoring(&self) -> bool {
        let is_uncommitted = |history: EntryId| !self.checks.committed_log.is_restore_committed(history);
        let is_affected = |server: &SimServer| {
            let stored = server.disk.newest_snapshot().map(|snapshot| snapshot.state.last_restore);
            server.pending_restore.is_some()
                || is_uncommitted(server.state_machine.last_restore)
                || stored.is_some_and(is_uncommitted)
        };
        let requested = self
            .workload
            .pending()
            .values()
            .any(|(_, operation)| matches!(operation, ClientRequest::BeginRestore(_)));
        requested || self.servers.iter().any(|server| !server.permanently_down && is_affected(server))
    }

    /// Starts writing a backup to the leader's disk, under the metadata that the leader assigned.
    pub(crate) fn store_backup(&mut self, node: usize, meta: SnapshotMeta, backup_number: usize) {
        let backup = Arc::clone(&self.backups[backup_number]);
        if backup.configuration.0 < meta.configuration_index {
            self.record_coverage("restores of a backup with another membership");
        }
        let last = meta.last;
        let state = backup.restored_as(&meta);
        self.checks.state_machine_safety.record_restore(&state);
        self.checks.committed_log.record_restore(last, self.servers[node].state_machine.last_restore);
        self.checks.linearizable.record_restore(last, &state.registers);
        let snapshot = Snapshot { meta, state: Arc::new(state) };
        let request = self.workload.register_pending(node, ClientRequest::FinishRestore);
        let server = &mut self.servers[node];
        server.pending_restore = Some(PendingRestore { request, last });
        if server.disk.snapshot_in_progress.is_none() {
            server.disk.snapshot_in_progress = Some(snapshot.clone());
        }
        let generation = server.generation;
        let latency = self.disk_delay() * self.operator_random.random_range(1..40);
        self.schedule(latency, Event::BackupStored { node, generation, snapshot: Box::new(snapshot) });
        self.maybe_disrupt_restore(node);
    }

    /// Sometimes crashes the restoring leader, or partitions it alone or with one other server, so that the rest
    /// continue without it.
    fn maybe_disrupt_restore(&mut self, node: usize) {
        if !self.faults_enabled || !chance_per_mille(&mut self.operator_random, 400) {
            return;
        }
        self.record_coverage("leaders disrupted during a restore");
        let timeout = self.options.config.election_timeout;
        let after = between(&mut self.operator_random, Duration::ZERO, self.options.delay.1);
        let duration = between(&mut self.operator_random, timeout, timeout * 5);
        if chance_per_mille(&mut self.operator_random, 300) {
            return self.schedule(after, Event::FaultStep(FaultStep::Crash { node, duration }));
        }
        let companion = self.operator_random.random_range(0..self.servers.len() * 2);
        self.schedule(after, Event::FaultStep(FaultStep::Partition { node, companion }));
        self.schedule(after + duration, Event::HealNetwork);
    }

    /// Finishes writing a backup, unless the restore is cancelled.
    fn on_backup_stored(&mut self, node: usize, generation: u64, snapshot: Snapshot) {
        let last = snapshot.meta.last;
        if !self.is_storing(node, generation, last) {
            return;
        }
        let server = &mut self.servers[node];
        server.disk.snapshot_in_progress.take_if(|writing| writing.meta.last == last);
        let leads = server.core.as_ref().is_some_and(|c| c.role() == Role::Leader && c.term() == last.term);
        // The write races with its cancellation.
        let cancelled = chance_per_mille(&mut self.operator_random, if leads { 50 } else { 500 });
        if cancelled {
            self.record_coverage("restores cancelled");
            return self.report_backup_stored(node, last, None);
        }
        match self.servers[node].disk.store_snapshot(snapshot) {
            Ok(Some(meta)) => {
                let verdict = self.spec_checker.check_snapshot(node, &meta);
                self.check("specification", verdict);
                let after = self.long_disk_delay();
                let size = Some(meta.size);
                self.schedule(after, Event::ReportBackupStored { node, generation, last, size });
            }
            Ok(None) => self.fail_disk(node),
            Err(message) => self.check("disk", Err(message)),
        }
    }

    fn is_storing(&self, node: usize, generation: u64, last: EntryId) -> bool {
        let server = &self.servers[node];
        self.is_same_process(node, generation)
            && !server.disk.failed
            && server.pending_restore.as_ref().is_some_and(|restore| restore.last == last)
    }

    fn long_disk_delay(&mut self) -> Duration {
        let max = self.disk_delay() * 20;
        between(&mut self.operator_random, Duration::ZERO, max)
    }

    fn fail_disk(&mut self, node: usize) {
        self.record_coverage("disk failures during a restore");
        self.servers[node].disk.failed = true;
        self.step(node, Input::StorageFailed);
    }

    fn report_backup_if_pending(&mut self, node: usize, generation: u64, last: EntryId, size: Option<u64>) {
        if self.is_storing(node, generation, last) {
            self.report_backup_stored(node, last, size);
        }
    }

    /// Tells the Raft core the size of the stored backup, or `None` if the restore is aborted.
    fn report_backup_stored(&mut self, node: usize, last: EntryId, size: Option<u64>) {
        let Some(restore) = &self.servers[node].pending_restore else { return };
        let request = restore.request;
        if size.is_none() {
            self.servers[node].pending_restore = None;
            let verdict = self.spec_checker.check_restore_aborted(node);
            self.check("specification", verdict);
        }
        self.step(node, Input::RestoreStored { request, last, size });
        let server = &mut self.servers[node];
        let in_use =
            server.core.as_ref().and_then(|core| core.snapshot()).is_some_and(|meta| meta.last == last);
        if in_use {
            server.pending_restore = None;
            self.record_coverage("restores adopted by a leader");
            self.maybe_disrupt_restore(node);
        } else if size.is_some() {
            let generation = self.servers[node].generation;
            let after = self.long_disk_delay();
            self.schedule(after, Event::DeleteUnusedBackup { node, generation, last });
        }
    }

    /// Deletes a snapshot received from the leader if the Raft core rejected it, at once or after a delay.
    pub(super) fn discard_if_rejected(&mut self, node: usize, last: EntryId) {
        if self.must_keep_snapshot(node, last) {
            return;
        }
        self.record_coverage("snapshots stored and refused");
        let generation = self.servers[node].generation;
        if chance_per_mille(&mut self.disk_random, 500) {
            return self.delete_rejected_snapshot(node, generation, last);
        }
        let after = self.long_disk_delay();
        self.schedule(after, Event::DeleteRejectedSnapshot { node, generation, last });
    }

    /// Whether a snapshot must not be deleted: the server depends on it now or after a restart, or that cannot be
    /// decided yet. A snapshot at or below the commit index is redundant, but is kept.
    fn must_keep_snapshot(&self, node: usize, last: EntryId) -> bool {
        let server = &self.servers[node];
        let in_use = server.core.as_ref().is_none_or(|core| {
            let committed = last.index <= core.commit_index();
            committed || core.snapshot().is_some_and(|snapshot| snapshot.last == last)
        });
        in_use
            || server.disk.failed
            || server.pending_restore.as_ref().is_some_and(|restore| restore.last == last)
            || !server.disk.snapshots.iter().any(|snapshot| snapshot.meta.last == last)
    }

    fn delete_rejected_snapshot(&mut self, node: usize, generation: u64, last: EntryId) {
        if !self.is_same_process(node, generation) || self.must_keep_snapshot(node, last) {
            return;
        }
        let removed = self.servers[node].disk.remove_snapshot(last);
        let verdict = self.spec_checker.check_snapshot_deleted(node, last);
        self.check("specification", verdict);
        if !removed {
            self.fail_disk(node);
        }
    }

    /// Checks that a server only moves back to an earlier index if it abandons a restore that never committed
    /// (invariant S11 in `tests/simulation/README.md`).
    pub(super) fn check_rollback(
        &mut self,
        node: usize,
        (history, applied): (EntryId, LogIndex),
        to: LogIndex,
    ) {
        if to >= applied {
            return;
        }
        self.record_coverage("restores abandoned for the leader's shorter state");
        if self.checks.committed_log.is_restore_committed(history) {
            let id = &self.servers[node].peer.id;
            let message = format!(
                "{id} moves back from {applied} to {to}, although the restore at {history} is committed"
            );
            self.check("monotonic", Err(message));
        }
    }

    /// Deletes a backup that was stored too late to be restored.
    fn delete_unused_backup(&mut self, node: usize, generation: u64, last: EntryId) {
        if !self.is_storing(node, generation, last) {
            return;
        }
        self.record_coverage("restores that came too late");
        if self.options.mutant == Some(Mutant::UnusedBackupKept) {
            return self.report_backup_stored(node, last, None);
        }
        match self.servers[node].disk.remove_snapshot(last) {
            true => self.report_backup_stored(node, last, None),
            false => self.fail_disk(node),
        }
    }

    /// Counts the cases in which a snapshot replaces the state of an uncommitted restore.
    pub(super) fn count_restore_recovery(&mut self, from: EntryId, to: &StateMachine) {
        if !self.checks.committed_log.is_restore_committed(from)
            && self.checks.committed_log.is_restore_committed(to.last_restore)
        {
            self.record_coverage("uncommitted restores replaced by a snapshot");
        }
    }
}
