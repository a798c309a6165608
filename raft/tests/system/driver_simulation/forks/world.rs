//! The hosts of a run: their starts, crashes, writes and meetings.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use raft::fence::{Contact, Reason, Side};
use raft::transport::MemoryNetwork;
use raft::{ClusterId, Configuration, LogIndex, Metrics, Raft, Role, Server, Term};
use rand::RngExt;

use super::checks::{Invariant, Truth};
use super::host::{Crash, Host, cluster, soon};
use crate::driver_simulation::server::RandomCrash;
use crate::driver_simulation::{Random, random};

pub(super) struct World {
    pub(super) random: Random,
    pub(super) network: MemoryNetwork,
    /// Those of production, then that of a drill.
    pub(super) hosts: Vec<Host>,
    pub(super) production_count: usize,
    /// Whether production has the address of the drill among its join addresses.
    pub(super) knows_drill: bool,
    pub(super) truth: Truth,
    pub(super) reached: BTreeMap<&'static str, u32>,
    /// Why the last recovery was refused; empty if it was not.
    pub(super) refusal: String,
    last_value: u64,
    /// The last write that each host has acknowledged in a cluster and a term, since its start.
    last_write: BTreeMap<(usize, Option<ClusterId>, Term), LogIndex>,
    traces: bool,
}

impl World {
    pub(super) async fn new(seed: u64, traces: bool) -> Self {
        let (mut random, network) = (random(seed, 0), MemoryNetwork::new());
        let ids = &["a", "b", "c", "d", "e"][..random.random_range(3..=5)];
        network.inject_faults(seed, 0..=3, 0);
        let mut world = Self {
            knows_drill: random.random(),
            random,
            network,
            hosts: ids.iter().map(|id| Host::new((*id).into(), id)).collect(),
            production_count: ids.len(),
            truth: Truth::default(),
            reached: BTreeMap::new(),
            refusal: String::new(),
            last_value: 0,
            last_write: BTreeMap::new(),
            traces,
        };
        world.truth.seed = seed;
        let member = |id: &&str| {
            if ids.len() == 4 && *id == "d" { Server::nonvoter(*id, *id) } else { Server::voter(*id, *id) }
        };
        for host in 0..ids.len() {
            world.start(host).await;
        }
        world.raft(0).unwrap().bootstrap(Configuration::new(ids.iter().map(member).collect())).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        world.hosts.iter_mut().for_each(Host::copy_disk);
        world
    }

    pub(super) fn trace(&self, event: fmt::Arguments<'_>) {
        if self.traces {
            println!("{}\n{event}", self.describe());
        }
    }

    pub(super) fn describe(&self) -> String {
        self.hosts.iter().map(Host::describe).collect::<Vec<_>>().join("\n")
    }

    pub(super) fn count(&mut self, host: usize, situation: &'static str) {
        if self.traces {
            println!("{}: {situation}", self.hosts[host].address);
        }
        *self.reached.entry(situation).or_default() += 1;
    }

    pub(super) fn raft(&self, host: usize) -> Option<Raft> {
        Some(self.hosts[host].server.as_ref()?.raft.clone())
    }

    /// The running servers that this host can reach, itself included.
    pub(super) fn reachable(&self, from: usize) -> Vec<(usize, Raft)> {
        let hosts = (0..self.hosts.len()).filter(|host| self.hosts[*host].side == self.hosts[from].side);
        hosts.filter_map(|host| Some((host, self.raft(host)?))).collect()
    }

    /// A leader of this cluster that the host can reach.
    pub(super) fn leader(&self, from: usize, of: Option<ClusterId>) -> Option<Raft> {
        let servers = self.reachable(from).into_iter().map(|(_, raft)| raft);
        let leaders =
            servers.filter(|raft| cluster(raft) == of && raft.current_metrics().role == Role::Leader);
        leaders.max_by_key(|raft| raft.current_metrics().term)
    }

