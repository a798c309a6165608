//! Injects random faults: crashes, restarts, partitions, pauses, clock faults, bursts of message loss, and disks that
//! slow down, stall, fail to sync, fill up or corrupt data.

mod strikes;

use std::collections::BTreeSet;
use std::time::Duration;

use raft::core::Input;
use rand::RngExt;

use crate::options::Options;
use crate::random::{Random, between, chance, stream};
use crate::world::{Event, World};

pub use strikes::Strike;

/// The source of random faults.
#[derive(Debug)]
pub struct Nemesis {
    random: Random,
    /// The number of faults started, including skipped ones.
    pub begun: u64,
}

impl Nemesis {
    /// Creates the nemesis for a seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { random: stream(seed, "faults"), begun: 0 }
    }

    /// Counts a fault and returns whether to skip it. With a skip list, each fault gets its own random stream.
    fn begins(&mut self, options: &Options) -> bool {
        let number = self.begun;
        self.begun += 1;
        let Some(skip) = &options.skip else { return false };
        self.random = stream(options.seed, &format!("fault {number}"));
        skip.contains(&number)
    }
}

impl World {
    pub(crate) fn fault(&mut self) {
        let skipped = self.nemesis.begins(&self.options);
        let every = self.options.fault_every;
        self.note_mended();
        let next = every.mul_f64(self.nemesis.random.random_range(0.1..2.0));
        self.schedule(next, Event::Fault);
        if skipped {
            return;
        }
        let random = &mut self.nemesis.random;
        let mut node = random.random_range(0..self.servers.len());
        // Faults on the leader are the most disruptive.
        if chance(random, 400)
            && let Some(leader) = self.servers.iter().position(crate::server::SimServer::leads)
        {
            node = leader;
        }
        match random.random_range(0..1000) {
            0..=59 => return self.freeze_leader(),
            60..=119 => return self.restart_beside_a_cut(),
            120..=169 => return self.stray_timeout_now(),
            170..=229 => return self.calm_and_depose(),
            _ => {}
        }
        let random = &mut self.nemesis.random;
        let leased = self.options.config.lease_reads && chance(random, 300);
        let dice = random.random_range(0..100);
        let lasts = between(random, Duration::from_millis(5), Duration::from_millis(2500));
        if leased && self.challenge_lease(lasts) {
            return;
        }
        match dice {
            0..=29 => self.crash_for(node, lasts),
            30..=33 => (0..self.servers.len()).for_each(|node| self.crash_for(node, lasts / 4)),
            34..=49 => self.isolate_for(node, lasts),
            50..=61 => self.split_for(lasts),
            62..=64 => self.hand_over_and_cut_for(lasts),
            65..=76 => self.cut_some_ways_for(lasts),
            77..=81 => self.pause(node, lasts / 2),
            82..=84 => self.disturb_clock(node, lasts / 4),
            85..=88 => {
                self.cover("slow disks");
                self.servers[node].disk.slow_until = self.now + lasts;
            }
            89..=90 => {
                self.cover("stalled disks");
                let disk = &mut self.servers[node].disk;
                disk.busy_until = disk.busy_until.max(self.now + lasts);
            }
            91 => self.fail_disk_for(node, lasts),
            92..=93 => self.doom_disk_for(node, lasts),
            94 => self.rot(node, lasts),
            95 => self.wipe_for(node, lasts),
            _ => {
                self.cover("bursts of loss");
                self.network.loss = 400;
                self.schedule(lasts, Event::Mend);
            }
        }
    }

    /// Instead of a plain crash, sometimes restarts the server from an older copy of its disk (D12). That requires a
    /// copy, and that the other servers hold what it lacks. Returns whether it did.
    fn ages_for(&mut self, node: usize, lasts: Duration) -> bool {
        let Some(copy) = self.servers[node].copy.take_if(|_| chance(&mut self.nemesis.random, 300)) else {
            return false;
        };
        let ages = !self.servers[node].lost && self.can_age(node, &copy);
        if ages {
            self.put_back(node, copy);
            self.come_back(node, lasts);
        }
        ages
    }

