//! Checks the safety limits on autopilot's decisions.
//!
//! * A flapping server is promoted only if its vote is needed.
//! * Removing dead voters does not take the voter count below the stable size.
//! * Removals and demotions are suspended for a while if the leader itself may be faulty.
//! * A server is removed as dead only if witnesses confirm the failure.

use std::collections::BTreeMap;
use std::time::Duration;

use autopilot::core::Mode;
use autopilot::core::{Inputs, Round};
use autopilot::{Config, HealthReason, NodeStatus, ServerId, State, Step};
use raft::Time;

use super::TaskChecks;
use super::observations::health_thresholds;
use crate::check::{NamedVerdict, Verdict, named};

/// An exponentially decaying count of how often a member became unhealthy.
#[derive(Clone, Copy, Debug, Default)]
pub struct Flaps {
    /// The count as of `at`, the time of the last failure.
    count: f64,
    at: Time,
    flapping: bool,
    /// Whether the member was healthy in the previous round.
    healthy: bool,
}

/// Suspends removals and demotions if the previous round was too long ago, or if too few voters are in contact with the
/// leader. Call this after recording the round's observations.
pub fn update_suspension(checks: &mut TaskChecks, inputs: &Inputs, previous_round_at: Option<Time>) {
    let default = Config::default();
    let config = inputs.config.as_ref().unwrap_or(&default);
    let gap = previous_round_at.is_some_and(|at| inputs.now.since(at) > inputs.stats_age_max);
    let in_contact = |id: &ServerId| {
        let sample = checks.observations.members.get(id).and_then(|member| member.sample);
        sample.is_some_and(|(stats, at)| {
            let fresh = inputs.now.since(at) <= inputs.stats_age_max;
            fresh && stats.last_contact.is_some_and(|contact| contact <= health_thresholds(inputs, id).0)
        })
    };
    let configuration = &inputs.view.configuration;
    let contacted = configuration.voters().filter(|voter| in_contact(&voter.id)).count();
    let isolated = inputs.view.is_leader && contacted < configuration.quorum();
    if gap || isolated {
        checks.suspended_until = inputs.now + config.health.suspension;
    }
}

/// Updates the flap counts and the stable size from a round's state.
pub fn record_state(checks: &mut TaskChecks, inputs: &Inputs, state: &State, required_voters: Option<usize>) {
    let default = Config::default();
    let config = inputs.config.as_ref().unwrap_or(&default);
    let mut flaps = std::mem::take(&mut checks.flaps);
    for server in state.servers.values() {
        let previous = flaps.remove(&server.id).unwrap_or_default();
        // A server that is unhealthy only because there is no leader, or the application fails, has not flapped.
        let is_external = matches!(server.health.reasons.first(), Some(HealthReason::NoLeader))
            || server.health.is_unknown();
        let became_unhealthy = previous.healthy && !server.health.healthy && !is_external;
        let updated = update_flaps(previous, config, inputs.now, became_unhealthy, server.health.healthy);
        checks.flaps.insert(server.id.clone(), updated);
    }
    if !inputs.view.is_leader {
        return;
    }
    let voters = state.voters.len();
    let stable = |id: &ServerId| state.server(id).is_some_and(|server| server.is_stable(inputs.now));
    checks.stable_size = match state.voters.iter().all(stable) && voters > 0 {
        true => Some(voters),
        false => checks.stable_size.map(|size| size.min(voters)),
    };
    checks.required_voters = required_voters;
}

fn update_flaps(before: Flaps, config: &Config, now: Time, became_unhealthy: bool, healthy: bool) -> Flaps {
    let limit = f64::from(config.health.flap_limit);
    let remaining = decayed(before, config.health.flap_half_life, now);
    let (count, at) = if became_unhealthy { (remaining + 1.0, now) } else { (before.count, before.at) };
    let current = if became_unhealthy { count } else { remaining };
    // The library rounds the count to the nearest integer. The checker leaves a margin of 0.05, here and below.
    let reached = limit > 0.0 && current >= limit - 0.45;
    let flapping = reached || (before.flapping && current > limit / 2.0);
    Flaps { count, at, flapping, healthy }
}

/// The count at `now`. It halves with each full half-life, and decreases linearly in between.
fn decayed(flaps: Flaps, half_life: Duration, now: Time) -> f64 {
    let half_lives = now.since(flaps.at).as_secs_f64() / half_life.as_secs_f64();
    flaps.count * 0.5_f64.powf(half_lives.floor()) * (1.0 - half_lives.fract() / 2.0)
}

/// Checks a round's step against all limits.
///
/// # Errors
/// The first violated limit.
pub fn check_round(checks: &TaskChecks, inputs: &Inputs, round: &Round) -> NamedVerdict {
    let Some(step) = round.plan.step.as_ref().map(|planned| &planned.step) else { return Ok(()) };
    let default = Config::default();
    let config = inputs.config.as_ref().unwrap_or(&default);
    named("a_flapping", check_flapping(checks, inputs, config, &round.state, step))?;
    named("a_minimum_voters", check_floor(checks, inputs, config, &round.state, step))?;
    named("a_suspension", check_suspension(checks, inputs, config, step))?;
    named("a_witnesses", check_witnesses(checks, inputs, config, step))
}

