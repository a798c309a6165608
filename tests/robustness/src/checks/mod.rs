//! The checks, except those that belong to a routine. A violation's code starts with the name of its check.

pub(crate) mod availability;
pub(crate) mod backups;
mod growth;
pub(crate) mod healing;
pub(crate) mod history;
pub mod porcupine;
mod resources;
pub(crate) mod split_brain;
pub(crate) mod tolerance;

use crate::cluster::Cluster;

/// The checks that apply at all times.
#[derive(Default)]
pub(crate) struct Monitors {
    backups: backups::Deliveries,
    rebuilds: healing::Rebuilds,
    resources: resources::Resources,
    zones: tolerance::Zones,
}

impl Monitors {
    /// Call this once a second.
    pub(crate) fn check(&mut self, cluster: &Cluster) {
        availability::check(cluster);
        self.zones.check(cluster);
        healing::check_replacement(cluster);
        healing::check_servers_run(cluster);
        self.rebuilds.check(cluster);
        split_brain::check(cluster);
        self.resources.check(cluster);
        self.backups.check(cluster);
    }
}
