//! Drives the repair core, and injects damage to files and states. Recovery needs the real driver, so
//! `raft/tests/driver_simulation/repair` simulates it.
//!
//! All other invariants still apply, so no acknowledged write may be lost. In addition, no correct server may be
//! rebuilt while the correct servers are a majority.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::core::Input;
use raft::digest::{Digest, Verdict};
use raft::repair::{self, Comparison, Effect, MemberCondition, View};
use raft::storage::Recovered;
use raft::{Role, ServerId};
use rand::RngExt;

use super::{Event, World};
use crate::check::liveness;
use crate::disk::files::Files;
use crate::mutant::Mutant;
use crate::random::{chance_per_mille, hash_number};

const TICK: Duration = Duration::from_millis(150);
const VERIFY_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_millis(20);
const REBUILD_ATTEMPTS: u32 = 50;
/// For how many of its latest applied entries a server keeps the state hash, for comparison.
const HASHES_KEPT: usize = 64;

/// A step of self-repair.
#[derive(Clone, Copy, Debug)]
pub enum Repair {
    /// Each repair core observes its server. New damage may be injected afterwards.
    Tick,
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
            self.schedule(TICK, Event::Repair(Repair::Tick));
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
            Repair::Tick => {
                (0..self.servers.len()).for_each(|node| self.drive_repair(node, |_, _| {}));
                if self.is_injecting_faults() {
                    self.inject_damage();
                }
                self.start_repairs();
            }
            Repair::Rejoin { node } => self.rejoin(node),
            Repair::Rebuild { node, source, attempts } => match self.rebuild(node, source) {
                Err(_) if attempts > 0 => self.schedule(
                    RETRY_PAUSE,
                    Event::Repair(Repair::Rebuild { node, source, attempts: attempts - 1 }),
                ),
                result => self.drive_repair(node, |repair, effects| {
                    repair.rebuilt(result.map_err(Into::into), effects);
                }),
            },
        }
    }

    fn condition(&self, node: usize) -> MemberCondition {
        let server = &self.servers[node];
        let running = server.repair.as_ref().zip(server.core.as_ref());
        MemberCondition {
            process: server.generation,
            is_quarantined: server.repair_record.diverged.is_some(),
            is_copy: running.is_none_or(|(repair, core)| repair.is_copy(core.restored_index())),
        }
    }

    fn node_of(&self, id: &ServerId) -> Option<usize> {
        self.servers.iter().position(|server| server.id() == id)
    }

    /// Passes an input to a server's repair core, and performs the effects.
    fn drive_repair(&mut self, node: usize, input: impl FnOnce(&mut repair::Repair, &mut Vec<Effect>)) {
        let Some(core) = &self.servers[node].core else { return };
        let members =
            (0..self.servers.len()).map(|node| (self.servers[node].id().clone(), self.condition(node)));
        let view = View {
            now: self.now,
            snapshot: core.snapshot().map(|meta| meta.last).unwrap_or_default(),
            restored: core.restored_index(),
            members: (core.role() == Role::Leader).then(|| members.collect()),
            ..View::default()
        };
        let (server, mut effects) = (&mut self.servers[node], Vec::new());
        let repair = server.repair.get_or_insert_with(|| {
            repair::Repair::new(VERIFY_INTERVAL, server.repair_record.clone(), view.snapshot)
        });
        repair.observe(view.clone(), &mut effects);
        input(repair, &mut effects);
        repair.observe(view, &mut effects);
        for effect in effects {
            match effect {
                Effect::Store(record) => self.servers[node].repair_record = record,
                Effect::Verify => {
                    self.verify(node);
                    self.servers[node].repair.iter_mut().for_each(|repair| repair.verified(true));
                }
                Effect::Rebuild { source, .. } => {
                    let Some(source) = self.node_of(&source) else { continue };
                    self.schedule(
                        RETRY_PAUSE,
                        Event::Repair(Repair::Rebuild { node, source, attempts: REBUILD_ATTEMPTS }),
                    );
                }
                // A divergence changes no response here, and the faults move leadership often enough.
                Effect::Quarantine(_) | Effect::TransferLeadership | Effect::Report(_) => {}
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
            0 => self.corrupt_disk(node, TICK),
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

    /// Compares the servers' digests at the latest entry that the most servers have applied, and delivers the
    /// verdicts. Some of the digests are lost in transit.
    fn verify(&mut self, leader: usize) {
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
        let digest = |id: &ServerId| {
            let (hash, divergence) = *states.get(id)?;
            Some((
                id.clone(),
                Digest::new(0, hash_number(hash, divergence))
                    .copied(self.condition(self.node_of(id)?).is_copy),
            ))
        };
        let mut digests: BTreeMap<_, _> =
            members.all_servers().filter_map(|server| digest(&server.id)).collect();
        digests.retain(|_, _| !chance_per_mille(&mut self.repairs_random, 30));
        let own = self.servers[leader].id();
        let keep = (self.options.mutant == Some(Mutant::RepairTrustsLeader)).then_some(own);
        let Ok(Comparison { result, verdicts }) = Comparison::new(own, &members, at.index, &digests, keep)
        else {
            return;
        };
        if !matches!(result, Verdict::Agree | Verdict::Incomplete | Verdict::Diverged(_)) {
            self.record_coverage("differences only reported");
        }
        let is_correct = |id: &ServerId| states.get(id).is_some_and(|(_, divergence)| *divergence == 0);
        let is_diverged = |id: &ServerId| states.get(id).is_some_and(|(_, divergence)| *divergence != 0);
        let diverged_are_minority =
            members.voters().filter(|voter| is_diverged(&voter.id)).count() < members.quorum();
        for (id, verdict) in verdicts {
            if !verdict.sources.is_empty() && is_correct(&id) && diverged_are_minority {
                return self
                    .check("repair", Err(format!("{id} is rebuilt although its state at {at} is correct")));
            }
            let (Some(node), digest) = (self.node_of(&id), Some(verdict.digest)) else { continue };
            self.drive_repair(node, |repair, effects| _ = repair.judged(verdict, digest, effects));
        }
    }

    /// Replaces a server's state with a snapshot from `source`.
    fn rebuild(&mut self, node: usize, source: usize) -> Result<(), &'static str> {
        let (server, snapshot) = (&self.servers[node], self.servers[source].state_machine.snapshot());
        let core = server.core.as_ref().ok_or("down")?;
        core.check_replacement(snapshot.meta.last, server.state_machine.last_applied.index)?;
        let is_busy = server.snapshotting || server.restoring > 0 || server.pending_restore.is_some();
        if is_busy || server.disk.is_failing() || server.paused_until > self.now {
            return Err("busy");
        }
        match self.servers[node].disk.store_snapshot(snapshot) {
            Ok(Some(meta)) => {
                let verdict = self.spec_checker.check_snapshot(node, &meta);
                self.check("specification", verdict);
                self.restore(node, &meta);
                self.step(node, Input::SnapshotTaken { meta: meta.clone() });
                self.servers[node].core.iter_mut().for_each(|core| core.state_replaced(&meta));
                self.step(node, Input::Tick);
                self.record_coverage("diverged states rebuilt");
            }
            stored => self.check("repair", stored.map(drop)),
        }
        Ok(())
    }
}
