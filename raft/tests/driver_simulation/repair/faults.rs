//! The faults of a run, and the checks at its end.

use std::path::Path;

use raft::Role;
use raft::digest::Verdict;
use raft::storage::FileSystem;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::host::{Crash, Side, report, soon};
use super::world::{Power, World, cluster};
use crate::driver_simulation::Random;
use crate::driver_simulation::checker::lock;
use crate::driver_simulation::server::DAMAGE;

#[derive(Clone, Copy)]
enum Fault {
    PowerFailure,
    /// The server's state changes without a command.
    Divergence,
    /// A snapshot replaces the log.
    Compaction,
    Partition,
    /// The partition ends.
    Healing,
    /// The operator recovers the cluster. In a run without recoveries, files are damaged instead.
    RecoveryOrDamage,
}

/// The faults and their weights.
const FAULTS: [(Fault, usize); 6] = [
    (Fault::PowerFailure, 3),
    (Fault::Divergence, 1),
    (Fault::Compaction, 2),
    (Fault::Partition, 1),
    (Fault::Healing, 2),
    (Fault::RecoveryOrDamage, 3),
];

impl World {
    pub(super) async fn inject_fault(&mut self) {
        let host = self.random.random_range(0..self.hosts.len());
        let fault = FAULTS.choose_weighted(&mut self.random, |(_, weight)| *weight).unwrap().0;
        match (fault, &self.hosts[host].server) {
            (Fault::Healing, _) => self.partition(|_| Side::Left),
            (Fault::RecoveryOrDamage, _) if self.has_recoveries => {
                _ = self.recover(host, Power::MayFail).await;
            }
            // Always among the same minority of the hosts.
            (Fault::RecoveryOrDamage, _) => self.damage_files(host % ((self.hosts.len() - 1) / 2)).await,
            (_, None) => self.start(host).await,
            (Fault::PowerFailure, Some(_)) => self.crash(host, Crash::PowerFailure).await,
            (Fault::Divergence, Some(server)) => lock(&server.values.list).push(DAMAGE + self.counter),
            (Fault::Compaction, Some(server)) => {
                soon(server.raft.snapshot()).await;
                server.raft.compact_log().await;
            }
            (Fault::Partition, Some(_)) => {
                self.partition(|random| if random.random() { Side::Right } else { Side::Left });
            }
        }
        for _ in 0..self.random.random_range(1..6) {
            self.step().await;
        }
    }

    /// Puts each host on a side of the network.
    fn partition(&mut self, side: impl Fn(&mut Random) -> Side) {
        self.network.heal();
        self.hosts.iter_mut().for_each(|host| host.side = side(&mut self.random));
        for (from, to) in self.hosts.iter().flat_map(|from| self.hosts.iter().map(move |to| (from, to))) {
            if from.side != to.side {
                self.network.cut(from.id.as_str(), to.id.as_str());
            }
        }
    }

    /// Stops a running server, and shortens its log or damages its snapshots.
    async fn damage_files(&mut self, host: usize) {
        if self.raft(host).is_none() {
            return;
        }
        self.crash(host, Crash::Kill).await;
        let (fs, log, snapshots) = (&self.hosts[host].fs, Path::new("data/log"), Path::new("data/snapshots"));
        if self.random.random() {
            let last = log.join(fs.list(log).unwrap().iter().rfind(|name| name.starts_with('0')).unwrap());
            return fs
                .open(&last)
                .unwrap()
                .set_len(self.random.random_range(0..=fs.file_len(&last).unwrap()))
                .unwrap();
        }
        for state in fs.list(snapshots).unwrap().iter().map(|name| snapshots.join(name).join("state.bin")) {
            if self.random.random_bool(0.7) && fs.file_len(&state).is_ok_and(|length| length > 0) {
                fs.flip(&state, 0, 1);
            }
        }
    }

    pub(super) async fn heal_and_converge(&mut self) {
        self.partition(|_| Side::Left);
        for round in 1..300 {
            for host in 0..self.hosts.len() {
                self.start(host).await;
            }
            let leaders = self.leaders();
            let serving: Vec<_> =
                leaders.iter().filter_map(|leader| self.raft(*leader)).map(|raft| cluster(&raft)).collect();
            self.meet().await;
            let mut committed = self.step().await;
            committed.retain(|cluster| serving.contains(cluster));
            committed.dedup();
            assert!(committed.len() <= 1, "clusters that have met both commit: {committed:?}");
            match self.leaders()[..] {
                _ if round % 10 != 0 => {}
                [leader] if self.has_converged(leader).await && !committed.is_empty() => return,
                _ if self.has_recoveries => {
                    _ = self.recover(round / 10 % self.hosts.len(), Power::Stable).await;
                }
                _ => {}
            }
        }
        let reports: Vec<_> = self.reachable(0).iter().map(|(_, raft)| report(raft)).collect();
        panic!("the cluster did not converge: {reports:?}");
    }

    pub(super) fn leaders(&self) -> Vec<usize> {
        let leaders =
            self.reachable(0).into_iter().filter(|(_, raft)| raft.current_metrics().role == Role::Leader);
        leaders.map(|(host, _)| host).collect()
    }

    /// Checks the acknowledged writes. Where no majority decides, the operator names the least damaged replica.
    async fn has_converged(&mut self, leader: usize) -> bool {
        let Some(result) = self.verify(leader, None).await else { return false };
        let values = |host: usize| lock(&self.hosts[host].server.as_ref().unwrap().values.list).clone();
        let (own, state) = (cluster(&self.raft(leader).unwrap()), values(leader));
        let lost =
            self.acknowledged.iter().find(|(cluster, value)| *cluster == own && !state.contains(value));
        assert_eq!(lost, None, "an acknowledged write is lost");
        let damage =
            |host: usize| values(host).into_iter().filter(|value| *value >= DAMAGE).collect::<Vec<_>>();
        let members = self.members(leader);
        if result != Verdict::NoMajority {
            let agree = members.iter().all(|(host, _)| damage(*host) == damage(leader));
            assert!(agree || result != Verdict::Agree, "the replicas differ, but the verdict is {result:?}");
            return result == Verdict::Agree;
        }
        let (best, raft) =
            members.iter().min_by_key(|(host, _)| (damage(*host).len(), *host != leader)).unwrap();
        let overrules_only_voter = *best != leader && report(raft).configuration.voters_count() == 1;
        let verdict = self.verify(leader, Some(raft.id())).await;
        // The operator cannot overrule the only voter, so these replicas continue to differ.
        if overrules_only_voter {
            assert_eq!(verdict, None, "the only voter was overruled");
            self.count("only voter differs");
        }
        overrules_only_voter
    }
}
