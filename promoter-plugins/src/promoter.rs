//! Implements [`Promoter`] for [`Policies`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use autopilot::health::NodeType;
use autopilot::membership::DeadClass;
use autopilot::promoter::{
    DeadServers, Description, PromoterMemory, Requirements, SettingsError, updated_settings,
};
use autopilot::{Changes, NodeStatus, Promoter, PromoterInput, ServerId, ServerState, State};

use crate::description::Describer;
use crate::desired_voters::{DesiredVoters, is_read_replica, never_votes};
use crate::size::{MEMORY_KEY, UpgradeSize};
use crate::view::View;
use crate::warnings::Summary;
use crate::zones::{self, Count, ZoneState, tag};
use crate::{Policies, ReadReplicas, changes, progress, warnings};

impl Policies {
    /// The zones with their servers, voters and tolerance; empty without zones.
    #[must_use]
    pub fn zones(&self, state: &State) -> BTreeMap<String, ZoneState> {
        let servers = state.servers.values().filter(|server| !never_votes(self, server));
        self.zones.as_ref().map_or_else(BTreeMap::new, |by| zones::states(by, servers))
    }
}

impl Promoter for Policies {
    fn name(&self) -> &str {
        "policies"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        changes::changes(self, input)
    }

    fn may_vote(&self, server: &ServerState) -> bool {
        !is_read_replica(self, server)
    }

    fn node_type(&self, server: &ServerState, state: &State) -> NodeType {
        description(self, server, state).node_type
    }

    /// Vetoes the removal of two kinds of dead server: one server of a zone that is down, so that the zone is still
    /// counted until it returns, and a failed canary, so that the upgrade stays halted.
    fn keep_failed(&self, input: &PromoterInput<'_>, dead: &DeadServers) -> BTreeMap<ServerId, String> {
        let mut keep = BTreeMap::new();
        if !dead.is_empty()
            && self.upgrade.as_ref().is_some_and(|upgrade| upgrade.canary.is_some())
            && let Some(canary) = self.upgrade(input.state).and_then(|info| info.failed_canary)
            && dead.values().any(|ids| ids.contains(&canary))
        {
            keep.insert(canary, String::from("failed canary that halts the upgrade"));
        }
        let Some(zones) = self.zones.as_ref().filter(|_| self.target.is_none()) else { return keep };
        let failed = |id: &ServerId| {
            let server = input.state.server(id)?;
            (server.node_status == NodeStatus::Failed && !never_votes(self, server)).then_some(server)
        };
        let voters_first = [DeadClass::FailedVoter, DeadClass::FailedNonvoter];
        let candidates = voters_first.iter().filter_map(|class| dead.get(class)).flatten().filter_map(failed);
        let mut candidates = candidates.peekable();
        if candidates.peek().is_none() {
            return keep;
        }
        let all_dead: BTreeSet<&ServerId> = dead.values().flatten().collect();
        let mut alive: BTreeSet<&str> = BTreeSet::new();
        for server in input.state.servers.values() {
            if !all_dead.contains(&server.id) && !never_votes(self, server) {
                alive.extend(zones.zone(server));
            }
        }
        for server in candidates {
            if let Some(zone) = zones.zone(server)
                && alive.insert(zone)
            {
                keep.insert(server.id.clone(), format!("last server in zone {zone}"));
            }
        }
        keep
    }

    /// While versions differ, only the upgrade moves the votes of healthy servers.
    fn keep_voter(&self, input: &PromoterInput<'_>, voter: &ServerState) -> Option<String> {
        let upgrading = self.upgrade.as_ref().is_some_and(|upgrade| upgrade.versions(input.state).differ());
        (upgrading && voter.health.healthy).then(|| String::from("an upgrade is in progress"))
    }

    fn leader_rank(&self, _: &PromoterInput<'_>, voter: &ServerState) -> i32 {
        self.leader.as_ref().map_or(0, |preference| i32::from(preference.rank(voter)) - 1)
    }

    fn failure_domain<'a>(&'a self, server: &'a ServerState) -> Option<&'a str> {
        // Without zones, use the top level of the spread policy's hierarchy of domains.
        let largest = || tag(server, self.spread.as_ref()?.levels.first()?);
        self.zones.as_ref().and_then(|zones| zones.zone(server)).or_else(largest)
    }

    fn requirements(&self) -> Requirements {
        let mut required = Requirements::default();
        required.voters = self.target.filter(|target| *target > 0).map(|target| target | 1);
        required.tags.extend(self.zones.as_ref().map(|zones| zones.tag.clone()));
        required.tags.extend(self.spread.as_ref().and_then(|spread| spread.levels.first().cloned()));
        required.tags.extend(self.read_replicas.then(|| ReadReplicas::META_KEY.to_owned()));
        required
    }

    fn server_details(&self, server: &ServerState, state: &State) -> BTreeMap<String, String> {
        description(self, server, state).details
    }

    fn describe(&self, state: &State, servers: &mut [Description]) {
        let describer = Describer::new(self, state);
        state
            .servers
            .values()
            .zip(servers)
            .for_each(|(server, description)| describer.describe(server, description));
    }

    fn state_details(&self, state: &State) -> BTreeMap<String, String> {
        let summary = Summary::new(self, state);
        let mut details = progress::details(summary.versions.as_ref(), summary.upgrade.as_ref());
        for warning in warnings::all(self, state, &summary) {
            details.insert(format!("warning.{}", warning.code), warning.text);
        }
        for (zone, Count { servers, voters, healthy }) in summary.zones {
            let tolerance = healthy.saturating_sub(1);
            let text = format!("{voters} of {servers} servers vote, failure tolerance {tolerance}");
            details.insert(format!("zone.{zone}"), text);
        }
        details
    }

    fn voters_wanted(&self, state: &State) -> Option<usize> {
        Some(upgrade_size(self, &state.into())?.voters)
    }

    /// Remembers the number of voters for as long as a blue/green upgrade lasts.
    fn remember(&self, input: &PromoterInput<'_>, memory: &mut PromoterMemory) {
        match upgrade_size(self, &input.into()) {
            // Setting the same value again would reset its age, and so change the ledger in every round.
            Some(size) if memory.get(MEMORY_KEY).as_ref() != Some(&size) => memory.set(MEMORY_KEY, size),
            // While the application fails to list its servers, their versions are unknown and the upgrade only seems over.
            None if input.state.is_health_known() => memory.remove(MEMORY_KEY),
            _ => {}
        }
    }

    /// The policies as JSON, which deserializes to the same `Policies`.
    fn settings(&self) -> Option<String> {
        serde_json::to_string(self).ok()
    }

    fn with_settings(&self, json: &str) -> Result<Arc<dyn Promoter>, SettingsError> {
        Ok(Arc::new(updated_settings(self, json)?))
    }
}

/// The target version and the number of voters of the blue/green upgrade, if one is under way.
fn upgrade_size(policies: &Policies, view: &View<'_>) -> Option<UpgradeSize> {
    let versions = policies.upgrade.as_ref()?.versions(view.state);
    if !versions.is_migrating() {
        return None;
    }
    let migration = DesiredVoters::new(policies, view, Some(&versions)).migration?;
    Some(UpgradeSize { version: migration.to.to_owned(), voters: migration.size })
}

fn description(policies: &Policies, server: &ServerState, state: &State) -> Description {
    let mut description = Description::default();
    Describer::new(policies, state).describe(server, &mut description);
    description
}
