//! How a backup relates to the cluster that finds it in its directory.
//!
//! Each scheduled backup records its history and the `cluster_name` in its `meta.json`. A backup without a recorded
//! history, or from more than 256 terms ago, is judged by the cluster id and the index in its name. It counts as forked
//! while that index is beyond the cluster's.

use raft::{History, Relation};
use serde::{Deserialize, Serialize};

/// Where a scheduled backup comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Lineage {
    pub(super) cluster_name: Option<String>,
    pub(super) history: History,
}

/// What a server knows about its own history.
#[derive(Clone, Debug)]
pub(super) enum Position {
    /// Raft has not started, so only the cluster id is known.
    Starting,
    At(Box<History>),
    /// The server is fenced or has a conflict. An operator has yet to choose the side that continues.
    Disputed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Branch {
    /// The backup is of this cluster or of its past.
    Own,
    /// It may hold writes that this cluster never had.
    Forked,
}

/// Returns the branch of a backup, or `None` if the server with the history `own` must leave it alone.
pub(super) fn branch(backup: &History, is_recorded: bool, own: &History) -> Option<Branch> {
    let is_known_cluster =
        backup.cluster() == own.cluster() || own.clusters().any(|id| Some(id) == backup.cluster());
    match backup.compare(own) {
        _ if !is_recorded && !is_known_cluster => None,
        Relation::Same | Relation::Behind => Some(Branch::Own),
        Relation::Forked { .. } => Some(Branch::Forked),
        // This server lags behind the one that took it.
        Relation::Ahead if is_recorded => None,
        Relation::Unrelated => None,
        _ if !is_known_cluster => None,
        _ if backup.last().index > own.last().index => Some(Branch::Forked),
        _ => Some(Branch::Own),
    }
}
