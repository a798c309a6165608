//! Injects disk and network faults that leave the process running. Meanwhile, the simulated operator may try to restart
//! another server.

use std::time::Duration;

use raft::Time;
use rand::seq::IndexedRandom;

use super::Operator;
use crate::check::availability::{DETECTION_TIME, RECOVERY_TIME};
use crate::check::liveness::established_leader;
use crate::random::{between, chance_per_mille};

/// How long a slow disk takes for a sync.
const SLOW_SYNC: Duration = Duration::from_millis(1500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// No write completes.
    HungDisk,
    /// Every write takes [`SLOW_SYNC`].
    SlowDisk,
    /// No packet reaches the server.
    InboundCut,
    /// No packet leaves the server.
    OutboundCut,
    /// The server accepts no connections. Those that it opens work in both directions.
    Undialable,
    /// Heartbeats pass to and from the server, but entries do not.
    SmallMtu,
    /// The state machine applies nothing.
    HungApply,
    /// The server and this other one, both followers, cannot reach each other.
    BrokenLink(usize),
}

/// The faults to choose from, each with its coverage counter. A hung disk is listed twice to double its probability.
const FAULTS: [(Fault, &str); 8] = [
    (Fault::HungDisk, "routines: hung disks"),
    (Fault::HungDisk, "routines: hung disks"),
    (Fault::SlowDisk, "routines: slow disks"),
    (Fault::InboundCut, "routines: one-way cuts"),
    (Fault::OutboundCut, "routines: one-way cuts"),
    (Fault::Undialable, "routines: servers that accept no connections"),
    (Fault::SmallMtu, "routines: links that pass only heartbeats"),
    (Fault::HungApply, "routines: hung state machines"),
];

impl Operator {
    pub(super) fn break_member(&mut self) {
        let leader = established_leader(&self.world.servers);
        if let Some(node) =
            leader.filter(|_| chance_per_mille(&mut self.random, 300)).or_else(|| self.pick_working())
        {
            self.run_fault(node);
        }
        self.wait_for_recovery();
    }

    /// Injects a fault into a new server during its stabilization time. Once it works again, it replaces the oldest
    /// server.
    pub(super) fn break_new_server(&mut self) {
        let old = self.machines()[0];
        let new = self.launch(self.world.fleet.placement(old));
        let delay = between(&mut self.random, Duration::from_secs(2), Duration::from_secs(20));
        self.wait(delay);
        self.run_fault(new);
        self.wait_for_recovery();
        self.decommission(old);
        self.wait_for_recovery();
    }

    /// Restarts a server until it counts as flapping. Then terminates another voter, and starts its replacement only
    /// after the cluster has recovered.
    pub(super) fn crash_loop(&mut self) {
        let nonvoter = self.eligible().into_iter().find(|node| !self.world.is_voter(*node));
        let Some(node) = nonvoter.or_else(|| self.followers().pop()) else { return };
        for _ in 0..4 {
            self.world.crash(node);
            self.wait(DETECTION_TIME);
            self.world.start(node);
            self.wait(DETECTION_TIME);
        }
        self.wait_for_recovery();
        let Some(lost) = self.followers().into_iter().find(|other| *other != node) else { return };
        self.terminate(lost);
        self.wait_for_recovery();
        self.launch(self.world.fleet.placement(lost));
        self.wait_for_recovery();
    }

    /// Breaks the link between two voting followers.
    pub(super) fn break_link(&mut self) {
        let mut followers = self.followers();
        followers.retain(|node| self.world.is_voter(*node));
        let [.., other, node] = followers[..] else { return };
        self.inject(node, Fault::BrokenLink(other), RECOVERY_TIME);
        self.wait(RECOVERY_TIME);
        self.world.network.heal();
        self.fault = None;
        self.wait_for_recovery();
    }

    /// Blocks gossip on the leader, so that its failure detector reports all others as failed. Then terminates a voter.
    pub(super) fn break_failure_detector(&mut self) {
        let Some(leader) = established_leader(&self.world.servers) else { return };
        self.world.fleet.application_faults.entry(leader).or_default().no_gossip_until = Time::NEVER;
        self.wait(DETECTION_TIME * 2);
        let lost = self.followers().into_iter().find(|node| self.world.is_voter(*node));
        if let Some(lost) = lost {
            self.terminate(lost);
            self.wait_for_recovery();
        }
        self.world.fleet.application_faults.clear();
        if let Some(lost) = lost {
            self.launch(self.world.fleet.placement(lost));
        }
        self.wait_for_recovery();
    }

    /// Picks a random server without a fault.
    fn pick_working(&mut self) -> Option<usize> {
        let mut nodes = self.machines();
        nodes.retain(|node| self.fault.is_none_or(|(n, _)| n != *node));
        nodes.choose(&mut self.random).copied()
    }

    fn run_fault(&mut self, node: usize) {
        let Some(&(fault, name)) = FAULTS.choose(&mut self.random) else { return };
        let duration = between(&mut self.random, Duration::from_secs(30), Duration::from_secs(120));
        let ends_at = self.world.now + duration;
        self.trace_and_count(name);
        self.inject(node, fault, duration);
        // These servers still persist entries, so the probe of a safe-to-stop query does not reveal the fault.
        let persists = matches!(fault, Fault::Undialable | Fault::HungApply);
        let earliest = if persists { DETECTION_TIME } else { Duration::ZERO };
        let latest = if chance_per_mille(&mut self.random, 400) { earliest } else { DETECTION_TIME * 2 };
        let delay = between(&mut self.random, earliest, latest);
        self.wait(delay);
        match self.pick_working().filter(|_| chance_per_mille(&mut self.random, 700)) {
            Some(other) if self.query_safe_to_stop(other) => self.restart_approved(other),
            _ if matches!(fault, Fault::HungDisk | Fault::HungApply)
                && ends_at.since(self.world.now) > RECOVERY_TIME =>
            {
                self.wait_for_recovery();
            }
            _ => {}
        }
        self.wait(ends_at.since(self.world.now));
        self.world.trace(|| format!("routines: s{node} works again"));
        self.world.network.heal();
        self.world.servers[node].disk.sync_delay = Duration::ZERO;
        self.fault = None;
    }

    fn inject(&mut self, node: usize, fault: Fault, duration: Duration) {
        self.world.trace(|| format!("routines: {fault:?} on s{node} for {duration:?}"));
        self.fault = Some((node, fault));
        let others = self.machines().into_iter().filter(|other| *other != node);
        match fault {
            Fault::HungDisk => self.world.stall_disk(node, duration),
            Fault::SlowDisk => self.world.servers[node].disk.sync_delay = SLOW_SYNC,
            Fault::InboundCut => self.world.network.cuts.extend(others.map(|other| (other, node))),
            Fault::OutboundCut => self.world.network.cuts.extend(others.map(|other| (node, other))),
            Fault::Undialable => self.world.network.undialable = Some(node),
            Fault::SmallMtu => self.world.network.small_mtu = Some(node),
            Fault::HungApply => self.world.servers[node].apply_stalled_until = self.world.now + duration,
            Fault::BrokenLink(other) => self.world.network.cut(node, other),
        }
    }
}
