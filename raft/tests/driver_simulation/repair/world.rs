//! Performs what the repair core decides, as `autopilot-node` does over HTTP.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::digest::{Digest, Verdict};
use raft::repair::plan::{self, Action, Response};
use raft::repair::{Comparison, Effect, KeptLog, RebuildPlan, RebuildStep, Rejoin, Repair, View};
use raft::storage::{LogOptions, SnapshotStore};
use raft::transport::MemoryNetwork;
use raft::{ClusterId, Configuration, Raft, Role, Server, ServerId, StartError};
use rand::RngExt;

use super::host::{Crash, Host, fetch, newest_snapshot, report, soon};
use crate::driver_simulation::server::RandomCrash;
use crate::driver_simulation::{Random, random};

/// Whether a survivor may lose power at any point of its step in a recovery.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Power {
    Stable,
    MayFail,
}

pub(super) struct World {
    pub(super) random: Random,
    pub(super) network: MemoryNetwork,
    pub(super) hosts: Vec<Host>,
    /// Whether the operator recovers. In the other runs, the files of the first hosts are damaged.
    pub(super) has_recoveries: bool,
    pub(super) acknowledged: Vec<(Option<ClusterId>, u64)>,
    /// Whether all replicas have agreed on a damaged state, which thereby became the cluster's.
    has_adopted_damage: bool,
    pub(super) reached: BTreeMap<&'static str, u32>,
    pub(super) counter: u64,
}

impl World {
    pub(super) async fn new(seed: u64) -> Self {
        let (mut random, network) = (random(seed, 0), MemoryNetwork::new());
        let ids = &["a", "b", "c", "d", "e"][..random.random_range(3..=5)];
        network.inject_faults(seed, 0..=3, 0);
        let mut world = Self {
            has_recoveries: random.random(),
            random,
            network,
            hosts: ids.iter().map(|id| Host::new(id)).collect(),
            acknowledged: Vec::new(),
            has_adopted_damage: false,
            reached: BTreeMap::new(),
            counter: 0,
        };
        let member = |id: &&str| {
            if ids.len() == 4 && *id == "d" { Server::nonvoter(*id, *id) } else { Server::voter(*id, *id) }
        };
        for host in 0..ids.len() {
            world.start(host).await;
        }
        world.raft(0).unwrap().bootstrap(Configuration::new(ids.iter().map(member).collect())).await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        world
    }

