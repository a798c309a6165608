//! M16: what one cluster acknowledged is never on, or read from, a server of another one; and every cluster is founded with an id
//! by which its servers can tell.
//!
//! That both go on electing and committing is judged for each of them as for one that is alone (V1 to V7).

use raft::core::{EntryKind, Write};
use raft::{Configuration, LogIndex};

use super::Verdict;
use crate::state_machine::{StateMachine, value};

/// How many values clients of one cluster may write.
const VALUES: u64 = 1 << 32;

/// Whose values these are.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clusters {
    cluster: u64,
    /// Of an older version, which founds clusters without an id.
    older: bool,
}

impl Clusters {
    /// What belongs to the cluster of this number.
    #[must_use]
    pub const fn of(cluster: u64, older: bool) -> Self {
        Self { cluster, older }
    }

    /// The number before the first value that clients of this cluster write.
    #[must_use]
    pub const fn before_values(self) -> u64 {
        self.cluster * VALUES
    }

    fn owns(self, who: &str, value: u64) -> Verdict {
        if value / VALUES == self.cluster {
            return Ok(());
        }
        Err(format!(
            "{who} of cluster {} holds {value}, which cluster {} wrote",
            self.cluster,
            value / VALUES
        ))
    }

    /// Judges what a server is about to write.
    ///
    /// # Errors
    /// A command of another cluster, or a log that begins without an id.
    pub fn writes(self, who: &str, write: &Write) -> Verdict {
        for entry in &write.entries {
            match &entry.kind {
                EntryKind::Command => self.owns(who, value(entry))?,
                EntryKind::Configuration(configuration) if entry.id.index == LogIndex(1) => {
                    self.founds(who, configuration)?;
                }
                EntryKind::Configuration(_) | EntryKind::Noop | EntryKind::Barrier => {}
            }
        }
        Ok(())
    }

    fn founds(self, who: &str, configuration: &Configuration) -> Verdict {
        if configuration.cluster().is_some() || self.older {
            return Ok(());
        }
        Err(format!("{who} begins a log that does not say of which cluster it is"))
    }

    /// Judges a state that a server stores, or that a client reads.
    ///
    /// # Errors
    /// It holds something that another cluster wrote.
    pub fn holds(self, who: &str, machine: &StateMachine) -> Verdict {
        machine.values.iter().try_for_each(|value| self.owns(who, *value))
    }
}
