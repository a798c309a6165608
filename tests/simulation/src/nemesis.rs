//! The fault injector (a nemesis, as in Jepsen): crashes, restarts, partitions, pauses, clock faults, bursts of message
//! loss, and disks that slow down, stall, fail to sync, fill up or corrupt data. Ids in parentheses refer to
//! `tests/simulation/catalogue.md`.
//!
//! Methods that end in `_for` inject a fault that lasts for about the given duration.

mod compound_faults;

use std::collections::BTreeSet;
use std::time::Duration;

use raft::core::Input;
use rand::RngExt;

use crate::options::Options;
use crate::random::{Random, between, chance_per_mille, stream};
use crate::world::{Event, World};

pub use compound_faults::FaultStep;

/// The source of random faults.
#[derive(Debug)]
pub struct Nemesis {
    random: Random,
    /// The number of faults started, including skipped ones.
    pub faults_started: u64,
}

impl Nemesis {
    /// Creates the nemesis for a seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { random: stream(seed, "faults"), faults_started: 0 }
    }

    /// Counts a fault and returns whether `Options::skip` suppresses it. If that option is set, each fault gets its own
    /// random stream, so that skipping one does not change the others.
    fn skip_next_fault(&mut self, options: &Options) -> bool {
        let number = self.faults_started;
        self.faults_started += 1;
        let Some(skip) = &options.skip else { return false };
        self.random = stream(options.seed, &format!("fault {number}"));
        skip.contains(&number)
    }
}

impl World {
    pub(crate) fn inject_fault(&mut self) {
        let skipped = self.nemesis.skip_next_fault(&self.options);
        let interval = self.options.fault_interval;
        // Note which servers have recovered from an earlier data loss.
        self.update_readmissions();
        let next = interval.mul_f64(self.nemesis.random.random_range(0.1..2.0));
        self.schedule(next, Event::Fault);
        if skipped {
            return;
        }
        let random = &mut self.nemesis.random;
        let mut node = random.random_range(0..self.servers.len());
        // Faults on the leader are the most disruptive.
        if chance_per_mille(random, 400)
            && let Some(leader) = self.servers.iter().position(crate::server::SimServer::leads)
        {
            node = leader;
        }
        match random.random_range(0..1000) {
            0..=59 => return self.pause_leader(),
            60..=119 => return self.restart_during_partition(),
            120..=169 => return self.inject_stray_timeout_now(),
            170..=229 => return self.schedule_depose(),
            _ => {}
        }
        let random = &mut self.nemesis.random;
        let target_lease = self.options.config.lease_reads && chance_per_mille(random, 300);
        let roll = random.random_range(0..100);
        let duration = between(random, Duration::from_millis(5), Duration::from_millis(2500));
        if target_lease && self.challenge_lease(duration) {
            return;
        }
        match roll {
            0..=29 => self.crash_for(node, duration),
            30..=33 => (0..self.servers.len()).for_each(|node| self.crash_for(node, duration / 4)),
            34..=49 => self.isolate_for(node, duration),
            50..=61 => self.partition_for(duration),
            62..=64 => self.transfer_and_isolate_for(duration),
            65..=76 => self.cut_one_way_links_for(duration),
            77..=81 => self.pause(node, duration / 2),
            82..=84 => self.disturb_clock(node, duration / 4),
            85..=88 => {
                self.record_coverage("slow disks");
                self.servers[node].disk.slow_until = self.now + duration;
            }
            89..=90 => {
                self.record_coverage("stalled disks");
                let disk = &mut self.servers[node].disk;
                disk.busy_until = disk.busy_until.max(self.now + duration);
            }
            91 => self.fail_disk_for(node, duration),
            92..=93 => self.degrade_disk_for(node, duration),
            94 => self.corrupt_disk(node, duration),
            95 => self.wipe_for(node, duration),
            _ => {
                self.record_coverage("bursts of loss");
                // Per mille.
                self.network.loss = 400;
                self.schedule(duration, Event::HealNetwork);
            }
        }
    }

