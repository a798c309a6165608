//! D03: a leader whose oldest write has not ended for longer than the limit gives up leadership, and nobody campaigns while its
//! disk stands still.

use raft::core::Role;
use raft::{Config, Time};

use super::{Step, Verdict};

/// Judges one step by the clock of its server. A leader looks at its disk once a heartbeat interval.
///
/// # Errors
/// It leads on, or campaigns.
pub fn stepped(step: &Step<'_>, shown: Time, config: &Config) -> Verdict {
    let (core, before) = (step.core(), step.before);
    let Some((_, asked)) = step.server().unconfirmed_writes.front() else { return Ok(()) };
    let (id, stands) = (&core.me().id, shown.since(*asked));
    let limit = config.disk_stall_limit;
    if core.role() == Role::Leader && stands > limit + config.heartbeat_interval {
        return Err(format!("{id} leads on, though its disk stands still for {stands:?}"));
    }
    let begins = before.role != Role::Candidate || core.term() > before.term;
    if core.role() == Role::Candidate && begins && stands > limit {
        return Err(format!("{id} campaigns, though its disk stands still for {stands:?}"));
    }
    Ok(())
}
