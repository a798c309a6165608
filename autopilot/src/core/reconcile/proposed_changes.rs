//! Checks the steps towards the wanted voters and leader, and orders them by priority.

use std::collections::BTreeSet;

use raft_types::ServerId;

use super::plan::Candidate;
use super::successor::{self, Succession};
use super::wanted::WantedVoters;
use super::{removal, what_if};
use crate::core::input::inputs::Inputs;
use crate::core::input::promoter::GuardedPromoter;
use crate::core::safety::checks::{Safety, stabilization_wait};
use crate::core::safety::limits;
use crate::core::update::returning;
use crate::model::{Action, Reason, ServerState, State, Step};
use crate::promoter::{Changes, PromoterInput, ProposedChange};

/// Returns the promoter's promotions, demotions and leadership transfer, in that order, so that the number of
/// voters does not fall during a replacement.
///
/// Without `removal.swap` the order is that of hashicorp/raft-autopilot: with an odd number of voters, one unhealthy
/// voter is demoted first.
pub(crate) fn candidates(
    inputs: &Inputs,
    input: &PromoterInput<'_>,
    safety: &Safety<'_>,
    promoter: &mut GuardedPromoter<'_>,
) -> Vec<Candidate> {
    let wanted = WantedVoters::new(input, safety, promoter, inputs.capabilities.demotion);
    let Changes { promotions, demotions, leader } = &wanted.changes;
    let mut promotions =
        check_changes(input.state, promoter, Action::Promote, promotions, |promoter, server| {
            wanted.check_consistent(safety, promoter, server)?;
            if !promoter.may_vote(server) {
                return Err(promoter.never_votes(server));
            }
            check_overrides(inputs, server)?;
            safety.check_promotion(server)?;
            Ok(Step::Promote { id: server.id.clone(), address: server.address.clone() })
        });
    explain_returns(inputs, input, safety, &mut promotions);
    let mut demotions =
        check_changes(input.state, promoter, Action::Demote, demotions, |promoter, server| {
            wanted.check_consistent(safety, promoter, server)?;
            inputs.overrides().maintenance_reason(Some(&server.id), inputs.now).map_or(Ok(()), Err)?;
            wanted.check_floor(input.state, server)?;
            safety.check_demotion(server)?;
            if input.config.removal.swap {
                wanted.check_order(input.state, safety, server)?;
            }
            removal::check_vote_loss(inputs, input, server)?;
            Ok(Step::Demote { id: server.id.clone() })
        });
    defer_paired_demotions(inputs, input, &promotions, &mut demotions);
    let transfer =
        check_changes(input.state, promoter, Action::Transfer, leader.as_slice(), |promoter, server| {
            successor::check(input, safety, promoter, server)?;
            if what_if::transfers_endlessly(input, promoter, &server.id) {
                return Err(promoter.fail(String::from("it transfers leadership endlessly")));
            }
            // A preferred leader that keeps failing would otherwise get leadership back every time, so it must
            // wait until it is stable.
            if server.flapping_until.is_some_and(|until| until > inputs.now) {
                return Err(stabilization_wait(input.config, server, inputs.now));
            }
            if is_optional_transfer(input, promoter, server) {
                safety.check_links(server)?;
                limits::check_transfer_rate(safety.config, safety.evidence, input.now)?;
            }
            Ok(Step::Transfer { id: server.id.clone() })
        });
    let step_down = match leader {
        None => step_down(inputs, input, safety, promoter, &wanted),
        Some(_) => Vec::new(),
    };
    if step_down.iter().any(|transfer| transfer.result.is_ok()) {
        demotions.retain(|demotion| !matches!(demotion.result, Err(Reason::IsLeader)));
    }
    let mut ordered = Vec::new();
    if !input.config.removal.swap && input.state.voters.len() % 2 == 1 {
        let unhealthy = |id: &ServerId| input.state.server(id).is_some_and(|server| !server.health.healthy);
        // The order depends on what was proposed, not on the safety checks, which apply to each candidate separately.
        let is_demotable = |candidate: &Candidate| {
            !matches!(
                candidate.result,
                Err(Reason::IsLeader | Reason::NotVoter | Reason::IsStaging | Reason::PromoterFault { .. })
            )
        };
        if let Some(at) = demotions.iter().position(|c| is_demotable(c) && unhealthy(&c.server)) {
            ordered.push(demotions.remove(at));
        }
    }
    let goes_first = |candidate: &Candidate| match candidate.action {
        Action::Transfer => input.state.leader.as_ref().is_some_and(|id| wanted.goes_first(input.state, id)),
        _ => wanted.goes_first(input.state, &candidate.server),
    };
    let (first, last): (Vec<_>, Vec<_>) =
        demotions.into_iter().chain(transfer).chain(step_down).partition(goes_first);
    ordered.extend(first.into_iter().chain(promotions).chain(last));
    ordered
}

