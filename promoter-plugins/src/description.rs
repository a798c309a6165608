//! Describes a server for operators: its node type, its zone, and why it is a non-voter.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use autopilot::health::NodeType;
use autopilot::promoter::Description;
use autopilot::{ServerId, ServerState, State};

use crate::desired_voters::is_read_replica;
use crate::selection::VersionClass;
use crate::upgrade::Versions;
use crate::view::is_barred_by_policy;
use crate::{Policies, UpgradeMode};

/// A summary of the voters, computed once and used to describe every server.
pub(crate) struct Describer<'a> {
    policies: &'a Policies,
    /// The first voter: the leader, or the one that has been healthy for longest.
    first_voter: Option<&'a ServerState>,
    /// The first voter of each zone, and the text for its standbys.
    zones: BTreeMap<&'a str, (&'a ServerId, String)>,
    /// The text for other non-voters, if the voter target is met.
    target_met: Option<String>,
    /// Classifies each server's version as old or new, during a blue/green upgrade.
    versions: Option<Versions<'a>>,
}

impl<'a> Describer<'a> {
    pub(crate) fn new(policies: &'a Policies, state: &'a State) -> Self {
        let voters = || state.voters.iter().filter_map(|id| state.server(id));
        let mut zones = BTreeMap::new();
        for voter in voters() {
            if let Some(zone) = policies.zones.as_ref().and_then(|zones| zones.zone(voter)) {
                let standby_text =
                    || (&voter.id, format!("standby for {} (zone {zone} already has a voter)", voter.id));
                zones.entry(zone).or_insert_with(standby_text);
            }
        }
        let voter_count = state.voters.len();
        let target_met = policies.target.filter(|target| voter_count >= *target);
        let target_met = target_met.map(|target| format!("standby (the voter target of {target} is met)"));
        let upgrade = policies.upgrade.as_ref().filter(|upgrade| upgrade.mode == UpgradeMode::BlueGreen);
        let versions = upgrade.map(|upgrade| upgrade.versions(state)).filter(Versions::differ);
        Self { policies, first_voter: voters().next(), zones, target_met, versions }
    }

    /// Updates the server's description in place, since it rarely changes.
    pub(crate) fn describe(&self, server: &ServerState, description: &mut Description) {
        let zone = self.policies.zones.as_ref().and_then(|zones| zones.zone(server));
        let is_read_replica = is_read_replica(self.policies, server);
        description.node_type =
            if is_read_replica { NodeType::READ_REPLICA } else { self.node_type(server, zone) };
        let nonvoter_reason = match is_read_replica {
            true => Some("read replica (never votes)"),
            false => self.nonvoter_reason(server, zone),
        };
        let details = [("no-vote", nonvoter_reason), ("zone", zone)];
        let details = details.into_iter().filter_map(|(key, text)| Some((key, text?)));
        if !description.details.iter().map(|(key, text)| (key.as_str(), text.as_str())).eq(details.clone()) {
            description.details = details.map(|(key, text)| (key.to_owned(), text.to_owned())).collect();
        }
    }

    fn node_type(&self, server: &ServerState, zone: Option<&str>) -> NodeType {
        let Some(zone) = zone else { return NodeType::VOTER };
        match self.zones.get(zone) {
            Some((first_voter, _)) if **first_voter == server.id => NodeType::ZONE_VOTER,
            Some(_) if server.is_voter() => NodeType::ZONE_EXTRA_VOTER,
            Some(_) => NodeType::ZONE_STANDBY,
            // The zone has no voter yet, so any of its servers may become the zone's voter.
            None => NodeType::ZONE_VOTER,
        }
    }

    /// Why an eligible server is a non-voter.
    fn nonvoter_reason(&self, server: &ServerState, zone: Option<&str>) -> Option<&str> {
        if server.is_voter() || is_barred_by_policy(server) {
            return None;
        }
        if let (Some(versions), Some(first_voter)) = (&self.versions, self.first_voter) {
            match (versions.version_class(server), versions.version_class(first_voter)) {
                (VersionClass::New, VersionClass::Old) => {
                    return Some("waiting for the upgrade to promote the new version");
                }
                (VersionClass::Old, _)
                    if versions.compare(server, first_voter).is_some_and(Ordering::is_lt) =>
                {
                    return Some("superseded by voters on a newer version");
                }
                (VersionClass::Old, VersionClass::New) => {
                    return Some("not running the target version of the upgrade");
                }
                _ => {}
            }
        }
        let standby_text = zone.and_then(|zone| self.zones.get(zone)).map(|(_, text)| text);
        standby_text.or(self.target_met.as_ref()).map(String::as_str)
    }
}
