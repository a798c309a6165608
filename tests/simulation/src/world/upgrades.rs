//! Simulates an operator who rolls out a new version as autopilot's upgrade policy directs. In a blue-green upgrade the
//! operator adds servers on the new version, autopilot makes them the voters, and the operator then removes the old
//! servers. In a rolling upgrade the operator restarts the servers one at a time.

use std::time::Duration;

use autopilot::NodeStatus;
use promoter_plugins::{UpgradeInfo, UpgradeMode, UpgradeStatus};

use super::{Event, World};
use crate::check::autopilot::policies::PolicyView;
use crate::check::liveness;
use crate::control_plane::{AutopilotTask, ControlEvent};
use crate::mutant::Mutant;
use crate::random::{between, chance_per_mille};

/// The version that a cluster is bootstrapped with.
const INITIAL_VERSION: u32 = 1;
/// How often the operator checks the upgrade's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long gossip reports a server as `Left` after the operator has force-removed it, as `consul force-leave` does.
const FORCE_LEAVE_DURATION: Duration = Duration::from_secs(60);
/// While faults are being injected, an upgrade adds no servers beyond this total.
const SERVERS_MAX: usize = 12;

impl World {
    /// The upgrade mode, or `None` if this simulation has no upgrade. Upgrades only happen along with machine faults.
    fn upgrade_mode(&self) -> Option<UpgradeMode> {
        let settings =
            self.options.autopilot.as_ref().filter(|settings| !settings.fleet_fault_interval.is_zero())?;
        Some(settings.policy.builtin()?.upgrades()?.mode)
    }

    pub(super) fn schedule_upgrade(&mut self) {
        if self.upgrade_mode().is_some() {
            let after =
                between(&mut self.fleet.upgrade_random, Duration::from_secs(3), Duration::from_secs(20));
            self.schedule_control(after, ControlEvent::PollUpgrade);
        }
    }

    /// Chooses the version of a server that is starting.
    pub(super) fn choose_version(&mut self, node: usize) {
        if self.upgrade_mode().is_none() {
            return;
        }
        let previous = self.fleet.versions.get(&node).copied();
        let keeps_version = !self.fleet.upgrade_on_restart.remove(&node)
            && !chance_per_mille(&mut self.fleet.upgrade_random, 50);
        let version = previous.filter(|_| keeps_version).unwrap_or(self.fleet.latest_version);
        self.fleet.versions.insert(node, version);
    }

    /// Checks the upgrade's progress, and takes the action that it is waiting for.
    pub(super) fn poll_upgrade(&mut self) {
        let Some(mode) = self.upgrade_mode() else { return };
        self.schedule_control(POLL_INTERVAL, ControlEvent::PollUpgrade);
        if self.fleet.latest_version == INITIAL_VERSION {
            if self.is_injecting_faults() {
                self.record_coverage("upgrades: begun");
                self.fleet.latest_version += 1;
            }
            return;
        }
        let Some(leader) = liveness::established_leader(&self.servers) else { return };
        let Some(task) = self.autopilot_task(leader).filter(|task| task.rounds > 0) else { return };
        let Some(info) = self.upgrade_info(task) else { return };
        self.trace(|| {
            format!("upgrade: {}", self.policy_view(task).map(|view| view.summary()).unwrap_or_default())
        });
        // If a failed canary was terminated, the operator force-removes it so that the upgrade resumes.
        let canary = self
            .fleet
            .terminated
            .iter()
            .find(|node| info.failed_canary.as_ref() == Some(self.servers[**node].id()));
        if let Some(canary) = canary.copied() {
            return self.misreport_status(None, canary, Some(NodeStatus::Left), FORCE_LEAVE_DURATION);
        }
        match mode {
            UpgradeMode::Rolling => self.restart_next(leader, &info),
            _ if info.status == UpgradeStatus::AwaitServerRemoval => self.remove_old_server(),
            _ => self.add_upgraded_server(leader),
        }
    }

    fn upgrade_info(&self, task: &AutopilotTask) -> Option<UpgradeInfo> {
        let policies = &self.options.autopilot.as_ref()?.policy.builtin()?.policies;
        Mutant::with_enabled(self.options.mutant, || policies.upgrade(&task.state))
    }

    /// The policy checker's view of the latest state that this autopilot task computed.
    pub(super) fn policy_view<'a>(&'a self, task: &'a AutopilotTask) -> Option<PolicyView<'a>> {
        let settings = self.options.autopilot.as_ref()?;
        let policies = &settings.policy.builtin()?.policies;
        Some(PolicyView {
            policies,
            state: &task.state,
            overrides: &task.overrides,
            min_quorum: settings.config.min_quorum,
        })
    }

