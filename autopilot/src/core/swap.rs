//! Replaces a voter in a single step, so that the number of voters never changes.
//!
//! If the engine cannot change two members atomically, the replacement is promoted first and the dead voter is
//! removed next. The failure tolerance in between is the same in either order, but this one respects the floor.

use raft_types::ServerId;

use super::inputs::Inputs;
use super::plan::Candidate;
use super::removal::{Removal, witnessed};
use super::safety::Safety;
use crate::model::{Action, Config, DeadClass, Reason, ServerState, State, Step};

/// Returns the next swap, if the engine supports swaps: the first promotable server replaces the first outgoing
/// voter.
///
/// Outgoing voters are, in order: drained ones, unhealthy ones that the promoter wants to demote, and dead ones.
pub(super) fn swap(
    inputs: &Inputs,
    config: &Config,
    state: &State,
    safety: &Safety<'_>,
    wishes: &[Candidate],
    removals: &[Removal],
) -> Option<Candidate> {
    if !config.removal.swap || !inputs.capabilities.atomic {
        return None;
    }
    let (id, address) = wishes.iter().find_map(|candidate| match &candidate.judged {
        Ok((Step::Promote { id, address }, _)) => Some((id.clone(), address.clone())),
        _ => None,
    })?;
    let newcomer = state.server(&id)?;
    let losers = drained(inputs, state).chain(unfit(inputs, config, state, wishes)).chain(dead(removals));
    let (out, loser) = losers
        .filter_map(|loser| Some((state.server(loser.id)?, loser)))
        .find(|(out, _)| safety.swap(newcomer, out).is_ok())?;
    let reason = Reason::Replaces { server: out.id.clone(), why: loser.why };
    let step = Step::Swap { id: id.clone(), address, out: out.id.clone(), class: loser.class };
    Some(Candidate { server: id, action: Action::Swap, judged: Ok((step, reason)) })
}

/// The outgoing voter of a swap.
struct Outgoing<'a> {
    id: &'a ServerId,
    why: String,
    /// Set if it is dead, and is to be removed rather than demoted.
    class: Option<DeadClass>,
}

fn drained<'a>(inputs: &'a Inputs, state: &'a State) -> impl Iterator<Item = Outgoing<'a>> {
    let votes = |id: &&ServerId| state.server(id).is_some_and(ServerState::is_voter);
    inputs.hand.drained.keys().filter(votes).filter_map(|id| {
        let why = inputs.hand.blocked_by(id, inputs.now)?.to_string();
        Some(Outgoing { id, why, class: None })
    })
}

fn unfit<'a>(
    inputs: &'a Inputs,
    config: &'a Config,
    state: &'a State,
    wishes: &'a [Candidate],
) -> impl Iterator<Item = Outgoing<'a>> {
    let may_lose = |server: &ServerState| !server.health.healthy && witnessed(inputs, config, server).is_ok();
    let unfit = move |id: &ServerId| state.server(id).is_some_and(may_lose);
    wishes.iter().filter(move |wish| wish.action == Action::Demote && unfit(&wish.server)).filter_map(
        |wish| {
            let why = match &wish.judged {
                Ok((_, why)) => why.to_string(),
                // The demotion was refused only because it would leave one voter fewer.
                Err(
                    Reason::MinQuorum { .. }
                    | Reason::AwaitsPromotion { .. }
                    | Reason::QuorumAfter { .. }
                    | Reason::RemovalBudget { .. }
                    | Reason::RemovalCoolDown { .. },
                ) => state.server(&wish.server)?.health.reasons.first()?.to_string(),
                Err(_) => return None,
            };
            Some(Outgoing { id: &wish.server, why, class: None })
        },
    )
}

/// Dead voters are removed rather than demoted: remaining members must show that they support such a change, and a
/// dead one cannot.
fn dead(removals: &[Removal]) -> impl Iterator<Item = Outgoing<'_>> {
    removals.iter().filter_map(|removal| {
        let (class, why) = removal.replaceable.as_ref()?;
        Some(Outgoing { id: &removal.candidate.server, why: why.to_string(), class: Some(*class) })
    })
}