    /// Sometimes restarts the server from an older copy of its disk, instead of a plain crash (D12). This requires that
    /// a copy exists, and that the other servers hold what the copy lacks. Returns whether the disk was rolled back.
    fn maybe_roll_back_disk(&mut self, node: usize, duration: Duration) -> bool {
        let Some(copy) =
            self.servers[node].disk_copy.take_if(|_| chance_per_mille(&mut self.nemesis.random, 300))
        else {
            return false;
        };
        let rolls_back = !self.servers[node].permanently_down && self.can_roll_back(node, &copy);
        if rolls_back {
            self.roll_back_disk(node, copy);
            self.schedule_late_restart(node, duration);
        }
        rolls_back
    }

    /// Schedules a restart late enough that all messages to the old process have expired.
    fn schedule_late_restart(&mut self, node: usize, duration: Duration) {
        let generation = self.servers[node].generation;
        self.schedule(duration.max(Duration::from_millis(1200)), Event::Restart { node, generation });
    }

    /// Restarts a server with the same id and an empty disk (D12).
    fn wipe_for(&mut self, node: usize, duration: Duration) {
        if self.servers[node].permanently_down || !self.can_wipe(node) {
            return;
        }
        self.wipe_disk(node);
        self.schedule_late_restart(node, duration);
    }

    fn crash_for(&mut self, node: usize, duration: Duration) {
        if self.maybe_roll_back_disk(node, duration) {
            return;
        }
        let was_up = self.servers[node].is_up();
        // The server may restart at a new address.
        let moves = was_up && self.should_move(node);
        self.crash(node);
        if moves {
            self.move_server(node);
        }
        if was_up && self.should_copy_disk() {
            self.servers[node].disk_copy = self.copy_disk(node);
        }
        let generation = self.servers[node].generation;
        // Often restart almost at once, so that messages in flight reach the next process.
        let duration =
            if chance_per_mille(&mut self.nemesis.random, 300) { duration / 100 } else { duration };
        self.schedule(duration, Event::Restart { node, generation });
    }

    fn isolate_for(&mut self, node: usize, duration: Duration) {
        self.record_coverage("isolations");
        self.isolate(node);
        self.schedule(duration, Event::HealNetwork);
    }

    fn partition_for(&mut self, duration: Duration) {
        self.record_coverage("partitions");
        let sides: u32 = self.nemesis.random.random();
        for a in 0..self.servers.len() {
            for b in 0..a {
                if (sides >> a) & 1 != (sides >> b) & 1 {
                    self.network.cut(a, b);
                }
            }
        }
        self.schedule(duration, Event::HealNetwork);
    }

    fn cut_one_way_links_for(&mut self, duration: Duration) {
        self.record_coverage("one-way cuts");
        for from in 0..self.servers.len() {
            for to in 0..self.servers.len() {
                if from != to && chance_per_mille(&mut self.nemesis.random, 250) {
                    self.network.cuts.insert((from, to));
                }
            }
        }
        self.schedule(duration, Event::HealNetwork);
    }

    /// Starts a leadership transfer and then isolates the old leader, which keeps believing that it leads.
    fn transfer_and_isolate_for(&mut self, duration: Duration) {
        let Some(leader) = self.servers.iter().position(crate::server::SimServer::leads) else { return };
        self.record_coverage("leaders isolated during a transfer");
        let inbound_only = chance_per_mille(&mut self.nemesis.random, 500);
        self.transfer_leadership(leader, None);
        let after = between(&mut self.nemesis.random, Duration::ZERO, self.options.delay.1 * 2);
        self.schedule(after, Event::FaultStep(FaultStep::Isolate { node: leader, inbound_only }));
        self.schedule(after + duration, Event::HealNetwork);
    }

    /// Pauses the leader for about as long as the others need to elect a new one (L07).
    fn pause_leader(&mut self) {
        let Some(leader) = self.servers.iter().position(crate::server::SimServer::leads) else { return };
        let timeout = self.options.config.election_timeout;
        let duration = between(&mut self.nemesis.random, timeout, timeout * 2);
        self.pause(leader, duration);
    }

