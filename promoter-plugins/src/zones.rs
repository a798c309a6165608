//! Redundancy zones: one voter a zone, the others stand by.

use std::collections::BTreeMap;

use autopilot::{ServerId, ServerState};
use serde::{Deserialize, Serialize};

/// One voter in each zone; the others of the zone stand by for it. While a zone is down, another zone votes
/// twice.
///
/// The number of voters is that of the zones, odd and at least three: an even number gets one voter more. A
/// [target size](crate::Policies::target) takes its place. A server without a zone is a zone of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Zones {
    /// The metadata that names the zone of a server.
    pub tag: String,
}

impl Default for Zones {
    fn default() -> Self {
        Self::by("zone")
    }
}

impl Zones {
    /// Zones by the value of this metadata.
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

/// One zone, as a person or an HTTP answer shows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ZoneState {
    /// Its servers that may vote.
    pub servers: Vec<ServerId>,
    /// Those that do: one, or more while another zone is down or the cluster is upgraded.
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

/// The zones of these servers, in figures alone.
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
pub(crate) fn states<'a>(
    zones: &Zones,
    servers: impl Iterator<Item = &'a ServerState>,
) -> BTreeMap<String, ZoneState> {
    let mut states: BTreeMap<String, ZoneState> = BTreeMap::new();
    let mut healthy: BTreeMap<&str, usize> = BTreeMap::new();
    for server in servers {
        let Some(name) = zones.zone(server) else { continue };
        if !states.contains_key(name) {
            states.insert(name.to_owned(), ZoneState::default());
        }
        let Some(zone) = states.get_mut(name) else { continue };
        zone.servers.push(server.id.clone());
        if server.is_voter() {
            zone.voters.push(server.id.clone());
        }
        let healthy = healthy.entry(name).or_default();
        *healthy += usize::from(server.health.healthy);
        zone.failure_tolerance = healthy.saturating_sub(1);
    }
    states
}

/// What a server says under this key, unless it is blank. It has few keys, mostly of other lengths, so a search
/// that looks for an equal one reads less than one by order. That counts with thousands of servers.
pub(crate) fn tag<'a>(server: &'a ServerState, key: &str) -> Option<&'a str> {
    let (_, value) = server.meta.iter().find(|(known, _)| *known == key)?;
    Some(value.trim()).filter(|value| !value.is_empty())
}
