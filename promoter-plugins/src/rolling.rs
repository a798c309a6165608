//! Rolling upgrades: the same servers restart on the new version, one at a time.

use autopilot::{ServerId, ServerState, State};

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
    let is_under_way = versions.upgrade.mode == UpgradeMode::Rolling && versions.differ();
    is_under_way.then(|| next(policies, versions, state))
}

fn next(policies: &Policies, versions: &Versions<'_>, state: &State) -> RollingStep {
    if let Some(unhealthy) = state.servers.values().find(|server| !server.health.healthy) {
        return RollingStep::Wait(format!("{} must be healthy first", unhealthy.id));
    }
    let old = |server: &&ServerState| versions.version_class(server) == VersionClass::Old;
    let others = state.servers.values().filter(old).filter(|server| !server.is_leader());
    // Non-voters go first: they do not affect quorum, and show whether the new version starts at all.
    let Some(next) = others.min_by_key(|server| (server.is_voter(), !never_votes(policies, server))) else {
        return match state.voters.len() {
            0 | 1 => RollingStep::Wait(String::from(
                "another voter must be able to lead while the leader restarts",
            )),
            _ => RollingStep::TransferLeadership,
        };
    };
    let tolerance = state.failure_tolerance;
    let required = versions.upgrade.tolerance;
    if next.is_voter() && tolerance <= required {
        let id = &next.id;
        let why =
            format!("the failure tolerance is {tolerance}, and must be above {required} for {id} to restart");
        return RollingStep::Wait(why);
    }
    RollingStep::Restart(next.id.clone())
}
