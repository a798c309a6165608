//! Starts and crashes the simulated servers, and completes their disk writes.

use std::time::Duration;

use raft::core::{Effect, Input, Persisted, RaftCore, WriteId};
use raft::{EntryId, LogIndex};
use rand::RngExt;

use super::{Event, World};
use crate::check::configuration_in_force;
use crate::disk::StartOutcome;
use crate::mutant::Mutant;
use crate::random::{between, chance_per_mille};
use crate::server::CoreState;

/// A power failure is simulated on a copy of the disk after one in this many syncs.
const POWER_FAILURE_CHECK_EVERY: u64 = 50;

impl World {
    /// Starts a server from its disk, unless it is permanently down.
    ///
    /// A server with a corrupt disk either repairs itself by rejoining the cluster, or is lost: down until it is
    /// replaced. A restart may load only the end of the log into memory.
    pub fn start(&mut self, node: usize) {
        if self.servers[node].permanently_down {
            return;
        }
        if let Some(mutant) = self.options.mutant
            && self.servers[node].generation > 0
        {
            self.servers[node].disk.apply_mutant(mutant);
        }
        let id = self.servers[node].peer.id.clone();
        match self.servers[node].disk.start(&mut self.disk_random, &id) {
            Ok(StartOutcome::Recovered) => {}
            Ok(StartOutcome::Corrupt(_)) if self.options.self_repair => return self.begin_rejoin(node),
            Ok(StartOutcome::Corrupt(error)) => return self.mark_lost(node, &error),
            Err(message) => return self.check("disk", Err(message)),
        }
        let local = self.servers[node].clock.local(self.now);
        let seed = self.options.seed.wrapping_mul(1_000_003) + self.scheduled_count;
        let server = &mut self.servers[node];
        let config = self.options.config_of(node, server.generation);
        server.election_timeout = config.election_timeout;
        server.generation += 1;
        server.is_quarantined = server.repair_record.diverged.is_some();
        server.log = server.disk.log.clone();
        if let Some(snapshot) = server.disk.newest_snapshot() {
            server.state_machine = (*snapshot.state).clone();
        }
        let persisted = Persisted {
            hard_state: server.disk.hard_state.clone(),
            snapshot: server.disk.newest_snapshot().map(|snapshot| snapshot.meta.clone()),
            base: server.log.last_compacted,
            entries: server.log.entries.iter().cloned().collect(),
            commit: server.log.commit,
        };
        let spec_verdict = self.spec_checker.check_restart(node, &persisted);
        let mut effects = Vec::new();
        Mutant::enable_in_core(self.options.mutant);
        let persisted = self.load_partially(node, persisted);
        let server = &mut self.servers[node];
        let restored =
            RaftCore::restore_with(server.peer.clone(), &config, seed, local, persisted, &mut effects);
        match restored {
            Ok(mut core) => {
                if let Some(bytes) = self.options.log_cache_bytes {
                    core.set_cache_limit(bytes);
                }
                let before =
                    CoreState { commit: LogIndex::ZERO, last: EntryId::default(), ..CoreState::of(&core) };
                let id = &server.peer.id;
                if self.options.trace {
                    let (first, last) = (server.log.last_compacted, server.log.last());
                    println!("{} {id} starts: {:?}, log {first}..{last}", self.now, server.disk.hard_state);
                }
                self.fault_coverage.on_start(node, &core);
                server.core = Some(core);
                let resets = |effect: &Effect| matches!(effect, Effect::Persist(w) if w.reset_to.is_some());
                if effects.iter().any(resets) {
                    self.record_coverage("logs reset to a newer snapshot at a restart");
                }
                let spec_verdict = spec_verdict.and_then(|()| self.check_specification(node, None, &effects));
                self.perform_effects(node, before, effects);
                self.check("specification", spec_verdict);
                self.start_gossip(node);
            }
            Err(error) => self.check("restart", Err(format!("{}: {error}", self.servers[node].peer.id))),
        }
    }

