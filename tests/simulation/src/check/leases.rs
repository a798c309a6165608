//! Checks that at any instant of global simulated time, at most one server holds a valid lease (invariant L1 in
//! `tests/simulation/README.md`). While it does, no other server leads a newer term or commits new entries (L2). The
//! servers' own clocks drift as far as the configuration allows.

use raft::Time;
use raft::core::{RaftCore, Role};

use super::commit::CommittedLog;
use super::{Step, Verdict};
use crate::server::SimServer;

/// Whether a server holds a valid lease now, by its own clock.
#[must_use]
pub fn holds_valid_lease(server: &SimServer, now: Time) -> bool {
    let until = server.core.as_ref().and_then(RaftCore::lease);
    until.is_some_and(|until| server.clock.local(now) < until)
}

/// Checks one step, given how many entries were committed before it.
///
/// # Errors
/// While one server holds a lease, another holds one too, leads a newer term, or commits.
pub fn check_step(step: &Step<'_>, committed_before: u64, commit: &CommittedLog) -> Verdict {
    let (core, server) = (step.core(), step.server());
    let has_lease = holds_valid_lease(server, step.now);
    let leads = core.role() == Role::Leader;
    let commits = commit.len() > committed_before;
    if !(has_lease || leads || commits) {
        return Ok(());
    }
    for other in step.servers.iter().filter(|other| other.peer != server.peer) {
        let Some(other_core) = &other.core else { continue };
        let other_has_lease = holds_valid_lease(other, step.now);
        // A candidate may still win an older term, but it can neither commit nor get a lease.
        let (holder, action, offender) = match () {
            () if has_lease && other_has_lease => (other, "holds a lease", core),
            () if other_has_lease && commits => (other, "commits", core),
            () if other_has_lease && leads && core.term() > other_core.term() => (other, "leads", core),
            () if has_lease && other_core.role() == Role::Leader && other_core.term() > core.term() => {
                (server, "leads", other_core)
            }
            () => continue,
        };
        return Err(format!(
            "{} {action} in term {}, while {} holds a lease",
            offender.me().id,
            offender.term(),
            holder.peer.id
        ));
    }
    Ok(())
}
