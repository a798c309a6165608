//! Reports the progress of an upgrade: its phase, the servers of each version, and what it needs in order to continue.

use std::collections::BTreeMap;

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
        let versions = self.upgrade.as_ref()?.versions(state);
        Some(info(self, state, &versions))
    }
}

pub(crate) fn info(policies: &Policies, state: &State, versions: &Versions<'_>) -> UpgradeInfo {
    let (mut target, mut other) = (VersionServers::default(), VersionServers::default());
    for server in state.servers.values() {
        let group = match versions.version_class(server) {
            VersionClass::New => &mut target,
            VersionClass::Old | VersionClass::Unknown => &mut other,
        };
        let list = match server.is_voter() {
            true => &mut group.voters,
            false if never_votes(policies, server) => &mut group.read_replicas,
            false => &mut group.nonvoters,
        };
        list.push(server.id.clone());
    }
    let target_version = versions.target().map(str::to_owned);
    let status = UpgradeStatus::Idle;
    let mut info = UpgradeInfo {
        status,
        target_version,
        target,
        other,
        needs: None,
        next: None,
        failed_canary: None,
        desired_voter_count: None,
    };
    match versions.upgrade.mode {
        UpgradeMode::Disabled => info.status = UpgradeStatus::Disabled,
        _ if !versions.differ() => {}
        UpgradeMode::Rolling => rolling(policies, state, versions, &mut info),
        UpgradeMode::BlueGreen => blue_green(policies, state, versions, &mut info),
    }
    // An upgrade stays halted even after all servers of the failed version are gone.
    if let Some(version) = versions.halted_without_servers().filter(|_| info.other.voters.is_empty()) {
        info.status = UpgradeStatus::Halted;
        info.needs = Some(halted_message(version));
    }
    info
}

fn rolling(policies: &Policies, state: &State, versions: &Versions<'_>, info: &mut UpgradeInfo) {
    info.status = UpgradeStatus::AwaitNewServers;
    match rolling_step(policies, versions, state) {
        Some(RollingStep::Restart(id)) => {
            info.needs = Some(format!("{id} may restart on the new version"));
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
    let UpgradeInfo { target, other, .. } = &*info;
    let promoting = desired.chosen().any(|candidate| !candidate.server.is_voter());
    let leads = |id| state.leader.as_ref() == Some(id);
    let (status, needs) = match &migration.ready {
        Err(needs) if matches!(migration.canary, Canary::Failed(_)) => {
            (UpgradeStatus::Halted, Some(needs.clone()))
        }
        Err(needs) if other.voters.is_empty() => (UpgradeStatus::AwaitNewServers, Some(needs.clone())),
        Err(needs) => (UpgradeStatus::AwaitNewVoters, Some(with_overrides(needs, state, target))),
        Ok(()) if promoting => (UpgradeStatus::Promoting, None),
        Ok(()) if !other.voters.iter().all(leads) => (UpgradeStatus::Demoting, None),
        Ok(()) if !other.voters.is_empty() => (UpgradeStatus::LeaderTransfer, None),
        Ok(()) if versions.upgrade.configured_target().is_some() || target.can_replace(other) => (
            UpgradeStatus::AwaitServerRemoval,
            Some(String::from("servers on other versions can be removed")),
        ),
        Ok(()) => {
            let needs = format!("as many servers on version {} as on other versions", migration.to);
            (UpgradeStatus::AwaitNewServers, Some(needs))
        }
    };
    info.status = status;
    info.needs = needs;
    info.desired_voter_count = Some(migration.size);
    if let Canary::Failed(Some(canary)) = migration.canary {
        info.failed_canary = Some(canary.id.clone());
    }
}

/// Appends to `needs` the servers of the target version that an operator override keeps from voting.
fn with_overrides(needs: &str, state: &State, target: &VersionServers) -> String {
    let waiting = target.nonvoters.iter().filter_map(|id| state.server(id));
    let blocked: Vec<&str> =
        waiting.filter(|it| View::from(state).is_blocked(it)).map(|it| it.id.as_str()).collect();
    match blocked.is_empty() {
        true => needs.to_owned(),
        false => {
            format!("{needs}; a drain, cordon or other override keeps {} from voting", blocked.join(", "))
        }
    }
}

/// Returns the upgrade progress as key-value pairs for [`State::details`].
pub(crate) fn details(
    versions: Option<&Versions<'_>>,
    info: Option<&UpgradeInfo>,
) -> BTreeMap<String, String> {
    let mut details = BTreeMap::new();
    let Some(versions) = versions else { return details };
    let status = info.map_or(UpgradeStatus::Idle, |info| info.status);
    details.insert(String::from("upgrade.status"), status.to_string());
    if let Some(version) = versions.target() {
        details.insert(String::from("upgrade.target-version"), version.to_owned());
    }
    // A wrapper that forwards the details, but not `Promoter::voters_wanted`, passes the number on in this entry.
    if let Some(voters) = info.and_then(|info| info.desired_voter_count) {
        details.insert(State::VOTERS_WANTED.to_owned(), voters.to_string());
    }
    if let Some(needs) = info.and_then(|info| info.needs.clone()) {
        details.insert(String::from("upgrade.needs"), needs);
    }
    details
}