    /// Kills a server.
    pub fn crash(&mut self, node: usize) {
        if !self.servers[node].is_up() {
            return;
        }
        self.trace(|| format!("{} crashes", self.servers[node].peer.id));
        self.fault_coverage.on_crash(node, &self.servers);
        self.abandon_clients_of(node);
        for received in std::mem::take(&mut self.servers[node].received).into_values() {
            if Self::is_from_other_cluster(&received) {
                continue;
            }
            let after = self.options.delay.1;
            self.schedule(
                after,
                Event::RequestFailed {
                    node: received.from,
                    generation: received.generation,
                    sequence: received.sequence,
                },
            );
        }
        let crashed = self.servers[node].disk.crash(&mut self.disk_random);
        match crashed {
            Ok(true) => self.record_coverage("torn writes"),
            Ok(false) => {}
            Err(message) => self.check("disk", Err(message)),
        }
        self.servers[node].reset_volatile_state();
        self.record_coverage("crashes");
    }

    /// Makes the writes up to `through` durable and, with `notify`, tells the Raft core.
    pub(super) fn disk_done(&mut self, node: usize, generation: u64, through: WriteId, notify: bool) {
        if !self.is_same_process(node, generation) || self.servers[node].disk.failed {
            return;
        }
        if notify && self.options.mutant == Some(Mutant::CompletesBeforeSync) {
            let late = Event::DiskDone { node, generation, through, notify: false };
            self.schedule(Duration::from_millis(300), late);
        } else {
            match self.servers[node].disk.complete(through) {
                Ok(true) => {}
                Ok(false) => {
                    self.record_coverage("writes that failed");
                    return self.step(node, Input::StorageFailed);
                }
                Err(message) => return self.check("disk", Err(message)),
            }
            let verdict = self.spec_checker.check_sync(node, through, &self.servers[node].disk);
            self.check("specification", verdict);
            self.check_durable_state(node);
        }
        if notify {
            self.report_durable(node, through);
        }
    }

    /// Notifies the core that all writes up to `through` are durable. With `unordered_completions` the notification may
    /// be late, repeated or merged with the next one, so that it can arrive out of order. It never claims more than the
    /// disk holds.
    fn report_durable(&mut self, node: usize, through: WriteId) {
        let generation = self.servers[node].generation;
        let random = &mut self.completion_random;
        if !chance_per_mille(random, self.options.unordered_completions) {
            return self.persisted(node, generation, through);
        }
        let after = between(random, Duration::ZERO, self.options.write_time.1 * 2);
        let late = Event::Persisted { node, generation, through };
        match random.random_range(0..3) {
            0 if !self.servers[node].disk.queue.is_empty() => {
                self.record_coverage("write completions merged with the next");
            }
            0 | 1 => self.schedule(after, late),
            _ => {
                self.schedule(after, late);
                self.persisted(node, generation, through);
            }
        }
    }

    pub(super) fn persisted(&mut self, node: usize, generation: u64, through: WriteId) {
        if !self.is_same_process(node, generation) {
            return;
        }
        let unconfirmed = &self.servers[node].unconfirmed_writes;
        if unconfirmed.front().is_none_or(|(oldest, _)| *oldest > through) {
            self.record_coverage("write completions reported out of order or twice");
        }
        self.step(node, Input::Persisted { through });
    }

    /// Checks that the log and configuration of a server without pending writes match its disk. Periodically also
    /// checks that the production storage code would recover that state after a power failure.
    fn check_durable_state(&mut self, node: usize) {
        let server = &self.servers[node];
        let verdict = configuration_in_force::check_disk(server);
        self.check("configuration_in_force", verdict);
        self.sync_count += 1;
        if self.sync_count.is_multiple_of(POWER_FAILURE_CHECK_EVERY) {
            let server = &self.servers[node];
            let verdict = server.disk.check_power_failure(&server.peer.id);
            self.check("disk", verdict);
        }
    }
}