    /// Schedules a restart late enough that all messages to the old process have expired.
    fn come_back(&mut self, node: usize, lasts: Duration) {
        let epoch = self.servers[node].epoch;
        self.schedule(lasts.max(Duration::from_millis(1200)), Event::Restart { node, epoch });
    }

    /// Restarts a server with the same id and an empty disk (D12).
    fn wipe_for(&mut self, node: usize, lasts: Duration) {
        if self.servers[node].lost || !self.can_wipe(node) {
            return;
        }
        self.wipe(node);
        self.come_back(node, lasts);
    }

    fn crash_for(&mut self, node: usize, lasts: Duration) {
        if self.ages_for(node, lasts) {
            return;
        }
        let was_up = self.servers[node].is_up();
        let moves = was_up && self.is_to_move(node);
        self.crash(node);
        if moves {
            self.move_away(node);
        }
        if was_up && self.operator_copies() {
            self.servers[node].copy = self.copy_disk(node);
        }
        let epoch = self.servers[node].epoch;
        // Often restart almost at once, so that messages in flight reach the next process.
        let lasts = if chance(&mut self.nemesis.random, 300) { lasts / 100 } else { lasts };
        self.schedule(lasts, Event::Restart { node, epoch });
    }

    fn isolate_for(&mut self, node: usize, lasts: Duration) {
        self.cover("isolations");
        self.isolate(node);
        self.schedule(lasts, Event::Mend);
    }

    fn split_for(&mut self, lasts: Duration) {
        self.cover("partitions");
        let sides: u32 = self.nemesis.random.random();
        for a in 0..self.servers.len() {
            for b in 0..a {
                if (sides >> a) & 1 != (sides >> b) & 1 {
                    self.network.cut(a, b);
                }
            }
        }
        self.schedule(lasts, Event::Mend);
    }

    fn cut_some_ways_for(&mut self, lasts: Duration) {
        self.cover("one-way cuts");
        for from in 0..self.servers.len() {
            for to in 0..self.servers.len() {
                if from != to && chance(&mut self.nemesis.random, 250) {
                    self.network.cuts.insert((from, to));
                }
            }
        }
        self.schedule(lasts, Event::Mend);
    }

    /// Starts a leadership transfer and then isolates the old leader, which keeps believing that it leads.
    fn hand_over_and_cut_for(&mut self, lasts: Duration) {
        let Some(leader) = self.servers.iter().position(crate::server::SimServer::leads) else { return };
        self.cover("leaders isolated during a transfer");
        let deaf_only = chance(&mut self.nemesis.random, 500);
        self.transfer(leader, None);
        let after = between(&mut self.nemesis.random, Duration::ZERO, self.options.delay.1 * 2);
        self.schedule(after, Event::Strike(Strike::CutOff { node: leader, deaf_only }));
        self.schedule(after + lasts, Event::Mend);
    }

    /// Pauses the leader for about as long as the others need to elect a new one (L07).
    fn freeze_leader(&mut self) {
        let Some(leader) = self.servers.iter().position(crate::server::SimServer::leads) else { return };
        let timeout = self.options.config.election_timeout;
        let lasts = between(&mut self.nemesis.random, timeout, timeout * 2);
        self.pause(leader, lasts);
    }

    /// Delivers a TimeoutNow that is stale or not from the leader (E18).
    fn stray_timeout_now(&mut self) {
        let random = &mut self.nemesis.random;
        let (from, to) =
            (random.random_range(0..self.servers.len()), random.random_range(0..self.servers.len()));
        let older = random.random_range(0..3);
        let Some(core) = self.servers[to].core.as_ref().filter(|core| from != to && core.term().0 > older)
        else {
            return;
        };
        let rightful = core.leader().is_some_and(|leader| leader.id == self.servers[from].peer.id);
        if (rightful && older == 0) || self.servers[to].disk.is_doomed() {
            return;
        }
        let term = raft::Term(core.term().0 - older);
        self.cover("stray TimeoutNow");
        self.inject(from, to, raft::core::Request::TimeoutNow { term: Some(term) });
        self.said.clear();
    }