/// Returns whether a transfer to `target` is a mere preference. It is not if the leader is unhealthy, is to lose its
/// vote afterwards, or makes way for another version.
fn is_optional_transfer(
    input: &PromoterInput<'_>,
    promoter: &mut GuardedPromoter<'_>,
    target: &ServerState,
) -> bool {
    input.voters().next().filter(|it| it.is_leader()).is_some_and(|leader| {
        leader.health.healthy
            && leader.version == target.version
            && what_if::changes_under(input, promoter, &target.id)
                .demotions
                .iter()
                .all(|it| it.server != leader.id)
    })
}

/// Moves leadership to a voter that stays, if the leader is ineligible or is to be demoted. The next leader makes the
/// demotion.
fn step_down(
    inputs: &Inputs,
    input: &PromoterInput<'_>,
    safety: &Safety<'_>,
    promoter: &mut GuardedPromoter<'_>,
    wanted: &WantedVoters,
) -> Vec<Candidate> {
    let demotion_of = |id: &ServerId| wanted.changes.demotions.iter().find(|demotion| demotion.server == *id);
    let Some(leader) = input.voters().next().filter(|it| it.is_leader()) else { return Vec::new() };
    let is_demotable = inputs.capabilities.demotion && wanted.check_floor(input.state, leader).is_ok();
    let text = match (demotion_of(&leader.id), leader.blocked_by.as_ref().map(|it| &it.reason)) {
        (Some(demotion), _) if is_demotable => demotion.reason.clone(),
        (_, Some(reason @ Reason::Ineligible { .. })) => {
            match limits::check_transfer_rate(safety.config, safety.evidence, input.now) {
                Ok(()) => format!("leader {} is {reason}", leader.label()),
                Err(limit) => return vec![Candidate::refused(&leader.id, Action::Transfer, limit)],
            }
        }
        _ => return Vec::new(),
    };
    let succession = Succession::new(input, safety, promoter);
    // Under a promoter that demotes every leader, leadership would move for ever.
    let target =
        succession.eligible().find(|(it, is_accepted)| *is_accepted && demotion_of(&it.id).is_none());
    let why = Reason::Policy { promoter: promoter.name().clone(), text };
    succession.transfer(target.map(|(it, _)| it), why)
}

/// Defers one demotion for each promotion that cannot be made now, so that the voters never become fewer than the
/// promoter intends. The demotions that it listed last are deferred first.
fn defer_paired_demotions(
    inputs: &Inputs,
    input: &PromoterInput<'_>,
    promotions: &[Candidate],
    demotions: &mut [Candidate],
) {
    let state = input.state;
    let is_cooling_down = |step: &Step| {
        inputs.cool_downs.iter().any(|cool_down| cool_down.step == *step && cool_down.until > inputs.now)
    };
    let mut proposed = BTreeSet::new();
    let blocked = promotions.iter().filter(|promotion| {
        let is_new = proposed.insert(&promotion.server) && !state.voters.contains(&promotion.server);
        is_new && promotion.result.as_ref().map_or(true, |(step, _)| is_cooling_down(step))
    });
    // Demoting an unhealthy voter need not wait if it lowers the quorum. Without `removal.swap`, it precedes the
    // promotions anyway.
    let lowers_quorum = !input.config.removal.swap || state.voters.len().is_multiple_of(2);
    let shrinks = |it: &&mut Candidate| {
        it.is_allowed(Action::Demote)
            && state.server(&it.server).is_some_and(|voter| voter.health.healthy || !lowers_quorum)
    };
    for (demotion, promotion) in demotions.iter_mut().rev().filter(shrinks).zip(blocked) {
        demotion.result = Err(Reason::AwaitsPromotion { server: promotion.server.clone() });
    }
}

