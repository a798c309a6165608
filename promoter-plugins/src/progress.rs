//! Reports the progress of an upgrade: its phase, the servers of each version, and what it needs in order to continue.

use autopilot::State;

use crate::Policies;
use crate::canary::{Canary, halted_message};
use crate::desired_voters::{DesiredVoters, never_votes};
use crate::rolling::{RollingStep, rolling_step};
use crate::selection::VersionClass;
use crate::upgrade::{UpgradeInfo, UpgradeMode, UpgradeStatus, VersionServers, Versions};
use crate::view::View;

impl Policies {
    /// Returns the progress of the upgrade; `None` without an upgrade policy.
    #[must_use]
    pub fn upgrade(&self, state: &State) -> Option<UpgradeInfo> {
        Some(info(self, state, &self.upgrade.as_ref()?.versions(state)))
    }
}

pub(crate) fn info(policies: &Policies, state: &State, versions: &Versions<'_>) -> UpgradeInfo {
    let mut info = UpgradeInfo {
        status: UpgradeStatus::Idle,
        target_version: versions.target().map(str::to_owned),
        target: VersionServers::default(),
        other: VersionServers::default(),
        needs: None,
        next: None,
        failed_canary: None,
        desired_voter_count: None,
    };
    for server in state.servers.values() {
        let group = match versions.version_class(server) {
            VersionClass::New => &mut info.target,
            VersionClass::Old | VersionClass::Unknown => &mut info.other,
        };
        match server.is_voter() {
            true => group.voters.push(server.id.clone()),
            false if never_votes(policies, server) => group.read_replicas.push(server.id.clone()),
            false => group.nonvoters.push(server.id.clone()),
        }
    }
    match versions.upgrade.mode {
        UpgradeMode::Disabled => info.status = UpgradeStatus::Disabled,
        _ if !versions.differ() => {}
        UpgradeMode::Rolling => rolling(policies, state, versions, &mut info),
        UpgradeMode::BlueGreen => blue_green(policies, state, versions, &mut info),
    }
    // An upgrade stays halted even after all servers of the failed version are gone.
    if let Some(version) = versions.halted_without_servers()
        && info.other.voters.is_empty()
    {
        info.status = UpgradeStatus::Halted;
        info.needs = Some(halted_message(version));
    }
    info
}

fn rolling(policies: &Policies, state: &State, versions: &Versions<'_>, info: &mut UpgradeInfo) {
    info.status = UpgradeStatus::AwaitNewServers;
    match rolling_step(policies, versions, state) {
        Some(RollingStep::Restart(id)) => {
            let name = state.server(&id).map_or(id.as_str(), |server| server.label());
            info.needs = Some(format!("{name} may restart on the new version"));
            info.next = Some(id);
        }
        Some(RollingStep::TransferLeadership) => info.status = UpgradeStatus::LeaderTransfer,
        Some(RollingStep::Wait(why)) => info.needs = Some(why),
        None => {}
    }
}

fn blue_green(policies: &Policies, state: &State, versions: &Versions<'_>, info: &mut UpgradeInfo) {
    let desired = DesiredVoters::new(policies, &state.into(), Some(versions));
    let Some(migration) = &desired.migration else { return };
    info.desired_voter_count = Some(migration.size);
    if let Canary::Failed(Some(canary)) = migration.canary {
        info.failed_canary = Some(canary.id.clone());
    }
    let old_voters = &info.other.voters;
    // The first phase that is not complete is the current one.
    (info.status, info.needs) = match &migration.ready {
        Err(needs) if matches!(migration.canary, Canary::Failed(_)) => {
            (UpgradeStatus::Halted, Some(needs.clone()))
        }
        Err(needs) if old_voters.is_empty() => (UpgradeStatus::AwaitNewServers, Some(needs.clone())),
        Err(needs) => (UpgradeStatus::AwaitNewVoters, Some(with_overrides(needs, state, &info.target))),
        Ok(()) if desired.chosen().any(|it| !it.server.is_voter()) => (UpgradeStatus::Promoting, None),
        Ok(()) if old_voters.iter().any(|id| state.leader.as_ref() != Some(id)) => {
            (UpgradeStatus::Demoting, None)
        }
        Ok(()) if !old_voters.is_empty() => (UpgradeStatus::LeaderTransfer, None),
        Ok(()) if versions.upgrade.configured_target().is_none() && !info.target.can_replace(&info.other) => {
            (
                UpgradeStatus::AwaitNewServers,
                Some(format!("as many servers on version {} as on other versions", migration.to)),
            )
        }
        Ok(()) if state.replicas_differ() => (
            UpgradeStatus::AwaitServerRemoval,
            Some(String::from("the replicas differ: choose the state to keep before any server is removed")),
        ),
        Ok(()) => (
            UpgradeStatus::AwaitServerRemoval,
            Some(String::from("servers on other versions can be removed")),
        ),
    };
}

/// Appends to `needs` the servers of the target version that an operator override keeps from voting.
fn with_overrides(needs: &str, state: &State, target: &VersionServers) -> String {
    let waiting = target.nonvoters.iter().filter_map(|id| state.server(id));
    let blocked: Vec<&str> =
        waiting.filter(|it| View::from(state).is_blocked(it)).map(|it| it.label()).collect();
    if blocked.is_empty() {
        return needs.to_owned();
    }
    format!("{needs}; a drain, cordon or other override keeps {} from voting", blocked.join(", "))
}
