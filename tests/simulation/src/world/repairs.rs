//! Drives the repair core, and injects damage to files and states. Recovery needs the real driver, so
//! `raft/tests/system/driver_simulation/forks` simulates it.
//!
//! All other invariants still apply, so no acknowledged write may be lost. In addition, no correct server may be
//! rebuilt while the correct servers are a majority, and in the end the replicas agree.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft::digest::{Digest, Verdict};
use raft::internals::repair::{self, Builds, Comparison, Effect, MemberCondition, View};
use raft::storage::Recovered;
use raft::{Role, ServerId};
use rand::RngExt;

use super::{Event, World};
use crate::check::liveness;
use crate::mutant::Mutant;
use crate::random::{chance_per_mille, hash_number};
use crate::server::SimServer;

const TICK: Duration = Duration::from_millis(150);
const VERIFY_INTERVAL: Duration = Duration::from_millis(100);
/// For how many of its latest applied entries a server keeps the state hash, for comparison.
const HASHES_KEPT: usize = 64;

/// A step of self-repair.
#[derive(Clone, Copy, Debug)]
pub enum Repair {
    /// Each repair core observes its server. New damage may be injected afterwards.
    Tick,
    /// A server with damaged data looks for another to copy from.
    Rejoin {
        /// The damaged server.
        node: usize,
    },
    /// A diverged server tries to replace its state.
    Rebuild {
        /// The diverged server.
        node: usize,
        /// The process that rebuilds.
        generation: u64,
    },
}