    fn pause(&mut self, node: usize, lasts: Duration) {
        self.cover("pauses");
        self.regions.pauses(&self.servers[node], self.options.config.lease_reads);
        self.servers[node].paused_until = self.now + lasts;
    }

    fn fail_disk_for(&mut self, node: usize, lasts: Duration) {
        if !self.servers[node].is_up() || self.servers[node].disk.failed {
            return;
        }
        self.cover("failed disks");
        self.servers[node].disk.failed = true;
        self.step(node, Input::StorageFailed);
        // The operator restarts the server later, unless it has restarted by then.
        let epoch = self.servers[node].epoch;
        self.schedule(lasts, Event::Replace { node, epoch });
    }

    /// Makes the disk's syncs fail, or fills the disk. The operator replaces it after `duration`.
    fn doom_disk_for(&mut self, node: usize, lasts: Duration) {
        let server = &mut self.servers[node];
        if server.core.is_none() || server.disk.is_doomed() {
            return;
        }
        let Some(files) = &mut server.disk.files else { return self.fail_disk_for(node, lasts) };
        let random = &mut self.nemesis.random;
        let what = if chance(random, 500) {
            files.fail_syncs(random);
            "disks that fail to sync"
        } else {
            files.fill(random);
            "full disks"
        };
        let epoch = server.epoch;
        self.cover(what);
        self.schedule(lasts, Event::Replace { node, epoch });
    }

    /// Corrupts a server's stored data, if the cluster can tolerate losing that server permanently.
    pub(crate) fn rot(&mut self, node: usize, lasts: Duration) {
        if self.servers[node].lost
            || self.servers[node].disk.files.is_none()
            || !self.can_lose(&BTreeSet::from([node]))
        {
            return;
        }
        self.crash(node);
        let server = &mut self.servers[node];
        let Some(files) = &mut server.disk.files else { return };
        if let Some(damage) = files.rot(&mut self.nemesis.random) {
            self.trace(|| format!("{node}: damage at {}", damage.place));
            self.cover("disk corruptions");
            if damage.length {
                self.cover("corrupted record lengths");
            }
        }
        let epoch = self.servers[node].epoch;
        self.schedule(lasts / 4, Event::Restart { node, epoch });
    }

    fn disturb_clock(&mut self, node: usize, by: Duration) {
        let (now, drift) = (self.now, self.options.drift);
        let random = &mut self.nemesis.random;
        // Leases assume bounded drift. A forward jump ends the holder's own lease early, which is safe, but it also
        // ends a follower's promise not to vote early. So only a leader's clock may jump, and not in runs with
        // restores, where a new leader has to wait out its predecessor's lease.
        let evenly = self.options.config.lease_reads;
        let restores = !self.options.restore_every.is_zero();
        let may_jump = !evenly || (self.servers[node].leads() && !restores);
        if drift > 0 && (!may_jump || chance(random, 500)) {
            let drift = crate::random::drift(random, drift);
            self.servers[node].clock.set_drift(now, drift);
            self.cover("clock rate changes");
        } else if !evenly && self.options.autopilot.is_none() && chance(random, 300) {
            self.servers[node].clock.stand_still(now, by);
            self.servers[node].paused_until = now + by;
            self.cover("clock suspensions");
        } else if may_jump {
            self.servers[node].clock.jump(by);
            self.cover("clock jumps");
        }
        self.plan_wake(node);
    }

    /// Drops all messages to and from a server.
    pub fn isolate(&mut self, node: usize) {
        for other in (0..self.servers.len()).filter(|other| *other != node) {
            self.network.cut(node, other);
        }
    }
}
