//! `operator raft detach`: marks a copy of a data directory, so that it starts as a cluster of its own.

use std::io::{self, Write};
use std::path::PathBuf;

use autopilot_node::DetachRequest;
use clap::Args;

use super::recover::is_confirmed;
use crate::cli::outcome::{CommandError, Outcome};

#[derive(Debug, Clone, Args)]
pub(crate) struct DetachArgs {
    /// The copied data directory; no server may be running on it
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Detach without asking
    #[arg(long)]
    yes: bool,
}

pub(super) fn run(args: &DetachArgs) -> Result<Outcome, CommandError> {
    let path = args.data_dir.display();
    let failed = |error| CommandError::Aborted(format!("cannot detach {path}: {error}"));
    let request = DetachRequest::new(&args.data_dir).map_err(failed)?;
    // Standard output holds only the result.
    let _ = writeln!(
        io::stderr(),
        "{path} holds the data of server {}. Once detached, it can never rejoin that server's cluster.",
        request.server_id()
    );
    if !args.yes && !is_confirmed("detach") {
        return Err(CommandError::Aborted(
            "detaching was not confirmed, and nothing was changed; type yes, or pass --yes".to_owned(),
        ));
    }
    let file = request.submit().map_err(failed)?;
    Ok(Outcome::line(format!(
        "The next start makes this data a separate cluster. To withdraw that, remove the file {}",
        file.display()
    )))
}