    pub(super) fn count(&mut self, situation: &'static str) {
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

    /// Those of them that belong to its cluster.
    pub(super) fn members(&self, from: usize) -> Vec<(usize, Raft)> {
        let own = self.raft(from).and_then(|raft| cluster(&raft));
        self.reachable(from).into_iter().filter(|(_, raft)| cluster(raft) == own).collect()
    }

    /// Starts a server, unless it needs a repair that is not possible now.
    pub(super) async fn start(&mut self, host: usize) {
        if self.hosts[host].server.is_none()
            && let Err(error) = self.hosts[host].start(&self.network, self.random.random()).await
        {
            assert!(
                matches!(&error, StartError::Storage(error) if error.is_damage()) && !self.has_recoveries,
                "{error}"
            );
            self.rejoin(host).await;
        }
    }

    async fn rejoin(&mut self, host: usize) {
        let mut directory = self.hosts[host].directory();
        let log = directory
            .log(LogOptions::default())
            .and_then(|mut log| KeptLog::read(&mut log, &directory.snapshots(2)?));
        let rejoin = Rejoin { log: log.ok().flatten(), cluster: self.hosts[host].cluster, known: Vec::new() };
        for (_, source) in self.reachable(host) {
            let fetched = fetch(&source, !rejoin.keeps_log()).await;
            let Some((meta, mut state)) = fetched.filter(|(meta, _)| rejoin.check(meta).is_ok()) else {
                continue;
            };
            self.hosts[host].record.forget_origin();
            if rejoin.keeps_log() {
                let mut sink = directory.snapshots(2).unwrap().with_clock(|| 0).create(&meta).unwrap();
                std::io::copy(&mut state, &mut sink).unwrap();
                sink.finish().unwrap();
            } else {
                directory
                    .replace_damaged(&meta, &mut state, &self.random.random::<u64>().to_string())
                    .unwrap();
            }
            drop(directory);
            let _ = self.hosts[host].start(&self.network, self.random.random()).await;
            return self.count(if rejoin.keeps_log() { "log kept" } else { "log replaced" });
        }
    }

    pub(super) async fn crash(&mut self, host: usize, crash: Crash) {
        let host = &mut self.hosts[host];
        let Some(server) = host.server.take() else { return };
        host.cluster = cluster(&server.raft);
        if crash == Crash::PowerFailure {
            host.fs.stop_after(Some(0));
        }
        server.raft.shutdown().await;
        match crash {
            Crash::Kill => host.fs.kill(),
            Crash::PowerFailure => host.fs.crash(&mut RandomCrash(&mut self.random)),
        }
    }

    /// Lets some time pass. Returns the clusters that committed a write.
    pub(super) async fn step(&mut self) -> Vec<Option<ClusterId>> {
        tokio::time::sleep(Duration::from_millis(50)).await;
        let mut committed = Vec::new();
        for host in 0..self.hosts.len() {
            let Some(raft) = self.raft(host) else { continue };
            self.counter += 1;
            let is_superseded = report(&raft).is_superseded
                || self.hosts[host].record.superseded.is_some_and(|(own, _)| Some(own) == cluster(&raft));
            if soon(raft.propose(self.counter.to_le_bytes().to_vec())).await.is_some() {
                assert!(!is_superseded, "{} commits after it met its successor", raft.id());
                self.acknowledged.push((cluster(&raft), self.counter));
                committed.push(cluster(&raft));
            }
            assert_eq!(
                raft.current_metrics().conflict,
                None,
                "the leader lacks committed entries of {}",
                raft.id()
            );
            self.drive(host, |_, _| {});
            while self.random.random_bool(0.8)
                && let Some(effect) = self.hosts[host].server.as_mut().and_then(|it| it.effects.pop_front())
            {
                self.perform(host, &raft, effect).await;
            }
        }
        committed
    }

    fn drive(&mut self, host: usize, input: impl FnOnce(&mut Repair, &mut Vec<Effect>)) {
        let condition = |(host, raft): (usize, Raft)| {
            Some((raft.id().clone(), self.hosts[host].server.as_ref()?.condition()))
        };
        let members = self.members(host).into_iter().filter_map(condition).collect();
        let Some(server) = &mut self.hosts[host].server else { return };
        let (metrics, mut effects) = (server.raft.current_metrics(), Vec::new());
        let view = View {
            now: server.raft.now(),
            // Fast enough for the daily limit on rebuilds to expire.
            unix_ms: self.counter * 1_000_000,
            build: 0,
            snapshot: newest_snapshot(&server.raft),
            restored: metrics.restored_index,
            superseded: metrics.configuration.cluster().zip(metrics.superseded_by),
            digest_pause: Duration::ZERO,
            members: (metrics.role == Role::Leader).then_some(members),
        };
        server.repair.observe(view.clone(), &mut effects);
        input(&mut server.repair, &mut effects);
        server.repair.observe(view, &mut effects);
        server.effects.extend(effects);
    }

    async fn perform(&mut self, host: usize, raft: &Raft, effect: Effect) {
        match effect {
            Effect::Quarantine(quarantined) => raft.set_quarantined(quarantined).await,
            Effect::Store(record) => self.hosts[host].record = record,
            Effect::Verify => {
                let result = self.verify(host, None).await;
                self.drive(host, |repair, _| repair.verified(result.is_some()));
            }
            Effect::TransferLeadership => _ = soon(raft.transfer_leadership(None)).await,
            Effect::Rebuild { source, .. } => {
                let result = self.rebuild(host, &source).await.inspect(|()| self.count("rebuilt"));
                self.drive(host, |repair, effects| repair.rebuilt(result.ok_or("no state".into()), effects));
            }
            Effect::Report(_) => {}
        }
    }

    pub(super) async fn verify(&mut self, leader: usize, keep: Option<&ServerId>) -> Option<Verdict> {
        let (raft, mut digests) = (self.raft(leader)?, BTreeMap::new());
        let index = soon(raft.request_digests()).await?.index;
        for (host, member) in self.members(leader) {
            let Some(state) = soon(member.digest(index)).await else { continue };
            digests.insert(
                member.id().clone(),
                Digest::new(0, state).copied(self.hosts[host].server.as_ref()?.condition().is_copy),
            );
        }
        let Comparison { result, mut verdicts } =
            Comparison::new(raft.id(), &report(&raft).configuration, index, &digests, keep).ok()?;
        self.has_adopted_damage |=
            (result == Verdict::Agree || keep.is_some()) && digests.values().all(|it| it.state & 1 == 1);
        for (host, member) in self.members(leader) {
            let Some(verdict) = verdicts.remove(member.id()).filter(|_| self.random.random_bool(0.9)) else {
                continue;
            };
            let is_sound = verdict.digest & 1 == 0 && !self.has_adopted_damage;
            assert!(
                verdict.sources.is_empty() || !is_sound,
                "the sound server {} is quarantined: {digests:?}",
                member.id()
            );
            let digest = soon(member.digest(index)).await;
            self.drive(host, |repair, effects| _ = repair.judged(verdict, digest, effects));
        }
        Some(result)
    }

    async fn rebuild(&self, host: usize, source: &ServerId) -> Option<()> {
        let find = |id: &ServerId| {
            self.members(host).into_iter().find(|(_, raft)| raft.id() == id).map(|(_, raft)| raft)
        };
        let raft = self.raft(host)?;
        let barrier = async || soon(find(&report(&raft).leader?)?.barrier()).await.map(drop);
        let commits = barrier().await.ok_or(());
        let plan = RebuildPlan::new(raft.current_metrics().role == Role::Leader, commits).ok()?;
        let mut rebuild = None;
        for step in plan.steps {
            match step {
                RebuildStep::SaveOldState => _ = soon(raft.snapshot()).await,
                RebuildStep::Barrier => barrier().await?,
                RebuildStep::Pause => rebuild = Some(soon(raft.begin_rebuild()).await?),
                RebuildStep::WaitForSource => tokio::time::sleep(Duration::from_millis(60)).await,
            }
        }
        let (meta, state) = fetch(&find(source)?, plan.is_linearizable).await?;
        soon(rebuild.expect("every plan pauses").finish(meta.last, state)).await
    }

    /// Recovers through this host.
    pub(super) async fn recover(&mut self, host: usize, power: Power) -> Option<()> {
        let reachable = self.reachable(host);
        let responses =
            reachable.iter().map(|(_, raft)| (raft.id().clone(), Response::Report(report(raft).into())));
        let plan = plan::decide(&self.hosts[host].id, &responses.collect(), &[]).ok()?;
        let find = |id: &ServerId| reachable.iter().find(|(_, raft)| raft.id() == id).cloned();
        for (survivor, action) in plan.stages().into_iter().flatten() {
            let (host, raft) = find(&survivor.id)?;
            let fails = power == Power::MayFail && self.random.random_bool(0.2);
            self.hosts[host].fs.stop_after(fails.then(|| self.random.random_range(0..30)));
            let done = match action {
                Action::Bootstrap(members) => {
                    soon(raft.recover(survivor.last, members)).await.map(|()| "recovered")
                }
                Action::Join { source, is_initial_member, .. } => {
                    match fetch(&find(&source)?.1, !is_initial_member).await {
                        Some((meta, state)) => {
                            soon(raft.join_recovered(survivor.last, meta, state, is_initial_member))
                                .await
                                .map(|()| "joined")
                        }
                        None => None,
                    }
                }
            };
            if fails {
                self.crash(host, Crash::PowerFailure).await;
                return None;
            }
            self.count(done?);
            self.drive(host, Repair::recovered);
        }
        Some(())
    }

    /// Has every server compare its cluster with those that it can reach, as it does after gossip has found them.
    pub(super) async fn meet(&mut self) {
        for host in 0..self.hosts.len() {
            let Some(raft) = self.raft(host) else { continue };
            if let Some(successor) =
                self.reachable(host).iter().find_map(|(_, other)| report(&raft).yields_to(&report(other)))
            {
                raft.supersede(successor).await;
                self.count("superseded");
            }
        }
    }
}

pub(super) fn cluster(raft: &Raft) -> Option<ClusterId> {
    raft.current_metrics().configuration.cluster()
}
