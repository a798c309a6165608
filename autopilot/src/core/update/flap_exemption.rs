//! Exempts a flapping standby from flap damping if its vote is needed. Damping delays the promotion of a server that
//! fails often, but such a server is still better than a dead voter.
//!
//! The vote is needed if no steady standby can be promoted instead, and:
//!
//! * a voter is unhealthy;
//! * the number of voters is even;
//! * it is one of two standbys that would raise the failure tolerance together, or it would restore a second copy of the data; or
//! * the standby's failure domain has two votes fewer than another.
//!
//! The standby still waits for the stabilization time. If the voters are all healthy, and an odd number of at least three, that
//! time doubles with each recent failure beyond the limit, up to 100 s. The departure of a voter (`reconcile::departure`)
//! ignores flapping.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_types::ServerId;

use super::flaps;
use crate::core::input::inputs::Inputs;
use crate::core::input::promoter::GuardedPromoter;
use crate::core::safety::voter_count::VOTERS_KEPT;
use crate::model::{Config, History, ServerState, State};

/// After this much good health, the trouble is over. A failover loses a few seconds of it, and the wait must still end within
/// two minutes.
const BACKOFF_MAX: Duration = Duration::from_secs(100);

/// Lets flapping standbys become stable before their flap count has decayed, if no other standby can be promoted instead.
pub(crate) fn exempt_needed_standbys(
    inputs: &Inputs,
    config: &Config,
    histories: &History,
    state: &mut State,
    promoter: &mut GuardedPromoter<'_>,
) {
    let flapping = || standbys(state).filter(|server| server.flapping_until.is_some());
    if flapping().next().is_none() {
        return;
    }
    let needed: Vec<ServerId> = if needs_another_voter(inputs, config, state, promoter)
        && promotions(inputs, config, state, promoter).is_empty()
    {
        flapping().map(|server| server.id.clone()).collect()
    } else {
        needed_to_balance_domains(state, promoter)
    };
    // No single promotion then raises the failure tolerance, and the server would lose its vote again at its next failure.
    let voters = state.voters.len();
    let can_wait = state.healthy_voters_count() == voters && voters >= VOTERS_KEPT && voters % 2 == 1;
    let mut exempted = Vec::new();
    for id in needed {
        if let (Some(server), Some(history)) = (state.servers.get_mut(&id), histories.servers.get(&id)) {
            let wait = if can_wait { backoff(config, server) } else { config.server_stabilization_time };
            let stable_at = server.stable_at.min(history.since + wait.saturating_sub(history.credit));
            let before = std::mem::replace(&mut server.stable_at, stable_at);
            exempted.extend((stable_at <= inputs.now).then_some((id, before)));
        }
    }
    if exempted.is_empty() {
        return;
    }
    // Undo the exemption unless an exempted server is promoted. Otherwise the promoter's choices could oscillate.
    let promotions = promotions(inputs, config, state, promoter);
    if exempted.iter().all(|(id, _)| !promotions.contains(id)) {
        for (id, stable_at) in exempted {
            state.servers.entry(id).and_modify(|server| server.stable_at = stable_at);
        }
    }
}

/// Returns the stabilization time, doubled for each recent failure beyond the flap limit. A server that keeps restarting
/// soon waits for longer than it runs.
fn backoff(config: &Config, server: &ServerState) -> Duration {
    let excess = flaps::failures(server.flaps).saturating_sub(config.health.flap_limit);
    let stabilization = config.server_stabilization_time;
    stabilization.saturating_mul(2_u32.saturating_pow(excess)).min(BACKOFF_MAX.max(stabilization))
}

/// Returns the standbys that nothing blocks.
fn standbys(state: &State) -> impl Iterator<Item = &ServerState> {
    state
        .servers
        .values()
        .filter(|server| !server.is_voter() && server.health.healthy && server.blocked_by.is_none())
}

/// Returns whether promotions would raise the failure tolerance, or restore a second copy of the data. A fourth voter
/// does neither, and would lose its vote again at each failure.
fn needs_another_voter(
    inputs: &Inputs,
    config: &Config,
    state: &State,
    promoter: &mut GuardedPromoter<'_>,
) -> bool {
    let voters = state.voters.len();
    if state.healthy_voters_count() < voters || voters.is_multiple_of(2) {
        return true;
    }
    let lost = state.stable_size.unwrap_or(0).saturating_sub(voters);
    if voters == 1 && lost > 0 {
        return true;
    }
    // The promotions of an upgrade only move votes.
    if standbys(state).count() < 2 || state.voters_wanted().is_some_and(|wanted| wanted < voters + 2) {
        return false;
    }
    let mut without_waits = state.clone();
    for server in without_waits.servers.values_mut().filter(|it| it.health.healthy) {
        server.stable_at = server.stable_at.min(inputs.now);
    }
    promotions(inputs, config, &without_waits, promoter).len() >= 2
}

/// Returns the promotable servers that the promoter proposes.
fn promotions(
    inputs: &Inputs,
    config: &Config,
    state: &State,
    promoter: &mut GuardedPromoter<'_>,
) -> Vec<ServerId> {
    let changes = promoter.changes(&inputs.promoter_input(config, state));
    let proposed = changes.promotions.into_iter().map(|change| change.server);
    proposed.filter(|id| state.server(id).is_some_and(|server| server.is_promotable(inputs.now))).collect()
}

/// Returns the flapping standbys in failure domains that have no stable standby and at least two voters fewer than
/// another domain.
fn needed_to_balance_domains(state: &State, promoter: &mut GuardedPromoter<'_>) -> Vec<ServerId> {
    let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
    for voter in state.servers.values().filter(|server| server.is_voter()) {
        if let Some(domain) = promoter.failure_domain(voter) {
            *votes.entry(domain).or_default() += 1;
        }
    }
    let votes_max = votes.values().copied().max().unwrap_or(0);
    let with_domain = standbys(state).filter_map(|server| Some((promoter.failure_domain(server)?, server)));
    let underrepresented = with_domain.filter(|(domain, _)| votes.get(domain).unwrap_or(&0) + 2 <= votes_max);
    let (flapping, steady): (Vec<_>, Vec<_>) =
        underrepresented.partition(|(_, server)| server.flapping_until.is_some());
    let has_stable =
        |domain| steady.iter().any(|(other, server)| *other == domain && server.is_stable(state.at));
    let irreplaceable = flapping.into_iter().filter(|(domain, _)| !has_stable(*domain));
    irreplaceable.map(|(_, server)| server.id.clone()).collect()
}
