//! L4: a lease is void before a leader is ready, while leadership is handed over and, once somebody was told to campaign, for the
//! rest of the term, and while the disk stands still. Whoever does not lead, has just started or whose disk failed has none.
//! That it ends early enough by clocks that drift is judged as `leases`, that it is not used after a pause as `reads`.

use std::collections::BTreeSet;

use raft::core::Role;
use raft::{Config, Term, Time};

use super::{Step, Verdict};

/// Who told somebody to campaign, and in which term.
#[derive(Debug, Default)]
pub struct LeaseVoid {
    told: BTreeSet<(usize, Term)>,
}

impl LeaseVoid {
    /// TimeoutNow leaves a server.
    pub fn tells(&mut self, node: usize, term: Term) {
        self.told.insert((node, term));
    }

    /// Judges one step, by the clock of its server.
    ///
    /// # Errors
    /// It holds a lease that is void.
    pub fn stepped(&self, step: &Step<'_>, shown: Time, hands_over: bool, config: &Config) -> Verdict {
        let (core, server) = (step.core(), step.server());
        if core.lease().is_none_or(|until| until <= shown) {
            return Ok(());
        }
        let stalled = |(_, asked): &(_, Time)| shown.since(*asked) > config.disk_stall_limit;
        let why = match () {
            () if core.role() != Role::Leader => "does not lead",
            () if server.log.term_at(core.commit_index()) != Some(core.term()) => "has committed nothing",
            () if hands_over => "hands leadership over",
            () if self.told.contains(&(step.node, core.term())) => "told another to campaign",
            () if server.disk.failed => "has a failed disk",
            () if server.unconfirmed_writes.front().is_some_and(stalled) => "has a disk that stands still",
            () => return Ok(()),
        };
        Err(format!("{} holds a lease in term {}, though it {why}", core.me().id, core.term()))
    }
}
