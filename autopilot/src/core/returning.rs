//! Fast promotion of non-voters that rejoined after autopilot removed them as unresponsive.
//!
//! A new server must wait out the stabilization time. A returning server already has its data, so it is promoted
//! immediately if that raises the failure tolerance. With an even number of voters this is free of risk: if it
//! fails again, the failure tolerance is what it was. With an odd number, two servers must have returned.
//!
//! Flap counts survive removal, and a flapping server waits like any other. If flap damping is disabled, so is fast
//! promotion.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_types::{ServerId, Time};

use super::inputs::Inputs;
use super::policy::Policy;
use crate::model::{
    Config, CopyOnWrite, History, RaftState, Reason, ServerHistory, ServerState, State, Tombstone,
};

/// How long after a returning server rejoins, or becomes healthy, reconciliation runs early for it.
const AWAITED: Duration = Duration::from_secs(5);

/// Returns the returning servers, healthy or not.
fn back<'a>(memory: &'a History, config: &Config, state: &'a State) -> impl Iterator<Item = &'a ServerState> {
    let flaps_count = config.health.flap_limit > 0;
    let removed = memory.tombstones.values().filter(move |stone| flaps_count && stone.is_for_unresponsive());
    let waits =
        |server: &&ServerState| server.raft_state == RaftState::Nonvoter && server.flapping_until.is_none();
    removed.filter_map(|stone| state.server(&stone.id)).filter(waits)
}

/// Returns the returning servers that could be promoted now.
fn fit<'a>(inputs: &'a Inputs, config: &Config, state: &'a State) -> impl Iterator<Item = &'a ServerState> {
    back(&inputs.memory, config, state)
        .filter(|server| server.health.healthy && !inputs.hand.is_blocked(&server.id, inputs.now))
}

/// Returns whether promoting all returning servers raises the failure tolerance.
const fn raises_tolerance(voters: usize, back: usize) -> bool {
    back > 0 && (voters.is_multiple_of(2) || back > 1)
}

/// Marks returning servers as stable if promoting them raises the failure tolerance.
pub(super) fn trust(inputs: &Inputs, config: &Config, policy: &mut Policy<'_>, state: &mut State) {
    let fit = fit(inputs, config, state).filter(|server| policy.may_vote(server));
    let fit: Vec<ServerId> = fit.map(|server| server.id.clone()).collect();
    if !raises_tolerance(state.voters.len(), fit.len()) {
        return;
    }
    for id in &fit {
        if let Some(server) = state.servers.get_mut(id) {
            server.stable_at = server.stable_at.min(server.health.stable_since);
        }
    }
}

/// Returns why this server skips the stabilization time, if it does.
pub(super) fn reason(
    inputs: &Inputs,
    config: &Config,
    state: &State,
    server: &ServerState,
) -> Option<Reason> {
    let fit: Vec<&ServerId> = fit(inputs, config, state).map(|server| &server.id).collect();
    let proven = server.health.is_stable(config.server_stabilization_time, inputs.now);
    if proven || !fit.contains(&&server.id) {
        return None;
    }
    let votes = if state.voters.len().is_multiple_of(2) { 1 } else { fit.len().min(2) };
    let (voters, healthy) = (state.voters.len() + votes, state.healthy_voters_count() + votes);
    let after = healthy.saturating_sub(voters / 2 + 1);
    Some(Reason::Returned { before: state.failure_tolerance, after })
}

/// Returns whether a needed server has just returned, so that the next reconciliation should run early.
pub(super) fn is_awaited(memory: &History, config: &Config, state: &State, now: Time) -> bool {
    let lately = |server: &&ServerState| now.since(server.health.stable_since) < AWAITED;
    let back: Vec<&ServerState> = back(memory, config, state).collect();
    raises_tolerance(state.voters.len(), back.len()) && back.iter().any(lately)
}

/// Returns the tombstones, without those of returning servers that are voters again.
pub(super) fn tombstones(before: &History, state: &State) -> CopyOnWrite<BTreeMap<ServerId, Tombstone>> {
    let mut stones = before.tombstones.clone();
    let votes = |stone: &Tombstone| {
        stone.is_for_unresponsive() && state.server(&stone.id).is_some_and(ServerState::is_voter)
    };
    if stones.values().any(votes) {
        stones.retain(|_, stone| !votes(stone));
    }
    stones
}

/// Keeps the flap counts of servers that were removed as unresponsive.
pub(super) fn remember(inputs: &Inputs, state: &State, servers: &mut BTreeMap<ServerId, ServerHistory>) {
    let before = &inputs.memory;
    let away = before.tombstones.values().filter(|stone| stone.is_for_unresponsive());
    for id in away.map(|stone| &stone.id).filter(|id| state.server(id).is_none()) {
        if let Some(ServerHistory { flaps, flaps_at, flapping, .. }) = before.servers.get(id) {
            let (flaps, flaps_at, flapping) = (*flaps, *flaps_at, *flapping);
            let seen =
                ServerHistory { since: inputs.now, flaps, flaps_at, flapping, ..ServerHistory::default() };
            servers.insert(id.clone(), seen);
        }
    }
}
