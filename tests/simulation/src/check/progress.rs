//! Checks that a leader never overestimates a follower's durable log, and tracks only members (invariant S16 in
//! `tests/simulation/README.md`).

use raft::core::Role;

use super::{Step, Verdict};

/// Checks one step of a leader.
///
/// # Errors
/// A match index is above the follower's durable log.
pub fn check_step(step: &Step<'_>) -> Verdict {
    let core = step.core();
    if core.role() != Role::Leader {
        return Ok(());
    }
    for server in step.servers {
        let Some(view) = core.follower(&server.peer.id) else { continue };
        if core.configuration().server(&server.peer.id).is_none() {
            return Err(format!("{} tracks {}, which is not a member", core.me().id, server.peer.id));
        }
        let disk = &server.disk;
        // A follower that has moved on to a newer term may have dropped what it acknowledged.
        if disk.hard_state.term > core.term() || server.highest_term > core.term() {
            continue;
        }
        let snapshot_index =
            disk.newest_snapshot().map_or(raft::LogIndex::ZERO, |snapshot| snapshot.meta.last.index);
        // The leader may still remember what a lost disk held.
        let on_lost_disks =
            server.lost_disks.iter().filter(|lost| Some(lost.incarnation) == view.incarnation);
        let on_lost_disks = on_lost_disks.map(|lost| lost.log.last().index.max(lost.snapshot.index)).max();
        let durable = disk.log.last().index.max(snapshot_index).max(on_lost_disks.unwrap_or_default());
        if view.matched.index > durable {
            return Err(format!(
                "{} believes that {} holds {}, but its durable log ends at {durable}",
                core.me().id,
                server.peer.id,
                view.matched
            ));
        }
    }
    Ok(())
}
