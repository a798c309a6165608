//! `snapshot`: backups of the whole cluster.

mod file;
mod inspect;
mod restore;
mod save;
mod watched;

use clap::Subcommand;

use super::outcome::{Outcome, VerbError};

/// `snapshot`.
#[derive(Debug, Clone, Subcommand)]
pub(crate) enum SnapshotVerb {
    /// Save a snapshot of the cluster state to a file and verify it
    Save(save::SaveArgs),
    /// Replace the cluster's keys and autopilot configuration with those of a snapshot
    Restore(restore::RestoreArgs),
    /// Verify a snapshot file and summarize its contents
    Inspect(inspect::InspectArgs),
}

/// Runs a `snapshot` subcommand.
pub(crate) fn run(verb: &SnapshotVerb) -> Result<Outcome, VerbError> {
    match verb {
        SnapshotVerb::Save(args) => save::run(args),
        SnapshotVerb::Restore(args) => restore::run(args),
        SnapshotVerb::Inspect(args) => inspect::run(args),
    }
}

#[cfg(test)]
mod tests;
