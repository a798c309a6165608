//! Operators who roll out a new version as the upgrade policy directs. They either add new servers and then remove the
//! old ones, or restart the servers one at a time.

use std::time::Duration;

use autopilot::NodeStatus;
use promoter_plugins::{UpgradeInfo, UpgradeMode, UpgradeStatus};

use super::{Event, World};
use crate::check::autopilot::policies::Seen;
use crate::check::liveness;
use crate::mutant::Mutant;
use crate::pilot::{Flying, Pilot};
use crate::random::{between, chance};

/// The version that a cluster is bootstrapped with.
const FIRST: u32 = 1;
/// How often the operator checks the upgrade's progress.
const AGAIN: Duration = Duration::from_millis(500);
/// How long gossip shows a server as left after it was forced out.
const FORCED_OUT: Duration = Duration::from_secs(60);
/// While faults are being injected, an upgrade adds no servers beyond this total.
const SERVERS_MAX: usize = 12;

impl World {
    fn upgrade_mode(&self) -> Option<UpgradeMode> {
        let flight = self.options.autopilot.as_ref().filter(|flight| !flight.fleet_every.is_zero())?;
        Some(flight.policy.ready_made()?.upgrades()?.mode)
    }

    pub(super) fn plan_upgrade(&mut self) {
        if self.upgrade_mode().is_some() {
            let after = between(&mut self.fleet.releases, Duration::from_secs(3), Duration::from_secs(20));
            self.fly_after(after, Flying::Upgrade);
        }
    }

    /// Chooses the version of a server that is starting.
    pub(super) fn install(&mut self, node: usize) {
        if self.upgrade_mode().is_none() {
            return;
        }
        let before = self.fleet.versions.get(&node).copied();
        let stays = !self.fleet.updating.remove(&node) && !chance(&mut self.fleet.releases, 50);
        let version = before.filter(|_| stays).unwrap_or(self.fleet.newest);
        self.fleet.versions.insert(node, version);
    }

    /// Checks the upgrade's progress, and takes the action that it is waiting for.
    pub(super) fn go_on_with_upgrade(&mut self) {
        let Some(mode) = self.upgrade_mode() else { return };
        self.fly_after(AGAIN, Flying::Upgrade);
        if self.fleet.newest == FIRST {
            if self.has_faults() {
                self.cover("upgrades: begun");
                self.fleet.newest += 1;
            }
            return;
        }
        let Some(leader) = liveness::ready_leader(&self.servers) else { return };
        let Some(pilot) = self.pilot(leader).filter(|pilot| pilot.looks > 0) else { return };
        let Some(info) = self.upgrade_info(pilot) else { return };
        self.trace(|| {
            format!("upgrade: {}", self.seen(pilot).map(|seen| seen.summary()).unwrap_or_default())
        });
        // The operator forces out a terminated canary, which resumes the upgrade.
        let lost = self
            .fleet
            .gone
            .iter()
            .find(|node| info.failed_canary.as_ref() == Some(self.servers[**node].id()));
        if let Some(lost) = lost.copied() {
            return self.rumour(None, lost, Some(NodeStatus::Left), FORCED_OUT);
        }
        match mode {
            UpgradeMode::Rolling => self.restart_next(leader, &info),
            _ if info.status == UpgradeStatus::AwaitServerRemoval => self.take_out_an_old_one(),
            _ => self.bring_a_new_one(leader),
        }
    }

    fn upgrade_info(&self, pilot: &Pilot) -> Option<UpgradeInfo> {
        let policies = &self.options.autopilot.as_ref()?.policy.ready_made()?.policies;
        Mutant::within(self.options.mutant, || policies.upgrade(&pilot.state))
    }

    /// The policy checker's view of this task's latest round.
    pub(super) fn seen<'a>(&'a self, pilot: &'a Pilot) -> Option<Seen<'a>> {
        let flight = self.options.autopilot.as_ref()?;
        let policies = &flight.policy.ready_made()?.policies;
        Some(Seen { policies, state: &pilot.state, hand: &pilot.hand, min_quorum: flight.config.min_quorum })
    }

