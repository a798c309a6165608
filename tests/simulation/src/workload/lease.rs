//! Lease reads. The client gets an index and the lease's expiry, reads the state after a delay, and checks the server's
//! clock last, because the process may have been paused meanwhile (known failure mode L07 in
//! `tests/simulation/catalogue.md`).

use std::time::Duration;

use raft::Time;
use raft::core::{Input, RequestId};

use super::ClientRequest;
use crate::random::{between, chance_per_mille};
use crate::server::{CoreState, PendingRead};
use crate::world::{Event, World};

impl World {
    /// Sends a lease read to a server.
    pub fn lease_read(&mut self, node: usize) -> RequestId {
        let operation = self.new_read();
        self.submit(node, operation, |request| Input::LeaseRead { request })
    }

    fn new_read(&mut self) -> ClientRequest {
        ClientRequest::Read {
            min_index: self.checks.reads.min_index(),
            key: self.workload.random_key(),
            began: self.now,
        }
    }

    /// Sends a lease read. Sometimes the process is paused between reading its clock and handling the request, so that
    /// it works with a stale time.
    pub(super) fn random_lease_read(&mut self, node: usize) {
        let random = &mut self.workload.random;
        if !chance_per_mille(random, 150) || self.servers[node].paused_until > self.now {
            self.lease_read(node);
            return;
        }
        let duration = between(random, Duration::ZERO, self.options.config.election_timeout * 3);
        let generation = self.servers[node].generation;
        let clock = self.servers[node].clock.local(self.now);
        self.record_coverage("lease reads with a stale clock reading");
        self.servers[node].paused_until = self.now + duration;
        self.schedule(duration, Event::StaleClockRead { node, generation, clock });
    }

    pub(crate) fn on_stale_clock_read(&mut self, node: usize, generation: u64, clock: Time) {
        if self.is_same_process(node, generation) {
            self.lease_read_at(node, clock);
        }
    }

    /// Delivers a lease read to a server whose clock reading is stale.
    pub fn lease_read_at(&mut self, node: usize, clock: Time) -> RequestId {
        let operation = self.new_read();
        let request = self.workload.next_request();
        self.workload.pending.insert(request, (node, operation));
        self.step_at(node, clock, Input::LeaseRead { request });
        request
    }

    /// Checks that a lease ends within an election timeout of the last quorum contact, less the allowance for clock
    /// drift.
    pub(super) fn check_lease(&mut self, node: usize, before: CoreState, until: Time) {
        let Some(core) = &self.servers[node].core else { return };
        let drift = self.options.config.clock_drift_permille;
        let duration = self.options.config.election_timeout * (1000 - drift) / (1000 + drift);
        let verdict =
            self.checks.quorum_contact.check_lease((node, before), core, &self.servers, until, duration);
        self.check("leases", verdict);
    }

    /// Handles a confirmed lease read, which the client may act on only after a delay.
    pub(super) fn on_lease_confirmed(&mut self, node: usize, read: PendingRead) {
        if !self.is_injecting_faults() || chance_per_mille(&mut self.workload.random, 500) {
            return self.on_read_confirmed(node, read);
        }
        let random = &mut self.workload.random;
        let pause = between(random, Duration::ZERO, self.options.config.election_timeout);
        if chance_per_mille(random, 300) {
            // Pause the whole server meanwhile.
            let until = self.now + pause;
            self.servers[node].paused_until = self.servers[node].paused_until.max(until);
        }
        let generation = self.servers[node].generation;
        self.schedule(pause, Event::LeaseReadDue { node, generation, read });
    }

    pub(crate) fn on_lease_read_due(&mut self, node: usize, generation: u64, read: PendingRead) {
        if self.is_same_process(node, generation) {
            self.on_read_confirmed(node, read);
        }
    }
}
