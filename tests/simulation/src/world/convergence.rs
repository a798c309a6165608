//! The end of a run: fault injection stops, and the cluster must converge.

use std::collections::BTreeSet;
use std::time::Duration;

use raft::Time;
use rand::RngExt;
use rand::seq::SliceRandom;

use super::World;
use crate::check::liveness;
use crate::mutant::Mutant;
use crate::random::{Random, stream};

impl World {
    /// Chooses what stays broken after fault injection ends. Depending on the seed, that is nothing, one dead voter
    /// (preferably the leader), or as many servers as the cluster can lose, each either dead or partitioned.
    pub(super) fn choose_ending(&mut self) {
        // Servers that lost their data and have since recovered count towards the quorum again.
        self.update_readmissions();
        if self.options.autopilot.is_some() {
            return;
        }
        match self.options.seed % 4 {
            1 | 3 => {
                let leader = liveness::established_leader(&self.servers);
                let order = leader.into_iter().chain(0..self.servers.len());
                let victim =
                    order.into_iter().find(|node| self.can_lose_permanently(&BTreeSet::from([*node])));
                let Some(node) = victim else { return };
                self.record_coverage("servers that stay dead after the faults");
                self.crash(node);
                self.left_broken.insert(node);
            }
            2 => self.break_all_but_quorum(),
            _ => {}
        }
    }

    /// Permanently crashes or partitions (in one or both directions) as many servers as possible while keeping a
    /// quorum.
    fn break_all_but_quorum(&mut self) {
        let (order, mut random) = self.shuffled_servers();
        for node in order {
            let extended = self.left_broken.iter().copied().chain([node]).collect();
            if self.can_lose_permanently(&extended) {
                self.left_broken = extended;
            }
        }
        for node in self.left_broken.clone() {
            let (receives, sends) = match random.random_range(0..4) {
                0 => {
                    self.crash(node);
                    continue;
                }
                1 => (false, false),
                2 => (true, false),
                _ => (false, true),
            };
            for other in (0..self.servers.len()).filter(|other| *other != node) {
                self.network.permanent_cuts.extend((!receives).then_some((other, node)));
                self.network.permanent_cuts.extend((!sends).then_some((node, other)));
            }
        }
        if !self.left_broken.is_empty() {
            self.record_coverage("endings with a bare quorum");
        }
    }

    fn shuffled_servers(&self) -> (Vec<usize>, Random) {
        let mut random = stream(self.options.seed, "ending");
        let mut order: Vec<usize> = (0..self.servers.len()).collect();
        order.shuffle(&mut random);
        (order, random)
    }

    /// Ends all faults and restarts the servers that are down.
    pub fn heal(&mut self) {
        self.trace(|| "fault injection ends".to_owned());
        self.faults_enabled = false;
        self.network.heal();
        self.heal_fleet();
        self.schedule_foreign_member_check();
        for node in 0..self.servers.len() {
            if self.servers[node].disk.is_failing() {
                self.crash(node);
            }
            self.servers[node].paused_until = Time::ZERO;
            self.servers[node].disk.slow_until = Time::ZERO;
            if !self.servers[node].is_up() && !self.left_broken.contains(&node) {
                self.start(node);
            }
        }
        // This defect leaves one server partitioned, which the liveness check must detect.
        if self.options.mutant == Some(Mutant::PermanentPartition) {
            for from in 1..self.servers.len() {
                self.network.cuts.insert((from, 0));
            }
        }
    }

