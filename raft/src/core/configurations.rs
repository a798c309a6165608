//! The history of configurations, computed from the snapshot and the log.
//!
//! The latest configuration in the log applies, whether it is committed or not. Truncations, snapshots and restarts
//! recompute it. Applying configurations on commit, and storing them outside the log, have both lost members in other
//! implementations.

use raft_types::{Configuration, LogIndex, Server, ServerId};

use super::log::Log;
use super::message::{Entry, EntryKind, SnapshotMeta};
use super::summary;

/// The configurations in the snapshot and log, by index. The last one is active, committed or not. The list
/// is never empty: before bootstrap it holds an empty configuration at index zero.
#[derive(Debug)]
pub(super) struct Configurations(Vec<(LogIndex, Configuration)>);

impl Configurations {
    /// Returns a server as the latest configuration that has it lists it.
    pub(super) fn latest_listing(&self, id: &ServerId) -> Option<&Server> {
        self.0.iter().rev().find_map(|(_, configuration)| configuration.server(id))
    }

    /// `evicted` and `uncached` hold the configurations that are on disk but not in memory.
    pub(super) fn recompute(
        snapshot: Option<&SnapshotMeta>,
        evicted: &[(LogIndex, Configuration)],
        uncached: &[Entry],
        log: &Log,
    ) -> Self {
        let first = snapshot.map_or_else(
            || (LogIndex::ZERO, Configuration::default()),
            |meta| (meta.configuration_index, meta.configuration.clone().with_history(None)),
        );
        let mut all = Self(vec![first]);
        for (index, configuration) in evicted {
            all.push(*index, configuration.clone());
        }
        for (index, configuration) in summary::configurations(uncached) {
            all.push(index, configuration.clone());
        }
        for entry in log.iter_from(log.base().index.next()) {
            if let EntryKind::Configuration(configuration) = entry.kind() {
                all.push(entry.id.index, configuration.clone());
            }
        }
        all
    }

    /// Adds a configuration. A known index is skipped: the snapshot and the log hold the same entry.
    pub(super) fn push(&mut self, index: LogIndex, configuration: Configuration) {
        if index > self.latest().0 {
            let configuration = Self::inherit_cluster_id(configuration, self.latest().1.raw_cluster_id());
            self.0.push((index, configuration));
        }
    }

    /// Inherits the cluster id if the configuration was written by a server that knows none.
    fn inherit_cluster_id(configuration: Configuration, known: u64) -> Configuration {
        if configuration.raw_cluster_id() == 0 {
            configuration.with_raw_cluster_id(known)
        } else {
            configuration
        }
    }

    /// Whether `id` appears in no known configuration.
    pub(super) fn never_contained(&self, id: &ServerId) -> bool {
        self.0.iter().all(|(_, configuration)| configuration.server(id).is_none())
    }

    /// Sets the cluster id of all configurations that have none.
    pub(super) fn learn_cluster_id(&mut self, cluster_id: u64) {
        for (_, configuration) in self.0.iter_mut().filter(|(_, known)| known.cluster().is_none()) {
            *configuration = std::mem::take(configuration).with_raw_cluster_id(cluster_id);
        }
    }

    /// The configuration active at `index`, and all later ones.
    pub(super) fn since(&self, index: LogIndex) -> impl Iterator<Item = &Configuration> {
        let first = self.at(index).0;
        self.0.iter().filter(move |(at, _)| *at >= first).map(|(_, configuration)| configuration)
    }

    /// Whether there is a configuration at `index` and later ones changed only the cluster id.
    pub(super) fn unchanged_since(&self, index: LogIndex) -> bool {
        let (found, configuration) = self.at(index);
        found == index && self.since(index).all(|later| later == configuration)
    }

    pub(super) fn latest(&self) -> (LogIndex, &Configuration) {
        let (index, configuration) = self.0.last().expect("the configuration list is never empty");
        (*index, configuration)
    }

    /// The configuration active at `index`.
    pub(super) fn at(&self, index: LogIndex) -> (LogIndex, &Configuration) {
        let (found, configuration) =
            self.0.iter().rev().find(|(at, _)| *at <= index).unwrap_or_else(|| &self.0[0]);
        (*found, configuration)
    }

    pub(super) fn truncate_from(&mut self, index: LogIndex) {
        self.0.retain(|(at, _)| *at < index);
        assert!(
            !self.0.is_empty(),
            "only uncommitted entries are truncated, and one configuration is committed"
        );
    }

    /// Keeps only the configuration active at `index`, after a log reset.
    pub(super) fn truncate_after_reset(&mut self, index: LogIndex) {
        let (at, configuration) = self.at(index);
        self.0 = vec![(at, configuration.clone())];
    }

    /// Forgets the ones that a snapshot at `index` supersedes.
    pub(super) fn compact_through(&mut self, index: LogIndex) {
        let keep = self.0.iter().rposition(|(at, _)| *at <= index).unwrap_or(0);
        self.0.drain(..keep);
    }

    /// Replaces the configurations that a snapshot covers with the snapshot's, and keeps later ones.
    /// A snapshot without a cluster id inherits `cluster_id`.
    pub(super) fn replace(&mut self, meta: &SnapshotMeta, cluster_id: u64) {
        let configuration =
            Self::inherit_cluster_id(meta.configuration.clone().with_history(None), cluster_id);
        self.0.retain(|(at, _)| *at > meta.last.index);
        self.0.insert(0, (meta.configuration_index, configuration));
    }
}
