//! Checks that leadership, reads and leases are backed by recent responses from a quorum.
//!
//! * A leader confirms no read before it has committed an entry of its own term (invariant L8 in
//!   `tests/simulation/README.md`).
//! * A leader steps down in time if no quorum of voters responds (known failure mode E14 in
//!   `tests/simulation/catalogue.md`).
//! * A response proves contact at the time its request was sent, not when it arrives (known failure mode L05). So a
//!   read is confirmed only by requests sent after the read arrived, and a lease starts when the requests that earned
//!   it were sent.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::core::{RaftCore, ReplyToken, RequestId, Role, Sequence};
use raft::{LogIndex, ServerId, Term, Time};

use super::membership::is_quorum;
use super::{Step, Verdict};
use crate::server::{CoreState, SimServer};

/// Tracks when requests were sent, and which received a response.
#[derive(Debug, Default)]
pub struct QuorumContact {
    /// The receiver and send time of each pending request, by sender, process generation and sequence number.
    pending: BTreeMap<(usize, u64, Sequence), (usize, SendTime)>,
    /// For each leader and follower, the send time of the newest request that received a response.
    last_contact: BTreeMap<(usize, usize), SendTime>,
    /// For each sender and receiver, the longest response time, by the sender's clock.
    slowest: BTreeMap<(usize, usize), Duration>,
    /// When each read arrived at its server.
    reads: BTreeMap<RequestId, Time>,
    /// When each follower's read index request arrived at the leader.
    read_indexes: BTreeMap<ReplyToken, Time>,
    /// The term and configuration index of each leader, and the time on its clock at which either last changed. All
    /// members count as contacted at that time.
    since: BTreeMap<usize, (Term, LogIndex, Time)>,
}

/// When a request was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SendTime {
    /// In global simulated time.
    pub at: Time,
    /// By the sender's clock.
    pub local: Time,
}

impl QuorumContact {
    /// Records a sent request.
    pub fn record_request(
        &mut self,
        node: usize,
        generation: u64,
        sequence: Sequence,
        to: usize,
        sent: SendTime,
    ) {
        self.pending.insert((node, generation, sequence), (to, sent));
    }

    /// Records the arrival of a read.
    pub fn record_read(&mut self, request: RequestId, now: Time) {
        self.reads.insert(request, now);
    }

    /// Checks a read that a server reports as confirmed.
    ///
    /// # Errors
    /// No quorum has responded to a request sent after the read arrived.
    pub fn check_read(
        &mut self,
        (node, before): (usize, CoreState),
        core: &RaftCore,
        servers: &[SimServer],
        request: RequestId,
    ) -> Verdict {
        let arrived = self.reads.remove(&request);
        // A follower's read is checked when its leader sends the read index.
        let arrived = arrived.filter(|_| core.role() == Role::Leader);
        arrived.map_or(Ok(()), |arrived| self.check_confirmation((node, before), core, servers, arrived))
    }

    /// Records the arrival of a follower's read index request.
    pub fn record_read_index_request(&mut self, reply: ReplyToken, now: Time) {
        self.read_indexes.insert(reply, now);
    }

    /// Checks a read index that a leader sends to a follower.
    ///
    /// # Errors
    /// As for [`Self::check_read`].
    pub fn check_read_index(
        &mut self,
        (node, before): (usize, CoreState),
        core: &RaftCore,
        servers: &[SimServer],
        reply: ReplyToken,
    ) -> Verdict {
        let arrived = self.read_indexes.remove(&reply);
        arrived.map_or(Ok(()), |arrived| self.check_confirmation((node, before), core, servers, arrived))
    }

    fn check_confirmation(
        &self,
        leader: (usize, CoreState),
        core: &RaftCore,
        servers: &[SimServer],
        arrived: Time,
    ) -> Verdict {
        // Until it commits in its own term, a leader may not know all that earlier leaders committed (L8).
        if servers[leader.0].log.term_at(core.commit_index()) != Some(core.term()) {
            let id = &core.me().id;
            return Err(format!("{id} confirms a read before committing an entry of term {}", core.term()));
        }
        if self.quorum_responded(leader, core, servers, |sent| sent.at >= arrived) {
            return Ok(());
        }
        let problem = "confirms a read, but no quorum has responded to a request sent after it arrived";
        Err(format!("{} {problem}: {:?}", core.me().id, core.configuration()))
    }