/// Returns the server that would be promoted next.
pub(super) fn first_promotion<'a>(state: &'a State, proposed: &[Candidate]) -> Option<&'a ServerState> {
    state.server(&proposed.iter().find(|it| it.is_allowed(Action::Promote))?.server)
}

/// Returns the promoter's proposal to demote the voter, if there is one.
pub(super) fn demotion_of<'c>(proposed: &'c [Candidate], voter: &ServerState) -> Option<&'c Candidate> {
    proposed.iter().find(|it| it.action == Action::Demote && it.server == voter.id)
}

/// Gives the allowed promotions the reason that they replace this voter. If the promoter has asked for that, its own
/// words stay.
pub(super) fn mark_as_replacing(proposed: &mut [Candidate], voter: &ServerState, why: &str) {
    let is_promoters_choice = demotion_of(proposed, voter).is_some();
    for candidate in proposed {
        if let Ok((Step::Promote { .. }, reason)) = &mut candidate.result {
            let why = if is_promoters_choice { reason.to_string() } else { why.to_owned() };
            *reason = Reason::Replaces { server: voter.id.clone(), why };
        }
    }
}

/// Defers the allowed promotions, and the demotions that count on them.
pub(super) fn defer_promotions(
    inputs: &Inputs,
    input: &PromoterInput<'_>,
    proposed: &mut [Candidate],
    reason: &Reason,
) {
    let mut deferred = Vec::new();
    for promotion in proposed.iter_mut().filter(|it| it.is_allowed(Action::Promote)) {
        promotion.result = Err(reason.clone());
        deferred.push(promotion.clone());
    }
    defer_paired_demotions(inputs, input, &deferred, proposed);
}

/// Replaces the reason for the promotion of each returning server, to explain why it is early.
fn explain_returns(
    inputs: &Inputs,
    input: &PromoterInput<'_>,
    safety: &Safety<'_>,
    promotions: &mut [Candidate],
) {
    for promotion in promotions {
        if let (Ok((_, why)), Some(server)) = (&mut promotion.result, input.state.server(&promotion.server))
            && let Some(reason) =
                returning::reason(inputs, safety.evidence, input.config, input.state, server)
        {
            *why = reason;
        }
    }
}

/// Refuses a server that an operator override bars from promotion and leadership.
fn check_overrides(inputs: &Inputs, server: &ServerState) -> Result<(), Reason> {
    inputs.overrides().blocked_by(&server.id, inputs.now).map_or(Ok(()), Err)
}

fn check_changes(
    state: &State,
    promoter: &mut GuardedPromoter<'_>,
    action: Action,
    changes: &[ProposedChange],
    mut rule: impl FnMut(&mut GuardedPromoter<'_>, &ServerState) -> Result<Step, Reason>,
) -> Vec<Candidate> {
    let mut proposed = BTreeSet::new();
    let mut candidates = Vec::new();
    for change in changes {
        let id = &change.server;
        if !proposed.insert(id) {
            let fault = promoter.fault_reason("it proposed the same change twice");
            candidates.push(Candidate::refused(id, action, fault));
            continue;
        }
        let Some(server) = state.server(id) else {
            let fault = promoter.fault_reason("it proposed a change for a server that is not a member");
            candidates.push(Candidate::refused(id, action, fault));
            continue;
        };
        let why = Reason::Policy { promoter: promoter.name().clone(), text: change.reason.clone() };
        let result = rule(promoter, server).map(|step| (step, why));
        candidates.push(Candidate { server: id.clone(), action, result });
    }
    candidates
}
