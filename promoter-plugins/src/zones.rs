//! Redundancy zones: one voter per zone. The other servers are standbys.

use std::collections::BTreeMap;

use autopilot::{ServerId, ServerState};
use serde::{Deserialize, Serialize};

/// Keeps one voter in each zone, with the zone's other servers as standbys. While a zone is down, another zone
/// has two voters.
///
/// The number of voters is the number of zones, rounded up to an odd number and at least three. A
/// [voter target](crate::Policies::target) overrides it. A server without a zone counts as its own zone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Zones {
    /// The metadata key that holds a server's zone.
    pub tag: String,
}

impl Default for Zones {
    fn default() -> Self {
        Self::by("zone")
    }
}

impl Zones {
    /// Reads zones from this metadata key.
    #[must_use]
    pub fn by(tag: impl Into<String>) -> Self {
        Self { tag: tag.into() }
    }

    /// The zone of a server, if it names one.
    #[must_use]
    pub fn zone<'a>(&self, server: &'a ServerState) -> Option<&'a str> {
        tag(server, &self.tag)
    }
}

/// The state of one zone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ZoneState {
    /// Its servers that may vote.
    pub servers: Vec<ServerId>,
    /// Its voters: one, or more while another zone is down or the cluster is upgraded.
    pub voters: Vec<ServerId>,
    /// How many of its servers may fail before none is left.
    pub failure_tolerance: usize,
}

/// How many servers a zone has, how many of them vote, and how many are healthy.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Count {
    pub(crate) servers: usize,
    pub(crate) voters: usize,
    pub(crate) healthy: usize,
}

pub(crate) fn counts<'a>(zones: &Zones, servers: &[&'a ServerState]) -> BTreeMap<&'a str, Count> {
    let mut counts: BTreeMap<&str, Count> = BTreeMap::new();
    for server in servers.iter().copied() {
        let Some(zone) = zones.zone(server) else { continue };
        let count = counts.entry(zone).or_default();
        count.servers += 1;
        count.voters += usize::from(server.is_voter());
        count.healthy += usize::from(server.health.healthy);
    }
    counts
}

/// The zones of these servers.
pub(crate) fn states(zones: &Zones, servers: &[&ServerState]) -> BTreeMap<String, ZoneState> {
    let counts = counts(zones, servers);
    let mut states: BTreeMap<&str, ZoneState> = BTreeMap::new();
    for server in servers {
        let Some(name) = zones.zone(server) else { continue };
        let zone = states.entry(name).or_default();
        zone.failure_tolerance = counts[name].healthy.saturating_sub(1);
        zone.servers.push(server.id.clone());
        if server.is_voter() {
            zone.voters.push(server.id.clone());
        }
    }
    states.into_iter().map(|(name, zone)| (name.to_owned(), zone)).collect()
}

/// Whether any of the servers has a value for this metadata key.
pub(crate) fn is_tag_used(servers: &[&ServerState], key: &str) -> bool {
    servers.iter().any(|server| tag(server, key).is_some())
}

/// Returns a server's metadata value, unless it is blank. Servers have few keys, mostly of different lengths, so
/// a linear search by equality beats an ordered lookup. That matters with thousands of servers.
pub(crate) fn tag<'a>(server: &'a ServerState, key: &str) -> Option<&'a str> {
    let (_, value) = server.meta.iter().find(|(known, _)| *known == key)?;
    Some(value.trim()).filter(|value| !value.is_empty())
}
