//! Decides when and how the log is compacted.
//!
//! Under the adaptive [`SnapshotSchedule`], a large state is written again only once the log has grown by
//! its size, and servers take turns, because writing a snapshot slows a server down.
//!
//! A state machine on disk takes snapshots only on demand, as long as another voter has a copy of the state. It stores
//! a checkpoint instead.
//!
//! A server's turn may come after as little as a quarter of the threshold in entries. The limit on the time to replay the
//! log, which bounds a restart, is not staggered.

use raft_types::LogIndex;

use super::state::Actor;
use crate::config::SnapshotSchedule;

/// The time budget for replaying the log at a restart, per byte of state: about as long as restoring a snapshot takes.
/// With small commands it is used up before the log is as large as the state.
const REPLAY_NANOS_PER_BYTE: u128 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CompactionKind {
    Snapshot,
    /// Compact up to the applied index of a state machine on disk.
    Checkpoint,
}

/// The entries applied since the last snapshot.
#[derive(Clone, Copy, Debug)]
struct LogGrowth {
    /// The last entry of that snapshot.
    from: LogIndex,
    /// The last entry applied.
    to: LogIndex,
    /// The size of the entries in between.
    bytes: u64,
}

impl LogGrowth {
    const fn entries(self) -> u64 {
        self.to.0.saturating_sub(self.from.0)
    }

    /// Returns how many entries of this average size add up to the size of the state, within the two limits.
    fn entry_threshold(self, state_bytes: u64, entries_min: u64, bytes_max: u64) -> u64 {
        let entry_size = (self.bytes / self.entries().max(1)).max(1);
        (state_bytes / entry_size).max(entries_min).min(bytes_max / entry_size).max(1)
    }

    /// Whether the threshold is reached, or is near and it is this server's turn. `slot` returns the server's
    /// position and the number of servers.
    ///
    /// Turns need no coordination, because all servers see the same log. It is divided into equal intervals,
    /// in which each server has its own evenly spaced offset. The interval is a power of two, so that servers
    /// agree on it even if their thresholds differ slightly.
    fn is_due(self, entry_threshold: u64, slot: impl FnOnce() -> (u64, u64)) -> bool {
        if self.entries() < entry_threshold / 4 {
            return false;
        }
        let (rank, servers) = slot();
        let interval = 1 << entry_threshold.ilog2();
        let offset = interval * rank / servers;
        let interval_number = |index: LogIndex| (index.0 + offset) / interval;
        self.entries() >= entry_threshold || interval_number(self.to) > interval_number(self.from)
    }

    /// Whether the log is as large as the state. Each server adds a different margin of up to a quarter, so that their
    /// snapshots are staggered.
    fn exceeds_state(self, state_bytes: u64, slot: impl FnOnce() -> (u64, u64)) -> bool {
        self.bytes >= state_bytes && {
            let (rank, servers) = slot();
            self.bytes - state_bytes >= state_bytes / 4 * rank / servers
        }
    }
}

impl Actor {
    /// Whether checkpoints take the place of automatic snapshots.
    pub(super) fn uses_checkpoints(&self) -> bool {
        self.has_checkpoints
            && self.core.snapshot_schedule() == SnapshotSchedule::Adaptive
            && self.core.configuration().voters().any(|voter| voter.id != self.core.me().id)
    }

    /// Returns the compaction that should start now, if any.
    pub(super) fn compaction_due(&self) -> Option<CompactionKind> {
        let core = &self.core;
        let snapshot_tasks = &self.snapshot_tasks;
        let uses_checkpoints = self.uses_checkpoints();
        let applied = core.applied_index();
        let snapshot = self.snapshot_index();
        // A leader's snapshot may be about to replace the one that would be rewritten.
        let is_new = applied > snapshot
            || (snapshot_tasks.is_latest_unusable && applied == snapshot && !snapshot_tasks.is_receiving());
        // A rewrite of the log files waits until a restart no longer needs the evicted entries.
        let is_rewrite_waiting = self.repair.is_rewrite_waiting() && core.has_evicted();
        if is_new && (snapshot_tasks.is_snapshot_requested() || (is_rewrite_waiting && !uses_checkpoints)) {
            return Some(CompactionKind::Snapshot);
        }
        if snapshot_tasks.checkpoint_reply.is_some() || (is_rewrite_waiting && uses_checkpoints) {
            return Some(CompactionKind::Checkpoint);
        }
        let must_replace_checkpoint = core.checkpoint().is_some() && !uses_checkpoints;
        let is_needed =
            is_new && (snapshot_tasks.is_latest_unusable || must_replace_checkpoint || core.wants_snapshot());
        let is_threshold_reached =
            applied > core.origin().index && self.has_reached_threshold(uses_checkpoints);
        let kind = if is_needed || !uses_checkpoints {
            CompactionKind::Snapshot
        } else {
            CompactionKind::Checkpoint
        };
        (self.now() >= snapshot_tasks.retry_at && (is_needed || is_threshold_reached)).then_some(kind)
    }

    /// Whether the log has grown by enough bytes or entries. Enough entries count only from `not_before`, the end of
    /// the pause after the previous snapshot.
    fn has_reached_threshold(&self, uses_checkpoints: bool) -> bool {
        let core = &self.core;
        let bytes_max = self.config.snapshot_threshold_bytes as u64;
        let growth = LogGrowth {
            from: core.origin().index,
            to: core.applied_index(),
            bytes: core.bytes_since_snapshot() as u64,
        };
        let state_bytes = core.snapshot().filter(|_| !uses_checkpoints).map_or(0, |meta| meta.size);
        let slot = || {
            let servers = core.configuration().servers();
            let rank = servers.iter().filter(|server| server.id < core.me().id).count();
            (rank as u64, servers.len().max(1) as u64)
        };
        let scales_with_state = !uses_checkpoints && core.large_state_bytes().is_some();
        let threshold = self.config.snapshot_threshold;
        let has_enough_entries = match core.snapshot_schedule() {
            SnapshotSchedule::Adaptive | SnapshotSchedule::ExactBytes => {
                !scales_with_state
                    && growth.is_due(growth.entry_threshold(state_bytes, threshold, bytes_max), slot)
            }
            SnapshotSchedule::Exact | SnapshotSchedule::ExactEntries => growth.entries() >= threshold,
        };
        let is_slow_to_replay =
            || self.apply.replay_time().as_nanos() >= u128::from(state_bytes) * REPLAY_NANOS_PER_BYTE;
        let has_enough_bytes = growth.bytes >= bytes_max
            && (!scales_with_state || growth.exceeds_state(state_bytes, slot) || is_slow_to_replay());
        has_enough_bytes || (has_enough_entries && self.now() >= self.snapshot_tasks.not_before)
    }
}
