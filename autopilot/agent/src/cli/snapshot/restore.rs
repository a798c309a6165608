//! `snapshot restore`.

use std::io::{self, Seek};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;

use super::file::{open, read};
use crate::cli::args::ClientArgs;
use crate::cli::client::{Client, Method, Request};
use crate::cli::outcome::{CommandError, Outcome};
use crate::cli::progress::{ByteCounter, CountingReader, with_progress};

/// Minimum time to wait for the restore after the upload.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(600);

/// Arguments of `snapshot restore`.
#[derive(Debug, Clone, Args)]
pub(crate) struct RestoreArgs {
    /// Snapshot file written by snapshot save
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) fn run(args: &RestoreArgs) -> Result<Outcome, CommandError> {
    let client = args.client.client()?;
    let timeout = args.client.timeout();
    let file = args.file.clone();
    let size = open(&file)?.metadata().map_or(0, |meta| meta.len());
    let timed_out = client.timed_out(timeout);
    // The file is read twice: once to verify it and once to send it.
    let stall_timeout =
        move |transferred| if transferred < 2 * size { timeout } else { timeout.max(RESTORE_TIMEOUT) };
    let restored = with_progress("restoring", Some(client.clone()), stall_timeout, move |transferred| {
        restore(&client, &file, transferred)
    });
    restored.unwrap_or(Err(timed_out.into()))?;
    Ok(Outcome::line("Restored snapshot"))
}

/// Verifies the file, then uploads it.
pub(super) fn restore(client: &Client, path: &Path, transferred: &ByteCounter) -> Result<(), CommandError> {
    let failed = |error| CommandError::Input { what: path.display().to_string(), error };
    let mut file = open(path)?;
    // Read the whole file only to verify it, without counting keys by prefix.
    read(path, file.try_clone().map_err(failed)?, transferred, |_| None)?;
    file.rewind().map_err(failed)?;
    let size = file.metadata().map_err(failed)?.len();
    let request = Request::new(Method::Put, "/snapshot");
    let mut response =
        client.stream(&request, Some((size, Box::new(CountingReader::new(file, transferred)))))?;
    // The response body is empty.
    let _ = io::copy(&mut response, &mut io::sink());
    Ok(())
}
