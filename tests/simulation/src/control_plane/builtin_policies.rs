//! A random selection of the built-in policies of `promoter_plugins`, and the server metadata that they need.

use std::time::Duration;

use autopilot::KnownServer;
use promoter_plugins::{
    LeaderPreference, Policies, ReadReplicas, Selector, Spread, Upgrade, UpgradeMode, Zones,
};
use rand::RngExt;

use crate::random::{Random, between, chance_per_mille, stream};

/// The metadata key for the version, if the upgrade policy reads it from a tag.
const VERSION_TAG: &str = "release";

/// The active policies, and the number of zones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BuiltinPolicies {
    /// The settings that autopilot runs with.
    pub policies: Policies,
    /// The number of zones. Servers are assigned to them round-robin.
    pub zones: usize,
}

impl BuiltinPolicies {
    /// Draws a single policy or a combination from the seed.
    #[must_use]
    pub fn from_seed(seed: u64) -> Self {
        let r = &mut stream(seed, "ready-made policies");
        // Half of the seeds enable exactly one of the six policies, and the others a random combination.
        let single = r.random_range(0..12);
        let mut has = |policy| if single < 6 { single == policy } else { chance_per_mille(r, 500) };
        let [replicas, upgraded, has_target, zoned, spread, prefers_leader] = std::array::from_fn(&mut has);
        let mut policies = Policies::default();
        policies.read_replicas = replicas;
        policies.upgrade = upgraded.then(|| random_upgrade(r));
        policies.target = has_target.then(|| [1, 3, 3, 4, 5][r.random_range(0..5)]);
        policies.zones = zoned.then(Zones::default);
        policies.spread = spread.then(|| Spread::over(["region", "rack"]));
        policies.leader = prefers_leader.then(|| random_leader_preference(r));
        Self { policies, zones: [1, 2, 3, 3, 3, 4][r.random_range(0..6)] }
    }

    /// The upgrade policy. If there is one, operators roll out a new version.
    #[must_use]
    pub fn upgrades(&self) -> Option<&Upgrade> {
        self.policies.upgrade.as_ref()
    }

    /// Whether this server is a read replica.
    #[must_use]
    pub const fn is_read_replica(&self, node: usize) -> bool {
        self.policies.read_replicas && node % 4 == 1
    }

    /// Adds a server's location, role and version to its metadata.
    pub fn add_metadata(&self, node: usize, server: &mut KnownServer) {
        let location = [("zone", node % self.zones), ("region", node % 3), ("rack", node / 3 % 2)];
        let mut meta: Vec<(&str, String)> =
            location.map(|(key, location)| (key, location.to_string())).to_vec();
        if self.is_read_replica(node) {
            meta.push((ReadReplicas::META_KEY, "true".to_owned()));
        }
        if self.upgrades().is_some_and(|upgrade| upgrade.tag.is_some()) {
            meta.push((VERSION_TAG, std::mem::take(&mut server.version).to_string()));
        }
        server.meta =
            std::sync::Arc::new(meta.into_iter().map(|(key, text)| (key.to_owned(), text)).collect());
    }
}

fn random_upgrade(r: &mut Random) -> Upgrade {
    let mut upgrade = Upgrade::default();
    upgrade.mode =
        [UpgradeMode::BlueGreen, UpgradeMode::BlueGreen, UpgradeMode::Rolling][r.random_range(0..3)];
    upgrade.tag = chance_per_mille(r, 300).then(|| VERSION_TAG.to_owned());
    upgrade.canary =
        chance_per_mille(r, 300).then(|| between(r, Duration::from_secs(3), Duration::from_secs(9)));
    upgrade.tolerance = r.random_range(0..2);
    upgrade
}

fn random_leader_preference(r: &mut Random) -> LeaderPreference {
    let region = |node: usize| Selector::Tagged { key: "region".to_owned(), value: node.to_string() };
    let mut leader = LeaderPreference::default();
    let first = r.random_range(0..3);
    if chance_per_mille(r, 700) {
        leader.preferred.push(region(first));
    }
    if chance_per_mille(r, 700) {
        leader.avoided.push(region((first + 1) % 3));
    }
    leader.settle = between(r, Duration::from_secs(1), Duration::from_secs(8));
    leader
}