    /// Restarts the next server of a rolling upgrade on the new version.
    fn restart_next(&mut self, leader: usize, info: &UpgradeInfo) {
        let Some(view) = self.autopilot_task(leader).and_then(|task| self.policy_view(task)) else { return };
        let may_restart = |node: &usize| view.check_restart(self.servers[*node].id());
        let node = match &info.next {
            Some(id) => self.servers.iter().position(|server| server.id() == id),
            // No server runs the new version yet, so the policy does not know about it.
            None if info.status == UpgradeStatus::Idle => {
                self.active_servers().find(|node| self.is_old(*node) && may_restart(node).is_ok())
            }
            None => None,
        };
        let Some(node) = node else { return };
        let verdict = may_restart(&node);
        self.check("policies", verdict);
        if !self.servers[node].is_up() {
            return;
        }
        self.record_coverage("upgrades: rolling restarts");
        self.fleet.upgrade_on_restart.insert(node);
        self.crash(node);
        let generation = self.servers[node].generation;
        let duration = between(&mut self.fleet.upgrade_random, Duration::from_millis(50), POLL_INTERVAL);
        self.schedule(duration, Event::Restart { node, generation });
    }

    fn is_old(&self, node: usize) -> bool {
        self.fleet.versions.get(&node).is_some_and(|version| *version < self.fleet.latest_version)
    }

    /// The servers that have neither been terminated nor permanently removed from the cluster by an operator
    /// (`excluded`).
    fn active_servers(&self) -> impl Iterator<Item = usize> {
        let fleet = &self.fleet;
        (0..self.servers.len())
            .filter(|node| !fleet.terminated.contains(node) && !fleet.excluded.contains(node))
    }

    /// Whether the upgrade needs no further action: no old server remains, or a rolling upgrade has to wait because no
    /// server can safely restart. If `cleanup_dead_servers` is off, old servers may remain, but after a blue-green
    /// upgrade they must be non-voters.
    pub(super) fn is_upgraded(&self, view: &PolicyView<'_>) -> bool {
        let cleans_up =
            self.options.autopilot.as_ref().is_some_and(|settings| settings.config.cleanup_dead_servers);
        let blue_green = self.upgrade_mode() == Some(UpgradeMode::BlueGreen);
        let remains =
            |node: usize| cleans_up || (blue_green && view.state.voters.contains(self.servers[node].id()));
        // An upgrade that is waiting for a restarted server will continue soon.
        let is_recovering = |node: usize| {
            view.state.server(self.servers[node].id()).is_some_and(|server| !server.health.healthy)
        };
        (view.upgrade_must_wait() && !self.active_servers().any(is_recovering))
            || !self.active_servers().any(|node| self.is_old(node) && remains(node))
    }

    /// Starts a server on the new version if the new servers cannot replace the old ones yet, because they are fewer
    /// (counting dead members) or cover fewer failure domains.
    fn add_upgraded_server(&mut self, leader: usize) {
        let Some(settings) = &self.options.autopilot else { return };
        let Some(view) = self.autopilot_task(leader).and_then(|task| self.policy_view(task)) else { return };
        let is_member = |node: usize| view.state.server(self.servers[node].id()).is_some();
        let active: Vec<usize> = self.active_servers().collect();
        let dead = (0..self.servers.len()).filter(|node| !active.contains(node) && is_member(*node));
        let (old, new): (Vec<usize>, Vec<usize>) =
            active.iter().copied().chain(dead).partition(|node| self.is_old(*node));
        let count_read_replicas =
            |nodes: &[usize]| nodes.iter().filter(|node| settings.policy.is_read_replica(**node)).count();
        let (old_replicas, new_replicas) = (count_read_replicas(&old), count_read_replicas(&new));
        let enough_servers =
            new.len() - new_replicas >= old.len() - old_replicas && new_replicas >= old_replicas;
        // A server that has just started is not a healthy member yet.
        let is_healthy = |node: &usize| {
            view.state.server(self.servers[*node].id()).is_some_and(|server| server.health.healthy)
        };
        // The policy compares the placement of the old and new voters only while an old server still votes.
        let has_old_voter = old.iter().any(|node| view.state.voters.contains(self.servers[*node].id()));
        let can_replace_old =
            || view.has_enough_new_servers() && (!has_old_voter || view.new_voters_can_match_placement());
        let enough = enough_servers && (!active.iter().all(is_healthy) || can_replace_old());
        let below_limit = !self.is_injecting_faults() || self.servers.len() < SERVERS_MAX;
        if !old.is_empty() && !enough && below_limit {
            self.spawn_server();
        }
    }

    /// Makes one old server leave the cluster gracefully, unless another server is still leaving.
    fn remove_old_server(&mut self) {
        let old =
            self.active_servers().find(|node| self.is_old(*node)).filter(|_| self.fleet.leaving.is_empty());
        // The server shuts down only after its removal, so once the faults have ended the quorum cannot depend on it.
        if let Some(old) = old.filter(|old| !self.is_injecting_faults() || self.can_terminate(*old)) {
            self.record_coverage("upgrades: old servers removed");
            self.leave(old);
        }
    }
}
