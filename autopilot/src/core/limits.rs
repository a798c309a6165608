//! How few voters there may be, and how fast autopilot may go.
//!
//! `min_quorum` holds for every vote that is taken away. Without being asked, autopilot also keeps a dead
//! voter while fewer would be left than the largest number that was seen all stable, unless it is configured
//! to remove it: then it is missed, and that number stays. When a person, a promoter or a server that leaves
//! lowers the number of voters, the number follows.
//!
//! All steps together have a rate. Removals have a budget and a cool-down, whatever their cause. Repairs
//! are exempt from all three.

use std::time::Duration;

use raft_types::Time;

use super::inputs::Inputs;
use crate::model::{Config, Reason, ServerState, State, Step};

/// Whether so many voters may be left.
pub(super) fn min_quorum(config: &Config, voters: usize) -> Result<(), Reason> {
    let min_quorum = config.min_quorum;
    if voters < min_quorum { Err(Reason::MinQuorum { voters, min_quorum }) } else { Ok(()) }
}

/// The size to be remembered after this round.
pub(super) fn stable_size(inputs: &Inputs, state: &State) -> Option<usize> {
    let before = inputs.memory.stable_size;
    if !inputs.view.is_leader {
        return before;
    }
    let voters = state.voters.len();
    // A removal that is not committed yet may be autopilot's own, and is not noted yet.
    let fewer = match state.configuration_committed {
        true => inputs.memory.voters.saturating_sub(voters),
        false => 0,
    };
    let wanted = before.map(|size| size.saturating_sub(fewer).max(size.min(voters)));
    let mut all = state.servers.values().filter(|server| server.is_voter());
    match voters > 0 && all.all(|voter| voter.is_stable(inputs.now)) {
        true => Some(wanted.unwrap_or_default().max(voters)),
        false => wanted,
    }
}

/// The size that a removal is measured against. Without one, the configuration is all there is; an even
/// number of voters then means that a replacement is under way.
const fn size(stable_size: Option<usize>, voters: usize) -> usize {
    match stable_size {
        Some(size) => size,
        None => voters.saturating_sub(1) | 1,
    }
}

/// Whether a dead voter may go without being asked for, as far as the number of voters is concerned.
pub(super) fn may_shrink(config: &Config, state: &State) -> Result<(), Reason> {
    let voters = state.voters.len();
    let size = size(state.stable_size, voters);
    let left = voters.saturating_sub(1);
    if left >= size {
        return Ok(());
    }
    if config.removal.only_when_replaced {
        return Err(Reason::NotReplaced { voters: left, size });
    }
    // A configured minimum takes the place of what was seen.
    if config.removal.floor_from_size && config.min_quorum == 0 {
        return Err(Reason::Floor { voters: left, size });
    }
    Ok(())
}

/// Returns whether the server is an unhealthy voter whose replacement already votes.
fn is_replaced(state: &State, server: &ServerState) -> bool {
    server.is_voter()
        && !server.health.healthy
        && state.stable_size.is_some_and(|size| state.voters.len() > size)
}

/// Returns whether the server is the only unhealthy one of an even number of stable voters, as when its
/// replacement was promoted before it stopped. Without it, the others tolerate as many failures as all did.
fn is_surplus(state: &State, server: &ServerState) -> bool {
    let size = state.healthy_voters_count() + 1;
    server.is_voter() && !server.health.healthy && size.is_multiple_of(2) && state.stable_size == Some(size)
}

/// Returns whether the step is part of replacing an unhealthy or lost voter, or an unhealthy leader.
pub(super) fn is_repair(state: &State, step: &Step) -> bool {
    let unhealthy = |id| state.server(id).is_some_and(|server| !server.health.healthy);
    match step {
        Step::Swap { out, .. } => unhealthy(out),
        Step::Promote { .. } => {
            state.healthy_voters_count() < state.voters.len().max(state.stable_size.unwrap_or(0))
        }
        Step::Demote { id } | Step::Remove { id, .. } => {
            state.server(id).is_some_and(|it| is_replaced(state, it))
        }
        Step::Transfer { .. } => state.leader.as_ref().is_some_and(unhealthy),
    }
}

/// How long until fewer than `max` of these times lie within the last `window`; `None` if that is so now.
fn wait(times: &[Time], max: usize, window: Duration, now: Time) -> Option<Duration> {
    if max == 0 {
        return None;
    }
    // The one that has to leave the window for the next to fit in.
    let pivot = times.len().checked_sub(max).and_then(|at| times.get(at))?;
    let left = (*pivot + window).since(now);
    (!left.is_zero()).then_some(left)
}

/// Why autopilot may take no step at all now.
pub(super) fn rate(inputs: &Inputs, config: &Config) -> Option<Reason> {
    let policy = &config.changes;
    let left = wait(&inputs.memory.changes, policy.max, policy.window, inputs.now)?;
    Some(Reason::RateLimit { left, max: policy.max, window: policy.window })
}

/// Why autopilot may not remove another server, or take its vote for being unhealthy, now.
pub(super) fn removal_pace(
    inputs: &Inputs,
    config: &Config,
    state: &State,
    server: &ServerState,
) -> Result<(), Reason> {
    if is_replaced(state, server) {
        return Ok(());
    }
    let votes = server.is_voter();
    let (policy, memory, now) = (&config.removal, &inputs.memory, inputs.now);
    if let Some(left) = wait(&memory.removals, policy.budget, policy.window, now)
        && !is_surplus(state, server)
    {
        return Err(Reason::RemovalBudget { left, max: policy.budget, window: policy.window });
    }
    let left = memory.voter_removed_at.map_or(Duration::ZERO, |at| (at + policy.cool_down).since(now));
    if votes && !left.is_zero() {
        return Err(Reason::RemovalCoolDown { left, required: policy.cool_down });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_may_follow_when_the_oldest_of_the_last_has_left_the_window() {
        let at = |seconds: u64| Time::from_millis(seconds * 1_000);
        let times = [at(0), at(10), at(20)];
        let window = Duration::from_secs(60);
        assert_eq!(wait(&times, 0, window, at(20)), None);
        assert_eq!(wait(&times, 4, window, at(20)), None);
        assert_eq!(wait(&times, 3, window, at(20)), Some(Duration::from_secs(40)));
        assert_eq!(wait(&times, 3, window, at(60)), None);
        assert_eq!(wait(&times, 1, window, at(60)), Some(Duration::from_secs(20)));
        assert_eq!(wait(&[], 1, window, at(60)), None);
    }
}
