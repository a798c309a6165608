//! The operator's commands. They call the servers directly, where `autopilot-node` uses HTTP.

use std::collections::BTreeMap;
use std::io::Cursor;

use raft::fence::{Contact, Fence};
use raft::internals::Repairs;
use raft::internals::repair::plan::{self, Action, Response};
use raft::recovery::{detach_cluster, recover_cluster};
use raft::{ClusterId, Configuration, Raft, Server, ServerId};
use rand::RngExt;

use super::host::{Crash, Host, cluster, fetch, report, soon};
use super::world::World;
use crate::driver_simulation::server::Values;

/// Whether a server may lose power at any point while its data is replaced.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Power {
    Stable,
    MayFail,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Drill {
    /// By the runbook: the copy is detached before it is started or recovered.
    Detached,
    /// The copy is recovered as it is.
    Careless,
}

impl World {
    /// Starts the copy of a host's disk on another machine, in place of any earlier drill.
    pub(super) async fn run_drill(&mut self, original: usize, drill: Drill) {
        let host = self.production_count;
        if self.hosts.len() > host {
            self.crash(host, Crash::Kill).await;
            self.hosts.pop();
        }
        let mut copy = Host::new(self.hosts[original].id.clone(), "drill");
        copy.fs = self.hosts[original].disk_copy.image();
        match drill {
            Drill::Detached => {
                let (mut log, snapshots) = copy.stores().unwrap();
                let (machine, random) = (&mut Values::default(), self.random.random());
                let detached =
                    detach_cluster(&mut log, &snapshots, machine, copy.as_voter(), random).unwrap();
                drop((log, snapshots));
                self.truth.detached.extend(detached.snapshot.configuration.cluster());
                self.truth.detached.extend(self.random.random_bool(0.5).then(|| recover_alone(&copy)));
                self.count(original, "detached");
            }
            Drill::Careless => {
                self.truth.has_recovered = true;
                let recovered = recover_alone(&copy);
                self.truth.unknown_copies.extend((!self.knows_drill).then_some(recovered));
                self.count(original, "copy recovered");
            }
        }
        self.hosts.push(copy);
        self.start(host).await;
    }

    pub(super) async fn recover_offline(&mut self, host: usize) {
        self.crash(host, Crash::Kill).await;
        self.truth.has_recovered = true;
        recover_alone(&self.hosts[host]);
        self.count(host, "recovered offline");
        self.start(host).await;
    }

    /// Recovers through this host.
    pub(super) async fn recover(&mut self, host: usize, power: Power) -> Option<()> {
        let mut reachable = self.reachable(host);
        reachable.retain(|(host, _)| *host < self.production_count);
        let mut responses = BTreeMap::new();
        for (_, raft) in &reachable {
            responses.insert(raft.id().clone(), Response::Report(report(raft).await.into()));
        }
        let plan = plan::decide(&self.hosts[host].id, &responses, &[]);
        self.refusal = plan.as_ref().err().map(ToString::to_string).unwrap_or_default();
        let plan = plan.inspect_err(|reason| self.trace(format_args!("refused: {reason}"))).ok()?;
        self.truth.has_recovered = true;
        let find = |id: &ServerId| reachable.iter().find(|(_, raft)| raft.id() == id).cloned();
        for (survivor, action) in plan.stages().into_iter().flatten() {
            let (host, raft) = find(&survivor.id)?;
            match action {
                Action::Bootstrap(members) => {
                    self.change_data(host, power, None, Repairs(&raft).recover(survivor.last, members))
                        .await?;
                    self.count(host, "recovered");
                }
                Action::Join { source, is_initial_member, .. } => {
                    let (meta, state) = fetch(&find(&source)?.1, !is_initial_member).await?;
                    let join = Repairs(&raft).join_recovered(
                        survivor.last,
                        meta,
                        Cursor::new(state.clone()),
                        is_initial_member,
                    );
                    self.change_data(host, power, Some(&state), join).await?;
                    self.count(host, "joined");
                }
            }
        }
        Some(())
    }

    /// Makes the side of this server continue.
    pub(super) async fn keep(&mut self, host: usize) -> Option<()> {
        let raft = self.raft(host)?;
        let metrics = raft.current_metrics();
        if metrics.conflict.is_some() && metrics.fence.as_ref().is_none_or(Fence::is_within_cluster) {
            self.truth.has_recovered = true;
            soon(Repairs(&raft).recover(metrics.last, Configuration::new(vec![self.hosts[host].as_voter()])))
                .await?;
        }
        let (mut servers, mut sides) = (self.reachable(host), Vec::new());
        for (_, other) in &servers {
            sides.extend(other.side().await);
        }
        let kept = raft.side().await.ok()?.kept(&sides);
        servers.sort_by_key(|(_, other)| cluster(other) == cluster(&raft));
        for (_, other) in servers {
            other.meet(kept.clone(), Contact::default()).await.ok()?;
        }
        self.count(host, "kept");
        Some(())
    }

