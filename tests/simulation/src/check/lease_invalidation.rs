//! Checks that a server holds no leader lease when that would be unsafe (invariant L4 in `tests/simulation/README.md`).
//! Only a leader may hold one, and not before it commits an entry in its term, during a leadership transfer, for the
//! rest of a term in which it sent TimeoutNow, or while its disk is stalled or has failed. A newly started server holds
//! none either.
//!
//! The `leases` checker covers expiry under clock drift, and the `reads` checker covers the use of a lease after a
//! process pause.

use std::collections::BTreeSet;

use raft::core::Role;
use raft::{Config, Term, Time};

use super::{Step, Verdict};

/// The servers that have sent TimeoutNow, and in which terms.
#[derive(Debug, Default)]
pub struct LeaseInvalidation {
    timeout_now_sent: BTreeSet<(usize, Term)>,
}

impl LeaseInvalidation {
    /// Records that a server sends TimeoutNow.
    pub fn record_timeout_now(&mut self, node: usize, term: Term) {
        self.timeout_now_sent.insert((node, term));
    }

    /// Checks one step of a server. `local` is the time on that server's clock.
    ///
    /// # Errors
    /// The server holds a lease although it must not.
    pub fn check_step(&self, step: &Step<'_>, local: Time, transferring: bool, config: &Config) -> Verdict {
        let (core, server) = (step.core(), step.server());
        if core.lease().is_none_or(|until| until <= local) {
            return Ok(());
        }
        let stalled = |(_, issued): &(_, Time)| local.since(*issued) > config.disk_stall_limit;
        let reason = match () {
            () if core.role() != Role::Leader => "is not the leader",
            () if server.log.term_at(core.commit_index()) != Some(core.term()) => {
                "has not committed in this term"
            }
            () if transferring => "is transferring leadership",
            () if self.timeout_now_sent.contains(&(step.node, core.term())) => "has sent TimeoutNow",
            () if server.disk.failed => "has a failed disk",
            () if server.unconfirmed_writes.front().is_some_and(stalled) => "has a stalled disk",
            () => return Ok(()),
        };
        Err(format!("{} holds a lease in term {}, but it {reason}", core.me().id, core.term()))
    }
}
