//! `operator`: autopilot and Raft membership.

// The list of `operator autopilot` subcommands, and `state` and `health`.
mod autopilot;
// `get-config` and `set-config`, for autopilot's configuration.
mod configuration;
mod events;
// Manual exceptions to autopilot's decisions, such as `drain` and `pause`.
pub(super) mod overrides;
// `explain`, `plan` and `apply`: previews and applies autopilot's changes.
mod plan;
mod raft;
// Recovers from quorum loss.
mod recover;
// Checks whether autopilot would have acted differently with another configuration.
mod replay;
// `rolling-restart`.
mod restart;
// Compares hashes of the servers' state machines.
mod verify;

use clap::Subcommand;

use super::outcome::{CommandError, Outcome};
use super::render::Palette;

/// `operator`.
#[derive(Debug, Clone, Subcommand)]
pub(crate) enum OperatorCommand {
    /// Inspect and configure autopilot
    #[command(subcommand)]
    Autopilot(autopilot::AutopilotCommand),
    /// Inspect and change the Raft peers
    #[command(subcommand)]
    Raft(raft::RaftCommand),
}

/// Runs a subcommand.
pub(crate) fn run(command: &OperatorCommand, palette: Palette) -> Result<Outcome, CommandError> {
    match command {
        OperatorCommand::Autopilot(command) => autopilot::run(command, palette),
        OperatorCommand::Raft(command) => raft::run(command, palette),
    }
}
