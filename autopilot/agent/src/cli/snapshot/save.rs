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
use super::watched::{Moved, Moving, watched};
use crate::cli::args::ClientArgs;
use crate::cli::client::{Client, Method, Request};
use crate::cli::outcome::{Outcome, VerbError};

/// Arguments of `snapshot save`.
#[derive(Debug, Clone, Args)]
pub(crate) struct SaveArgs {
    /// Output file; an existing file is replaced only after the new one is verified
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Comma-separated fields to append to the file name, before the extension
    #[arg(long, value_enum, value_delimiter = ',', value_name = "WHAT")]
    append_filename: Vec<Part>,
    #[command(flatten)]
    client: ClientArgs,
}

/// A property of the queried server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Server version
    Version,
    /// Datacenter
    Dc,
    /// Node name
    Node,
    /// leader or follower
    Status,
}

pub(super) fn run(args: &SaveArgs) -> Result<Outcome, VerbError> {
    let client = args.client.client()?;
    let file = named(&client, &args.file, &args.append_filename)?;
    let silent = args.client.timeout();
    let given_up = client.silent(silent);
    let saved = watched("saving", |_| silent, move |moved| save(&client, &file, moved));
    let meta = saved.unwrap_or(Err(given_up.into()))?;
    let index = meta.index;
    Ok(Outcome::line(match meta.is_decoded() || meta.application() == Application::AGENT {
        true => format!("Saved and verified snapshot to index {index}"),
        false => format!(
            "Saved snapshot to index {index}; its checksums match, but the application has not decoded it"
        ),
    }))
}

/// Appends the requested fields to the file name, in Consul's order.
fn named(client: &Client, file: &Path, parts: &[Part]) -> Result<PathBuf, VerbError> {
    if parts.is_empty() {
        return Ok(file.to_owned());
    }
    let this: Value = client.json(&Request::new(Method::Get, "/agent/self"))?;
    let mut name = file.file_stem().unwrap_or_default().to_owned();
    for part in Part::value_variants().iter().filter(|part| parts.contains(part)) {
        let text = match part {
            Part::Version => this["Config"]["Version"].as_str(),
            Part::Dc => this["Config"]["Datacenter"].as_str(),
            Part::Node => this["Config"]["NodeName"].as_str(),
            Part::Status if this["Stats"]["consul"]["leader"] == "true" => Some("leader"),
            Part::Status => Some("follower"),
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
pub(super) fn save(client: &Client, file: &Path, moved: &Moved) -> Result<Meta, VerbError> {
    let unverified = Unverified::new(file)?;
    let failed = |error| VerbError::Output { what: unverified.path.display().to_string(), error };
    let request = Request::new(Method::Get, "/snapshot").flag("stale", client.is_stale());
    let mut answer = Moving::new(client.stream(&request, None)?, moved);
    let mut out = &unverified.file;
    io::copy(&mut answer, &mut out).and_then(|_| out.sync_all()).map_err(failed)?;
    let (meta, _) = read(&unverified.path, open(&unverified.path)?, moved, |_| None)?;
    unverified.rename(file)?;
    Ok(meta)
}

/// A temporary file that is deleted on drop unless it has been renamed.
struct Unverified {
    path: PathBuf,
    file: File,
}

impl Unverified {
    fn new(file: &Path) -> Result<Self, VerbError> {
        let failed = |path: &Path, error| VerbError::Output { what: path.display().to_string(), error };
        if file.metadata().is_ok_and(|there| !there.is_file()) {
            return Err(failed(file, io::Error::other("it exists and is not a regular file")));
        }
        // Concurrent saves to the same name use separate temporary files; the last rename wins.
        let mut path = file.as_os_str().to_owned();
        path.push(format!(".unverified-{}", std::process::id()));
        let path = PathBuf::from(path);
        let opened = File::options().write(true).create(true).truncate(true).mode(0o600).open(&path);
        Ok(Self { file: opened.map_err(|error| failed(&path, error))?, path })
    }

    fn rename(&self, file: &Path) -> Result<(), VerbError> {
        let folder = file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        std::fs::rename(&self.path, file)
            .and_then(|()| File::open(folder)?.sync_all())
            .map_err(|error| VerbError::Output { what: file.display().to_string(), error })
    }
}

impl Drop for Unverified {
    fn drop(&mut self) {
        // Already gone if it was renamed.
        let _ = std::fs::remove_file(&self.path);
    }
}