    pub(super) async fn start(&mut self, host: usize) {
        let (host, truth) = (&mut self.hosts[host], &mut self.truth);
        if host.server.is_some() {
            return;
        }
        let name = host.address;
        let started = host.start(&self.network, self.random.random()).await;
        truth.require(Invariant::ServersRun, started.is_ok(), format_args!("{name}: {started:?}"));
        let (state, metrics) = (host.state(), host.server.as_ref().unwrap().raft.current_metrics());
        let was_fenced = host.fenced_in.take().is_some_and(|it| Some(it) == metrics.configuration.cluster());
        // A rejoin may have been complete before the crash. After a rollback, it does not change the cluster id.
        let is_replaced = host.replacement.take().is_some_and(|replacement| state.starts_with(&replacement));
        truth.require(
            Invariant::FenceIsDurable,
            !was_fenced || is_replaced || metrics.fence.is_some(),
            format_args!("{name}"),
        );
        // The commit index is not durable, so a server may know less after a restart.
        host.applied.truncate(state.len());
        if is_replaced {
            host.applied.clear();
        }
        truth.check_state(name, &host.applied, &state);
        host.applied = state;
    }

    pub(super) async fn crash(&mut self, host: usize, crash: Crash) {
        self.observe(host);
        self.last_write.retain(|(writer, ..), _| *writer != host);
        let host = &mut self.hosts[host];
        let Some(server) = host.server.take() else { return };
        if crash == Crash::PowerFailure {
            host.fs.stop_after(Some(0));
        }
        server.raft.shutdown().await;
        match crash {
            Crash::Kill => host.fs.kill(),
            Crash::PowerFailure => host.fs.crash(&mut RandomCrash(&mut self.random)),
        }
        host.is_losing_power = false;
    }

    pub(super) fn observe(&mut self, host: usize) {
        let Some(raft) = self.raft(host).filter(|_| !self.hosts[host].is_losing_power) else { return };
        let (host, metrics) = (&mut self.hosts[host], raft.current_metrics());
        let (name, state) = (host.address, host.state());
        let runs = raft.metrics().has_changed().is_ok() && !metrics.storage_failed;
        self.truth.require(Invariant::ServersRun, runs, format_args!("{name} has failed"));
        self.truth.check_alarms(name, &metrics);
        self.truth.check_state(name, &host.applied, &state);
        host.applied = state;
        host.fenced_in = metrics.fence.as_ref().map(|fence| fence.fenced);
        self.reached.extend(metrics.fence.is_some().then_some(("fenced", 1)));
        self.reached.extend(metrics.undecided.first().map(|_| ("undecided", 1)));
        self.reached.extend(metrics.awaits_choice.then_some(("waiting", 1)));
        self.reached.extend(metrics.conflict.map(|_| ("conflict", 1)));
    }

    /// Lets some time pass. Returns the hosts that committed a write.
    pub(super) async fn step(&mut self) -> Vec<usize> {
        tokio::time::sleep(Duration::from_millis(50)).await;
        let mut committed = Vec::new();
        for host in 0..self.hosts.len() {
            let Some(raft) = self.raft(host) else { continue };
            self.observe(host);
            self.last_value += 1;
            if let Some(applied) = soon(raft.propose(self.last_value.to_le_bytes().to_vec())).await {
                self.last_write.insert((host, cluster(&raft), applied.id.term), applied.id.index);
                let Host { address, fenced_in, .. } = self.hosts[host];
                let detail = format_args!("{address} commits although it is fenced");
                self.truth.require(Invariant::OneClusterCommits, fenced_in.is_none(), detail);
                self.truth.acknowledged.push((cluster(&raft), self.last_value));
                committed.push(host);
            }
        }
        committed
    }

    /// Shows a server the sides of those that it can reach, as happens once gossip has found them.
    pub(super) async fn meet(&self, host: usize, has_lasted: bool) -> Option<()> {
        for (other, raft) in self.reachable(host).into_iter().filter(|(other, _)| *other != host) {
            let contact = Contact::new(other < self.production_count || self.knows_drill, has_lasted);
            let own = self.raft(host)?;
            let (before, side) = (own.current_metrics(), raft.side().await.ok()?);
            let fence = own.meet(side, contact).await.ok()?.fence().cloned();
            // Every step writes, so a leader that has committed one in its term is in use, unless it is from before the split.
            let written = self.last_write.get(&(host, before.configuration.cluster(), before.term));
            if let (Role::Leader, Some(written), Some(fence)) = (before.role, written, fence) {
                let is_allowed = matches!(fence.reason, Reason::Chosen(_) | Reason::Copy)
                    || fence.split.as_ref().is_some_and(|split| *written < split.at)
                    || own.current_metrics().term > before.term;
                self.truth.require(Invariant::SideInUseServes, is_allowed, format_args!("{fence:?}"));
            }
        }
        Some(())
    }

