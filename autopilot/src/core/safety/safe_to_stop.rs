//! The safe-to-stop check, for an operator before a restart or an autoscaler before it terminates a machine.
//!
//! The server must not be the leader, and there must be no alarm or change in progress. For a voter, any drain must be complete,
//! and a quorum of the others must be healthy, not suspect, and persist a probe. The refusal is `slow-disk` if the stop would
//! make commits depend on a slow server.

use raft_types::{ServerId, Time};

use super::listing;
use crate::model::{Overrides, Reason, ServerState, State, StopResponse};

/// Checks whether the server can be stopped. It must not be the leader, no change may be in progress, and the remaining
/// voters must form a quorum of the current configuration. Only undoubted voters count, and none with a stop hold.
///
/// After an approval the caller must add the server to [`Overrides::leaving`]. An approval guarantees that the map has
/// room for it.
#[must_use]
pub fn safe_to_stop(state: &State, overrides: &Overrides, server: &ServerId, now: Time) -> StopResponse {
    let healthy = dependable_voters(state, server)
        .filter(|voter| voter.id != *server && !overrides.is_held(&voter.id, now))
        .count();
    let mut reasons = Vec::new();
    if state.is_empty() {
        reasons.push(Reason::NoState);
    } else if let Some(member) = state.server(server) {
        if member.is_leader() {
            reasons.push(Reason::IsLeader);
        }
        if member.is_voter() && overrides.drained.contains_key(server) {
            reasons.push(Reason::Draining);
        }
        // Stopping a non-voter is harmless, even if the cluster has no quorum.
        if member.is_voter() && healthy < state.quorum {
            reasons.push(Reason::QuorumAfter { healthy, quorum: state.quorum });
            reasons.extend(overrides.stop_holds(state.voters.iter().filter(|id| *id != server), now));
            let others = state.servers.values().filter(|it| it.is_voter() && it.id != *server);
            reasons.extend(others.filter_map(|it| listing::check_reliable(state, it).err()));
        }
    }
    // A server that an unfinished change removes is no member of the state, but the cluster may still depend on it.
    if !state.is_empty() && !state.configuration_committed {
        reasons.push(Reason::ChangeInProgress { index: state.configuration_index });
    }
    let others = overrides.leaving.keys().filter(|id| *id != server && overrides.is_held(id, now)).count();
    if others >= Overrides::OVERRIDES_MAX {
        reasons.push(Reason::TooManyLeaving { leaving: others });
    }
    StopResponse {
        server: server.clone(),
        safe: reasons.is_empty(),
        failure_tolerance: healthy.saturating_sub(state.quorum).min(state.failure_tolerance),
        reasons,
    }
}

/// Returns the voters that count for the stop of this server. If it is unhealthy, its stop takes nothing from clients,
/// so listed voters and those that only replicate count too. Otherwise two servers that cannot serve could not be restarted.
pub(crate) fn dependable_voters<'a>(
    state: &'a State,
    server: &ServerId,
) -> impl Iterator<Item = &'a ServerState> + use<'a> {
    let is_unhealthy = state.server(server).is_some_and(|it| !it.health.healthy);
    state.servers.values().filter(move |it| match is_unhealthy {
        true => it.is_undoubted_voter() || it.is_unready_voter(),
        false => it.is_undoubted_voter() && !listing::is_listed(it),
    })
}
