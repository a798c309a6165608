//! Flap damping: a decaying count of each server's transitions to unhealthy, like route flap damping (RFC 2439).
//!
//! Each transition adds 1,000. The count halves every half-life and is interpolated linearly in between, so
//! rounding is the same on all machines. A server is flapping from when the count reaches the limit until it has
//! decayed to half of the limit.

use std::time::Duration;

use raft_types::Time;

use crate::model::{HealthPolicy, ServerHistory};

/// The penalty for one transition to unhealthy.
const PENALTY: u32 = 1_000;

/// The cap on the count, just above the highest limit, which prevents overflow.
const COUNT_MAX: u32 = 1_001 * PENALTY;

/// Returns the count as a number of failures.
pub(super) const fn failures(count: u32) -> u32 {
    count.saturating_add(PENALTY / 2) / PENALTY
}

/// Returns the count after `elapsed` of decay.
fn decayed(count: u32, elapsed: Duration, half_life: Duration) -> u32 {
    let elapsed = elapsed.as_nanos();
    let half_life = half_life.as_nanos().max(1);
    let Ok(halvings) = u32::try_from(elapsed / half_life) else { return 0 };
    let count = count.checked_shr(halvings).unwrap_or(0);
    let decay = u128::from(count) * (elapsed % half_life) / (2 * half_life);
    count - u32::try_from(decay).unwrap_or(count)
}

/// Returns how long the count takes to decay to `target`.
fn time_until(mut count: u32, target: u32, half_life: Duration) -> Duration {
    let mut time = Duration::ZERO;
    while count > target && count > 0 {
        if count / 2 > target {
            count /= 2;
            time = time.saturating_add(half_life);
            continue;
        }
        let part = half_life.as_nanos() * 2 * u128::from(count - target) / u128::from(count);
        let part = u64::try_from(part + 1).map_or(half_life, Duration::from_nanos);
        return time.saturating_add(part.min(half_life));
    }
    time
}

/// Applies decay, and adds the penalty if the server became unhealthy.
pub(crate) fn update(history: &mut ServerHistory, policy: &HealthPolicy, now: Time, became_unhealthy: bool) {
    if history.flaps == 0 && !became_unhealthy {
        return;
    }
    let half_life = policy.flap_half_life;
    let count = decayed(history.flaps, now.since(history.flaps_at), half_life);
    let count = if became_unhealthy { count.saturating_add(PENALTY).min(COUNT_MAX) } else { count };
    let limit = policy.flap_limit.saturating_mul(PENALTY);
    // Round to the nearest penalty, because the count decays a little between transitions.
    let reached = limit > 0 && count + PENALTY / 2 >= limit;
    // Store the count only after a penalty or at zero, so that rounding errors do not accumulate.
    if became_unhealthy || count == 0 {
        history.flaps = count;
        history.flaps_at = now;
    }
    history.flapping = reached || (history.flapping && limit > 0 && count > limit / 2);
}

/// Stores the count as decayed at `now`, for another leader, whose clock differs.
pub(crate) fn apply_decay(history: &mut ServerHistory, policy: &HealthPolicy, now: Time) {
    history.flaps = decayed(history.flaps, now.since(history.flaps_at), policy.flap_half_life);
    history.flaps_at = now;
}

/// Until when the server counts as flapping, if it does.
pub(crate) fn flapping_until(history: &ServerHistory, policy: &HealthPolicy) -> Option<Time> {
    let target = policy.flap_limit.saturating_mul(PENALTY) / 2;
    history.flapping.then(|| history.flaps_at + time_until(history.flaps, target, policy.flap_half_life))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn count_decays_monotonically_by_half_lives() {
        assert_eq!(decayed(3_000, Duration::ZERO, MINUTE), 3_000);
        assert_eq!(decayed(3_000, MINUTE / 2, MINUTE), 2_250);
        assert_eq!(decayed(3_000, MINUTE, MINUTE), 1_500);
        assert_eq!(decayed(3_000, MINUTE * 40, MINUTE), 0);
        assert_eq!(decayed(3_000, Duration::MAX, MINUTE), 0);
        let mut last = 3_000;
        for seconds in 0..1_000 {
            let count = decayed(3_000, Duration::from_secs(seconds), MINUTE);
            assert!(count <= last);
            last = count;
        }
    }

    #[test]
    fn time_until_predicts_decay_to_target() {
        for count in [1_501, 2_000, 3_000, 10_000, 1_000_000] {
            let time = time_until(count, 1_500, MINUTE);
            assert!(decayed(count, time, MINUTE) <= 1_500, "{count}");
            let before = time.saturating_sub(Duration::from_millis(200));
            assert!(decayed(count, before, MINUTE) > 1_500, "{count}");
        }
        assert_eq!(time_until(1_500, 1_500, MINUTE), Duration::ZERO);
        assert!(time_until(5, 0, MINUTE) < MINUTE * 10);
    }

    #[test]
    fn three_transitions_flap_until_count_halves() {
        let policy = HealthPolicy::default();
        let mut history = ServerHistory::default();
        let mut now = Time::ZERO;
        for transition in 1..=3 {
            update(&mut history, &policy, now, true);
            // Decay between the transitions is not enough to stay below the limit of three.
            assert_eq!(history.flapping, transition == 3, "{history:?}");
            now = now + Duration::from_nanos(1);
        }
        let until = flapping_until(&history, &policy).unwrap();
        assert!(until > now + policy.flap_half_life / 2);
        update(&mut history, &policy, until - Duration::from_secs(1), false);
        assert!(history.flapping);
        update(&mut history, &policy, until, false);
        assert!(!history.flapping);
        assert_eq!(flapping_until(&history, &policy), None);
    }
}
