//! Settings that extend Consul's autopilot configuration.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{ConfigError, check_range};
use crate::model::duration_text;

const DAY: Duration = Duration::from_secs(86_400);

/// Health settings: flap damping, and safeguards for when the leader's own observations are unreliable.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HealthPolicy {
    /// A healthy server becomes unhealthy when this many of its last `samples` measurements fail a check. Default:
    /// 2; from 1 to `samples`.
    ///
    /// With 1, a single late heartbeat restarts the stabilization time; with `samples`, a server that is late half
    /// of the time goes unnoticed. A status reported by the application takes effect immediately.
    pub bad_samples: u32,
    /// The number of recent measurements considered. Default: 3; from 1 to 32.
    pub samples: u32,
    /// To recover, an unhealthy server must be within this percentage of `last_contact_threshold` and
    /// `max_trailing_logs`. Default: 75; from 1 to 100.
    ///
    /// With 100, a server at the limit can flap. If the reduced `last_contact_threshold` is below the heartbeat
    /// interval, no server recovers.
    pub recovery_percent: u32,
    /// A server that becomes unhealthy this many times counts as flapping until its flap count has decayed to half of
    /// this limit. In that time it is promoted only if its vote is needed. Default: 3; from 0 (disabled) to 1,000.
    pub flap_limit: u32,
    /// The half-life of the flap count. Default: 5 min; from 1 s to a day.
    #[serde(with = "duration_text")]
    pub flap_half_life: Duration,
    /// How long removals and demotions are suspended after the leader's process was paused, its clock jumped, or it
    /// was partitioned from most servers. Default: 10 s; 0 disables it; at most a day.
    ///
    /// If this is too short, a leader that resumes from a pause mistakes the missing responses for server failures.
    #[serde(with = "duration_text")]
    pub suspension: Duration,
    /// A member that has never been healthy counts as joining, and is not removed, for this long after it last made
    /// progress (new entries or a snapshot transfer). Default: 30 s; 0 disables it; at most a day.
    #[serde(with = "duration_text")]
    pub joining: Duration,
    /// How many other servers must confirm a failure before the server is removed, or is demoted while the
    /// application does not report it as alive. Default: 0 (disabled); at most 1,000. The application collects the
    /// reports; see `ApplicationIntegration::witnesses`.
    pub witnesses: usize,
}

impl HealthPolicy {
    /// Returns the rules of hashicorp/raft-autopilot: one sample decides health, with no flap damping, suspension or
    /// protection for joining members. Exactly these values also imply
    /// [`HealthRules::Hashicorp`](crate::config::HealthRules::Hashicorp).
    #[must_use]
    pub const fn reference() -> Self {
        Self {
            bad_samples: 1,
            samples: 1,
            recovery_percent: 100,
            flap_limit: 0,
            flap_half_life: Duration::from_secs(300),
            suspension: Duration::ZERO,
            joining: Duration::ZERO,
            witnesses: 0,
        }
    }

    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        check_range((1..=32).contains(&self.samples), "health.samples", "from 1 to 32", self.samples)?;
        let in_range = (1..=self.samples).contains(&self.bad_samples);
        check_range(in_range, "health.bad_samples", "from 1 to health.samples", self.bad_samples)?;
        let percent = (1..=100).contains(&self.recovery_percent);
        check_range(percent, "health.recovery_percent", "from 1 to 100", self.recovery_percent)?;
        check_range(self.flap_limit <= 1_000, "health.flap_limit", "at most 1000", self.flap_limit)?;
        check_window("health.flap_half_life", self.flap_half_life)?;
        check_at_most_a_day("health.suspension", self.suspension)?;
        check_at_most_a_day("health.joining", self.joining)?;
        check_range(self.witnesses <= 1_000, "health.witnesses", "at most 1000", self.witnesses)
    }
}

impl Default for HealthPolicy {
    fn default() -> Self {
        Self {
            bad_samples: 2,
            samples: 3,
            recovery_percent: 75,
            flap_limit: 3,
            flap_half_life: Duration::from_secs(300),
            suspension: Duration::from_secs(10),
            joining: Duration::from_secs(30),
            witnesses: 0,
        }
    }
}

