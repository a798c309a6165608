//! Performs the reads of a core with a small cache. They may be slow or fail, and see the disk as it is when they end.

use std::time::Duration;

use raft::LogIndex;
use raft::core::{Consumer, Entry, Fetch, FetchError, Input, LogDamage};
use rand::RngExt;

use super::{Event, World};
use crate::random::{between, chance_per_mille};

impl World {
    /// Queues the entries up to `through` for the state machine, as far as they are in memory.
    pub(super) fn queue_committed(&mut self, node: usize, through: LogIndex) {
        let server = &mut self.servers[node];
        let Some(core) = &mut server.core else { return };
        loop {
            let queued =
                server.to_apply.back().map_or(server.state_machine.last_applied, |entry| entry.id).index;
            if queued >= through {
                break;
            }
            if queued.next() < core.first_index() || through > core.last().index {
                let id = &server.peer.id;
                let message =
                    format!("{id} commits through {through} but does not hold what follows {queued}");
                return self.check("commit", Err(message));
            }
            let entries = core.read_committed(Consumer::StateMachine, queued.next(), through, usize::MAX);
            if entries.is_empty() {
                break;
            }
            server.to_apply.extend(entries);
        }
        self.schedule_apply(node);
    }

    pub(super) fn begin_fetch(&mut self, node: usize) {
        if self.options.log_cache_bytes.is_none() {
            return;
        }
        self.queue_committed(node, self.core(node).commit_index());
        let server = &mut self.servers[node];
        let Some(fetch) = server.core.as_mut().and_then(raft::core::RaftCore::next_fetch) else { return };
        let generation = server.generation;
        let weight = self.fault_weight(node, fetch);
        let is_slow = self.has_read_faults() && chance_per_mille(&mut self.compaction_random, 20 * weight);
        let longest =
            if is_slow { self.options.config.election_timeout * 2 } else { Duration::from_millis(1) };
        let latency = between(&mut self.compaction_random, Duration::ZERO, longest);
        self.schedule(latency, Event::FetchDone { node, generation, fetch });
    }

    /// Reads for followers are rare, so they get more faults.
    fn fault_weight(&self, node: usize, fetch: Fetch) -> u32 {
        if fetch.from <= self.core(node).applied_index() { 10 } else { 1 }
    }

    /// The checks of autopilot need to know every fault.
    fn has_read_faults(&self) -> bool {
        self.is_injecting_faults() && self.options.autopilot.is_none()
    }

    pub(super) fn fetch_done(&mut self, node: usize, generation: u64, fetch: Fetch) {
        if !self.is_same_process(node, generation) || self.servers[node].disk.failed {
            return;
        }
        let is_overtaken = fetch.from < self.core(node).first_index();
        self.record_coverage(if is_overtaken { "fetches overtaken" } else { "fetches" });
        let weight = self.fault_weight(node, fetch);
        let fault = match self.compaction_random.random_range(0..500 / weight) {
            _ if !self.has_read_faults() => None,
            0 => Some(FetchError::Corrupt),
            1..=2 => Some(FetchError::Busy),
            3..=15 => Some(FetchError::Io),
            _ => None,
        };
        let result = fault.map_or_else(|| self.read_log(node, fetch), Err);
        let Some(core) = &mut self.servers[node].core else { return };
        match core.fetched(fetch, result) {
            Ok(()) => {}
            Err(_) if fault.is_none() => {
                let message = format!("{} finds its intact log damaged in {fetch:?}", core.me().id);
                return self.check("disk", Err(message));
            }
            Err(LogDamage::Evicted) => self.record_coverage("unreadable entries evicted"),
            Err(_) => {
                self.record_coverage("unreadable entries that stop a server");
                return self.fail_disk_for(node, self.options.config.election_timeout);
            }
        }
        self.step(node, Input::Tick);
    }

    fn read_log(&mut self, node: usize, fetch: Fetch) -> Result<Vec<Entry>, FetchError> {
        let through = fetch.through.min(LogIndex(fetch.from.0 + self.compaction_random.random_range(0..40)));
        let disk = &self.servers[node].disk;
        if let Some(reader) = disk.files.as_ref().and_then(|files| files.log_reader()) {
            return reader.read(fetch.from, through).map_err(|error| FetchError::from(&error));
        }
        (fetch.from.0..=through.0)
            .map(|index| disk.log.get(LogIndex(index)).cloned().ok_or(FetchError::Corrupt))
            .collect()
    }
}
