//! Leader leases, which let a leader serve reads without a round trip.
//!
//! A server that responds to a leader says for how long it promises not to vote for another server. The
//! promises of a quorum, shortened by the maximum clock drift, form the leader's lease. Each lease read
//! carries the lease's expiry time. There is no lease while a user snapshot is about to replace the state.
//!
//! A promise holds in every term, and only a leadership transfer overrides it. It lasts for the server's election timeout,
//! rounded down by up to a fifth, and for at most 5.6 s. The server stores this duration, and after a restart neither votes
//! nor campaigns for as long, whatever its new settings. A leader that assumed its own election timeout instead would serve
//! stale reads whenever the servers' settings differed, as they do while a rolling restart changes them.
//!
//! The lease starts when the requests were sent, because a response proves only that the follower accepted the leader at
//! some time after that. Servers do not compare their clocks: a wrong rate would show only after a whole lease, so the
//! first read could still be stale.
//!
//! A leader gives up its lease for the rest of the term once it sends `TimeoutNow`, or its clock jumps backward.
//!
//! hashicorp/raft sends no promises, and obeys a delayed `TimeoutNow`, so it could be elected during a lease. A leader
//! therefore has no lease once such a voter has responded. It cannot recognize one that has not responded in its term.

use std::time::Duration;

use raft_types::{Server, ServerId, Term, Time};

use super::io::{Effect, Outcome, RequestId, Sequence};
use super::message::{Features, Promise};
use super::progress::Progress;
use super::quorum;
use super::role::RoleState;
use super::state::RaftCore;
use crate::config::Config;

pub(crate) fn promise_of(config: &Config) -> Promise {
    if config.lease_reads { Promise::at_most(config.election_timeout) } else { Promise::default() }
}

impl RaftCore {
    /// How long a restarted server must not vote. Store it before the first response after a start, and pass it to the next
    /// start in [`Prefix::promise`](super::Prefix::promise). It falls once the promises of earlier processes have expired.
    #[must_use]
    pub fn longest_promise(&self) -> Duration {
        let inherited = if self.keeps_earlier_promise() { self.lease.inherited } else { Duration::ZERO };
        inherited.max(self.lease.promise.duration())
    }

    /// Makes no promises from now on. Call it if [`RaftCore::longest_promise`] cannot be stored.
    pub(crate) fn withhold_promises(&mut self) {
        self.lease.promise = Promise::default();
    }

    /// A restarted server has forgotten when it last responded, and to whom. A leader of release 0.1.3 counts on the whole
    /// election timeout.
    pub(super) fn delay_votes_after_restart(&mut self) {
        let own = if self.config.lease_reads { self.config.election_timeout } else { Duration::ZERO };
        if self.hard_state.term > Term(0) {
            self.lease.vote_after = self.now + own.max(self.lease.inherited);
        }
    }

    pub(super) fn keeps_earlier_promise(&self) -> bool {
        self.now < self.lease.vote_after
    }

    pub(super) fn record_promise(&mut self, from: &ServerId, sequence: Sequence, promise: Promise) {
        let promised = promise.duration();
        if promised.is_zero() {
            return;
        }
        // The previous leader's reads may rest on a promise of this length.
        self.lease.reads_granted_until = self.lease.reads_granted_until.max(self.lease.elected + promised);
        let usable = self.without_drift(promised.min(self.config.election_timeout));
        if let Some(progress) = self.leader_mut().and_then(|leader| leader.followers.get_mut(from)) {
            progress.record_promise(sequence, usable);
        }
    }

    fn without_drift(&self, duration: Duration) -> Duration {
        let drift = self.config.clock_drift_permille;
        duration * (1000 - drift) / (1000 + drift)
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
        self.keeps_earlier_promise() || self.lease.promised.as_ref().is_some_and(promised)
    }

    /// Resets the lease for a new leader. The previous leader grants no lease reads after sending
    /// `TimeoutNow`, but those it granted earlier outlive its leadership, by less than the promises of its
    /// quorum.
    pub(super) fn begin_lease(&mut self) {
        let leases = self.config.lease_reads;
        self.lease.revoked = self.lease.clock_behind;
        self.lease.elected = self.now;
        let own = if leases { self.now + self.config.election_timeout } else { Time::ZERO };
        self.lease.reads_granted_until = own.max(self.lease.vote_after);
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
    /// The lease lasts as long as the promises of a quorum, and at most one election timeout, shortened by the maximum clock
    /// drift. A promise starts when its request was **sent**, because the response may have been delayed.
    #[must_use]
    pub fn lease(&self) -> Option<Time> {
        let RoleState::Leader(leader) = &self.role else { return None };
        let revoked = self.lease.revoked || leader.transfer.is_some();
        let usable = self.config.lease_reads && leader.committed_in_term && !revoked;
        if !usable || self.is_restore_pending() || self.disk_stalled() || self.awaits_choice() {
            return None;
        }
        // hashicorp/raft obeys a delayed TimeoutNow, and the vote requests that follow override any promise.
        let is_foreign = |it: &Progress| it.acked_sequence > Sequence(0) && it.features == Features(0);
        if leader.followers.iter().any(|(id, it)| is_foreign(it) && self.configuration().is_voter(id)) {
            return None;
        }
        let promised_until = |server: &Server| {
            if server.id == self.me.id {
                return self.now + self.without_drift(self.config.election_timeout);
            }
            leader.progress_for_quorum(server).map_or(Time::ZERO, |progress| progress.promised_until)
        };
        let until = quorum::reached_by_quorum(self.configuration(), promised_until)?;
        (until > Time::ZERO).then_some(until)
    }
}
