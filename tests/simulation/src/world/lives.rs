//! Process starts and crashes, and the completion of disk writes.

use std::time::Duration;

use raft::core::{Effect, Input, Persisted, RaftCore, WriteId};
use raft::{EntryId, LogIndex};
use rand::RngExt;

use super::{Event, World};
use crate::check::configuration_in_force;
use crate::disk::Start;
use crate::mutant::Mutant;
use crate::random::{between, chance};
use crate::server::Seen;

/// A power failure is simulated on a copy of the disk after one in this many syncs.
const LOOK: u64 = 50;

impl World {
    /// Starts a server from its disk.
    pub fn start(&mut self, node: usize) {
        if self.servers[node].lost {
            return;
        }
        if let Some(mutant) = self.options.mutant
            && self.servers[node].epoch > 0
        {
            self.servers[node].disk.spoil(mutant);
        }
        let id = self.servers[node].peer.id.clone();
        match self.servers[node].disk.start(&mut self.disk_random, &id) {
            Ok(Start::Sound) => {}
            Ok(Start::Refused(_)) if self.options.repairs => return self.await_rejoin(node),
            Ok(Start::Refused(error)) => return self.lose(node, &error),
            Err(sentence) => return self.judge("disk", Err(sentence)),
        }
        let local = self.servers[node].clock.local(self.now);
        let seed = self.options.seed.wrapping_mul(1_000_003) + self.order;
        let mut config = self.options.config.clone();
        config.pre_vote ^= self.options.mixed_pre_vote.contains(&node);
        let server = &mut self.servers[node];
        server.epoch += 1;
        server.log = server.disk.log.clone();
        if let Some(snapshot) = server.disk.newest() {
            server.machine = (*snapshot.state).clone();
        }
        let persisted = Persisted {
            hard_state: server.disk.hard_state.clone(),
            snapshot: server.disk.newest().map(|snapshot| snapshot.meta.clone()),
            base: server.log.base,
            entries: server.log.entries.iter().cloned().collect(),
            commit: server.log.commit,
        };
        let specified = self.specification.restarts(node, &persisted);
        let mut effects = Vec::new();
        Mutant::plant(self.options.mutant);
        let persisted = self.load_partly(node, persisted);
        let server = &mut self.servers[node];
        let restored =
            RaftCore::restore_with(server.peer.clone(), &config, seed, local, persisted, &mut effects);
        match restored {
            Ok(core) => {
                let before = Seen { commit: LogIndex::ZERO, last: EntryId::default(), ..Seen::of(&core) };
                let id = &server.peer.id;
                if self.options.trace {
                    println!(
                        "{} {id} starts: {:?}, log {}..{}",
                        self.now,
                        server.disk.hard_state,
                        server.log.base,
                        server.log.last()
                    );
                }
                self.regions.starts(node, &core);
                server.core = Some(core);
                let resets = |effect: &Effect| matches!(effect, Effect::Persist(w) if w.reset_to.is_some());
                if effects.iter().any(resets) {
                    self.cover("logs reset to a newer snapshot at a restart");
                }
                let specified = specified.and_then(|()| self.specify(node, None, &effects));
                self.take_in(node, before, effects);
                self.judge("specification", specified);
                self.start_gossip(node);
            }
            Err(error) => self.judge("restart", Err(format!("{}: {error}", self.servers[node].peer.id))),
        }
    }

    /// Kills a server.
    pub fn crash(&mut self, node: usize) {
        if !self.servers[node].is_up() {
            return;
        }
        self.trace(|| format!("{} crashes", self.servers[node].peer.id));
        self.regions.crashes(node, &self.servers);
        self.abandon_clients_of(node);
        for received in std::mem::take(&mut self.servers[node].received).into_values() {
            if Self::is_from_abroad(&received) {
                continue;
            }
            let after = self.options.delay.1;
            self.schedule(
                after,
                Event::GiveUp { node: received.from, epoch: received.epoch, sequence: received.sequence },
            );
        }
        let crashed = self.servers[node].disk.crash(&mut self.disk_random);
        match crashed {
            Ok(true) => self.cover("torn writes"),
            Ok(false) => {}
            Err(sentence) => self.judge("disk", Err(sentence)),
        }
        self.servers[node].forget();
        self.cover("crashes");
    }

    pub(super) fn disk_done(&mut self, node: usize, epoch: u64, through: WriteId, told: bool) {
        if !self.is_current(node, epoch) || self.servers[node].disk.failed {
            return;
        }
        if told && self.options.mutant == Some(Mutant::DiskLies) {
            let late = Event::DiskDone { node, epoch, through, told: false };
            self.schedule(Duration::from_millis(300), late);
        } else {
            match self.servers[node].disk.complete(through) {
                Ok(true) => {}
                Ok(false) => {
                    self.cover("writes that failed");
                    return self.step(node, Input::StorageFailed);
                }
                Err(sentence) => return self.judge("disk", Err(sentence)),
            }
            let verdict = self.specification.synced(node, through, &self.servers[node].disk);
            self.judge("specification", verdict);
            self.judge_durable(node);
        }
        if told {
            self.report_durable(node, through);
        }
    }

    /// Notifies the core that all writes up to `through` are durable. With `unordered_completions` the notification may
    /// be late, repeated or merged with the next one, so that it can arrive out of order (R10). It never claims more
    /// than the disk holds.
    fn report_durable(&mut self, node: usize, through: WriteId) {
        let epoch = self.servers[node].epoch;
        let random = &mut self.reports_random;
        if !chance(random, self.options.loose_reports) {
            return self.persisted(node, epoch, through);
        }
        let after = between(random, Duration::ZERO, self.options.disk.1 * 2);
        let late = Event::Persisted { node, epoch, through };
        match random.random_range(0..3) {
            0 if !self.servers[node].disk.queue.is_empty() => {
                self.cover("write completions merged with the next");
            }
            0 | 1 => self.schedule(after, late),
            _ => {
                self.schedule(after, late);
                self.persisted(node, epoch, through);
            }
        }
    }

    pub(super) fn persisted(&mut self, node: usize, epoch: u64, through: WriteId) {
        if !self.is_current(node, epoch) {
            return;
        }
        let unfinished = &self.servers[node].unfinished;
        if unfinished.front().is_none_or(|(oldest, _)| *oldest > through) {
            self.cover("write completions reported out of order or twice");
        }
        self.step(node, Input::Persisted { through });
    }

    /// S5, S12, M4: checks that a server without pending writes acts on its durable state. Periodically also checks
    /// that the real stores would recover that state after a power failure.
    fn judge_durable(&mut self, node: usize) {
        let server = &self.servers[node];
        let verdict = configuration_in_force::durable(server);
        self.judge("configuration_in_force", verdict);
        self.looks += 1;
        if self.looks.is_multiple_of(LOOK) {
            let server = &self.servers[node];
            let verdict = server.disk.would_survive(&server.peer.id);
            self.judge("disk", verdict);
        }
    }
}