    /// Checks that after healing a leader is elected, a new command commits, and all members reach the same state.
    pub fn check_convergence(&mut self) {
        let limit = liveness::phase_timeout(&self.options, &self.servers);
        let began = self.now;
        let election = liveness::election_phase_timeout(&self.options, &self.servers);
        if !self.run_with_operator(election, |world| liveness::established_leader(&world.servers).is_some()) {
            return self
                .check("liveness", Err(format!("no leader within {election:?} after the faults ended")));
        }
        self.record_max_time_since("ms until a leader after healing, at most", began);
        if self.options.autopilot.is_some() && self.options.seed % 4 == 2 {
            let (order, _) = self.shuffled_servers();
            self.terminate_all_but_quorum(&order);
        }
        self.check_fleet_convergence();
        self.check_replicas_agree(limit * 4);
        if self.failure.is_none() && self.options.seed % 4 == 1 && !self.options.fault_interval.is_zero() {
            self.check_long_absence(&self.shuffled_servers().0);
        }
        if self.failure.is_some() {
            return;
        }
        let deadline = self.now + limit;
        let value = loop {
            let leader = liveness::established_leader(&self.servers).unwrap_or(0);
            let value = self.propose(leader);
            let acknowledged = |world: &Self| world.checks.clients.is_acknowledged(value);
            if self.run_until(limit / 10, acknowledged) || self.now > deadline || self.failure.is_some() {
                break value;
            }
        };
        if !self.checks.clients.is_acknowledged(value) {
            return self.check("liveness", Err(format!("no new command commits within {limit:?}")));
        }
        let mut last_verdict = Ok(());
        let converged = self.run_with_operator(limit, |world| {
            let Some(leader) = liveness::established_leader(&world.servers) else { return false };
            last_verdict = liveness::check_converged(&world.servers, leader, &world.left_broken);
            last_verdict.is_ok() && world.workload.is_idle()
        });
        self.record_max_time_since("ms until convergence after healing, at most", began);
        if converged {
            self.check_idle_restart(limit);
        } else {
            let message = last_verdict
                .err()
                .unwrap_or_else(|| format!("requests never complete: {:?}", self.workload.pending()));
            return self.check("liveness", Err(message));
        }
        if self.failure.is_some() {
            return;
        }
        let leader = liveness::established_leader(&self.servers).unwrap_or(0);
        let server = &self.servers[leader];
        let verdict = self.checks.clients.check_none_lost(
            server.peer.id.as_str(),
            &server.state_machine,
            &self.checks.committed_log,
        );
        self.check("clients", verdict);
        if self.options.check_stability {
            self.check_stability();
        }
    }

    /// Checks that a follower that restarts in an idle cluster learns the commit index (known failure mode R15 in
    /// `tests/simulation/catalogue.md`).
    fn check_idle_restart(&mut self, limit: Duration) {
        let leader = liveness::established_leader(&self.servers);
        let follower = (0..self.servers.len()).find(|node| {
            Some(*node) != leader && !self.servers[*node].permanently_down && !self.left_broken.contains(node)
        });
        let Some(follower) = follower.filter(|_| !self.is_recovering_server()) else { return };
        self.crash(follower);
        self.start(follower);
        let mut last_verdict = Ok(());
        let converged = self.run_until(limit, |world| {
            let Some(leader) = liveness::established_leader(&world.servers) else { return false };
            last_verdict = liveness::check_converged(&world.servers, leader, &world.left_broken);
            last_verdict.is_ok()
        });
        if !converged {
            let message = last_verdict.err().unwrap_or_else(|| "no leader after an idle restart".to_owned());
            self.check("liveness", Err(message));
        }
    }

    /// Checks the client history for linearizability.
    pub(super) fn check_history(&mut self) {
        match self.checks.linearizable.check_history() {
            Ok(true) => {
                self.record_coverage("histories checked");
                let any = |names: &[&str]| names.iter().any(|name| self.counter(name) > 0);
                let all_fault_kinds = any(&["isolations", "partitions", "one-way cuts"])
                    && any(&["crashes"])
                    && any(&["pauses"])
                    && any(&["membership changes committed"]);
                if all_fault_kinds {
                    self.record_coverage(
                        "histories checked with partitions, crashes, pauses and membership changes",
                    );
                }
            }
            Ok(false) => self.record_coverage("histories too complex to check"),
            Err(message) => self.check("linearizable", Err(message)),
        }
    }

    /// Records the time since `began` in a coverage counter that keeps the maximum, in milliseconds.
    pub(super) fn record_max_time_since(&mut self, counter: &'static str, began: Time) {
        self.record_max(counter, self.now.since(began));
    }

    pub(crate) fn record_max(&mut self, counter: &'static str, time: Duration) {
        let millis = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let max = self.coverage.entry(counter).or_default();
        *max = millis.max(*max);
    }
}
