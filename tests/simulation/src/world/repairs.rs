//! Simulates self-repair: servers detect and repair damaged files, and state machines that have diverged from the
//! majority's. Divergence is injected by setting a state machine's `divergence` to a non-zero value, which changes its
//! digest.
//!
//! All other invariants still apply, so no acknowledged write may be lost. In addition, no correct server may be
//! rebuilt while the correct servers are a majority.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::ServerId;
use raft::core::Input;
use raft::digest::{self, Digest, Verdict};
use raft::storage::Recovered;
use rand::RngExt;

use super::{Event, World};
use crate::check::liveness;
use crate::disk::files::Files;
use crate::mutant::Mutant;
use crate::random::{chance_per_mille, hash_number};

/// How often the servers' digests are compared.
const VERIFY_INTERVAL: Duration = Duration::from_millis(150);
const RETRY_PAUSE: Duration = Duration::from_millis(20);
const REBUILD_ATTEMPTS: u32 = 50;
/// For how many of its latest applied entries a server keeps the state hash, for comparison.
const HASHES_KEPT: usize = 64;

/// A step of self-repair.
#[derive(Clone, Copy, Debug)]
pub enum Repair {
    /// The leader compares the servers' state digests. New damage may be injected afterwards.
    Verify,
    /// A server with damaged data looks for a leader to copy from.
    Rejoin {
        /// The damaged server.
        node: usize,
    },
    /// A diverged server tries to replace its state.
    Rebuild {
        /// The diverged server.
        node: usize,
        /// A server in the majority, whose state is copied.
        source: usize,
        /// The attempts that remain.
        attempts: u32,
    },
}

impl World {
    pub(super) fn start_repairs(&mut self) {
        if self.options.self_repair {
            self.schedule(VERIFY_INTERVAL, Event::Repair(Repair::Verify));
        }
    }

    pub(super) fn await_rejoin(&mut self, node: usize) {
        self.schedule(RETRY_PAUSE, Event::Repair(Repair::Rejoin { node }));
    }

    pub(super) fn record_state_hash(&mut self, node: usize) {
        let server = &mut self.servers[node];
        if self.options.self_repair {
            server.recent_hashes.insert(
                server.state_machine.last_applied,
                (server.state_machine.hash, server.state_machine.divergence),
            );
            if server.recent_hashes.len() > HASHES_KEPT {
                server.recent_hashes.pop_first();
            }
        }
    }

    pub(super) fn repair(&mut self, step: Repair) {
        match step {
            Repair::Verify => {
                self.verify();
                if self.is_injecting_faults() {
                    self.inject_damage();
                }
                self.start_repairs();
            }
            Repair::Rejoin { node } => self.rejoin(node),
            Repair::Rebuild { node, source, attempts } => {
                if !self.rebuild(node, source) && attempts > 0 {
                    self.schedule(
                        RETRY_PAUSE,
                        Event::Repair(Repair::Rebuild { node, source, attempts: attempts - 1 }),
                    );
                }
            }
        }
    }

    fn inject_damage(&mut self) {
        let node = self.repairs_random.random_range(0..self.servers.len());
        let roll = self.repairs_random.random_range(0..10);
        if !self.servers[node].is_up() || self.servers[node].disk.is_failing() {
            return;
        }
        let diverged_count =
            self.servers.iter().filter(|server| server.state_machine.divergence != 0).count();
        match roll {
            0 => self.corrupt_disk(node, VERIFY_INTERVAL),
            1 | 2 => self.damage_running_log(node),
            // Servers with the same divergence can form a majority.
            3..=6 if diverged_count == 0 || roll == 3 => {
                self.servers[node].state_machine.divergence = self.repairs_random.random_range(1..3);
                self.record_coverage("states diverged");
            }
            _ => {}
        }
    }

    /// Corrupts the log files of a running server, and checks that it can rewrite them from memory.
    fn damage_running_log(&mut self, node: usize) {
        let disk = &mut self.servers[node].disk;
        let (base, entries, commit) =
            (disk.log.last_compacted, disk.log.entries.iter().cloned().collect(), disk.log.commit);
        let state = Recovered { hard_state: disk.hard_state.clone(), base, entries, commit };
        if let Some(files) = &mut disk.files {
            let verdict = files.damage_and_rewrite(&mut self.repairs_random, &state);
            self.check("repair", verdict);
            self.record_coverage("logs rewritten");
        }
    }

