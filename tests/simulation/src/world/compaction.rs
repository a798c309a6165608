//! Simulates log compaction without a snapshot. A server either evicts applied entries from memory and keeps them only
//! on disk, or records a checkpoint.
//!
//! The simulated disk stores a checkpoint as a snapshot, which stands in for the state machine's database. The server
//! can restart from that snapshot, but cannot send it to a follower.

use raft::core::{EntryKind, Input, Persisted, Prefix, SnapshotMeta};
use rand::RngExt;

use super::World;
use crate::options::Compaction;
use crate::random::chance_per_mille;

impl World {
    pub(super) fn maybe_evict(&mut self, node: usize) {
        let server = &mut self.servers[node];
        let is_idle = !server.snapshotting && server.restoring == 0;
        // A server that is rolling back a restored backup that never committed does not compact.
        let Some(core) = server.core.as_mut().filter(|core| is_idle && !core.is_abandoning_restore()) else {
            return;
        };
        if self.options.compaction != Compaction::Snapshots
            && chance_per_mille(&mut self.compaction_random, 200)
        {
            core.evict_applied();
            self.step(node, Input::Tick);
            if self.servers[node].core.as_ref().is_some_and(raft::core::RaftCore::has_evicted) {
                self.record_coverage("entries evicted");
            }
        }
    }

    /// Tells the Raft core that a copy of the state machine is stored. It is reported as a checkpoint if the production
    /// driver would have made one, and otherwise as a snapshot.
    pub(super) fn report_stored(&mut self, node: usize, meta: SnapshotMeta) {
        let server = &mut self.servers[node];
        let Some(core) = &mut server.core else { return };
        let previous_checkpoint_or_snapshot = core.origin().index;
        let is_durable =
            meta.last.index > previous_checkpoint_or_snapshot && meta.last.index <= core.durable_index();
        if self.options.compaction != Compaction::Checkpoints || core.wants_snapshot() || !is_durable {
            server.disk.checkpoint.take_if(|checkpoint| *checkpoint == meta.last);
            let on_demand = core.wants_snapshot() && core.first_index().0 > 1;
            self.step(node, Input::SnapshotTaken { meta });
            if on_demand {
                self.record_coverage("snapshots taken on demand");
            }
            return;
        }
        // The disk keeps only the latest few snapshots.
        let oldest =
            server.disk.snapshots.first().map_or(meta.last.index, |snapshot| snapshot.meta.last.index);
        server.disk.checkpoint = Some(meta.last);
        core.compact_to_checkpoint(meta, core.first_index().previous().max(oldest));
        self.step(node, Input::Tick);
        self.record_coverage("checkpoints stored");
    }

    /// Simulates a restart that loads only the end of the log into memory. A snapshot that stands in for a checkpoint
    /// is turned back into one, and some committed entries are left to be applied from the disk. The returned `Prefix`
    /// describes that checkpoint and those entries.
    pub(super) fn load_partially(&mut self, node: usize, mut persisted: Persisted) -> (Prefix, Persisted) {
        let server = &mut self.servers[node];
        let mut prefix = Prefix::default();
        prefix.fence = server.disk.fence.clone();
        prefix.promise = server.disk.promise;
        let applied = server.state_machine.last_applied;
        if self.options.log_cache_bytes.is_some() {
            let committed = persisted.entries.partition_point(|entry| entry.id.index <= persisted.commit);
            let unloaded = persisted.entries.drain(..self.compaction_random.random_range(0..=committed));
            unloaded.for_each(|entry| prefix.summary.push(&entry));
        }
        if self.options.compaction == Compaction::Snapshots
            || server.log.term_at(applied.index) != Some(applied.term)
        {
            return (prefix, persisted);
        }
        prefix.checkpoint = persisted.snapshot.take_if(|meta| server.disk.checkpoint == Some(meta.last));
        let committed = persisted.entries.partition_point(|entry| entry.id.index <= persisted.commit);
        let evictable = if self.options.log_cache_bytes.is_some() { 0 } else { committed };
        for entry in persisted.entries.drain(..self.compaction_random.random_range(0..=evictable)) {
            prefix.summary.push(&entry);
            persisted.base = entry.id;
            prefix.evicted_bytes += entry.size();
            if let EntryKind::Configuration(configuration) = &entry.kind {
                prefix.configurations.push((entry.id.index, configuration.clone()));
            }
            server.to_apply.extend(Some(entry).filter(|entry| entry.id.index > applied.index));
        }
        if persisted.base.index > applied.index {
            self.record_coverage("restarts that replay from the disk");
        }
        if prefix.checkpoint.is_some() {
            self.record_coverage("restarts from a checkpoint");
        }
        (prefix, persisted)
    }
}
