//! Helpers for scripted scenarios: tests that drive the simulated cluster step by step instead of with random faults.

use std::time::Duration;

use raft::Suffrage;
use raft::core::{ExpectedPeer, Input, RaftCore, ReplyToken, Request, RequestId, Role, Sequence};

use super::World;
use crate::check::liveness;
use crate::control_plane::AutopilotSettings;
use crate::options::Options;
use crate::server::ReceivedRequest;
use crate::workload::ClientRequest;

impl World {
    /// Creates a fault-free cluster with `spares` further servers that are not members yet, and waits for a leader that
    /// has committed an entry in its term.
    ///
    /// # Panics
    /// If there is no such leader within a few election timeouts.
    #[must_use]
    pub fn fault_free(voters: usize, spares: usize) -> Self {
        let mut world = Self::new(Options::fault_free(voters, spares));
        world.leader();
        world
    }

    /// Creates a fault-free cluster with autopilot, whose setup `configure` can adjust.
    ///
    /// # Panics
    /// If there is no leader within a few election timeouts.
    #[must_use]
    pub fn with_autopilot(
        voters: usize,
        spares: usize,
        configure: impl FnOnce(&mut AutopilotSettings),
    ) -> Self {
        let mut settings = AutopilotSettings::fault_free();
        configure(&mut settings);
        let options =
            Options { autopilot: Some(settings), real_storage: false, ..Options::fault_free(voters, spares) };
        let mut world = Self::new(options);
        world.leader();
        world
    }

    /// Whether this server is a voter in the leader's configuration; false without a leader.
    #[must_use]
    pub fn is_voter(&self, node: usize) -> bool {
        self.suffrage(node) == Some(Suffrage::Voter)
    }

    /// This server's suffrage in the leader's configuration, if it is a member.
    #[must_use]
    pub fn suffrage(&self, node: usize) -> Option<Suffrage> {
        let leader = liveness::established_leader(&self.servers)?;
        let core = self.servers[leader].core.as_ref()?;
        core.configuration().server(self.servers[node].id()).map(|server| server.suffrage)
    }

    /// The value of a coverage counter.
    #[must_use]
    pub fn counter(&self, counter: &str) -> u64 {
        self.coverage.get(counter).copied().unwrap_or_default()
    }

    /// The leader, waiting for one if there is none.
    ///
    /// # Panics
    /// If no leader commits an entry in its term within `liveness::phase_timeout`, or an invariant is violated.
    #[track_caller]
    pub fn leader(&mut self) -> usize {
        let limit = liveness::phase_timeout(&self.options, &self.servers);
        let found = self.run_until(limit, |world| liveness::established_leader(&world.servers).is_some());
        assert!(found, "no leader: {:?}", self.failure);
        liveness::established_leader(&self.servers).expect("just found")
    }

    /// Runs the simulation for `time`.
    ///
    /// # Panics
    /// If an invariant is violated.
    #[track_caller]
    pub fn run_for(&mut self, time: Duration) {
        self.run_until(time, |_| false);
        self.assert_no_failure();
    }

    /// Runs the simulation until `condition` holds.
    ///
    /// # Panics
    /// If an invariant is violated, or after four times `liveness::phase_timeout`. The factor allows for conditions
    /// that involve delays of their own.
    #[track_caller]
    pub fn wait_for(&mut self, description: &str, condition: impl FnMut(&Self) -> bool) {
        let limit = liveness::phase_timeout(&self.options, &self.servers) * 4;
        let satisfied = self.run_until(limit, condition);
        self.assert_no_failure();
        assert!(satisfied, "timed out waiting for: {description}");
    }

    /// Asserts that no invariant has been violated.
    ///
    /// # Panics
    /// If a checker has failed.
    #[track_caller]
    pub fn assert_no_failure(&self) {
        assert_eq!(self.failure, None);
    }

    /// A running server's core.
    ///
    /// # Panics
    /// If the server is down.
    #[must_use]
    pub fn core(&self, node: usize) -> &RaftCore {
        self.servers[node].core.as_ref().expect("the server is up")
    }

    /// Whether a server is running and is the leader.
    #[must_use]
    pub fn leads(&self, node: usize) -> bool {
        self.servers[node].core.as_ref().is_some_and(|core| core.role() == Role::Leader)
    }

    /// Whether this command was acknowledged to its client.
    #[must_use]
    pub fn acknowledged(&self, value: u64) -> bool {
        self.checks.clients.is_acknowledged(value)
    }

    /// Delivers a forged request that appears to come from `from`.
    pub fn inject_request(&mut self, from: usize, to: usize, request: Request) {
        self.inject_request_expecting(from, to, request, None);
    }

    /// Like [`World::inject_request`], with the identity that the sender expects the receiver to have.
    pub fn inject_request_expecting(
        &mut self,
        from: usize,
        to: usize,
        request: Request,
        expected_peer: Option<ExpectedPeer>,
    ) {
        if !matches!(request, Request::TimeoutNow { .. }) {
            // The Raft specification only models messages that servers really sent.
            self.spec_checker.disable();
        }
        self.next_token += 1;
        let reply = ReplyToken(self.next_token);
        // No process has this generation, so the response is discarded.
        let received = ReceivedRequest {
            from,
            generation: u64::MAX,
            sequence: Sequence(u64::MAX),
            request: request.clone(),
            expected_peer,
        };
        let from = self.servers[from].peer.clone();
        self.servers[to].received.insert(reply, received);
        self.step(to, Input::Request { from, request, reply, regard: expected_peer });
    }

    /// Delivers all messages that a scenario held back with `hold_requests` or `hold_responses`, however old they are.
    pub fn deliver_held_messages(&mut self) {
        self.hold_requests = None;
        self.hold_responses = None;
        for event in std::mem::take(&mut self.held) {
            self.schedule(Duration::ZERO, event);
        }
    }

    /// Stalls a server's disk for `time`.
    pub fn stall_disk(&mut self, node: usize, time: Duration) {
        let disk = &mut self.servers[node].disk;
        disk.busy_until = disk.busy_until.max(self.now + time);
    }

    /// Asks `node` to make `target` a voter once it has caught up.
    pub fn add_voter(&mut self, node: usize, target: usize) -> RequestId {
        let peer = self.servers[target].peer.clone();
        let (id, address) = (peer.id, peer.address);
        self.submit(node, ClientRequest::Change, |request| Input::AddVoter {
            request,
            id,
            address,
            expected: None,
        })
    }

    /// Changes the tunables of one server.
    ///
    /// # Panics
    /// If the server is down.
    pub fn reload_config(&mut self, node: usize, config: &raft::Config) {
        self.servers[node].core.as_mut().expect("the server is up").reload(config);
    }

    /// Printed first by [`World::assert_converges`], so that a failed scenario's output shows in which phase it failed.
    pub const CONVERGENCE_MARKER: &str = "the faults end";

    /// Ends all faults and asserts that the cluster converges.
    ///
    /// # Panics
    /// If it does not converge, or an invariant is violated.
    #[track_caller]
    pub fn assert_converges(&mut self) {
        println!("{}", Self::CONVERGENCE_MARKER);
        self.request_filter = None;
        self.deliver_held_messages();
        self.heal();
        self.in_other_cluster(Self::heal);
        self.check_convergence();
        self.in_other_cluster(Self::check_convergence);
        self.assert_no_failure();
    }
}
