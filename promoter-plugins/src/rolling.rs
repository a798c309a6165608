//! Rolling upgrades: the same servers restart on the new version, one at a time.

use autopilot::{ServerId, ServerState, State};

use crate::Policies;
use crate::goal::never_votes;
use crate::selection::Generation;
use crate::upgrade::{UpgradeMode, Versions};

/// What comes next in a rolling upgrade.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    /// This server may restart on the new version.
    Restart(ServerId),
    /// The leader is the last one. It should transfer leadership before it restarts.
    HandOver,
    /// No server may restart, for this reason.
    Wait(String),
}

/// Returns the next step while a rolling upgrade is under way.
pub(crate) fn turn(policies: &Policies, versions: &Versions<'_>, state: &State) -> Option<Turn> {
    let is_under_way = versions.upgrade.mode == UpgradeMode::Rolling && versions.differ();
    is_under_way.then(|| next(policies, versions, state))
}

fn next(policies: &Policies, versions: &Versions<'_>, state: &State) -> Turn {
    if let Some(away) = state.servers.values().find(|server| !server.health.healthy) {
        return Turn::Wait(format!("{} must be healthy first", away.id));
    }
    let old = |server: &&ServerState| versions.generation(server) == Generation::Old;
    let others = state.servers.values().filter(old).filter(|server| !server.is_leader());
    // Non-voters go first: they do not affect quorum, and show whether the new version starts at all.
    let Some(next) = others.min_by_key(|server| (server.is_voter(), !never_votes(policies, server))) else {
        return match state.voters.len() {
            0 | 1 => Turn::Wait(String::from("another voter must be able to lead while the leader restarts")),
            _ => Turn::HandOver,
        };
    };
    let (left, wished) = (state.failure_tolerance, versions.upgrade.tolerance);
    if next.is_voter() && left <= wished {
        let id = &next.id;
        let why = format!("the failure tolerance is {left}, and must be above {wished} for {id} to restart");
        return Turn::Wait(why);
    }
    Turn::Restart(next.id.clone())
}
