//! Keeps a majority from settling a difference that a deploy may have caused.
//!
//! Two builds may apply a command differently. The servers of one build are then all wrong in the same way, however many
//! they are, and the server that they outvote may be the one that acknowledged the write.

use std::collections::{BTreeMap, BTreeSet};

use raft_types::{Configuration, ServerId};
use serde::{Deserialize, Serialize};

use crate::digest::{self, Digest};

/// What one server knows about the builds since the replicas last agreed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Builds {
    /// Whether its own build has changed since then, even if it has changed back.
    pub has_changed: bool,
    /// The builds that the members ran then. Empty if this server was not among them.
    pub agreed: BTreeSet<u64>,
}

impl Builds {
    /// Returns whether the digests differ, and a deploy may be the cause. No state may then count as independent.
    #[must_use]
    pub fn may_explain(
        configuration: &Configuration,
        digests: &BTreeMap<ServerId, Digest>,
        members: &[Self],
    ) -> bool {
        if matches!(
            digest::compare(configuration, digests),
            digest::Verdict::Agree | digest::Verdict::Incomplete
        ) {
            return false;
        }
        // A deploy that replaces machines changes no server's build, but it changes the members'.
        let running: BTreeSet<u64> = digests.values().map(|it| it.program).collect();
        for member in members {
            if member.has_changed || !(member.agreed.is_empty() || member.agreed == running) {
                return true;
            }
        }
        // If a whole build differs from the majority, another server that differs may have copied its state.
        let majority = digest::majority(configuration, digests);
        let in_majority = digests.values().filter(|it| Some(it.state) == majority);
        running.len() > 1 && in_majority.map(|it| it.program).collect::<BTreeSet<_>>() != running
    }
}
