//! Suspends removals and demotions while the leader's observations are unreliable.
//!
//! To a leader that was paused or partitioned, every other server looks unresponsive. It therefore waits for fresh
//! observations.
//!
//! A suspension lasts for `health.suspension`, and also stops swaps and the steps of a cleanup or an applied plan. It begins when
//! rounds were unusually far apart, less than a quorum was in contact, or most members became unreachable at once. The default
//! clock keeps running during system sleep; `Builder::clock` replaces it.

use raft_types::Time;

use crate::core::input::inputs::Inputs;
use crate::core::input::settings::Settings;
use crate::model::{Reason, ServerState, State, Suspension, SuspensionCause};

/// The suspension that holds from now on, if any.
pub(crate) fn evaluate(inputs: &Inputs, config: &Settings, state: &State) -> Option<Suspension> {
    let duration = config.health.suspension;
    if duration.is_zero() {
        return None;
    }
    let previous = inputs.history.suspended.filter(|suspension| suspension.until > inputs.now);
    let cause = if has_time_gap(inputs) {
        SuspensionCause::TimeGap
    } else if inputs.view.is_leader && is_partitioned(inputs, config, state) {
        SuspensionCause::CutOff
    } else {
        return previous;
    };
    let new = Suspension { until: inputs.now + duration, cause };
    Some(previous.filter(|previous| previous.until >= new.until).unwrap_or(new))
}

/// Returns whether the time since the last poll exceeds the maximum measurement age, or the clock went backwards.
fn has_time_gap(inputs: &Inputs) -> bool {
    inputs
        .history
        .last_state_at
        .is_some_and(|last| inputs.now < last || inputs.now.since(last) > inputs.stats_age_max)
}

/// Returns whether the leader lacks contact with a quorum, or recently lost contact with most other members.
fn is_partitioned(inputs: &Inputs, config: &Settings, state: &State) -> bool {
    let servers = || state.servers.values();
    let reachable =
        servers().filter(|server| server.is_voter() && in_contact(inputs, config, server)).count();
    let unresponsive = servers().filter(|server| lost_contact_recently(inputs, config, server)).count();
    reachable < state.quorum || unresponsive * 2 > state.servers.len().saturating_sub(1)
}

fn in_contact(inputs: &Inputs, config: &Settings, server: &ServerState) -> bool {
    server.stats.last_contact.is_some_and(|contact| contact <= config.contact_limit(server.latency()))
        && server.stats_at.is_some_and(|at| inputs.now.since(at) <= inputs.stats_age_max)
}

/// Returns whether this is another server that became unresponsive within the suspension period.
fn lost_contact_recently(inputs: &Inputs, config: &Settings, server: &ServerState) -> bool {
    let health = &server.health;
    let recently = inputs.now.since(health.stable_since) < config.health.suspension;
    // A server that is still joining has had no contact to lose.
    recently && server.is_down() && server.id != inputs.view.id && server.joining_until.is_none()
}

pub(crate) fn reason(suspended: Option<Suspension>, now: Time) -> Option<Reason> {
    let suspension = suspended.filter(|s| s.until > now)?;
    Some(Reason::Suspended { cause: suspension.cause, left: suspension.until.since(now) })
}
