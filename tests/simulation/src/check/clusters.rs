//! Checks that a server never stores or serves another cluster's data, and that every cluster is bootstrapped with a
//! cluster id (known failure mode M16 in `tests/simulation/catalogue.md`).
//!
//! Liveness is checked separately for each cluster.

use raft::core::{EntryKind, Write};
use raft::{Configuration, LogIndex};

use super::Verdict;
use crate::state_machine::{StateMachine, value};

/// The size of each cluster's range of client values.
const VALUES_PER_CLUSTER: u64 = 1 << 32;

/// Identifies the data of one cluster.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clusters {
    cluster: u64,
    /// Whether the cluster runs an older version, which bootstraps without a cluster id.
    legacy_bootstrap: bool,
}

impl Clusters {
    /// The checker for the cluster with this number.
    #[must_use]
    pub const fn new(cluster: u64, legacy_bootstrap: bool) -> Self {
        Self { cluster, legacy_bootstrap }
    }

    /// The start of this cluster's range of values. Its clients write the values above it.
    #[must_use]
    pub const fn value_offset(self) -> u64 {
        self.cluster * VALUES_PER_CLUSTER
    }

    fn check_value(self, id: &str, value: u64) -> Verdict {
        if value / VALUES_PER_CLUSTER == self.cluster {
            return Ok(());
        }
        Err(format!(
            "{id} of cluster {} holds {value}, which cluster {} wrote",
            self.cluster,
            value / VALUES_PER_CLUSTER
        ))
    }

    /// Checks a write that a server is about to persist.
    ///
    /// # Errors
    /// It contains another cluster's command, or starts a log without a cluster id.
    pub fn check_write(self, id: &str, write: &Write) -> Verdict {
        for entry in &write.entries {
            match &entry.kind {
                EntryKind::Command => self.check_value(id, value(entry))?,
                EntryKind::Configuration(configuration) if entry.id.index == LogIndex(1) => {
                    self.check_bootstrap(id, configuration)?;
                }
                EntryKind::Configuration(_) | EntryKind::Noop | EntryKind::Barrier => {}
            }
        }
        Ok(())
    }

    fn check_bootstrap(self, id: &str, configuration: &Configuration) -> Verdict {
        if configuration.cluster().is_some() || self.legacy_bootstrap {
            return Ok(());
        }
        Err(format!("{id} starts a log without a cluster id"))
    }

    /// Checks a state that a server stores or a client reads.
    ///
    /// # Errors
    /// It contains a value that another cluster wrote.
    pub fn check_state(self, id: &str, machine: &StateMachine) -> Verdict {
        machine.values.iter().try_for_each(|value| self.check_value(id, *value))
    }
}