impl World {
    pub(super) fn start_repairs(&mut self) {
        if self.options.self_repair {
            self.schedule(TICK, Event::Repair(Repair::Tick));
        }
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
                } else {
                    self.unblock_all();
                }
                self.start_repairs();
            }
            Repair::Rejoin { node } => self.rejoin(node),
            Repair::Rebuild { node, generation } if self.is_same_process(node, generation) => {
                self.poll_rebuild(node);
            }
            Repair::Rebuild { .. } => {}
        }
    }

    fn condition(&self, node: usize) -> MemberCondition {
        let server = &self.servers[node];
        let running = server.repair.as_ref().zip(server.core.as_ref());
        MemberCondition {
            process: server.generation,
            is_quarantined: server.is_quarantined,
            is_copy: running.is_none_or(|(repair, core)| repair.is_copy(core.restored_index())),
            is_unreadable: false,
        }
    }

    pub(super) fn node_of(&self, id: &ServerId) -> Option<usize> {
        self.servers.iter().position(|server| server.id() == id)
    }

    /// Passes an input to a server's repair core, and performs the effects.
    pub(super) fn drive_repair(
        &mut self,
        node: usize,
        input: impl FnOnce(&mut repair::Repair, &mut Vec<Effect>),
    ) {
        let Some(core) = &self.servers[node].core else { return };
        let members =
            (0..self.servers.len()).map(|node| (self.servers[node].id().clone(), self.condition(node)));
        let others =
            core.configuration().all_servers().map(|it| it.id.clone()).filter(|id| *id != core.me().id);
        let view = View {
            now: self.now,
            // Fast enough for the daily limit on rebuilds to expire.
            unix_ms: self.now.as_nanos() / 25,
            snapshot: core.snapshot().map(|meta| meta.last).unwrap_or_default(),
            restored: core.restored_index(),
            blocked: self.servers[node]
                .is_blocked
                .then(|| others.filter(|id| self.node_of(id).is_some()).collect()),
            members: (core.role() == Role::Leader).then(|| members.collect()),
            ..View::default()
        };
        let server = &mut self.servers[node];
        let mut effects = Vec::new();
        let repair = server.repair.get_or_insert_with(|| {
            repair::Repair::new(VERIFY_INTERVAL, server.repair_record.clone(), view.snapshot)
        });
        repair.observe(view.clone(), &mut effects);
        input(repair, &mut effects);
        repair.observe(view, &mut effects);
        let mut verifies = false;
        for effect in effects {
            self.trace(|| format!("{} repair -> {effect:?}", self.servers[node].id()));
            match effect {
                Effect::Store(record) => self.servers[node].repair_record = record,
                Effect::Verify => verifies = true,
                Effect::Rebuild { source, .. } => {
                    self.begin_rebuild(node, self.node_of(&source).expect("a source is a simulated server"));
                }
                Effect::Quarantine(quarantined) => self.servers[node].is_quarantined = quarantined,
                Effect::TransferLeadership => {
                    self.record_coverage("transfers by quarantined leaders");
                    self.transfer_leadership(node, None);
                }
                Effect::Report(_) => {}
            }
        }
        // This drives the core again, so all earlier effects come first.
        if verifies {
            let succeeded = self.verify(node, None).is_some();
            self.servers[node].repair.iter_mut().for_each(|repair| repair.verified(succeeded));
        }
    }

    /// Stands for the operator, who starts the previous version where no copy has succeeded.
    fn unblock_all(&mut self) {
        for node in 0..self.servers.len() {
            if std::mem::take(&mut self.servers[node].is_blocked) {
                self.schedule_apply(node);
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
            8 => {
                self.servers[node].is_blocked = true;
                // A blocked server has no digest.
                self.servers[node].recent_hashes.clear();
            }
            7 => self.shorten_log(node),
            // A deploy that is rolled back.
            9 if node == 0 => self.drive_repair(node, |repair, _| {
                repair.started(1, true);
                repair.started(0, true);
            }),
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
        let base = disk.log.last_compacted;
        let entries = disk.log.entries.iter().cloned().collect();
        let commit = disk.log.commit;
        let state = Recovered { hard_state: disk.hard_state.clone(), base, entries, commit };
        if let Some(files) = &mut disk.files {
            let verdict = files.damage_and_rewrite(&mut self.repairs_random, &state);
            self.check("repair", verdict);
            self.record_coverage("logs rewritten");
        }
    }

    fn shorten_log(&mut self, node: usize) {
        let is_safe = self.can_lose_permanently(&BTreeSet::from([node]));
        let disk = &mut self.servers[node].disk;
        let is_idle = disk.queue.is_empty() && disk.snapshot_in_progress.is_none();
        if let Some(files) = disk.files.as_mut().filter(|_| is_safe && is_idle)
            && files.shorten_log(&mut self.repairs_random).is_ok()
        {
            self.record_coverage("logs shortened");
            self.crash(node);
            self.start(node);
        }
    }

    /// The members in a running server's configuration, except those that stay broken.
    fn working_members(&self, of: usize) -> impl Iterator<Item = &SimServer> {
        let nodes = self.core(of).configuration().all_servers().filter_map(|member| self.node_of(&member.id));
        nodes.filter(|node| !self.left_broken.contains(node)).map(|node| &self.servers[node])
    }

    pub(super) fn has_quarantined_member(&self) -> bool {
        let leader = liveness::established_leader(&self.servers);
        let is_member =
            |id| leader.is_none_or(|leader| self.core(leader).configuration().server(id).is_some());
        self.servers.iter().any(|server| server.is_quarantined && is_member(server.id()))
    }

    /// Compares the servers' digests at the latest entry that the most servers have applied, and delivers the
    /// verdicts. Some of the digests are lost in transit. `keep` is the state that an operator declares sound.
    fn verify(&mut self, leader: usize, keep: Option<&ServerId>) -> Option<Verdict> {
        let members = self.servers[leader].core.as_ref()?.configuration().clone();
        let holders =
            |id| self.working_members(leader).filter(|server| server.recent_hashes.contains_key(id)).count();
        let at = *self.servers[leader].recent_hashes.keys().max_by_key(|id| holders(id))?;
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
        let repairs = digests.keys().filter_map(|id| self.servers[self.node_of(id)?].repair.as_ref());
        let builds: Vec<Builds> = repairs.map(|it| it.builds().clone()).collect();
        if Builds::may_explain(&members, &digests, &builds) {
            self.record_coverage("differences after a deploy");
            digests.values_mut().for_each(|digest| digest.is_copy = true);
        }
        let own = self.servers[leader].id();
        let trusted = keep.or((self.options.mutant == Some(Mutant::RepairTrustsLeader)).then_some(own));
        let is_diverged = |id: &ServerId| states.get(id).is_some_and(|(_, divergence)| *divergence != 0);
        // While there are faults, a wrong state without a digest counts as one that cannot be read.
        let ids = || members.all_servers().map(|server| server.id.clone());
        let unreadable = ids()
            .filter(|id| self.is_injecting_faults() && is_diverged(id) && !digests.contains_key(id))
            .map(|id| (id, 0));
        let quarantined =
            ids().filter(|id| self.node_of(id).is_some_and(|it| self.servers[it].is_quarantined));
        let Comparison { result, verdicts } =
            Comparison::new(own, &members, at.index, &digests, trusted).ok()?.with_unreadable(
                own,
                &members,
                at.index,
                &digests,
                &unreadable.collect(),
                &quarantined.collect(),
            );
        if !matches!(result, Verdict::Agree | Verdict::Incomplete | Verdict::Diverged(_)) {
            self.record_coverage("differences only reported");
        }
        let is_correct = |id: &ServerId| states.get(id).is_some_and(|(_, divergence)| *divergence == 0);
        let diverged_are_minority =
            members.voters().filter(|voter| is_diverged(&voter.id)).count() < members.quorum();
        for (id, verdict) in verdicts {
            if !verdict.sources.is_empty() && is_correct(&id) && diverged_are_minority && keep.is_none() {
                self.check("repair", Err(format!("{id} is rebuilt although its state at {at} is correct")));
            }
            let (Some(node), digest) = (self.node_of(&id), Some(verdict.digest)) else { continue };
            self.drive_repair(node, |repair, effects| _ = repair.judged(verdict, digest, effects));
        }
        Some(result)
    }

    /// Requests a verification, and keeps the leader's state if no majority decides.
    pub(super) fn verify_as_operator(&mut self, leader: usize) {
        let is_undecided = match self.verify(leader, None) {
            Some(Verdict::NoMajority | Verdict::DifferIncomplete) => true,
            Some(Verdict::Incomplete) => self.working_members(leader).any(|it| self.has_lost_its_sources(it)),
            _ => false,
        };
        if is_undecided {
            let id = self.servers[leader].id().clone();
            self.verify(leader, Some(&id));
        }
    }

    /// Whether the servers that a quarantined one must copy are all lost, or quarantined too.
    fn has_lost_its_sources(&self, server: &SimServer) -> bool {
        let Some(verdict) = &server.repair_record.diverged else { return false };
        let mut sources = verdict.sources.iter().filter_map(|id| self.node_of(id));
        sources.all(|node| self.left_broken.contains(&node) || self.servers[node].is_quarantined)
    }

    /// Checks that every quarantine ends and the members reach one state.
    pub(super) fn check_replicas_agree(&mut self, limit: Duration) {
        let mut deadline = self.now + limit;
        let mut has_operator_acted = false;
        while self.options.self_repair && self.failure.is_none() {
            if let Some(leader) = liveness::established_leader(&self.servers) {
                let own = &self.servers[leader];
                let agrees = |server: &SimServer| {
                    server.is_up()
                        && !server.is_quarantined
                        && server.state_machine.divergence == own.state_machine.divergence
                };
                if self.working_members(leader).all(agrees) {
                    return;
                }
                self.verify_as_operator(leader);
                // One barrier for each tick would be more than a slow cluster can commit.
                if self.core(leader).commit_index() == self.core(leader).last().index {
                    self.barrier(leader);
                }
            }
            if self.now > deadline && !has_operator_acted && self.end_dead_end() {
                has_operator_acted = true;
                deadline = self.now + limit;
            }
            if self.now > deadline {
                let state = |it: &SimServer| (it.is_up(), it.is_quarantined, it.state_machine.divergence);
                let states: Vec<_> = self.servers.iter().map(state).collect();
                self.check(
                    "repair",
                    Err(format!("the replicas do not agree; (up, quarantined, divergence): {states:?}")),
                );
            }
            self.run_until(TICK, |_| false);
        }
    }
}
