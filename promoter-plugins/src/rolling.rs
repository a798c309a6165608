//! Rolling upgrades: the same servers restart on the new version, one at a time.

use autopilot::{ServerId, State};

use crate::Policies;
use crate::desired_voters::never_votes;
use crate::selection::VersionClass;
use crate::upgrade::{UpgradeMode, Versions};

/// What comes next in a rolling upgrade.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RollingStep {
    /// This server may restart on the new version.
    Restart(ServerId),
    /// The leader is the last one. It should transfer leadership before it restarts.
    TransferLeadership,
    /// No server may restart, for this reason.
    Wait(String),
}

/// Returns the next step while a rolling upgrade is under way, that is, while some server runs a version other than the
/// target.
pub(crate) fn rolling_step(
    policies: &Policies,
    versions: &Versions<'_>,
    state: &State,
) -> Option<RollingStep> {
    if versions.upgrade.mode != UpgradeMode::Rolling || !versions.differ() {
        return None;
    }
    // One server at a time may be down.
    if let Some(unhealthy) = state.servers.values().find(|server| !server.health.healthy) {
        return Some(RollingStep::Wait(format!("{} must be healthy first", unhealthy.label())));
    }
    let old_followers = state
        .servers
        .values()
        .filter(|it| versions.version_class(it) == VersionClass::Old && !it.is_leader());
    // Non-voters go first: they do not affect quorum, and show whether the new version starts at all.
    let next = old_followers.min_by_key(|server| (server.is_voter(), !never_votes(policies, server)));
    let tolerance = state.failure_tolerance;
    let required = versions.upgrade.tolerance;
    Some(match next {
        Some(next) if next.is_voter() && tolerance <= required => RollingStep::Wait(format!(
            "the failure tolerance is {tolerance}, and must be above {required} for {} to restart",
            next.id
        )),
        Some(next) => RollingStep::Restart(next.id.clone()),
        // Only the leader is left.
        None if state.voters.len() > 1 => RollingStep::TransferLeadership,
        None => {
            RollingStep::Wait(String::from("another voter must be able to lead while the leader restarts"))
        }
    })
}
