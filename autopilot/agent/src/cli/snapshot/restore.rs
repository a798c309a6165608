//! `snapshot restore`.

use std::io::{self, Seek};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;

use super::file::{open, read};
use super::watched::{Moved, Moving, watched};
use crate::cli::args::ClientArgs;
use crate::cli::client::{Client, Method, Request};
use crate::cli::outcome::{Outcome, VerbError};

/// Minimum time to wait for the restore after the upload.
const RESTORED_WITHIN: Duration = Duration::from_secs(600);

/// Arguments of `snapshot restore`.
#[derive(Debug, Clone, Args)]
pub(crate) struct RestoreArgs {
    /// Snapshot file written by snapshot save
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) fn run(args: &RestoreArgs) -> Result<Outcome, VerbError> {
    let client = args.client.client()?;
    let timeout = args.client.timeout();
    let file = args.file.clone();
    let size = open(&file)?.metadata().map_or(0, |meta| meta.len());
    let given_up = client.silent(timeout);
    // The file is read twice: once to verify it and once to send it.
    let patience = move |moved| if moved < 2 * size { timeout } else { timeout.max(RESTORED_WITHIN) };
    let restored = watched("restoring", patience, move |moved| restore(&client, &file, moved));
    restored.unwrap_or(Err(given_up.into()))?;
    Ok(Outcome::line("Restored snapshot"))
}

/// Verifies the file, then uploads it.
pub(super) fn restore(client: &Client, path: &Path, moved: &Moved) -> Result<(), VerbError> {
    let failed = |error| VerbError::Input { what: path.display().to_string(), error };
    let mut file = open(path)?;
    read(path, file.try_clone().map_err(failed)?, moved, |_| None)?;
    file.rewind().map_err(failed)?;
    let size = file.metadata().map_err(failed)?.len();
    let request = Request::new(Method::Put, "/snapshot");
    let mut answer = client.stream(&request, Some((size, Box::new(Moving::new(file, moved)))))?;
    // The response body is empty.
    let _ = io::copy(&mut answer, &mut io::sink());
    Ok(())
}
