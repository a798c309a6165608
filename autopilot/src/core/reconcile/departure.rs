//! Makes room for a voter's departure: promotes a ready standby, or demotes a voter that has stopped.
//!
//! Budgets, cool-downs and `min_quorum` guard against wrong failure detection. A departure is certain, so they do not
//! apply. The caller passes each step through the gate.

use raft_types::ServerId;

use crate::core::input::evidence::Evidence;
use crate::core::input::inputs::Inputs;
use crate::core::safety::checks::Safety;
use crate::core::safety::limits::VOTERS_KEPT;
use crate::model::{PlannedStep, Reason, ServerState, State, Step, candidate_order};

/// How a server departs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Departure {
    /// It stops, and stays a member because it may return.
    Stop,
    /// It is removed.
    Removal,
}

/// Returns the next step that the server's departure needs. There is none if it can depart, or if no steps would help.
#[must_use]
pub fn make_room(
    inputs: &Inputs,
    evidence: &Evidence,
    state: &State,
    server: &ServerId,
    departure: Departure,
) -> Option<PlannedStep> {
    // Until the overrides are loaded, any standby may be cordoned.
    let departing =
        state.server(server).filter(|it| it.is_voter() && inputs.overrides_load_error().is_none())?;
    let config = inputs.config.clone().unwrap_or_default();
    let safety = Safety::new(inputs, evidence, &config, state);
    let others = state.servers.values().filter(|other| other.id != *server);
    let standbys =
        others.clone().filter(|it| may_vote(inputs, it) && safety.check_early_promotion(it).is_ok());
    let mut stopped =
        others.filter(|it| it.is_voter() && it.is_down() && !it.is_leader() && inputs.capabilities.demotion);

    let working = safety.counted_without(departing);
    let voters = state.voters.len() - usize::from(departure == Departure::Removal);
    let (is_needed, is_weakened) = match departure {
        Departure::Stop => (working <= voters / 2, false),
        Departure::Removal => (
            safety.check_leave(departing).is_err(),
            voters < VOTERS_KEPT || (departing.health.healthy && voters.is_multiple_of(2)),
        ),
    };
    let promotions = standbys.clone().count();
    let demotions = stopped.clone().count().min((voters + promotions).saturating_sub(VOTERS_KEPT));
    if working + promotions <= (voters + promotions - demotions) / 2 {
        return None;
    }
    let can_demote = is_needed && voters > VOTERS_KEPT;
    let demoted = stopped.find(|it| can_demote && safety.check_quorum_without(it).is_ok());
    match standbys.min_by(|a, b| candidate_order(a, b)).filter(|_| is_needed || is_weakened) {
        Some(ServerState { id, address, .. }) => {
            let why = if departure == Departure::Stop { "it is stopping" } else { "it is leaving" };
            let reason = Reason::Replaces { server: server.clone(), why: why.to_owned() };
            Some(PlannedStep { step: Step::Promote { id: id.clone(), address: address.clone() }, reason })
        }
        None => Some(PlannedStep {
            step: Step::Demote { id: demoted?.id.clone() },
            reason: Reason::MakesRoom { server: server.clone() },
        }),
    }
}

/// Returns whether only its health or stabilization time keeps a non-voter from being promoted.
pub(crate) fn may_vote(inputs: &Inputs, server: &ServerState) -> bool {
    let is_barred = server.blocked_by.as_ref().is_some_and(|blocked| {
        let reason = &blocked.reason;
        matches!(reason, Reason::NeverVotes { .. } | Reason::NotWanted { .. } | Reason::PromoterFault { .. })
            || matches!(reason, Reason::Ineligible { .. } | Reason::IsStaging)
    });
    !server.is_voter() && !is_barred && !inputs.overrides().is_blocked(&server.id, inputs.now)
}
