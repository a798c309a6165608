//! The faults of a run, and the checks at its end.

use std::path::Path;

use raft::Role;
use raft::digest::Verdict;
use raft::storage::FileSystem;
use rand::RngExt;

use super::host::{DAMAGE, report, soon};
use super::world::{World, cluster};
use crate::driver_simulation::checker::lock;

impl World {
    pub(super) async fn inject_fault(&mut self) {
        let host = self.random.random_range(0..self.hosts.len());
        match (self.random.random_range(0..12), &self.hosts[host].server) {
            (0..=7, None) => self.start(host).await,
            (0..=2, _) => self.crash(host, true).await,
            (3, Some(server)) => lock(&server.values.0).push(DAMAGE + self.counter),
            (4 | 5, Some(server)) => {
                soon(server.raft.snapshot()).await;
                server.raft.compact_log().await;
            }
            (6, _) => self.partition(true),
            (7 | 8, _) => self.partition(false),
            _ if self.has_recoveries => _ = self.recover(host, true).await,
            _ => self.damage_files(host % ((self.hosts.len() - 1) / 2)).await,
        }
        for _ in 0..self.random.random_range(1..6) {
            self.step().await;
        }
    }

    fn partition(&mut self, splits: bool) {
        self.network.heal();
        self.hosts.iter_mut().for_each(|host| host.side = splits && self.random.random());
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
        self.crash(host, false).await;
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
        self.partition(false);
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
                _ if self.has_recoveries => _ = self.recover(round / 10 % self.hosts.len(), false).await,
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
        let values = |host: usize| lock(&self.hosts[host].server.as_ref().unwrap().values.0).clone();
        let (own, state) = (cluster(&self.raft(leader).unwrap()), values(leader));
        let lost =
            self.acknowledged.iter().find(|(cluster, value)| *cluster == own && !state.contains(value));
        assert_eq!(lost, None, "an acknowledged write is lost");
        let damage = |host: usize| values(host).iter().filter(|value| **value >= DAMAGE).count();
        let (_, best) = self.members(leader).into_iter().min_by_key(|(host, _)| damage(*host)).unwrap();
        if result == Verdict::NoMajority {
            self.verify(leader, Some(best.id())).await;
        }
        // The operator cannot overrule the only voter.
        result == Verdict::Agree || report(&best).configuration.voters_count() == 1
    }
}
