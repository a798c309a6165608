//! Fast promotion of returning servers: non-voters that are back after autopilot demoted or removed them as unresponsive.
//!
//! A new server must wait out the stabilization time. A returning server already has its data, so it is promoted
//! immediately if that raises the failure tolerance. With an even number of voters this is free of risk: if it
//! fails again, the failure tolerance is what it was. With an odd number, two servers must have returned.
//!
//! Flap counts survive removal, and a flapping server waits like any other. If flap damping is disabled, so is fast
//! promotion.
//!
//! The promoter must still request the promotion. An automatic demotion or removal for silence does not lower `stable_size`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_types::{ServerId, Time};

use crate::core::input::inputs::Inputs;
use crate::core::input::promoter::GuardedPromoter;
use crate::model::{
    Config, CopyOnWrite, History, RaftState, Reason, ServerHistory, ServerState, State, Tombstone,
};

/// How long after a returning server rejoins, or becomes healthy, reconciliation runs early for it.
const EARLY_RECONCILE_WINDOW: Duration = Duration::from_secs(5);

/// Returns the returning servers, healthy or not. `demoted` are those that have stayed members.
fn returned<'a>(
    history: &History,
    demoted: &BTreeSet<ServerId>,
    config: &Config,
    state: &'a State,
) -> Vec<&'a ServerState> {
    if config.health.flap_limit == 0 {
        return Vec::new();
    }
    let removed =
        history.tombstones.values().filter(|it| it.is_for_unresponsive() && !demoted.contains(&it.id));
    let members = removed.map(|it| &it.id).chain(demoted).filter_map(|id| state.server(id));
    members.filter(|it| it.raft_state == RaftState::Nonvoter && it.flapping_until.is_none()).collect()
}

/// Returns the returning servers that could be promoted now.
fn promotable<'a>(
    inputs: &'a Inputs,
    config: &Config,
    state: &'a State,
) -> impl Iterator<Item = &'a ServerState> + use<'a> {
    returned(&inputs.history, &inputs.evidence.demoted, config, state)
        .into_iter()
        .filter(|server| server.health.healthy && !inputs.overrides.is_blocked(&server.id, inputs.now))
}

/// Returns whether promoting all returning servers raises the failure tolerance.
const fn raises_tolerance(voters: usize, rejoined: usize) -> bool {
    rejoined > 0 && (voters.is_multiple_of(2) || rejoined > 1)
}

/// Marks returning servers as stable, which ends their wait for promotion, if promoting them raises the failure
/// tolerance.
pub(crate) fn mark_stable(
    inputs: &Inputs,
    config: &Config,
    promoter: &mut GuardedPromoter<'_>,
    state: &mut State,
) {
    let promotable = promotable(inputs, config, state).filter(|server| promoter.may_vote(server));
    let promotable: Vec<ServerId> = promotable.map(|server| server.id.clone()).collect();
    if !raises_tolerance(state.voters.len(), promotable.len()) {
        return;
    }
    for id in &promotable {
        if let Some(server) = state.servers.get_mut(id) {
            server.stable_at = server.stable_at.min(server.health.stable_since);
        }
    }
}

/// Returns why this server skips the stabilization time, if it does.
pub(crate) fn reason(
    inputs: &Inputs,
    config: &Config,
    state: &State,
    server: &ServerState,
) -> Option<Reason> {
    let promotable: Vec<&ServerId> = promotable(inputs, config, state).map(|server| &server.id).collect();
    let is_stable = server.health.is_stable(config.server_stabilization_time, inputs.now);
    if is_stable || !promotable.contains(&&server.id) {
        return None;
    }
    let promotions = if state.voters.len().is_multiple_of(2) { 1 } else { promotable.len().min(2) };
    let voters = state.voters.len() + promotions;
    let healthy = state.healthy_voters_count() + promotions;
    let after = healthy.saturating_sub(voters / 2 + 1);
    Some(Reason::Returned { before: state.failure_tolerance, after })
}

/// Returns whether a server whose vote is needed has just been readmitted, so that the next reconciliation should run early.
pub(crate) fn needs_early_reconcile(history: &History, config: &Config, state: &State, now: Time) -> bool {
    let is_recent = |server: &&ServerState| now.since(server.health.stable_since) < EARLY_RECONCILE_WINDOW;
    let rejoined = returned(history, &BTreeSet::new(), config, state);
    raises_tolerance(state.voters.len(), rejoined.len()) && rejoined.iter().any(is_recent)
}

/// Returns the tombstones, without those of returning servers that are voters again.
pub(crate) fn tombstones(before: &History, state: &State) -> CopyOnWrite<BTreeMap<ServerId, Tombstone>> {
    let mut tombstones = before.tombstones.clone();
    let is_voter_again = |tombstone: &Tombstone| {
        tombstone.is_for_unresponsive() && state.server(&tombstone.id).is_some_and(ServerState::is_voter)
    };
    if tombstones.values().any(is_voter_again) {
        tombstones.retain(|_, tombstone| !is_voter_again(tombstone));
    }
    tombstones
}

/// Keeps the flap counts of servers that were removed as unresponsive.
pub(crate) fn keep_flap_counts(
    inputs: &Inputs,
    state: &State,
    servers: &mut BTreeMap<ServerId, ServerHistory>,
) {
    let before = &inputs.history;
    let removed = before.tombstones.values().filter(|tombstone| tombstone.is_reversible());
    for id in removed.map(|tombstone| &tombstone.id).filter(|id| state.server(id).is_none()) {
        if let Some(&ServerHistory { flaps, flaps_at, flapping, .. }) = before.servers.get(id) {
            let history =
                ServerHistory { since: inputs.now, flaps, flaps_at, flapping, ..ServerHistory::default() };
            servers.insert(id.clone(), history);
        }
    }
}
