//! Explains why each non-voter is not promoted.

use std::collections::BTreeMap;

use raft_types::{ServerId, Time};

use crate::core::input::inputs::Inputs;
use crate::core::input::promoter::GuardedPromoter;
use crate::core::safety::checks::stabilization_wait;
use crate::model::{Action, BlockedBy, Config, Decision, Plan, Reason, ServerState, Verdict};

/// Records why each non-voter is not promoted, and returns the earliest time at which one of the waits ends.
pub(crate) fn set_blocked_by(
    inputs: &Inputs,
    config: &Config,
    servers: &mut BTreeMap<ServerId, ServerState>,
    plan: &Plan,
    promoter: &mut GuardedPromoter<'_>,
) -> Option<Time> {
    let promotions = plan.decisions.iter().filter(|decision| decision.action == Action::Promote);
    // The first decision about a server counts; later ones only report a duplicate proposal.
    let by_server: BTreeMap<&ServerId, &Decision> = promotions.rev().map(|d| (&d.server, d)).collect();
    let mut first = None;
    for server in servers.values_mut() {
        server.blocked_by = blocked_by(inputs, config, by_server.get(&server.id).copied(), promoter, server);
        let earliest = server.blocked_by.as_ref().and_then(|blocked| blocked.earliest);
        first = first.into_iter().chain(earliest.filter(|at| *at > inputs.now)).min();
    }
    first
}

fn blocked_by(
    inputs: &Inputs,
    config: &Config,
    decision: Option<&Decision>,
    promoter: &mut GuardedPromoter<'_>,
    server: &ServerState,
) -> Option<BlockedBy> {
    if server.is_voter() {
        return None;
    }
    let without_time = |reason| Some(BlockedBy { reason, earliest: None });
    if let Some(unresponsive_fault) = promoter.unresponsive_fault() {
        return without_time(unresponsive_fault);
    }
    if !promoter.may_vote(server) {
        return without_time(promoter.never_votes(server));
    }
    if let Some(BlockedBy { reason: Reason::Ineligible { .. }, .. }) = &server.blocked_by {
        return server.blocked_by.clone();
    }
    if let Some(reason) = server.health.reasons.first() {
        return without_time(Reason::Health(reason.clone()));
    }
    if !server.is_stable(inputs.now) {
        let reason = stabilization_wait(config, server, inputs.now);
        return Some(BlockedBy { reason, earliest: Some(server.stable_at) });
    }
    let reason = match decision.map(|decision| (&decision.verdict, &decision.reason)) {
        None => (inputs.overrides.blocked_by(&server.id, inputs.now))
            .or_else(|| promoter.fault())
            .unwrap_or_else(|| Reason::NotWanted { promoter: promoter.name().clone() }),
        Some((Verdict::Chosen, _)) => Reason::NextRound,
        // The chosen step replaces a voter with this server.
        Some((_, Reason::OneStepAtATime { first })) if *first == server.id => Reason::NextRound,
        Some((Verdict::Deferred | Verdict::Refused, reason)) => reason.clone(),
    };
    let earliest = match &reason {
        Reason::NextRound => inputs.next_reconcile,
        reason => reason.left().map(|left| inputs.now + left),
    };
    Some(BlockedBy { reason, earliest })
}