    /// Delivers a TimeoutNow that is stale or not from the leader (E18).
    fn inject_stray_timeout_now(&mut self) {
        let random = &mut self.nemesis.random;
        let (from, to) =
            (random.random_range(0..self.servers.len()), random.random_range(0..self.servers.len()));
        let terms_behind = random.random_range(0..3);
        let Some(core) =
            self.servers[to].core.as_ref().filter(|core| from != to && core.term().0 > terms_behind)
        else {
            return;
        };
        let from_leader = core.leader().is_some_and(|leader| leader.id == self.servers[from].peer.id);
        if (from_leader && terms_behind == 0) || self.servers[to].disk.is_failing() {
            return;
        }
        let term = raft::Term(core.term().0 - terms_behind);
        self.record_coverage("stray TimeoutNow");
        self.inject_request(from, to, raft::core::Request::TimeoutNow { term: Some(term) });
        self.injected_responses.clear();
    }

    fn pause(&mut self, node: usize, duration: Duration) {
        self.record_coverage("pauses");
        self.fault_coverage.on_pause(&self.servers[node], self.options.config.lease_reads);
        self.servers[node].paused_until = self.now + duration;
    }

    pub(crate) fn fail_disk_for(&mut self, node: usize, duration: Duration) {
        if !self.servers[node].is_up() || self.servers[node].disk.failed {
            return;
        }
        self.record_coverage("failed disks");
        self.servers[node].disk.failed = true;
        self.step(node, Input::StorageFailed);
        // The operator restarts the server later, unless it has restarted by then.
        let generation = self.servers[node].generation;
        self.schedule(duration, Event::ReplaceDisk { node, generation });
    }

    /// Makes the disk's syncs fail, or fills the disk. The operator replaces it after `duration`.
    fn degrade_disk_for(&mut self, node: usize, duration: Duration) {
        let server = &mut self.servers[node];
        if server.core.is_none() || server.disk.is_failing() {
            return;
        }
        let Some(files) = &mut server.disk.files else { return self.fail_disk_for(node, duration) };
        let random = &mut self.nemesis.random;
        let counter = if chance_per_mille(random, 500) {
            files.fail_syncs(random);
            "disks that fail to sync"
        } else {
            files.fill(random);
            "full disks"
        };
        let generation = server.generation;
        self.record_coverage(counter);
        self.schedule(duration, Event::ReplaceDisk { node, generation });
    }

    /// Corrupts a server's stored data, if the cluster can tolerate losing that server permanently.
    pub(crate) fn corrupt_disk(&mut self, node: usize, duration: Duration) {
        if self.servers[node].permanently_down
            || self.servers[node].disk.files.is_none()
            || !self.can_lose_permanently(&BTreeSet::from([node]))
        {
            return;
        }
        self.crash(node);
        let server = &mut self.servers[node];
        let Some(files) = &mut server.disk.files else { return };
        if let Some(damage) = files.corrupt(&mut self.nemesis.random) {
            self.trace(|| format!("{node}: damage at {}", damage.location));
            self.record_coverage("disk corruptions");
            if damage.in_length_field {
                self.record_coverage("corrupted record lengths");
            }
        }
        let generation = self.servers[node].generation;
        self.schedule(duration / 4, Event::Restart { node, generation });
    }

    fn disturb_clock(&mut self, node: usize, by: Duration) {
        let now = self.now;
        let drift = self.options.drift;
        let random = &mut self.nemesis.random;
        // Leases assume bounded drift. A forward jump ends the holder's own lease early, which is safe, but it also
        // lets a follower vote while the lease is still valid. So only a leader's clock may jump, and not in runs that
        // restore backups, where a new leader has to wait out its predecessor's lease.
        let has_leases = self.options.config.lease_reads;
        let has_restores = !self.options.restore_interval.is_zero();
        let may_jump = !has_leases || (self.servers[node].leads() && !has_restores);
        if drift > 0 && (!may_jump || chance_per_mille(random, 500)) {
            let drift = crate::random::drift(random, drift);
            self.servers[node].clock.set_drift(now, drift);
            self.record_coverage("clock rate changes");
        } else if !has_leases && self.options.autopilot.is_none() && chance_per_mille(random, 300) {
            self.servers[node].clock.suspend(now, by);
            self.servers[node].paused_until = now + by;
            self.record_coverage("clock suspensions");
        } else if may_jump {
            self.servers[node].clock.jump(by);
            self.record_coverage("clock jumps");
        }
        self.schedule_wake(node);
    }

    /// Drops all messages to and from a server.
    pub fn isolate(&mut self, node: usize) {
        for other in (0..self.servers.len()).filter(|other| *other != node) {
            self.network.cut(node, other);
        }
    }
}
