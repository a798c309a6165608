//! `snapshot save`: writes a temporary file, verifies it, and only then renames it.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use autopilot_node::Application;
use autopilot_node::backup::Meta;
use clap::{Args, ValueEnum};
use serde_json::Value;

use super::file::{open, read};
use crate::cli::args::ClientArgs;
use crate::cli::client::{Client, Method, Request};
use crate::cli::outcome::{CommandError, Outcome};
use crate::cli::progress::{ByteCounter, CountingReader, with_progress};

/// Arguments of `snapshot save`.
#[derive(Debug, Clone, Args)]
pub(crate) struct SaveArgs {
    /// Output file; an existing file is replaced only after the new one is verified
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
    let timeout = args.client.timeout();
    let timed_out = client.timed_out(timeout);
    let saved = with_progress(
        "saving",
        Some(client.clone()),
        |_| timeout,
        move |transferred| save(&client, &file, transferred),
    );
    let meta = saved.unwrap_or(Err(timed_out.into()))?;
    let index = meta.index;
    // If the server's application has decoded the state, or is the built-in key-value store, more than the checksums
    // were verified.
    Ok(Outcome::line(match meta.is_decoded() || meta.application() == Application::AGENT {
        true => format!("Saved and verified snapshot to index {index}"),
        false => format!(
            "Saved snapshot to index {index}; its checksums match, but the application has not decoded it"
        ),
    }))
}

/// Appends the requested fields to the file name, in Consul's order.
fn with_suffixes(client: &Client, file: &Path, suffixes: &[NameSuffix]) -> Result<PathBuf, CommandError> {
    if suffixes.is_empty() {
        return Ok(file.to_owned());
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
pub(super) fn save(client: &Client, file: &Path, transferred: &ByteCounter) -> Result<Meta, CommandError> {
    let temp = TempFile::new(file)?;
    let failed = |error| CommandError::Output { what: temp.path.display().to_string(), error };
    let request = Request::new(Method::Get, "/snapshot").flag("stale", client.is_stale());
    let mut response = CountingReader::new(client.stream(&request, None)?, transferred);
    let mut out = &temp.file;
    io::copy(&mut response, &mut out).and_then(|_| out.sync_all()).map_err(failed)?;
    let (meta, _) = read(&temp.path, open(&temp.path)?, transferred, |_| None)?;
    temp.rename(file)?;
    Ok(meta)
}

/// A temporary file that is deleted on drop unless it has been renamed.
struct TempFile {
    path: PathBuf,
    file: File,
}

impl TempFile {
    fn new(file: &Path) -> Result<Self, CommandError> {
        let failed = |path: &Path, error| CommandError::Output { what: path.display().to_string(), error };
        if file.metadata().is_ok_and(|existing| !existing.is_file()) {
            return Err(failed(file, io::Error::other("it exists and is not a regular file")));
        }
        // Concurrent saves to the same name use separate temporary files; the last rename wins.
        let mut path = file.as_os_str().to_owned();
        path.push(format!(".unverified-{}", std::process::id()));
        let path = PathBuf::from(path);
        let opened = File::options().write(true).create(true).truncate(true).mode(0o600).open(&path);
        Ok(Self { file: opened.map_err(|error| failed(&path, error))?, path })
    }

    fn rename(&self, file: &Path) -> Result<(), CommandError> {
        let dir = file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        std::fs::rename(&self.path, file)
            .and_then(|()| File::open(dir)?.sync_all())
            .map_err(|error| CommandError::Output { what: file.display().to_string(), error })
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        // Already gone if it was renamed.
        let _ = std::fs::remove_file(&self.path);
    }
}
