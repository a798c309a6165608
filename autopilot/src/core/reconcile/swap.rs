//! Replaces a voter in a single step, so that the number of voters never changes.
//!
//! If the Raft implementation cannot change two members atomically, the replacement is promoted first and the dead
//! voter is removed next. The failure tolerance in between is the same in either order, but this order never leaves
//! fewer voters than before.

use raft_types::ServerId;

use super::plan::Candidate;
use super::removal::{Removal, check_witnesses};
use crate::core::input::inputs::Inputs;
use crate::core::safety::checks::Safety;
use crate::model::{Action, Config, DeadClass, Reason, ServerState, State, Step};

/// Returns the next swap, if swaps are supported: the first promotable server replaces the first outgoing
/// voter.
///
/// Outgoing voters are, in order: those that an operator drained, unhealthy ones that the promoter proposes to demote,
/// and dead ones.
pub(crate) fn swap(
    inputs: &Inputs,
    config: &Config,
    state: &State,
    safety: &Safety<'_>,
    changes: &[Candidate],
    removals: &[Removal],
) -> Option<Candidate> {
    if !config.removal.swap || !inputs.capabilities.atomic {
        return None;
    }
    let (id, address) = changes.iter().find_map(|candidate| match &candidate.result {
        Ok((Step::Promote { id, address }, _)) => Some((id.clone(), address.clone())),
        _ => None,
    })?;
    let incoming = state.server(&id)?;
    let outgoing_voters =
        drained(inputs, state).chain(unhealthy(inputs, config, state, changes)).chain(dead(removals));
    let (out, outgoing) = outgoing_voters
        .filter_map(|outgoing| Some((state.server(outgoing.id)?, outgoing)))
        .find(|(out, _)| safety.check_swap(incoming, out).is_ok())?;
    let reason = Reason::Replaces { server: out.id.clone(), why: outgoing.why };
    let step = Step::Swap { id: id.clone(), address, out: out.id.clone(), class: outgoing.class };
    Some(Candidate { server: id, action: Action::Swap, result: Ok((step, reason)) })
}

struct Outgoing<'a> {
    id: &'a ServerId,
    why: String,
    /// The kind of dead server, if it is dead. It is then removed rather than demoted.
    class: Option<DeadClass>,
}

fn drained<'a>(inputs: &'a Inputs, state: &'a State) -> impl Iterator<Item = Outgoing<'a>> {
    let is_voter = |id: &&ServerId| state.server(id).is_some_and(ServerState::is_voter);
    inputs.overrides().drained.keys().filter(is_voter).filter_map(|id| {
        let why = inputs.overrides().blocked_by(id, inputs.now)?.to_string();
        Some(Outgoing { id, why, class: None })
    })
}

fn unhealthy<'a>(
    inputs: &'a Inputs,
    config: &'a Config,
    state: &'a State,
    changes: &'a [Candidate],
) -> impl Iterator<Item = Outgoing<'a>> {
    let is_replaceable =
        |server: &ServerState| !server.health.healthy && check_witnesses(inputs, config, server).is_ok();
    let unhealthy = move |id: &ServerId| state.server(id).is_some_and(is_replaceable);
    changes
        .iter()
        .filter(move |change| change.action == Action::Demote && unhealthy(&change.server))
        .filter_map(|change| {
            let why = match &change.result {
                Ok((_, why)) => why.to_string(),
                // The demotion was refused only because it would leave one voter fewer.
                Err(
                    Reason::MinQuorum { .. }
                    | Reason::AwaitsPromotion { .. }
                    | Reason::TooFewEligible { .. }
                    | Reason::QuorumAfter { .. }
                    | Reason::StopHold { .. }
                    | Reason::BrokenLink { .. }
                    | Reason::RemovalBudget { .. }
                    | Reason::RemovalCoolDown { .. },
                ) => state.server(&change.server)?.health.reasons.first()?.to_string(),
                Err(_) => return None,
            };
            Some(Outgoing { id: &change.server, why, class: None })
        })
}

/// Dead voters without a hold are removed rather than demoted: every server that remains a member must have advertised
/// support for atomic changes, which a dead one cannot do.
fn dead(removals: &[Removal]) -> impl Iterator<Item = Outgoing<'_>> {
    removals.iter().filter_map(|removal| {
        let (class, why) = removal.replaceable.as_ref()?;
        Some(Outgoing { id: &removal.candidate.server, why: why.to_string(), class: *class })
    })
}
