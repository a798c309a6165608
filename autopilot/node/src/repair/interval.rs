//! How often the periodic checks run. They follow the reconcile interval, within bounds, so they need no settings.

use std::time::Duration;

use crate::config::AgentConfig;

fn base(config: &AgentConfig) -> Duration {
    config.reconcile_interval.clamp(Duration::from_millis(500), Duration::from_secs(10))
}

/// The time between two comparisons of the replicas' states: 5 min by default.
pub(super) fn long(config: &AgentConfig) -> Duration {
    base(config) * 30
}

/// The time between two checks of the files on disk: 30 s by default.
pub(super) fn short(config: &AgentConfig) -> Duration {
    base(config) * 3
}
