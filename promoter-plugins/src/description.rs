//! Describes a server for operators: its node type, its zone, and why it is a non-voter.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use autopilot::health::NodeType;
use autopilot::promoter::Description;
use autopilot::{ServerId, ServerState, State};

use crate::Policies;
use crate::desired_voters::is_read_replica;
use crate::selection::VersionClass;
use crate::upgrade::Versions;
use crate::view::{is_barred_by_policy, voters};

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
        let mut zones = BTreeMap::new();
        for voter in voters(state) {
            if let Some(zone) = policies.zone(voter)
                && !zones.contains_key(zone)
            {
                zones.insert(
                    zone,
                    (&voter.id, format!("standby for {} (zone {zone} already has a voter)", voter.label())),
                );
            }
        }
        let met_target = policies.target.filter(|target| state.voters.len() >= *target);
        Self {
            policies,
            first_voter: voters(state).next(),
            zones,
            target_met: met_target.map(|target| format!("standby (the voter target of {target} is met)")),
            versions: policies.upgrade.as_ref().and_then(|upgrade| upgrade.migration(state)),
        }
    }

    /// Updates the server's description in place, since it rarely changes.
    pub(crate) fn describe(&self, server: &ServerState, description: &mut Description) {
        let zone = self.policies.zone(server);
        description.node_type = self.node_type(server, zone);
        let details = [("no-vote", self.nonvoter_reason(server, zone)), ("zone", zone)];
        let details = details.into_iter().filter_map(|(key, text)| Some((key, text?)));
        if !description.details.iter().map(|(key, text)| (key.as_str(), text.as_str())).eq(details.clone()) {
            description.details = details.map(|(key, text)| (key.to_owned(), text.to_owned())).collect();
        }
    }

    fn node_type(&self, server: &ServerState, zone: Option<&str>) -> NodeType {
        if is_read_replica(self.policies, server) {
            return NodeType::READ_REPLICA;
        }
        let Some(zone) = zone else { return NodeType::VOTER };
        match self.zones.get(zone) {
            Some((first_voter, _)) if **first_voter == server.id => NodeType::ZONE_VOTER,
            Some(_) if server.is_voter() => NodeType::ZONE_EXTRA_VOTER,
            Some(_) => NodeType::ZONE_STANDBY,
            // The zone has no voter yet, so any of its servers may become the zone's voter.
            None => NodeType::ZONE_VOTER,
        }
    }

    /// Why these policies give the server no vote.
    fn nonvoter_reason(&self, server: &ServerState, zone: Option<&str>) -> Option<&str> {
        if is_read_replica(self.policies, server) {
            return Some("read replica (never votes)");
        }
        // Autopilot reports the reason of a wrapping policy.
        if server.is_voter() || is_barred_by_policy(server) {
            return None;
        }
        if let (Some(versions), Some(first_voter)) = (&self.versions, self.first_voter) {
            match (versions.version_class(server), versions.version_class(first_voter)) {
                (VersionClass::New, VersionClass::Old) => {
                    return Some("waiting for the upgrade to promote the new version");
                }
                (VersionClass::Old, _) if versions.compare(server, first_voter) == Some(Ordering::Less) => {
                    return Some("superseded by voters on a newer version");
                }
                (VersionClass::Old, VersionClass::New) => {
                    return Some("not running the target version of the upgrade");
                }
                _ => {}
            }
        }
        match zone.and_then(|zone| self.zones.get(zone)) {
            Some((_, standby_text)) => Some(standby_text),
            None => self.target_met.as_deref(),
        }
    }
}