/// Whether the cluster needs another voter: a voter is unhealthy or missing, the voter count is even, two servers could be
/// promoted, or one failure domain has two more voters than another.
fn needs_voter(state: &State) -> bool {
    let voters = state.voters.len();
    let healthy = state.servers.values().filter(|server| server.is_healthy_voter()).count();
    let votes = || {
        state
            .domain_tolerance
            .iter()
            .flat_map(|tolerance| tolerance.domains.values())
            .map(|domain| domain.voters)
    };
    let uneven = votes().max().zip(votes().min()).is_some_and(|(most, fewest)| most >= fewest + 2);
    let standbys =
        state.servers.values().filter(|server| !server.is_voter() && server.health.healthy).count();
    healthy < voters.max(state.stable_size.unwrap_or(0))
        || voters.is_multiple_of(2)
        || standbys >= 2
        || uneven
}

fn check_flapping(
    checks: &TaskChecks,
    inputs: &Inputs,
    config: &Config,
    state: &State,
    step: &Step,
) -> Verdict {
    let (Step::Promote { id, .. } | Step::Swap { id, .. }) = step else { return Ok(()) };
    let flaps = checks.flaps.get(id).copied().unwrap_or_default();
    let count = decayed(flaps, config.health.flap_half_life, inputs.now);
    let limit = f64::from(config.health.flap_limit);
    if limit > 0.0 && flaps.flapping && count > limit / 2.0 + 0.05 && !needs_voter(state) {
        return Err(format!("{step}, but {id} is flapping ({count:.2} recent failures)"));
    }
    Ok(())
}

/// The server that the step removes on autopilot's own initiative. Returns `None` if an operator requested the removal
/// of dead servers (`Mode::Prune`), or if the server left gracefully.
fn automatically_removed<'a>(inputs: &Inputs, step: &'a Step) -> Option<&'a ServerId> {
    let (Step::Remove { id, .. } | Step::Swap { out: id, class: Some(_), .. }) = step else { return None };
    let known = inputs.known.servers.get(id);
    let left = known.is_some_and(|known| known.node_status == NodeStatus::Left);
    (inputs.mode != Mode::Prune && !left).then_some(id)
}

/// Checks that at least the stable size remains after a dead voter is removed, if the settings ask for that floor.
fn check_floor(checks: &TaskChecks, inputs: &Inputs, config: &Config, state: &State, step: &Step) -> Verdict {
    let has_floor =
        config.removal.only_when_replaced || (config.removal.floor_from_size && config.min_quorum == 0);
    let Some(id) =
        automatically_removed(inputs, step).filter(|_| has_floor && matches!(step, Step::Remove { .. }))
    else {
        return Ok(());
    };
    let remaining = state.voters.len().saturating_sub(1);
    // Until a stable size is known, the floor is the voter count rounded down to an odd number.
    let size = checks.stable_size.unwrap_or(remaining | 1);
    let size = match checks.required_voters {
        Some(required) => size.min(required.max(config.min_quorum).max(3)),
        // One voter fewer tolerates as many failures.
        None if size > 2 && size.is_multiple_of(2) && !config.removal.only_when_replaced => size - 1,
        None => size,
    };
    if inputs.view.configuration.is_voter(id) && remaining < size && !checks.has_extra_voter() {
        return Err(format!("{step} leaves {remaining} voters, below the floor of {size}"));
    }
    Ok(())
}

fn check_suspension(checks: &TaskChecks, inputs: &Inputs, config: &Config, step: &Step) -> Verdict {
    let suspended = !config.health.suspension.is_zero() && inputs.now < checks.suspended_until;
    if suspended && step.demoted_or_removed().is_some() {
        return Err(format!(
            "{step} at {}, but removals and demotions are suspended until {}",
            inputs.now, checks.suspended_until
        ));
    }
    Ok(())
}

/// Checks that at least the required number of witnesses report the server as dead, and that they outnumber those that
/// report it as alive. If two are required, a single lying or partitioned witness is not enough.
fn check_witnesses(checks: &TaskChecks, inputs: &Inputs, config: &Config, step: &Step) -> Verdict {
    let required = config.health.witnesses;
    let Some(id) = automatically_removed(inputs, step).filter(|_| required > 0) else { return Ok(()) };
    let reports = checks.witness_reports.get(id).map_or(&[][..], Vec::as_slice);
    let by_witness: BTreeMap<&ServerId, bool> =
        reports.iter().map(|report| (&report.witness, report.dead)).collect();
    let dead = by_witness.values().filter(|dead| **dead).count();
    let honest = reports.iter().filter(|report| report.dead && !report.is_lie).count();
    let liars = reports.iter().filter(|report| report.is_lie).count();
    let enough = dead >= required && dead > by_witness.len() - dead;
    if enough && (honest > 0 || liars >= required) {
        return Ok(());
    }
    Err(format!("{step}, but the witnesses do not confirm it: {reports:?}"))
}
