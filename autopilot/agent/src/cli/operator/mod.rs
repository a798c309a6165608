//! `operator`: autopilot and Raft membership.

mod autopilot;
mod configuration;
mod detach;
mod events;
pub(super) mod overrides;
mod plan;
mod raft;
mod recover;
mod replay;
mod restart;
mod sides;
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

pub(crate) fn run(command: &OperatorCommand, palette: Palette) -> Result<Outcome, CommandError> {
    match command {
        OperatorCommand::Autopilot(command) => autopilot::run(command, palette),
        OperatorCommand::Raft(command) => raft::run(command, palette),
    }
}
