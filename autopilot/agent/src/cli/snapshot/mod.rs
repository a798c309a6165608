//! `snapshot`: backups of the whole cluster.
//!
//! On a terminal, `save` and `restore` show their phase after one second, with its total where that is known. An archive's
//! `meta.json` has the keys of hashicorp/raft, plus `"Product": "autopilot"`. A truncated download is not a valid archive.

mod file;
mod inspect;
mod restore;
mod save;

use clap::Subcommand;

use super::outcome::{CommandError, Outcome};

/// `snapshot`.
#[derive(Debug, Clone, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Save a snapshot of the cluster state to a file and verify it
    Save(save::SaveArgs),
    /// Replace the cluster's keys and autopilot configuration with those of a snapshot
    Restore(restore::RestoreArgs),
    /// Verify a snapshot file and summarize its contents
    Inspect(inspect::InspectArgs),
}

pub(crate) fn run(command: &SnapshotCommand) -> Result<Outcome, CommandError> {
    match command {
        SnapshotCommand::Save(args) => save::run(args),
        SnapshotCommand::Restore(args) => restore::run(args),
        SnapshotCommand::Inspect(args) => inspect::run(args),
    }
}

#[cfg(test)]
mod tests;
