//! Leader leases, which let a leader serve reads without a round trip.
//!
//! A server that responds to a leader promises not to vote for another server for one election timeout. The
//! promises of a quorum, shortened by the maximum clock drift, form the leader's lease. Each lease read
//! carries the lease's expiry time. There is no lease while a user snapshot is about to replace the state.

use raft_types::{Server, ServerId, Term, Time};

use super::io::{Effect, Outcome, RequestId, Sequence};
use super::quorum;
use super::role::RoleState;
use super::state::RaftCore;

impl RaftCore {
    /// A restarted server has forgotten its promises, so it grants no votes for the maximum lease duration.
    pub(super) fn delay_votes_after_restart(&mut self) {
        if self.config.lease_reads && self.hard_state.term > Term(0) {
            self.lease.vote_after = self.now + self.config.election_timeout;
        }
    }

    /// Records a response to `leader`, whose lease may now depend on it.
    pub(super) fn promise_lease(&mut self, leader: &ServerId) {
        if self.config.lease_reads {
            self.lease.promised = Some((leader.clone(), self.now + self.config.election_timeout));
        }
    }

    /// Whether a server other than `candidate` may hold a lease that depends on this server. A higher term
    /// from a server that was never elected ends no lease, so it does not end the promise either.
    pub(super) fn bound_by_lease(&self, candidate: &ServerId) -> bool {
        let promised = |(leader, until): &(ServerId, Time)| leader != candidate && self.now < *until;
        self.now < self.lease.vote_after || self.lease.promised.as_ref().is_some_and(promised)
    }

    /// Resets the lease for a new leader. The previous leader grants no lease reads after sending
    /// `TimeoutNow`, but those it granted earlier outlive its leadership, by less than an election timeout on
    /// any clock.
    pub(super) fn begin_lease(&mut self) {
        let leases = self.config.lease_reads;
        self.lease.revoked = self.lease.clock_behind;
        self.lease.reads_granted_until =
            if leases { self.now + self.config.election_timeout } else { Time::ZERO };
    }

    pub(super) fn on_lease_read(&mut self, request: RequestId) {
        match self.lease() {
            Some(until) if until > self.now => {
                self.lease.reads_granted_until = self.lease.reads_granted_until.max(until);
                let outcome = Outcome::LeaseRead { index: self.commit, since: self.now, until };
                self.out.push(Effect::Resolve { request, outcome });
            }
            _ => self.on_read(request),
        }
    }

    /// When the leader lease expires, by this server's clock. Until then no other server can become leader.
    /// `None` if this server is not the leader, cannot rely on its lease, or has
    /// [`Config::lease_reads`](crate::Config::lease_reads) disabled.
    ///
    /// The lease lasts one election timeout, shortened by the maximum clock drift. It starts when the latest
    /// requests acknowledged by a quorum were **sent**, because the responses may have been delayed.
    #[must_use]
    pub fn lease(&self) -> Option<Time> {
        let RoleState::Leader(leader) = &self.role else { return None };
        let revoked = self.lease.revoked || leader.transfer.is_some();
        let usable = self.config.lease_reads && leader.committed_in_term && !revoked;
        if !usable || self.is_restore_pending() || self.disk_stalled() {
            return None;
        }
        let last_contact = |server: &Server| {
            if server.id == self.me.id {
                return self.now;
            }
            let responded =
                leader.progress_for_quorum(server).filter(|progress| progress.acked_sequence > Sequence(0));
            responded.map_or(Time::ZERO, |progress| progress.last_contact)
        };
        let sent = quorum::reached_by_quorum(self.configuration(), last_contact)?;
        let drift = self.config.clock_drift_permille;
        let lease = self.config.election_timeout * (1000 - drift) / (1000 + drift);
        (sent > Time::ZERO).then(|| sent + lease)
    }
}
