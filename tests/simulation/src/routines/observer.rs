//! Advances time, writes as a client, and checks availability against the actual state of the servers.

use std::collections::BTreeSet;
use std::time::Duration;

use raft::{ServerId, Time};

use super::Operator;
use super::faults::Fault;
use crate::check::availability::{self, DETECTION_TIME, RECOVERY_TIME, Streak};
use crate::check::liveness::established_leader;

/// How often the client writes and the invariants are checked.
const TICK: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Observer {
    writing: bool,
    /// The writes sent since the last acknowledgement.
    pending: Vec<u64>,
    acknowledged: u64,
    /// How long no write has been acknowledged.
    outage: Streak,
    /// How long autopilot has reported a higher failure tolerance than the actual one.
    overstated: Streak,
    /// Until when an outage may be due to a broken leader that keeps sending heartbeats.
    detecting_until: Time,
}

impl Operator {
    fn election_time(&self) -> Duration {
        availability::election_bound(&self.world.options.latency_profile)
    }

    pub(super) fn set_writing(&mut self, writing: bool) {
        if self.observer.writing != writing {
            self.observer = Observer { writing, ..Observer::default() };
        }
    }

    pub(super) fn wait(&mut self, time: Duration) {
        self.wait_until(time, |_| false);
    }

    /// Evaluates `done` once per tick. Returns false on a timeout or an invariant violation.
    pub(super) fn wait_until(&mut self, limit: Duration, mut done: impl FnMut(&mut Self) -> bool) -> bool {
        let deadline = self.world.now + limit;
        while self.world.failure.is_none() && self.world.now < deadline {
            if done(self) {
                return true;
            }
            if self.observer.writing {
                self.write();
                self.check_tolerance_report();
            } else {
                self.world.run_until(TICK, |_| false);
            }
        }
        false
    }

    /// Sends a write, waits for a tick, and checks the length of the outage. The client is assumed to connect through a
    /// follower, so the write is lost if the leader accepts no connections (is undialable).
    fn write(&mut self) {
        self.observer.outage.record(self.world.now, true);
        if let Some(leader) = established_leader(&self.world.servers) {
            let sends_heartbeats = |fault| {
                matches!(fault, Fault::HungDisk | Fault::Undialable | Fault::SmallMtu | Fault::HungApply)
            };
            if self.fault.is_some_and(|(node, fault)| node == leader && sends_heartbeats(fault)) {
                self.observer.detecting_until = self.world.now + self.election_time();
            }
            if self.world.network.undialable != Some(leader) {
                self.observer.pending.push(self.world.propose(leader));
            }
        }
        self.world.run_until(TICK, |_| false);
        let committed = self.observer.pending.iter().any(|value| self.world.acknowledged(*value));
        if committed {
            self.observer.pending.clear();
            self.observer.acknowledged += 1;
        }
        let outage = self.observer.outage.record(self.world.now, !committed);
        let detecting = self.world.now <= self.observer.detecting_until;
        let name = match detecting {
            true => "routines: ms without writes under a broken leader, at most",
            false => "routines: ms without writes, at most",
        };
        self.world.record_max(name, outage);
        self.check(
            "write_outage",
            availability::check_write_outage(outage, detecting, &self.world.options.latency_profile),
        );
    }

    /// Checks that autopilot does not overstate the failure tolerance for too long.
    fn check_tolerance_report(&mut self) {
        let task =
            established_leader(&self.world.servers).and_then(|leader| self.world.autopilot_task(leader));
        let Some(reported) = task.map(|task| task.state.failure_tolerance) else { return };
        let actual = self.tolerance().unwrap_or(0);
        let overstated = self.observer.overstated.record(self.world.now, reported > actual);
        self.world.record_max("routines: ms of overstated tolerance, at most", overstated);
        let verdict = availability::check_reported_tolerance(
            overstated,
            reported,
            actual,
            &self.world.options.latency_profile,
        );
        self.check("reported_tolerance", verdict);
    }

    /// The true failure tolerance; `None` without a leader or a working quorum.
    fn tolerance(&self) -> Option<usize> {
        let broken = self.fault.and_then(|(node, fault)| match fault {
            Fault::SlowDisk => None,
            // Of two voters that cannot reach each other, only one is sure to be of use in an election.
            Fault::BrokenLink(other) => self.world.is_voter(other).then_some(node),
            _ => Some(node),
        });
        let servers = self.world.servers.iter().enumerate();
        let working = servers.filter(|(node, server)| server.is_up() && Some(*node) != broken);
        let working: BTreeSet<ServerId> = working.map(|(_, server)| server.id().clone()).collect();
        availability::tolerance(
            self.world.core(established_leader(&self.world.servers)?).configuration(),
            &working,
        )
    }

