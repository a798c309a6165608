//! `operator`: autopilot and Raft membership.

mod autopilot;
mod configuration;
mod events;
pub(super) mod orders;
mod plan;
mod raft;
mod recover;
mod replay;
mod restart;
mod verify;

use clap::Subcommand;

use super::outcome::{Outcome, VerbError};
use super::render::Palette;

/// `operator`.
#[derive(Debug, Clone, Subcommand)]
pub(crate) enum OperatorVerb {
    /// Inspect and configure autopilot
    #[command(subcommand)]
    Autopilot(autopilot::AutopilotVerb),
    /// Inspect and change the Raft peers
    #[command(subcommand)]
    Raft(raft::RaftVerb),
}

/// Runs a subcommand.
pub(super) fn run(verb: &OperatorVerb, palette: Palette) -> Result<Outcome, VerbError> {
    match verb {
        OperatorVerb::Autopilot(verb) => autopilot::run(verb, palette),
        OperatorVerb::Raft(verb) => raft::run(verb, palette),
    }
}
