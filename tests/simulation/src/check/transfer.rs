//! L01, L02: leadership is handed to a voter that holds everything, and whoever asked for it is answered in time. That nothing is
//! appended meanwhile is judged as `proposals`, that the lease is void as `lease_void`.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::Time;
use raft::core::{Peer, RaftCore, RequestId, Role};

use super::Verdict;

/// The transfers of which nobody was told the end yet.
#[derive(Debug, Default)]
pub struct Transfers {
    /// At which server each was asked for, and when by its clock.
    under_way: BTreeMap<RequestId, (usize, Time)>,
}

impl Transfers {
    /// A server hears that it is to hand leadership over.
    pub fn asked(&mut self, request: RequestId, node: usize, shown: Time) {
        self.under_way.insert(request, (node, shown));
    }

    /// A request is answered, of whatever kind it was.
    pub fn answered(&mut self, request: RequestId) {
        self.under_way.remove(&request);
    }

    /// A server dies, and with it whatever was asked there.
    pub fn dies(&mut self, node: usize) {
        self.under_way.retain(|_, (at, _)| *at != node);
    }

    /// Whether a server is handing leadership over.
    #[must_use]
    pub fn hands_over(&self, node: usize) -> bool {
        self.under_way.values().any(|(at, _)| *at == node)
    }

    /// Judges a server that has just looked at its timers, by its own clock: one that stood still may answer late, but not after it
    /// has looked at them again.
    ///
    /// # Errors
    /// A caller has waited for the end of a transfer for more than one and a half election timeouts and four times `step`, the
    /// longest sync and round trip.
    pub fn ticked(
        &self,
        node: usize,
        core: &RaftCore,
        shown: Time,
        election_timeout: Duration,
        step: Duration,
    ) -> Verdict {
        let bound = election_timeout * 3 / 2 + step * 4;
        let late = |(at, asked): &&(usize, Time)| *at == node && shown.since(*asked) > bound;
        self.under_way.values().find(late).map_or(Ok(()), |(_, asked)| {
            let waited = shown.since(*asked);
            Err(format!(
                "{} was told to hand over {waited:?} ago, and has not said how it went",
                core.me().id
            ))
        })
    }
}

/// Judges TimeoutNow when it leaves. A leader that has just lost its vote hands over to the best there is; nobody hands over to a
/// server that is being left.
///
/// # Errors
/// The target may not lead, or lacks entries.
pub fn tells(core: &RaftCore, to: &Peer) -> Verdict {
    let me = &core.me().id;
    if !core.configuration().voters().any(|server| server.id == to.id) {
        return Err(format!("{me} hands over to {}, which has no vote", to.id));
    }
    let matched = core.follower(&to.id).map(|view| view.matched);
    if core.role() == Role::Leader && matched != Some(core.last()) {
        return Err(format!(
            "{me} ends at {} and hands over to {}, which holds {matched:?}",
            core.last(),
            to.id
        ));
    }
    Ok(())
}