    /// Moves a fenced or conflicting server to the side that continues.
    pub(super) async fn rejoin(&mut self, host: usize, power: Power) -> Option<()> {
        let raft = self.raft(host).filter(is_stopped)?;
        let production = self.reachable(host).into_iter().filter(|(other, _)| *other < self.production_count);
        let (own, mut leaders, mut sides) = (raft.side().await.ok()?, Vec::new(), Vec::new());
        for leader in production.filter_map(|(_, other)| self.leader(host, cluster(&other))) {
            let side = leader.side().await.ok()?;
            if own.is_relative(&side) {
                sides.push(side);
                leaders.push(leader);
            }
        }
        let leader = leaders.swap_remove(own.side_to_join(&sides)?);
        let (meta, state) = fetch(&leader, true).await?;
        let rejoin = Repairs(&raft).rejoin(raft.current_metrics().last, meta, Cursor::new(state.clone()));
        let done = self.change_data(host, power, Some(&state), rejoin).await;
        if done.is_none() && self.raft(host).is_none() {
            self.count(host, "rejoin interrupted");
        }
        done?;
        self.count(host, "rejoined");
        self.admit(host, &leader).await;
        Some(())
    }

    /// Has the leader add a server of its cluster that it does not list, as autopilot does.
    pub(super) async fn admit(&self, host: usize, leader: &Raft) {
        let Server { id, address, .. } = self.hosts[host].as_voter();
        let belongs = self.raft(host).is_some_and(|raft| cluster(&raft) == cluster(leader));
        if belongs && leader.current_metrics().configuration.server(&id).is_none() {
            soon(leader.add_voter(id, address, None)).await;
        }
    }

    /// Replaces a follower's state with its leader's, as after a divergence.
    pub(super) async fn rebuild(&mut self, host: usize) -> Option<()> {
        let raft = self.raft(host).filter(|raft| !is_stopped(raft))?;
        let leader = self.leader(host, cluster(&raft)).filter(|leader| leader.id() != raft.id())?;
        // A verification comes first, which only a server that follows this leader takes part in.
        soon(raft.digest(soon(leader.request_digests()).await?.index)).await?;
        let rebuild = soon(Repairs(&raft).begin_rebuild()).await?;
        soon(leader.barrier()).await?;
        let (meta, state) = fetch(&leader, true).await?;
        self.change_data(host, Power::MayFail, None, rebuild.finish(meta.last, Cursor::new(state))).await?;
        self.count(host, "rebuilt");
        Some(())
    }

    /// Runs a call that changes a server's data. With a `replacement`, the operator has asked to give up the old state.
    async fn change_data<E>(
        &mut self,
        host: usize,
        power: Power,
        replacement: Option<&[u8]>,
        call: impl Future<Output = Result<(), E>>,
    ) -> Option<()> {
        self.observe(host);
        let fails = power == Power::MayFail && self.random.random_bool(0.3);
        let operations = 20 << self.random.random_range(0..3);
        self.hosts[host].fs.stop_after(fails.then(|| self.random.random_range(0..operations)));
        let done = soon(call).await;
        let values =
            |state: &[u8]| state.as_chunks().0.iter().map(|bytes| u64::from_le_bytes(*bytes)).collect();
        if let Some(state) = replacement.filter(|_| done.is_some()) {
            self.hosts[host].applied = values(state);
        }
        if fails {
            self.hosts[host].replacement = replacement.map(values);
            self.hosts[host].is_losing_power = true;
            self.crash(host, Crash::PowerFailure).await;
        }
        done.filter(|()| !fails)
    }
}

pub(super) fn is_stopped(raft: &Raft) -> bool {
    let metrics = raft.current_metrics();
    metrics.fence.is_some() || metrics.conflict.is_some() || metrics.awaits_choice
}

/// Recovers a stopped server as the only member, and returns its new cluster.
fn recover_alone(host: &Host) -> ClusterId {
    let (mut log, snapshots) = host.stores().unwrap();
    let members = Configuration::new(vec![host.as_voter()]);
    let recovery = recover_cluster(&mut log, &snapshots, &mut Values::default(), &members).unwrap();
    recovery.snapshot.configuration.cluster().unwrap()
}
