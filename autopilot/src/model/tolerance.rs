//! Failure tolerance in terms of failure domains.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// How many whole failure domains, such as zones or racks, may be lost at once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DomainTolerance {
    /// How many domains can fail without loss of quorum, in the worst case.
    pub worst: usize,
    /// The same in the best case. In both, a voter without a domain counts as its own domain.
    pub best: usize,
    /// The domains with voters or members, by name.
    pub domains: BTreeMap<String, DomainState>,
}

/// One failure domain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DomainState {
    /// How many of its servers vote.
    pub voters: usize,
    /// How many of those are healthy.
    pub healthy_voters: usize,
    /// How many of its servers are standbys.
    pub standbys: usize,
    /// Whether the cluster keeps quorum if only this domain fails.
    pub expendable: bool,
}
