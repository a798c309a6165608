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
use crate::desired_voters::{DesiredVoters, is_read_replica, never_votes, potential_voters};
use crate::migration::Migration;
use crate::size::{self, UpgradeSize};
use crate::view::View;
use crate::warnings::Summary;
use crate::zones::{self, Count, ZoneState, tag};
use crate::{Policies, ReadReplicas, UpgradeStatus, canary, changes, warnings};

impl Policies {
    /// The zones with their servers, voters and tolerance; empty without zones.
    #[must_use]
    pub fn zones(&self, state: &State) -> BTreeMap<String, ZoneState> {
        let Some(by) = &self.zones else { return BTreeMap::new() };
        zones::states(by, &potential_voters(self, state))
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
        let all_dead: BTreeSet<&ServerId> = dead.values().flatten().collect();
        if all_dead.is_empty() {
            return keep;
        }
        if self.upgrade.as_ref().is_some_and(|upgrade| upgrade.canary.is_some())
            && let Some(canary) = self.upgrade(input.state).and_then(|info| info.failed_canary)
            && all_dead.contains(&canary)
        {
            keep.insert(canary, String::from("failed canary that halts the upgrade"));
        }
        // The number of zones matters only if it sets the number of voters.
        if self.zones.is_none() || self.target.is_some() {
            return keep;
        }
        let living = potential_voters(self, input.state).into_iter().filter(|it| !all_dead.contains(&it.id));
        let mut counted: BTreeSet<&str> = living.filter_map(|server| self.zone(server)).collect();
        let voters_first = [DeadClass::FailedVoter, DeadClass::FailedNonvoter];
        for id in voters_first.iter().filter_map(|class| dead.get(class)).flatten() {
            // A server that has left does not return.
            if let Some(server) = input.state.server(id)
                && server.node_status == NodeStatus::Failed
                && !never_votes(self, server)
                && let Some(zone) = self.zone(server)
                && counted.insert(zone)
            {
                keep.insert(id.clone(), format!("last server in zone {zone}"));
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
        self.zone(server).or_else(|| tag(server, self.levels().next()?))
    }

    fn requirements(&self) -> Requirements {
        let mut required = Requirements::default();
        required.voters = self.target.filter(|target| *target > 0).map(|target| target | 1);
        required.tags.extend(self.zones.as_ref().map(|zones| zones.tag.clone()));
        required.tags.extend(self.levels().next().map(str::to_owned));
        required.tags.extend(self.read_replicas.then(|| ReadReplicas::META_KEY.to_owned()));
        required
    }

    fn server_details(&self, server: &ServerState, state: &State) -> BTreeMap<String, String> {
        description(self, server, state).details
    }

    fn describe(&self, state: &State, servers: &mut [Description]) {
        let describer = Describer::new(self, state);
        for (server, description) in state.servers.values().zip(servers) {
            describer.describe(server, description);
        }
    }

    fn state_details(&self, state: &State) -> BTreeMap<String, String> {
        let summary = Summary::new(self, state);
        let mut details = BTreeMap::new();
        if let Some(versions) = &summary.versions {
            let status = summary.upgrade.as_ref().map_or(UpgradeStatus::Idle, |info| info.status);
            details.insert(String::from("upgrade.status"), status.to_string());
            details
                .extend(versions.target().map(|to| (String::from("upgrade.target-version"), to.to_owned())));
        }
        if let Some(info) = &summary.upgrade {
            details.extend(info.needs.clone().map(|needs| (String::from("upgrade.needs"), needs)));
            details
                .extend(info.desired_voter_count.map(|it| (String::from("voters-wanted"), it.to_string())));
        }
        for warning in warnings::all(self, state, &summary) {
            details.insert(format!("warning.{}", warning.code), warning.text);
        }
        for (zone, Count { servers, voters, healthy }) in summary.zones {
            let text = format!(
                "{voters} of {servers} servers vote, failure tolerance {}",
                healthy.saturating_sub(1)
            );
            details.insert(format!("zone.{zone}"), text);
        }
        details
    }

    fn voters_wanted(&self, state: &State) -> Option<usize> {
        Some(migration(self, &state.into())?.size)
    }

    /// Remembers the number of voters and the canary for as long as a blue/green upgrade lasts.
    fn remember(&self, input: &PromoterInput<'_>, memory: &mut PromoterMemory) {
        // While the application fails to list its servers, the upgrade only seems over, and the canary unhealthy.
        let is_known = input.state.is_health_known();
        let Some(migration) = migration(self, &input.into()) else {
            if is_known {
                memory.remove(size::MEMORY_KEY);
                memory.remove(canary::MEMORY_KEY);
            }
            return;
        };
        let size = UpgradeSize { version: migration.to.to_owned(), voters: migration.size };
        // Setting the same value again would reset its age, and so change the ledger in every round.
        if memory.get(size::MEMORY_KEY).as_ref() != Some(&size) {
            memory.set(size::MEMORY_KEY, size);
        }
        if is_known {
            migration.canary.remember(migration.to, memory);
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

/// The blue/green upgrade, if one is under way.
fn migration<'a>(policies: &'a Policies, view: &View<'a>) -> Option<Migration<'a>> {
    let versions = policies.upgrade.as_ref()?.migration(view.state)?;
    DesiredVoters::new(policies, view, Some(&versions)).migration
}

fn description(policies: &Policies, server: &ServerState, state: &State) -> Description {
    let mut description = Description::default();
    Describer::new(policies, state).describe(server, &mut description);
    description
}
