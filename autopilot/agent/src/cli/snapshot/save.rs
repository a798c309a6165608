//! `snapshot save`.

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Duration;

use autopilot_node::Application;
use autopilot_node::backup::Meta;
use clap::{Args, ValueEnum};
use serde_json::Value;

use super::file::{CopyError, copy};
use crate::cli::args::ClientArgs;
use crate::cli::client::{Client, Method, Request};
use crate::cli::outcome::{CommandError, Outcome};
use crate::cli::output::{self, Output};
use crate::cli::progress::with_progress;

/// Arguments of `snapshot save`.
#[derive(Debug, Clone, Args)]
pub(crate) struct SaveArgs {
    /// Output file, or - for standard output; an existing file is replaced only after the new one is verified
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Comma-separated fields to append to the file name, before the extension
    #[arg(long, value_enum, value_delimiter = ',', value_name = "WHAT")]
    append_filename: Vec<NameSuffix>,
    #[command(flatten)]
    client: ClientArgs,
}

/// A property of the queried server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum NameSuffix {
    /// Server version
    Version,
    /// Datacenter
    Dc,
    /// Node name
    Node,
    /// leader or follower
    Status,
}

pub(super) fn run(args: &SaveArgs) -> Result<Outcome, CommandError> {
    let client = args.client.client()?;
    let file = with_suffixes(&client, &args.file, &args.append_filename)?;
    let uses_stdout = output::is_stdout(&file);
    let meta = save(&client, &file, args.client.timeout())?;
    let index = meta.index;
    // If the server's application has decoded the state, or is the built-in key-value store, more than the checksums
    // were verified.
    let message = match meta.is_decoded() || meta.application() == Application::AGENT {
        true => format!("Saved and verified snapshot to index {index}"),
        false => format!(
            "Saved snapshot to index {index}; its checksums match, but the application has not decoded it"
        ),
    };
    Ok(if uses_stdout { Outcome::default().with_note(Some(message)) } else { Outcome::line(message) })
}

/// Appends the requested fields to the file name, in Consul's order.
fn with_suffixes(client: &Client, file: &Path, suffixes: &[NameSuffix]) -> Result<PathBuf, CommandError> {
    if suffixes.is_empty() {
        return Ok(file.to_owned());
    }
    if output::is_stream(file) {
        return Err(CommandError::output(
            file,
            io::Error::other("a stream has no name; omit --append-filename"),
        ));
    }
    let agent: Value = client.json(&Request::new(Method::Get, "/agent/self"))?;
    let mut name = file.file_stem().unwrap_or_default().to_owned();
    for suffix in NameSuffix::value_variants().iter().filter(|suffix| suffixes.contains(suffix)) {
        let text = match suffix {
            NameSuffix::Version => agent["Config"]["Version"].as_str(),
            NameSuffix::Dc => agent["Config"]["Datacenter"].as_str(),
            NameSuffix::Node => agent["Config"]["NodeName"].as_str(),
            NameSuffix::Status if agent["Stats"]["consul"]["leader"] == "true" => Some("leader"),
            NameSuffix::Status => Some("follower"),
        };
        name.push("-");
        // Names may contain characters that are invalid in a file name.
        name.push(text.unwrap_or_default().replace(['/', '\0'], "_"));
    }
    if let Some(extension) = file.extension() {
        name.push(".");
        name.push(extension);
    }
    Ok(file.with_file_name(name))
}

/// Returns the snapshot's metadata.
pub(super) fn save(client: &Client, path: &Path, timeout: Duration) -> Result<Meta, CommandError> {
    let failed = |error| CommandError::output(path, error);
    let output = Output::create(path, 0o600).map_err(failed)?;
    if output.file.is_terminal() {
        return Err(failed(io::Error::other("it is a terminal; redirect it, or name a file")));
    }
    let server = client.clone();
    let sink = output.file.try_clone().map_err(failed)?;
    let copied = with_progress("taking a snapshot", Some(client.clone()), timeout, move |progress| {
        let request = Request::new(Method::Get, "/snapshot").flag("stale", server.is_stale());
        server
            .stream(&request, None)
            .map(|response| copy(response, progress.local(sink), progress, "downloading and verifying"))
    });
    let download = format!("the download from {}", client.base_url());
    let meta = copied.ok_or_else(|| client.timed_out(timeout))??.map_err(|error| match error {
        CopyError::Source(error) => CommandError::Aborted(format!(
            "{download} failed: {error}; no backup was saved, and it is safe to retry"
        )),
        CopyError::Sink(error) => failed(error),
        CopyError::Invalid(error) => CommandError::Snapshot { file: download, error },
    })?;
    let finished = with_progress("syncing", None, Duration::MAX, |_| output.finish());
    finished.expect("finishing does not panic").map_err(failed)?;
    Ok(meta)
}
