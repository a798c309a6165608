//! Lease reads (catalogue L07). The client gets an index and the lease's expiry, reads the state after a delay, and
//! checks the server's clock last.

use std::time::Duration;

use raft::Time;
use raft::core::{Input, RequestId};

use super::Asked;
use crate::random::{between, chance};
use crate::server::{Reading, Seen};
use crate::world::{Event, World};

impl World {
    /// Sends a lease read to a server.
    pub fn lease_read(&mut self, node: usize) -> RequestId {
        let asked = self.asks_to_read();
        self.ask(node, asked, |request| Input::LeaseRead { request })
    }

    fn asks_to_read(&mut self) -> Asked {
        Asked::Read { floor: self.checks.reads.floor(), key: self.workload.key(), began: self.now }
    }

    /// Sends a lease read. Sometimes the process is paused between reading its clock and handling the request, so that
    /// it works with a stale time.
    pub(super) fn random_lease_read(&mut self, node: usize) {
        let random = &mut self.workload.random;
        if !chance(random, 150) || self.servers[node].paused_until > self.now {
            self.lease_read(node);
            return;
        }
        let lasts = between(random, Duration::ZERO, self.options.config.election_timeout * 3);
        let (epoch, clock) = (self.servers[node].epoch, self.servers[node].clock.local(self.now));
        self.cover("lease reads with a stale clock reading");
        self.servers[node].paused_until = self.now + lasts;
        self.schedule(lasts, Event::LateAsk { node, epoch, clock });
    }

    pub(crate) fn late_ask(&mut self, node: usize, epoch: u64, clock: Time) {
        if self.is_current(node, epoch) {
            self.late_lease_read(node, clock);
        }
    }

    /// Delivers a lease read to a server whose clock reading is stale.
    pub fn late_lease_read(&mut self, node: usize, clock: Time) -> RequestId {
        let asked = self.asks_to_read();
        let request = self.workload.next_request();
        self.workload.pending.insert(request, (node, asked));
        self.step_at(node, clock, Input::LeaseRead { request });
        request
    }

    pub(super) fn judge_lease(&mut self, node: usize, before: Seen, until: Time) {
        let Some(core) = &self.servers[node].core else { return };
        let drift = self.options.config.clock_drift_permille;
        let lasts = self.options.config.election_timeout * (1000 - drift) / (1000 + drift);
        let verdict = self.checks.contact.leased((node, before), core, &self.servers, until, lasts);
        self.judge("leases", verdict);
    }

    /// Handles a confirmed lease read, which the client may act on only after a delay.
    pub(super) fn lease_told(&mut self, node: usize, told: Reading) {
        if !self.has_faults() || chance(&mut self.workload.random, 500) {
            return self.confirmed(node, told);
        }
        let random = &mut self.workload.random;
        let pause = between(random, Duration::ZERO, self.options.config.election_timeout);
        if chance(random, 300) {
            // Pause the whole server meanwhile.
            let until = self.now + pause;
            self.servers[node].paused_until = self.servers[node].paused_until.max(until);
        }
        let epoch = self.servers[node].epoch;
        self.schedule(pause, Event::LeaseLook { node, epoch, told });
    }

    pub(crate) fn lease_look(&mut self, node: usize, epoch: u64, told: Reading) {
        if self.is_current(node, epoch) {
            self.confirmed(node, told);
        }
    }
}
