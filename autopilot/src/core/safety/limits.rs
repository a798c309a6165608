//! Enforces the minimum number of voters, and the rate limits on membership changes.
//!
//! All steps share a rate limit. Removals, whatever their cause, also have a budget and a cool-down. Steps that
//! replace an unhealthy or lost voter or an unhealthy leader are exempt from all three.
//!
//! Demoting an unhealthy voter outside a swap must pass the limits of the removal that may follow. For the cool-down, voters that
//! have failed together count as one. A demoted server occupies the budget only while it is down, so its return costs nothing.
//!
//! Exempt removals still count: with the budget spent, a dead voter is replaced and removed, but a dead non-voter waits until
//! another server has joined in its place. The budget also exempts the only unhealthy one of an even number of stable voters.

use std::time::Duration;

use raft_types::Time;

use super::voter_count;
use crate::core::input::contact::HUNG_AFTER;
use crate::core::input::evidence::Evidence;
use crate::core::input::inputs::Inputs;
use crate::core::input::settings::Settings;
use crate::model::{Config, Reason, ServerState, State, Step};

/// The rate limit on optional leadership transfers. It allows for one move and its reversal.
pub(crate) const TRANSFERS_MAX: usize = 2;
pub(crate) const TRANSFERS_WINDOW: Duration = Duration::from_secs(20 * 60);

pub(crate) fn min_quorum(config: &Config, voters: usize) -> Result<(), Reason> {
    let min_quorum = config.min_quorum;
    if voters < min_quorum { Err(Reason::MinQuorum { voters, min_quorum }) } else { Ok(()) }
}

/// Returns whether the server is an unhealthy voter whose replacement already votes.
pub(crate) fn is_replaced(state: &State, evidence: &Evidence, server: &ServerState) -> bool {
    let settled = voter_count::settled(state, evidence.settled_voters);
    server.is_voter()
        && !server.health.healthy
        && state.voters.len() > settled.min(state.stable_size.unwrap_or(usize::MAX))
}

/// Returns whether the stable size is even and this is the only unhealthy voter, as when its replacement was promoted
/// before it stopped. The remaining odd number of voters tolerates as many failures as the even number did.
fn is_surplus(state: &State, server: &ServerState) -> bool {
    let size = state.healthy_voters_count() + 1;
    server.is_voter() && !server.health.healthy && size.is_multiple_of(2) && state.stable_size == Some(size)
}

/// Returns whether the step is part of replacing an unhealthy or lost voter, or an unhealthy leader.
pub(crate) fn is_replacement(state: &State, evidence: &Evidence, step: &Step) -> bool {
    let unhealthy = |id| state.server(id).is_some_and(|server| !server.health.healthy);
    match step {
        Step::Swap { out, .. } => unhealthy(out),
        Step::Promote { .. } => {
            state.healthy_voters_count() < state.voters.len().max(state.stable_size.unwrap_or(0))
        }
        Step::Demote { id } | Step::Remove { id, .. } => {
            state.server(id).is_some_and(|it| is_replaced(state, evidence, it))
        }
        Step::Transfer { .. } => state.leader.as_ref().is_some_and(unhealthy),
    }
}

/// How long until fewer than `max` of these times lie within the last `window`; `None` if that is so now.
fn wait_time(times: &[Time], max: usize, window: Duration, now: Time) -> Option<Duration> {
    if max == 0 {
        return None;
    }
    // The entry that must leave the window before another fits.
    let pivot = times.len().checked_sub(max).and_then(|at| times.get(at))?;
    let left = (*pivot + window).since(now);
    (!left.is_zero()).then_some(left)
}

/// Returns the reason if the rate limit blocks all steps.
pub(crate) fn rate_limit_reason(inputs: &Inputs, config: &Config) -> Option<Reason> {
    let policy = &config.changes;
    let left = wait_time(&inputs.history.changes, policy.max, policy.window, inputs.now)?;
    Some(Reason::RateLimit { left, max: policy.max, window: policy.window })
}

