//! `snapshot restore`.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use clap::Args;

use super::file::{CopyError, copy};
use crate::cli::args::ClientArgs;
use crate::cli::client::{Client, Method, Request};
use crate::cli::outcome::{CommandError, Outcome, source_name};
use crate::cli::progress::{Progress, with_progress};

/// Minimum time to wait for the restore after the upload.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(600);

/// Arguments of `snapshot restore`.
#[derive(Debug, Clone, Args)]
pub(crate) struct RestoreArgs {
    /// Snapshot file written by snapshot save; - for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) fn run(args: &RestoreArgs) -> Result<Outcome, CommandError> {
    let client = args.client.client()?;
    let timeout = args.client.timeout();
    let file = args.file.clone();
    let timed_out = client.timed_out(timeout);
    let restore = if file.is_file() && !raft_files::is_stream(&file) { restore_file } else { restore_stream };
    let restored = with_progress("reading", Some(client.clone()), timeout, move |progress| {
        restore(&client, &file, progress)
    });
    restored.unwrap_or(Err(timed_out.into()))?;
    Ok(Outcome::line("Restored snapshot"))
}

/// Verifies the file, then uploads it.
pub(super) fn restore_file(client: &Client, path: &Path, progress: &Progress) -> Result<(), CommandError> {
    let failed = |error| CommandError::input(path, error);
    let mut file = File::open(path).map_err(failed)?;
    copy(progress.local(&file), io::sink(), progress, "verifying").map_err(|error| unusable(path, error))?;
    let size = file.stream_position().map_err(failed)?;
    file.rewind().map_err(failed)?;
    let body =
        FileBody { rest: progress.reading("uploading", size, file).take(size), progress: progress.clone() };
    upload(client, Some(size), body)
}

/// Verifies a stream while it uploads it, which needs neither memory nor a writable disk. The server restores only after
/// the end of the upload, and that is sent only for a valid snapshot.
fn restore_stream(client: &Client, path: &Path, progress: &Progress) -> Result<(), CommandError> {
    let failed = |error| CommandError::input(path, error);
    // The server drops an idle upload, and the other program may first ask for a passphrase.
    progress.phase("waiting for input", Duration::MAX);
    let mut source = BufReader::new(progress.local(raft_files::open(path).map_err(failed)?));
    source.fill_buf().map_err(failed)?;
    progress.phase("connecting", Duration::ZERO);
    let (body, sink) = io::pipe().map_err(failed)?;
    let (approve, approval) = mpsc::channel();
    let client = client.clone();
    let uploading =
        std::thread::spawn(move || upload(&client, None, body.chain(EndOnApproval(Some(approval)))));
    match copy(source, sink, progress, "verifying and uploading") {
        Ok(_) => drop(approve.send(())),
        // The upload has failed, and has the better error.
        Err(CopyError::Sink(_)) => {}
        Err(error) => return Err(unusable(path, error)),
    }
    drop(approve);
    progress.phase("restoring", RESTORE_TIMEOUT);
    uploading.join().expect("the upload does not panic")
}

fn upload(client: &Client, size: Option<u64>, body: impl Read + 'static) -> Result<(), CommandError> {
    // The response body is empty.
    client.stream(&Request::new(Method::Put, "/snapshot"), Some((size, Box::new(body))))?;
    Ok(())
}

fn unusable(path: &Path, error: CopyError) -> CommandError {
    match error {
        CopyError::Source(error) | CopyError::Sink(error) => CommandError::input(path, error),
        CopyError::Invalid(error) => CommandError::Snapshot { file: source_name(path), error },
    }
}

/// Starts the last phase when the file has been sent.
struct FileBody<R> {
    rest: io::Take<R>,
    progress: Progress,
}

impl<R: Read> Read for FileBody<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.rest.read(out)?;
        if self.rest.limit() == 0 {
            self.progress.phase("restoring", RESTORE_TIMEOUT);
        }
        Ok(count)
    }
}

/// Ends a stream when it gets a message, and breaks it if the sender is dropped instead.
struct EndOnApproval(Option<mpsc::Receiver<()>>);

impl Read for EndOnApproval {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        if let Some(approval) = &self.0 {
            approval.recv().map_err(io::Error::other)?;
        }
        self.0 = None;
        Ok(0)
    }
}