/// Limits on automatic removals. Requests may exceed them, but cannot break the quorum unless they are forced.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RemovalPolicy {
    /// If `min_quorum` is 0, whether the stable size is the floor. A dead voter then stays until its replacement is
    /// promoted. Default: true.
    ///
    /// The floor drops when an operator removes or demotes a voter, a voter leaves gracefully, or the policy
    /// demotes one. A leader that has not observed a stable size yet uses the number of configured voters, minus
    /// one if it is even, because an even number suggests a replacement in progress.
    pub floor_from_size: bool,
    /// Whether a dead voter is removed only if the remaining voters still reach the stable size, even if `min_quorum`
    /// allows fewer. Default: false.
    pub only_when_replaced: bool,
    /// Whether a voter that is down loses its vote before it is due for removal: to the next server that would be
    /// promoted, in a single step if the engine allows that, or by a demotion that raises the failure tolerance.
    /// Default: true.
    pub swap: bool,
    /// How long a voter must be dead before it is removed. Default: 30 s; if unset, `server_stabilization_time`. At
    /// most 365 days.
    ///
    /// If this is shorter than a restart, every restart removes a voter.
    #[serde(with = "duration_text::optional")]
    pub voter_after: Option<Duration>,
    /// Like `voter_after`, for non-voters. Default: unset.
    #[serde(with = "duration_text::optional")]
    pub nonvoter_after: Option<Duration>,
    /// Like `voter_after`, for members that the policy never lets vote, such as read replicas. Default: unset.
    #[serde(with = "duration_text::optional")]
    pub replica_after: Option<Duration>,
    /// How many servers may be removed, or demoted as unhealthy, within `window`. Operator requests are counted but
    /// never delayed. Default: 5; 0 is unlimited; at most 256.
    ///
    /// A server counts once. Neither the budget nor `cool_down` delays the replacement of an unhealthy voter.
    pub budget: usize,
    /// See `budget`. Default: 10 min; from 1 s to a day.
    #[serde(with = "duration_text")]
    pub window: Duration,
    /// The minimum time between two removals of voters, or demotions of unhealthy voters. Default: 10 s; at most a
    /// day.
    #[serde(with = "duration_text")]
    pub cool_down: Duration,
}

impl RemovalPolicy {
    /// Returns the rules of hashicorp/raft-autopilot: dead servers are removed after `server_stabilization_time`,
    /// limited only by the quorum and `min_quorum`.
    #[must_use]
    pub const fn reference() -> Self {
        Self {
            floor_from_size: false,
            only_when_replaced: false,
            swap: false,
            voter_after: None,
            nonvoter_after: None,
            replica_after: None,
            budget: 0,
            window: Duration::from_secs(600),
            cool_down: Duration::ZERO,
        }
    }

    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        for (field, after) in [
            ("removal.voter_after", self.voter_after),
            ("removal.nonvoter_after", self.nonvoter_after),
            ("removal.replica_after", self.replica_after),
        ] {
            let after = after.unwrap_or_default();
            check_range(after <= DAY * 365, field, "at most 365 days", duration_text::short(after))?;
        }
        check_count("removal.budget", self.budget)?;
        check_window("removal.window", self.window)?;
        check_at_most_a_day("removal.cool_down", self.cool_down)
    }
}

impl Default for RemovalPolicy {
    fn default() -> Self {
        Self {
            floor_from_size: true,
            only_when_replaced: false,
            swap: true,
            voter_after: Some(Duration::from_secs(30)),
            nonvoter_after: None,
            replica_after: None,
            budget: 5,
            window: Duration::from_secs(600),
            cool_down: Duration::from_secs(10),
        }
    }
}

/// Rate limit for automatic membership changes, including removals.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ChangePolicy {
    /// The maximum number of steps within `window`. Default: 30; 0 is unlimited; at most 256. Steps that replace an
    /// unhealthy voter are counted but never delayed.
    pub max: usize,
    /// See `max`. Default: 1 min; from 1 s to a day.
    #[serde(with = "duration_text")]
    pub window: Duration,
}

impl ChangePolicy {
    /// Returns a policy without a rate limit.
    #[must_use]
    pub const fn reference() -> Self {
        Self { max: 0, window: Duration::from_secs(60) }
    }

    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        check_count("changes.max", self.max)?;
        check_window("changes.window", self.window)
    }
}

impl Default for ChangePolicy {
    fn default() -> Self {
        Self { max: 30, window: Duration::from_secs(60) }
    }
}

/// A rate limit can count only the changes that the history remembers.
fn check_count(field: &'static str, value: usize) -> Result<(), ConfigError> {
    check_range(value <= crate::model::CHANGES_REMEMBERED_MAX, field, "at most 256", value)
}

fn check_window(field: &'static str, value: Duration) -> Result<(), ConfigError> {
    let in_range = (Duration::from_secs(1)..=DAY).contains(&value);
    check_range(in_range, field, "from 1s to a day", duration_text::short(value))
}

fn check_at_most_a_day(field: &'static str, value: Duration) -> Result<(), ConfigError> {
    check_range(value <= DAY, field, "at most a day", duration_text::short(value))
}