/// Checks the rate limit on optional leadership transfers.
pub(crate) fn check_transfer_rate(config: &Settings, evidence: &Evidence, now: Time) -> Result<(), Reason> {
    let (max, window) = (TRANSFERS_MAX, TRANSFERS_WINDOW);
    let left = wait_time(&evidence.transfers, max, window, now).filter(|_| config.transfer_limit);
    left.map_or(Ok(()), |left| Err(Reason::RateLimit { left, max, window }))
}

/// Returns the times that count against the removal budget, oldest first: the removals, and the failures of the demoted
/// voters whose removal is still to come.
fn budget_charges(inputs: &Inputs, state: &State) -> Vec<Time> {
    let mut times = inputs.history.removals.clone();
    for id in &inputs.evidence.demoted {
        times.extend(state.server(id).filter(|it| it.is_down()).map(|it| it.health.stable_since));
    }
    times.sort_unstable();
    times
}

/// Checks the budget and cool-down for removing a server or demoting it as unhealthy.
pub(crate) fn check_removal_rate(
    inputs: &Inputs,
    config: &Config,
    state: &State,
    server: &ServerState,
) -> Result<(), Reason> {
    let is_voter = server.is_voter();
    let policy = &config.removal;
    let history = &inputs.history;
    let now = inputs.now;
    if let Some(left) = wait_time(&budget_charges(inputs, state), policy.budget, policy.window, now)
        && !is_surplus(state, server)
    {
        return Err(Reason::RemovalBudget { left, max: policy.budget, window: policy.window });
    }
    let left = history.voter_removed_at.map_or(Duration::ZERO, |at| (at + policy.cool_down).since(now));
    if is_voter && !left.is_zero() {
        return Err(Reason::RemovalCoolDown { left, required: policy.cool_down });
    }
    Ok(())
}

/// Checks that the budget has room for one more removal after `earlier` ones, or else for as many as it ever has.
pub(crate) fn check_budget_after(
    inputs: &Inputs,
    config: &Config,
    state: &State,
    earlier: usize,
) -> Result<(), Reason> {
    let (max, window) = (config.removal.budget, config.removal.window);
    if max == 0 || earlier == 0 {
        return Ok(());
    }
    let charges = budget_charges(inputs, state);
    let left = wait_time(&charges, max.saturating_sub(earlier).max(1), window, inputs.now);
    left.map_or(Ok(()), |left| Err(Reason::RemovalBudget { left, max, window }))
}

/// Checks the budget and cool-down for demoting an unhealthy voter. Voters that had failed together count as one removal
/// for the cool-down, because the first demotion may gain nothing without the second.
pub(crate) fn check_demotion_rate(
    inputs: &Inputs,
    config: &Config,
    state: &State,
    voter: &ServerState,
) -> Result<(), Reason> {
    let history = &inputs.history;
    let previous = history.servers.get(&voter.id).filter(|it| !it.healthy);
    let failed_at = previous.map(|it| it.dead_since().min(it.since + HUNG_AFTER));
    // A new leader knows only that the voter has been down since before its term.
    let is_inherited = previous.is_some_and(|it| it.since <= state.first_state_at);
    let failed_before = failed_at.is_some() && failed_at <= history.voter_removed_at;
    let failed_together = config.removal.swap && (failed_before || is_inherited);
    match check_removal_rate(inputs, config, state, voter) {
        Err(Reason::RemovalCoolDown { .. }) if failed_together => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_ends_when_oldest_entry_leaves_window() {
        let at = |seconds: u64| Time::from_millis(seconds * 1_000);
        let times = [at(0), at(10), at(20)];
        let window = Duration::from_secs(60);
        assert_eq!(wait_time(&times, 0, window, at(20)), None);
        assert_eq!(wait_time(&times, 4, window, at(20)), None);
        assert_eq!(wait_time(&times, 3, window, at(20)), Some(Duration::from_secs(40)));
        assert_eq!(wait_time(&times, 3, window, at(60)), None);
        assert_eq!(wait_time(&times, 1, window, at(60)), Some(Duration::from_secs(20)));
        assert_eq!(wait_time(&[], 1, window, at(60)), None);
    }
}