    fn restart_next(&mut self, leader: usize, info: &UpgradeInfo) {
        let Some(seen) = self.pilot(leader).and_then(|pilot| self.seen(pilot)) else { return };
        let may_restart = |node: &usize| seen.may_restart(self.servers[*node].id());
        let node = match &info.next {
            Some(id) => self.servers.iter().position(|server| server.id() == id),
            // No server runs the new version yet, so the policy does not know about it.
            None if info.status == UpgradeStatus::Idle => {
                self.living().find(|node| self.is_old(*node) && may_restart(node).is_ok())
            }
            None => None,
        };
        let Some(node) = node else { return };
        let verdict = may_restart(&node);
        self.judge("policies", verdict);
        if !self.servers[node].is_up() {
            return;
        }
        self.cover("upgrades: rolling restarts");
        self.fleet.updating.insert(node);
        self.crash(node);
        let epoch = self.servers[node].epoch;
        let lasts = between(&mut self.fleet.releases, Duration::from_millis(50), AGAIN);
        self.schedule(lasts, Event::Restart { node, epoch });
    }

    fn is_old(&self, node: usize) -> bool {
        self.fleet.versions.get(&node).is_some_and(|version| *version < self.fleet.newest)
    }

    /// The servers that are neither terminated nor excluded.
    fn living(&self) -> impl Iterator<Item = usize> {
        let fleet = &self.fleet;
        (0..self.servers.len()).filter(|node| !fleet.gone.contains(node) && !fleet.kept_out.contains(node))
    }

    /// Whether no old server remains, or the policies are right to wait. If autopilot does not remove servers, the old
    /// ones must at least be non-voters.
    pub(super) fn is_upgraded(&self, seen: &Seen<'_>) -> bool {
        let cleans = self.options.autopilot.as_ref().is_some_and(|flight| flight.config.cleanup_dead_servers);
        let blue_green = self.upgrade_mode() == Some(UpgradeMode::BlueGreen);
        let remains =
            |node: usize| cleans || (blue_green && seen.state.voters.contains(self.servers[node].id()));
        // An upgrade that is waiting for a restarted server will continue soon.
        let recovers = |node: usize| {
            seen.state.server(self.servers[node].id()).is_some_and(|server| !server.health.healthy)
        };
        (seen.needs_everybody() && !self.living().any(recovers))
            || !self.living().any(|node| self.is_old(node) && remains(node))
    }

    /// Starts a server on the new version while the new servers are fewer than the old ones, including dead members, or
    /// cover fewer locations.
    fn bring_a_new_one(&mut self, leader: usize) {
        let Some(flight) = &self.options.autopilot else { return };
        let Some(seen) = self.pilot(leader).and_then(|pilot| self.seen(pilot)) else { return };
        let is_member = |node: usize| seen.state.server(self.servers[node].id()).is_some();
        let living: Vec<usize> = self.living().collect();
        let dead = (0..self.servers.len()).filter(|node| !living.contains(node) && is_member(*node));
        let (old, new): (Vec<usize>, Vec<usize>) =
            living.iter().copied().chain(dead).partition(|node| self.is_old(*node));
        let replicas = |nodes: &[usize]| nodes.iter().filter(|node| flight.policy.is_replica(**node)).count();
        let (old_replicas, new_replicas) = (replicas(&old), replicas(&new));
        let as_many = new.len() - new_replicas >= old.len() - old_replicas && new_replicas >= old_replicas;
        // A server that has just started is not a healthy member yet.
        let is_healthy = |node: &usize| {
            seen.state.server(self.servers[*node].id()).is_some_and(|server| server.health.healthy)
        };
        // The policy compares the two sets of voters only until the takeover.
        let old_votes = old.iter().any(|node| seen.state.voters.contains(self.servers[*node].id()));
        let suffice = || seen.can_take_over() && (!old_votes || seen.has_successors());
        let enough = as_many && (!living.iter().all(is_healthy) || suffice());
        let room = !self.has_faults() || self.servers.len() < SERVERS_MAX;
        if !old.is_empty() && !enough && room {
            self.spawn();
        }
    }

    fn take_out_an_old_one(&mut self) {
        let old = self.living().find(|node| self.is_old(*node)).filter(|_| self.fleet.leaving.is_empty());
        // It only shuts down after its removal, so without faults the quorum cannot need it.
        if let Some(old) = old.filter(|old| !self.has_faults() || self.may_go_for_good(*old)) {
            self.cover("upgrades: old servers removed");
            self.leave(old);
        }
    }
}