    /// Checks a lease that ends at `until` by the leader's clock.
    ///
    /// # Errors
    /// The requests that a quorum responded to were sent more than `duration` before that.
    pub fn check_lease(
        &self,
        leader: (usize, CoreState),
        core: &RaftCore,
        servers: &[SimServer],
        until: Time,
        duration: Duration,
    ) -> Verdict {
        if self.quorum_responded(leader, core, servers, |sent| sent.local + duration >= until) {
            return Ok(());
        }
        let problem = "holds a lease that outlasts its last quorum contact";
        Err(format!("{} {problem}: until {until}, {:?}", core.me().id, core.configuration()))
    }

    /// Whether a quorum has responded to a request that is `recent_enough`. The configuration from before the step also
    /// counts: one step can complete a change, confirm a read under it, and start the next change.
    fn quorum_responded(
        &self,
        (node, before): (usize, CoreState),
        core: &RaftCore,
        servers: &[SimServer],
        recent_enough: impl Fn(SendTime) -> bool,
    ) -> bool {
        let responded = |id: &ServerId| {
            let other = servers.iter().position(|server| server.peer.id == *id);
            let last_contact = other.and_then(|other| self.last_contact.get(&(node, other)));
            *id == core.me().id || last_contact.is_some_and(|sent| recent_enough(*sent))
        };
        let (_, earlier) = core.configuration_at(before.configuration);
        is_quorum(core.configuration(), responded) || is_quorum(earlier, responded)
    }

    /// Forgets a request whose sender has stopped waiting.
    pub fn forget_request(&mut self, node: usize, generation: u64, sequence: Sequence) {
        self.pending.remove(&(node, generation, sequence));
    }

    /// Records the arrival of a response.
    pub fn record_response(&mut self, node: usize, generation: u64, sequence: Sequence, local: Time) {
        if let Some((to, sent)) = self.pending.remove(&(node, generation, sequence)) {
            let newest = self.last_contact.entry((node, to)).or_insert(sent);
            *newest = sent.max(*newest);
            let slowest = self.slowest.entry((node, to)).or_default();
            *slowest = local.since(sent.local).max(*slowest);
        }
    }

    /// The longest time in which any other server responded to this one.
    #[must_use]
    pub fn slowest_response(&self, node: usize) -> Duration {
        self.slowest.range((node, 0)..=(node, usize::MAX)).map(|(_, time)| *time).max().unwrap_or_default()
    }

    /// Checks one step of a server, whose clock reads `local`. A leader may go without quorum contact for `bound`, plus
    /// one round trip of at most `round_trip_max`.
    ///
    /// # Errors
    /// The server has led for longer without a quorum.
    pub fn check_step(
        &mut self,
        step: &Step<'_>,
        local: Time,
        bound: Duration,
        round_trip_max: Duration,
    ) -> Verdict {
        let core = step.core();
        let node = step.node;
        let now = local;
        if core.role() != Role::Leader {
            self.since.remove(&node);
            return Ok(());
        }
        let current = (core.term(), core.configuration_index());
        let since = self.since.entry(node).or_insert((current.0, current.1, now));
        if (since.0, since.1) != current {
            *since = (current.0, current.1, now);
        }
        let leading_since = since.2;
        let recent = |id: &ServerId| {
            let other = step.servers.iter().position(|server| server.peer.id == *id);
            let last_contact =
                other.and_then(|other| self.last_contact.get(&(node, other))).map(|sent| sent.local);
            let round_trip =
                other.and_then(|other| self.slowest.get(&(node, other))).copied().unwrap_or_default();
            *id == core.me().id
                || now.since(last_contact.unwrap_or(leading_since).max(leading_since))
                    <= bound + round_trip.min(round_trip_max)
        };
        if is_quorum(core.configuration(), recent) {
            return Ok(());
        }
        Err(format!(
            "{} still leads, but no quorum of {:?} has responded to a request of the last {bound:?}",
            core.me().id,
            core.configuration()
        ))
    }
}
