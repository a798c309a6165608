//! Checks that a leader steps down once its oldest write has been pending for longer than `disk_stall_limit`, and that
//! no server campaigns while its disk is stalled. Otherwise a leader that cannot write would block the cluster (known
//! failure mode D03 in `tests/simulation/catalogue.md`).

use raft::core::Role;
use raft::{Config, Time};

use super::{Step, Verdict};

/// Checks one step of a server, whose clock reads `local`. A leader checks its disk once per heartbeat interval.
///
/// # Errors
/// The server still leads, or starts a campaign.
pub fn check_step(step: &Step<'_>, local: Time, config: &Config) -> Verdict {
    let core = step.core();
    let before = step.before;
    let Some((_, issued)) = step.server().unconfirmed_writes.front() else { return Ok(()) };
    let id = &core.me().id;
    let stalled_for = local.since(*issued);
    let limit = config.disk_stall_limit;
    if core.role() == Role::Leader && stalled_for > limit + config.heartbeat_interval {
        return Err(format!("{id} still leads, but its disk has been stalled for {stalled_for:?}"));
    }
    let is_new_campaign = before.role != Role::Candidate || core.term() > before.term;
    if core.role() == Role::Candidate && is_new_campaign && stalled_for > limit {
        return Err(format!("{id} campaigns, but its disk has been stalled for {stalled_for:?}"));
    }
    Ok(())
}