    /// Returns the hosts beside which one of these `leaders` still leads another side, and has acknowledged a write since the split.
    async fn beside_a_side_in_use(&self, servers: &[(usize, Raft)], leaders: &[Arc<Metrics>]) -> Vec<usize> {
        let mut hosts = Vec::new();
        for (leader, raft) in servers {
            let (now, Ok(used)) = (raft.current_metrics(), raft.side().await) else { continue };
            let has_led = now.role == Role::Leader
                && leaders.iter().any(|it| (it.term, &it.leader) == (now.term, &now.leader));
            let Some(write) = self.last_write.get(&(*leader, cluster(raft), now.term)).filter(|_| has_led)
            else {
                continue;
            };
            for (host, other) in servers {
                let Ok(side) = other.side().await else { continue };
                // Two sides that were kept at once both serve, until an operator repeats the choice.
                let is_kept = side.fences.iter().any(|it| it.is_chosen() && Some(it.fenced) == cluster(raft));
                let is_in_use = side.history.parts_at(&used.history).is_some_and(|at| *write >= at);
                hosts.extend((side.is_relative(&used) && is_in_use && !is_kept).then_some(*host));
            }
        }
        hosts
    }

    /// Lets all servers meet that this host can reach, and checks that no cluster goes on beside its recovery, unless they
    /// are undecided.
    pub(super) async fn meet_all(&mut self, from: usize) {
        let servers = self.reachable(from);
        let leads = |(_, raft): &&(usize, Raft)| raft.current_metrics().role == Role::Leader;
        let leaders: Vec<_> = servers.iter().filter(leads).map(|(_, raft)| raft.current_metrics()).collect();
        // The second pass tells each server what the later ones have decided.
        for (host, _) in servers.iter().chain(&servers) {
            self.meet(*host, true).await;
        }
        let must_wait = self.beside_a_side_in_use(&servers, &leaders).await;
        let committed = self.step().await;
        let waits = committed.iter().all(|host| !must_wait.contains(host));
        self.truth.require(Invariant::SideBesideOneInUseWaits, waits, format_args!("\n{}", self.describe()));
        let clusters: BTreeSet<_> = (servers.iter().filter(|(host, _)| committed.contains(host)))
            .map(|(_, raft)| raft.current_metrics())
            .filter(|now| leaders.iter().any(|it| (it.term, &it.leader) == (now.term, &now.leader)))
            .filter_map(|now| now.configuration.cluster().filter(|id| !self.truth.detached.contains(id)))
            .collect();
        // Between separate recoveries, only an operator chooses.
        for (_, raft) in
            servers.iter().filter(|(_, raft)| cluster(raft).is_some_and(|it| clusters.contains(&it)))
        {
            let Ok(side) = raft.side().await else { continue };
            let mut excused = raft.current_metrics().undecided.clone();
            for (_, other) in &servers {
                let Ok(other) = other.side().await else { continue };
                excused.extend(other.history.cluster().filter(|_| are_both_kept(&side, &other)));
            }
            if side.history.clusters().filter(|it| clusters.contains(it) && !excused.contains(it)).count() > 1
            {
                self.truth.require(
                    Invariant::OneClusterCommits,
                    false,
                    format_args!("\n{}", self.describe()),
                );
            }
        }
    }
}

/// Whether operators have kept each side over the other, without knowing of the other choice. Such choices cancel out.
fn are_both_kept(one: &Side, other: &Side) -> bool {
    let choice = |kept: &Side, dropped: &Side| {
        let pair = (kept.history.cluster(), dropped.history.cluster());
        let fence = kept.fences.iter().find(|it| (Some(it.continues), Some(it.fenced)) == pair)?;
        matches!(fence.reason, Reason::Chosen(_)).then_some(fence.reason)
    };
    one.history.cluster() != other.history.cluster()
        && choice(one, other).is_some_and(|it| Some(it) == choice(other, one))
}
