//! Checks that leadership is transferred only to an up-to-date voter, and that the caller gets a response in time
//! (known failure modes L01, L02 in `tests/simulation/catalogue.md`). Other checkers verify that the leader appends
//! nothing and holds no lease during a transfer.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::Time;
use raft::core::{Peer, RaftCore, RequestId, Role};

use super::Verdict;

/// The leadership transfers that have no response yet.
#[derive(Debug, Default)]
pub struct Transfers {
    /// The server that received each request, and its local time then.
    pending: BTreeMap<RequestId, (usize, Time)>,
}

impl Transfers {
    /// Records a transfer request.
    pub fn record_request(&mut self, request: RequestId, node: usize, local: Time) {
        self.pending.insert(request, (node, local));
    }

    /// Records the response to a request of any kind.
    pub fn record_response(&mut self, request: RequestId) {
        self.pending.remove(&request);
    }

    /// Forgets the requests at a server that has crashed.
    pub fn record_crash(&mut self, node: usize) {
        self.pending.retain(|_, (server, _)| *server != node);
    }

    /// Whether a server is transferring leadership.
    #[must_use]
    pub fn is_transferring(&self, node: usize) -> bool {
        self.pending.values().any(|(server, _)| *server == node)
    }

    /// Checks a server that has just handled a tick, by its own clock. A paused server may respond late, but no later
    /// than its next tick.
    ///
    /// # Errors
    /// A caller has waited for more than one and a half election timeouts plus four times `latency`, the longest sync
    /// and round trip.
    pub fn check_deadline(
        &self,
        node: usize,
        core: &RaftCore,
        local: Time,
        election_timeout: Duration,
        latency: Duration,
    ) -> Verdict {
        let bound = election_timeout * 3 / 2 + latency * 4;
        let late = |(server, requested): &&(usize, Time)| *server == node && local.since(*requested) > bound;
        self.pending.values().find(late).map_or(Ok(()), |(_, requested)| {
            let waited = local.since(*requested);
            Err(format!(
                "{} has not responded to a leadership transfer requested {waited:?} ago",
                core.me().id
            ))
        })
    }
}

/// Checks a TimeoutNow as it is sent. A leader that has just been demoted or removed picks the best target available,
/// even if that one is behind. A voter that is only in the old half of a joint configuration is never a valid target.
///
/// # Errors
/// The target is not a voter, or lacks entries.
pub fn check_timeout_now(core: &RaftCore, to: &Peer) -> Verdict {
    let me = &core.me().id;
    if !core.configuration().voters().any(|server| server.id == to.id) {
        return Err(format!("{me} transfers leadership to {}, which is not a voter", to.id));
    }
    let matched = core.follower(&to.id).map(|view| view.matched);
    if core.role() == Role::Leader && matched != Some(core.last()) {
        return Err(format!(
            "{me} ends at {}, but transfers leadership to {}, which holds {matched:?}",
            core.last(),
            to.id
        ));
    }
    Ok(())
}
