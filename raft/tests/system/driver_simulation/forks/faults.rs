//! Chooses what happens next in a run.

use rand::RngExt;
use rand::seq::IndexedRandom;

use super::host::{Crash, Host, Side, cluster, soon};
use super::operator::{Drill, Power};
use super::world::World;
use crate::driver_simulation::Random;

#[derive(Clone, Copy, Debug)]
enum Fault {
    PowerFailure,
    /// A snapshot replaces the log.
    Compaction,
    Partition,
    /// The partition ends.
    Healing,
    /// The server replaces its state with the leader's.
    Rebuild,
    /// The leader records what its members have acknowledged.
    Acknowledgements,
    /// One server comes across the others.
    Contact,
    /// All servers on one side of the network meet.
    Meeting,
    /// Every disk is copied.
    DiskCopies,
    Drill(Drill),
    /// Some of the disks return to their copies.
    Rollback,
    /// The operator recovers the cluster, although the missing servers may only be cut off.
    Recovery,
    /// The same with `peers.json` on one server, which nothing refuses.
    OfflineRecovery,
    Keep,
    Rejoin,
}

/// The faults and their weights. The low bits of the seed enable those that fork the history, so that some runs can tell
/// a false alarm.
fn faults(seed: u64) -> [(Fault, u64); 16] {
    let [recovers, rolls_back, is_careless] = [0, 1, 2].map(|bit| seed >> bit & 1);
    let has_forks = recovers | rolls_back | is_careless;
    [
        (Fault::PowerFailure, 4),
        (Fault::Compaction, 4),
        (Fault::Partition, 3),
        (Fault::Healing, 3),
        (Fault::Rebuild, 1),
        (Fault::Acknowledgements, 1),
        (Fault::Contact, 2),
        (Fault::Meeting, 2),
        (Fault::DiskCopies, 2),
        (Fault::Drill(Drill::Detached), 1),
        (Fault::Drill(Drill::Careless), 2 * is_careless),
        (Fault::Rollback, 2 * rolls_back),
        (Fault::Recovery, 5 * recovers),
        (Fault::OfflineRecovery, recovers & is_careless),
        (Fault::Keep, has_forks),
        (Fault::Rejoin, 4 * has_forks),
    ]
}

impl World {
    pub(super) async fn inject_fault(&mut self) {
        let host = self.random.random_range(0..self.production_count);
        let fault =
            faults(self.truth.seed).choose_weighted(&mut self.random, |(_, weight)| *weight).unwrap().0;
        self.trace(format_args!("{fault:?} at {}", self.hosts[host].address));
        match (fault, self.raft(host)) {
            (Fault::Healing, _) => self.partition(|_| Side::Left),
            (_, None) => self.start(host).await,
            (Fault::PowerFailure, _) => self.crash(host, Crash::PowerFailure).await,
            (Fault::Compaction, Some(raft)) => {
                soon(raft.snapshot()).await;
                raft.compact_log().await;
            }
            (Fault::Partition, _) => {
                self.partition(|random| if random.random() { Side::Right } else { Side::Left });
            }
            (Fault::Rebuild, _) => _ = self.rebuild(host).await,
            (Fault::Acknowledgements, Some(raft)) => {
                let leader = self.leader(host, cluster(&raft)).unwrap_or(raft);
                soon(leader.record_acknowledgements(Vec::new())).await;
            }
            (Fault::Contact, _) => _ = self.meet(host, false).await,
            (Fault::Meeting, _) => self.meet_all(host).await,
            (Fault::DiskCopies, _) => self.hosts.iter_mut().for_each(Host::copy_disk),
            (Fault::Drill(drill), _) => self.run_drill(host, drill).await,
            (Fault::Rollback, _) => self.roll_back().await,
            (Fault::Recovery, _) => _ = self.recover(host, Power::MayFail).await,
            (Fault::OfflineRecovery, _) => self.recover_offline(host).await,
            (Fault::Keep, _) => _ = self.keep(host).await,
            (Fault::Rejoin, _) => _ = self.rejoin(host, Power::MayFail).await,
        }
        for _ in 0..self.random.random_range(1..6) {
            self.step().await;
        }
    }

    /// Puts each host on a side of the network.
    pub(super) fn partition(&mut self, side: impl Fn(&mut Random) -> Side) {
        self.network.heal();
        self.hosts.iter_mut().for_each(|host| host.side = side(&mut self.random));
        for (from, to) in self.hosts.iter().flat_map(|from| self.hosts.iter().map(move |to| (from, to))) {
            if from.side != to.side {
                self.network.cut(from.address, to.address);
            }
        }
    }

    /// The other servers may be down meanwhile, so that nothing tells the restored ones what they have lost.
    async fn roll_back(&mut self) {
        self.truth.has_rolled_back = true;
        let (stops_all, mut restored) = (self.random.random(), Vec::new());
        for host in 0..self.production_count {
            let is_restored = self.random.random_bool(0.6);
            if is_restored || stops_all {
                self.crash(host, Crash::Kill).await;
            }
            restored.extend(is_restored.then_some(host));
        }
        for host in restored {
            self.hosts[host].roll_back();
            self.count(host, "rolled back");
            self.start(host).await;
        }
    }
}