    /// Replaces the corrupt data of a stopped server with a snapshot from the leader, and restarts it.
    fn rejoin(&mut self, node: usize) {
        if self.servers[node].is_up()
            || !self.servers[node].disk.files.as_ref().is_some_and(Files::is_corrupted)
        {
            return;
        }
        // A real server does a linearizable read before it fetches the snapshot, so the leader must be up to date.
        let is_current = |leader: &usize| {
            let server = &self.servers[*leader];
            server
                .core
                .as_ref()
                .is_some_and(|core| core.commit_index() == server.state_machine.last_applied.index)
                && self
                    .servers
                    .iter()
                    .filter_map(|other| other.core.as_ref())
                    .all(|core| core.commit_index() <= server.state_machine.last_applied.index)
        };
        let Some(leader) = liveness::established_leader(&self.servers).filter(is_current) else {
            return self.await_rejoin(node);
        };
        let (snapshot, suffix) = (
            self.servers[leader].state_machine.snapshot(),
            format!("damaged-{}", self.servers[node].lost_disks.len()),
        );
        let Some(mut files) = self.servers[node].disk.files.take() else { return };
        let replaced = files.replace_damaged(&snapshot, &suffix);
        self.check("repair", replaced.map_err(|error| error.to_string()));
        self.wipe_disk(node);
        (self.servers[node].disk.files, self.servers[node].disk.snapshots) = (Some(files), vec![snapshot]);
        self.record_coverage("damaged servers rejoined");
        self.start(node);
    }

    /// Compares the servers' digests at the latest entry that the most servers have applied, and rebuilds the diverged
    /// ones. Some of the digests are lost in transit.
    fn verify(&mut self) {
        let Some(leader) = liveness::established_leader(&self.servers) else { return };
        let Some(members) = self.servers[leader].core.as_ref().map(|core| core.configuration().clone())
        else {
            return;
        };
        let holders = |id| self.servers.iter().filter(|server| server.recent_hashes.contains_key(id)).count();
        let Some(at) = self.servers[leader].recent_hashes.keys().max_by_key(|id| holders(id)).copied() else {
            return;
        };
        let states: BTreeMap<ServerId, (u64, u64)> = self
            .servers
            .iter()
            .filter_map(|server| Some((server.id().clone(), *server.recent_hashes.get(&at)?)))
            .collect();
        let mut digests: BTreeMap<_, _> = states
            .iter()
            .map(|(id, (hash, divergence))| (id.clone(), Digest::new(0, hash_number(*hash, *divergence))))
            .collect();
        digests.retain(|_, _| !chance_per_mille(&mut self.repairs_random, 30));
        let diverged = match digest::compare(&members, &digests) {
            Verdict::Agree | Verdict::Incomplete => return,
            Verdict::Diverged(diverged) => diverged,
            // This deliberately planted bug treats the leader's state as correct when there is no majority.
            _ if self.options.mutant == Some(Mutant::RepairTrustsLeader) => {
                let own = digests.get(self.servers[leader].id());
                digests.iter().filter(|(_, digest)| Some(*digest) != own).map(|(id, _)| id.clone()).collect()
            }
            _ => return self.record_coverage("differences only reported"),
        };
        let is_correct = |id: &ServerId| states.get(id).is_some_and(|(_, divergence)| *divergence == 0);
        let is_diverged = |id: &ServerId| states.get(id).is_some_and(|(_, divergence)| *divergence != 0);
        let diverged_are_minority =
            2 * members.all_servers().filter(|server| is_diverged(&server.id)).count()
                <= members.all_servers().count();
        let position = |id: &ServerId| self.servers.iter().position(|server| server.id() == id);
        let source = members
            .all_servers()
            .find(|server| !diverged.contains(&server.id))
            .and_then(|server| position(&server.id));
        let nodes: Vec<usize> = diverged.iter().filter_map(position).collect();
        if let Some(correct) = diverged.iter().find(|id| is_correct(id)).filter(|_| diverged_are_minority) {
            return self
                .check("repair", Err(format!("{correct} is rebuilt although its state at {at} is correct")));
        }
        for (node, source) in nodes.into_iter().filter_map(|node| Some((node, source?))) {
            self.repair(Repair::Rebuild { node, source, attempts: REBUILD_ATTEMPTS });
        }
    }

    /// Replaces a server's state with a snapshot from `source`, as the production driver does. Returns whether the
    /// snapshot was usable.
    fn rebuild(&mut self, node: usize, source: usize) -> bool {
        let (server, snapshot) = (&self.servers[node], self.servers[source].state_machine.snapshot());
        let (Some(core), last) = (&server.core, snapshot.meta.last) else { return false };
        // A server that is abandoning a restore is rolling back a backup that never committed.
        let is_busy = server.snapshotting
            || server.restoring > 0
            || server.pending_restore.is_some()
            || core.is_abandoning_restore();
        let is_newer = last.index >= server.state_machine.last_applied.index
            && core.snapshot().is_none_or(|own| own.last.index < last.index);
        let is_committed = last.index <= core.commit_index() && core.term_at(last.index) == Some(last.term);
        if is_busy
            || server.disk.is_failing()
            || server.paused_until > self.now
            || !is_newer
            || !is_committed
            || last.index.0 == 0
        {
            return false;
        }
        match self.servers[node].disk.store_snapshot(snapshot) {
            Ok(Some(meta)) => {
                let verdict = self.spec_checker.check_snapshot(node, &meta);
                self.check("specification", verdict);
                self.restore(node, &meta);
                self.step(node, Input::SnapshotTaken { meta });
                self.servers[node].core.iter_mut().for_each(raft::core::RaftCore::compact_to_snapshot);
                self.step(node, Input::Tick);
                self.record_coverage("diverged states rebuilt");
            }
            stored => self.check("repair", stored.map(drop)),
        }
        true
    }
}
