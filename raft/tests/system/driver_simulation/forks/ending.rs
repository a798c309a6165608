//! The end of a run: the network heals, and the operator moves all servers to the side of one of them.

use std::time::Duration;

use rand::RngExt;

use super::checks::Invariant;
use super::host::{Crash, Side, cluster, soon};
use super::operator::{Power, is_stopped};
use super::world::World;

/// The steps between the operator's commands, which leave time for an election.
const PATIENCE: usize = 8;
const ROUNDS_MAX: usize = 30;

impl World {
    pub(super) async fn heal_and_converge(&mut self) {
        self.partition(|_| Side::Left);
        for host in 0..self.hosts.len() {
            self.start(host).await;
        }
        let chosen = self.random.random_range(0..self.production_count);
        for round in 0..ROUNDS_MAX {
            self.meet_all(chosen).await;
            for _ in 0..PATIENCE {
                self.step().await;
            }
            self.trace(format_args!("the operator wants the side of {}", self.hosts[chosen].address));
            if self.has_converged(chosen).await {
                return;
            }
            self.intervene(chosen, round).await;
        }
        let (name, hosts) = (self.hosts[chosen].address, self.describe());
        self.truth.require(Invariant::ServersConverge, false, format_args!("{name} was chosen\n{hosts}"));
    }

    async fn intervene(&mut self, chosen: usize, round: usize) {
        let raft = self.raft(chosen).unwrap();
        // A side without a leader may not be fenced by a meeting, and then cannot rejoin. Nor can a server whose fence names
        // a side that is gone.
        let mut servers = (0..self.production_count).filter_map(|host| self.raft(host));
        let has_rival = servers.any(|it| {
            cluster(&it) != cluster(&raft) && (it.current_metrics().fence.is_none() || round % 5 == 4)
        });
        if is_stopped(&raft) || has_rival {
            self.keep(chosen).await;
        } else if let Some(leader) = self.leader(chosen, cluster(&raft))
            && soon(leader.barrier()).await.is_some()
        {
            for host in (0..self.production_count).filter(|host| *host != chosen) {
                self.rejoin(host, if round < 3 { Power::MayFail } else { Power::Stable }).await;
                self.start(host).await;
                self.admit(host, &leader).await;
            }
            self.admit(chosen, &leader).await;
        } else if round % 3 == 2 && (self.truth.has_recovered || self.truth.has_rolled_back) {
            self.recover_without_other_side(chosen).await;
        }
    }

    /// Follows the manual's advice for a side that cannot commit.
    async fn recover_without_other_side(&mut self, chosen: usize) {
        for host in 0..self.production_count {
            if self.raft(host).is_some_and(|raft| is_stopped(&raft)) {
                self.crash(host, Crash::Kill).await;
            }
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        self.recover(chosen, Power::Stable).await;
        if self.refusal.contains("stop the servers whose data you do not want") {
            for host in (0..self.production_count).filter(|host| *host != chosen) {
                self.crash(host, Crash::Kill).await;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
            self.recover(chosen, Power::Stable).await;
        }
        for host in 0..self.production_count {
            self.start(host).await;
        }
    }

    /// Whether all of production applies a new write. If so, checks that its cluster has lost no acknowledged one.
    async fn has_converged(&mut self, chosen: usize) -> bool {
        let (before, count) = (self.truth.acknowledged.len(), self.production_count);
        self.meet_all(chosen).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
        let own = cluster(&self.raft(chosen).unwrap());
        let state = self.hosts[chosen].state();
        let agrees = |host: usize| {
            self.observe(host);
            self.hosts[host].applied == state && !is_stopped(&self.raft(host).unwrap())
        };
        if !(0..count).all(agrees)
            || !self.truth.acknowledged[before..].iter().any(|(_, it)| state.contains(it))
        {
            return false;
        }
        let lost =
            self.truth.acknowledged.iter().find(|(cluster, value)| *cluster == own && !state.contains(value));
        let holds = lost.is_none() || self.truth.has_rolled_back;
        self.truth.require(Invariant::CommittedEntriesStay, holds, format_args!("{lost:?} is lost"));
        true
    }
}
