//! Decides whether the cluster can spare a server that wants to leave.

use crate::core::input::inputs::Inputs;
use crate::core::safety::checks::Safety;
use crate::model::{LeaveResponse, NodeStatus, Reason, ServerState, State};

/// Returns why the member stays, if it does. The reliable voters must be a quorum without it.
pub(crate) fn obstacle(
    inputs: &Inputs,
    state: &State,
    safety: &Safety<'_>,
    leaving: &ServerState,
) -> Option<LeaveResponse> {
    let reason = safety.check_leave(leaving).err()?;
    if has_pending_join(inputs, state) {
        return Some(LeaveResponse::Needed { reason, soon: true });
    }
    let others: Vec<_> = state.servers.values().filter(|it| it.id != leaving.id).collect();
    // No other server votes, or ever could.
    if leaving.is_voter() && !others.iter().any(|it| it.is_voter() || is_available(it)) {
        return Some(LeaveResponse::Last);
    }
    Some(LeaveResponse::Needed { reason, soon: others.iter().any(|it| may_unblock_soon(inputs, it)) })
}

const fn is_available(server: &ServerState) -> bool {
    matches!(server.node_status, NodeStatus::Alive | NodeStatus::Unknown)
}

/// Returns whether a live server is about to become a member.
fn has_pending_join(inputs: &Inputs, state: &State) -> bool {
    let tombstones = &inputs.history.tombstones;
    inputs.known.servers.values().any(|known| {
        known.node_status == NodeStatus::Alive
            && state.server(&known.id).is_none()
            && !tombstones.get(&known.id).is_some_and(|tombstone| tombstone.refuses(known.incarnation, false))
    })
}

/// Returns whether the server may soon stop blocking another one's leave, by counting towards the quorum or by leaving.
fn may_unblock_soon(inputs: &Inputs, server: &ServerState) -> bool {
    let is_leaving = inputs.overrides.is_held(&server.id, inputs.now);
    let is_failing = !server.health.healthy || server.health.is_suspect();
    let may_count = if server.is_voter() { is_failing } else { may_vote(inputs, server) };
    is_available(server) && (is_leaving || may_count)
}

/// Returns whether only its health or stabilization time keeps a non-voter from being promoted.
pub(crate) fn may_vote(inputs: &Inputs, server: &ServerState) -> bool {
    let is_barred = matches!(
        server.blocked_by.as_ref().map(|blocked| &blocked.reason),
        Some(
            Reason::NeverVotes { .. }
                | Reason::NotWanted { .. }
                | Reason::PromoterFault { .. }
                | Reason::Ineligible { .. }
                | Reason::Listed { .. }
                | Reason::IsStaging
        )
    );
    !server.is_voter() && !is_barred && !inputs.overrides.is_blocked(&server.id, inputs.now)
}
