//! When what the leader sees must not be trusted with taking anything away.
//!
//! A leader that stood still for a while, or whose network failed, finds everybody silent although it is the
//! one that is ill. It waits until it has looked around again.

use raft_types::Time;

use super::inputs::Inputs;
use crate::model::{Config, HealthReason, Reason, ServerState, State, Suspension, SuspensionCause};

/// The suspension that holds from this round on, if any.
pub(super) fn judge(inputs: &Inputs, config: &Config, state: &State) -> Option<Suspension> {
    let span = config.health.suspension;
    if span.is_zero() {
        return None;
    }
    let before = inputs.memory.suspended.filter(|suspension| suspension.until > inputs.now);
    let cause = if stood_still(inputs) {
        SuspensionCause::TimeGap
    } else if inputs.view.is_leader && cut_off(inputs, config, state) {
        SuspensionCause::CutOff
    } else {
        return before;
    };
    let new = Suspension { until: inputs.now + span, cause };
    Some(before.filter(|before| before.until >= new.until).unwrap_or(new))
}

/// Between two looks lies more time than a measurement may be old, or time went backwards.
fn stood_still(inputs: &Inputs) -> bool {
    inputs
        .memory
        .last_state_at
        .is_some_and(|last| inputs.now < last || inputs.now.since(last) > inputs.stats_age_max)
}

/// Too few voters are in contact for a quorum, or most of the other members fell silent lately.
fn cut_off(inputs: &Inputs, config: &Config, state: &State) -> bool {
    let servers = || state.servers.values();
    let hearing = servers().filter(|server| server.is_voter() && in_contact(inputs, config, server)).count();
    let silent = servers().filter(|server| fell_silent(inputs, config, server)).count();
    hearing < state.quorum || silent * 2 > state.servers.len().saturating_sub(1)
}

/// Whether the leader hears from it.
fn in_contact(inputs: &Inputs, config: &Config, server: &ServerState) -> bool {
    server.stats.last_contact.is_some_and(|contact| contact <= config.last_contact_threshold)
        && server.stats_at.is_some_and(|at| inputs.now.since(at) <= inputs.stats_age_max)
}

/// Whether another server than this one fell silent within the span of a suspension.
fn fell_silent(inputs: &Inputs, config: &Config, server: &ServerState) -> bool {
    let health = &server.health;
    let recently = inputs.now.since(health.stable_since) < config.health.suspension;
    recently && health.reasons.iter().any(HealthReason::is_silence) && server.id != inputs.view.id
}

/// Why nothing may be taken away now.
pub(super) fn reason(suspended: Option<Suspension>, now: Time) -> Option<Reason> {
    let suspension = suspended.filter(|s| s.until > now)?;
    Some(Reason::Suspended { cause: suspension.cause, left: suspension.until.since(now) })
}