    /// Stops a server that autopilot approved as safe to stop, and checks that the cluster still commits.
    pub(super) fn stop_approved(&mut self, node: usize) {
        self.trace_and_count("routines: servers stopped after approval");
        // No write depends on a non-voter. If the leader is broken meanwhile, `write_outage` bounds the wait.
        let limit = if self.world.is_voter(node) { self.election_time() } else { RECOVERY_TIME };
        self.world.crash(node);
        let writing = self.observer.writing;
        self.observer =
            Observer { writing: true, overstated: self.observer.overstated, ..Observer::default() };
        if !self.wait_until(limit, |operator| operator.observer.acknowledged > 0) {
            self.check("commit_after_stop", Err(format!("s{node} was safe to stop, but no write commits")));
        }
        self.set_writing(writing);
    }

    /// The best failure tolerance that the promotion policy allows with the running servers.
    fn best_tolerance(&self) -> usize {
        let eligible = self.eligible();
        let placements = eligible.iter().map(|node| self.world.fleet.placement(*node));
        let target = self
            .world
            .options
            .autopilot
            .as_ref()
            .and_then(|settings| settings.policy.target_voters(placements));
        let working =
            eligible.iter().filter(|node| self.fault.is_none_or(|(broken, _)| broken != **node)).count();
        target.unwrap_or(usize::MAX).min(working).saturating_sub(1) / 2
    }

    /// Whether only flap damping keeps the cluster from growing. A flapping standby fills a vacancy, but an odd number
    /// of healthy voters has none.
    fn growth_is_damped(&self) -> bool {
        let task =
            established_leader(&self.world.servers).and_then(|leader| self.world.autopilot_task(leader));
        let Some(state) = task.map(|task| &task.state) else { return false };
        let eligible =
            self.eligible().into_iter().filter_map(|node| state.server(self.world.servers[node].id()));
        let (flapping, steady): (Vec<_>, Vec<_>) =
            eligible.filter(|it| !it.is_voter()).partition(|it| it.flapping_until.is_some());
        let is_complete =
            self.tolerance() >= Some(state.voters.len().max(state.stable_size.unwrap_or(0)) / 2);
        is_complete && !flapping.is_empty() && steady.len() < 2
    }

    /// A terminated voter that autopilot keeps to preserve the minimum voter count, because there is no non-voter to
    /// replace it.
    fn unreplaced_dead_voter(&self) -> Option<usize> {
        let mut dead = self.world.fleet.terminated.iter().copied().filter(|node| self.world.is_voter(*node));
        let no_nonvoter = self.eligible().iter().all(|node| self.world.is_voter(*node));
        dead.next().filter(|_| no_nonvoter && dead.next().is_none())
    }

    /// Whether the floor keeps a faulty voter, because it is as silent as a dead one and there is no non-voter to replace it.
    fn keeps_silent_voter(&self) -> bool {
        let task =
            established_leader(&self.world.servers).and_then(|leader| self.world.autopilot_task(leader));
        let Some((task, (node, _))) = task.zip(self.fault) else { return false };
        let id = self.world.servers[node].id();
        let last_contact = task.state.server(id).and_then(|server| server.stats.last_contact);
        last_contact.is_none_or(|silence| silence > DETECTION_TIME)
            && task.plan.decisions.iter().any(|it| it.server == *id && it.reason.code() == "floor")
            && self.eligible().iter().all(|node| self.world.is_voter(*node))
    }

    /// Waits for the recovery time, and checks that the cluster has its best tolerance by then.
    pub(super) fn wait_for_recovery(&mut self) {
        let began = self.world.now;
        let best = self.best_tolerance();
        let recovered =
            |this: &mut Self| this.tolerance() >= Some(best) || this.unreplaced_dead_voter().is_some();
        self.wait_until(RECOVERY_TIME, recovered);
        let elapsed = self.world.now.since(began);
        self.world.record_max("routines: ms until the best tolerance, at most", elapsed);
        self.wait(RECOVERY_TIME.saturating_sub(elapsed));
        // The policy may be transferring leadership just now.
        self.wait_until(self.election_time(), |this| established_leader(&this.world.servers).is_some());
        if !recovered(self) && !self.growth_is_damped() && !self.keeps_silent_voter() {
            let actual = self.tolerance();
            self.check("recovery_time", Err(format!("tolerance is {actual:?}, but {best} is possible")));
        }
    }

    /// Removes a terminated voter that only an operator may remove.
    pub(super) fn remove_terminated(&mut self) {
        if let Some(node) = self.unreplaced_dead_voter() {
            self.trace_and_count("routines: dead voters removed by the operator");
            self.wait_until(DETECTION_TIME, |this| this.world.request_leave(node));
            self.wait_for_recovery();
        }
    }

    /// Records a verdict. A failure also lists the voters and autopilot's last decisions.
    pub(super) fn check(&mut self, name: &'static str, verdict: crate::check::Verdict) {
        let Err(message) = verdict else { return };
        let task =
            established_leader(&self.world.servers).and_then(|leader| self.world.autopilot_task(leader));
        let context = task.map_or_else(String::new, |task| {
            let decisions: Vec<String> = task.plan.decisions.iter().map(ToString::to_string).collect();
            format!(", leader {:?}, voters {:?}, {decisions:?}", task.state.leader, task.state.voters)
        });
        let machines = self.machines();
        let fault = self.fault;
        self.world.check(name, Err(format!("{message}: machines {machines:?}, fault {fault:?}{context}")));
    }
}
