//! The operator's planned procedures: replacing, upgrading, adding and removing servers. A replacement server gets the
//! placement of the old one.

use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;

use super::Operator;
use crate::check::availability::RECOVERY_TIME;
use crate::control_plane::{AutopilotSettings, Policy};
use crate::random::{between, chance_per_mille};

/// The time until a new server can replace a voter: it joins, stabilizes, and the next reconciliation sees it.
const WARM_UP: Duration = Duration::from_secs(30);

impl Operator {
    /// Replaces every server, the oldest first. The old server is terminated without notice once the new one runs.
    pub(super) fn replace_all_servers(&mut self) {
        for old in self.machines() {
            self.launch(self.world.fleet.placement(old));
            self.wait(WARM_UP);
            self.terminate(old);
            self.wait_for_recovery();
        }
    }

    /// Terminates a few voters without notice, one at a time. Each replacement starts afterwards.
    pub(super) fn reclaim_spot_instances(&mut self) {
        for _ in 0..self.random.random_range(1..=6) {
            let mut voters = self.machines();
            voters.retain(|node| self.world.is_voter(*node));
            let Some(&lost) = voters.choose(&mut self.random) else { return };
            self.terminate(lost);
            let delay = between(&mut self.random, Duration::ZERO, WARM_UP);
            self.wait(delay);
            self.launch(self.world.fleet.placement(lost));
            self.wait_for_recovery();
        }
    }

    pub(super) fn upgrade(&mut self) {
        self.version += 1;
        let in_place = chance_per_mille(&mut self.random, 500);
        self.deploy(&self.machines(), in_place);
    }

    /// Upgrades some or all of the servers, then returns them to the previous version.
    pub(super) fn roll_back(&mut self) {
        let machines = self.machines();
        let count = self.random.random_range(1..=machines.len());
        let in_place = chance_per_mille(&mut self.random, 500);
        self.version += 1;
        let upgraded = self.deploy(&machines[..count], in_place);
        self.version -= 1;
        // The cluster has to stay available even if the operator forgets to set the upgrade policy's target version.
        let target = chance_per_mille(&mut self.random, 700).then(|| format!("1.{}.0", self.version));
        self.set_target_version(target);
        self.deploy(&upgraded, in_place);
        self.set_target_version(None);
    }

    fn set_target_version(&mut self, version: Option<String>) {
        if let Some(AutopilotSettings { policy: Policy::Builtin(builtin), .. }) =
            &mut self.world.options.autopilot
            && let Some(upgrade) = &mut Arc::make_mut(builtin).policies.upgrade
        {
            upgrade.target_version = version;
        }
    }

    /// Starts a full set of new servers, then lets the old ones leave.
    pub(super) fn blue_green(&mut self) {
        self.version += 1;
        let old = self.machines();
        for node in &old {
            self.launch(self.world.fleet.placement(*node));
        }
        self.wait(RECOVERY_TIME * 2);
        for node in old {
            self.decommission(node);
            self.wait(WARM_UP / 3);
        }
        self.wait_for_recovery();
    }

    /// Scales in to three servers that may vote. If there are no more than three, scales out by two servers instead.
    pub(super) fn resize(&mut self) {
        if self.eligible().len() <= 3 {
            for _ in 0..2 {
                let taken: Vec<usize> =
                    self.machines().iter().map(|n| self.world.fleet.placement(*n)).collect();
                self.launch(
                    (0..taken.len()).find(|placement| !taken.contains(placement)).unwrap_or(taken.len()),
                );
            }
            return self.wait_for_recovery();
        }
        self.trace_and_count("routines: scale-ins");
        for _ in 3..self.eligible().len() {
            let Some(&node) = self.eligible().choose(&mut self.random) else { return };
            self.decommission(node);
            self.wait_for_recovery();
        }
    }

    /// Moves these servers to the current version one by one. Returns the servers that run it.
    fn deploy(&mut self, nodes: &[usize], in_place: bool) -> Vec<usize> {
        let mut deployed = Vec::new();
        for &node in nodes {
            if in_place {
                self.restart(node);
                deployed.push(node);
            } else {
                deployed.push(self.launch(self.world.fleet.placement(node)));
                self.wait(WARM_UP);
                self.decommission(node);
            }
            self.wait_for_recovery();
        }
        deployed
    }

    /// Restarts a server of a healthy cluster on the current version, as soon as autopilot approves the stop. If a
    /// minority of the servers is slow, autopilot may legitimately never approve it.
    fn restart(&mut self, node: usize) {
        let approved = self.wait_until(RECOVERY_TIME, |this| {
            if this.world.leads(node) {
                this.world.transfer_leadership(node, None);
            }
            this.query_safe_to_stop(node)
        });
        if approved {
            self.restart_approved(node);
        } else if !self.world.options.latency_profile.has_slow_minority() {
            self.check("recovery_time", Err(format!("s{node} never becomes safe to stop")));
        }
    }

    /// Restarts a server on the current version, after autopilot has approved its stop.
    pub(super) fn restart_approved(&mut self, node: usize) {
        self.stop_approved(node);
        let downtime = between(&mut self.random, Duration::from_secs(1), Duration::from_secs(20));
        self.wait(downtime);
        self.world.fleet.versions.insert(node, self.version);
        self.world.start(node);
    }

    pub(super) fn query_safe_to_stop(&mut self, node: usize) -> bool {
        self.world.query_safe_to_stop(node) == Some(true)
    }

    /// Starts a server on the current version, with the zone and role of this placement.
    pub(super) fn launch(&mut self, placement: usize) -> usize {
        let node = self.world.servers.len();
        self.world.trace(|| {
            format!("routines: s{node} starts in placement {placement} on version {}", self.version)
        });
        self.world.fleet.placements.insert(node, placement);
        self.world.fleet.versions.insert(node, self.version);
        self.world.spawn_server()
    }

    /// Lets a server leave, then terminates it.
    pub(super) fn decommission(&mut self, node: usize) {
        // Excluding the server keeps autopilot from adding it again.
        self.world.fleet.excluded.insert(node);
        if !self.wait_until(RECOVERY_TIME, |this| this.world.request_leave(node)) {
            self.check("recovery_time", Err(format!("s{node} is never allowed to leave")));
        }
        self.terminate(node);
    }

    /// Shuts a server down permanently, and drops any plan to readmit it to the cluster.
    pub(super) fn terminate(&mut self, node: usize) {
        self.world.fleet.operators.to_readmit.remove(&node);
        self.world.terminate(node);
    }
}
