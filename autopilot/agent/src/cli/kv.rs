//! `kv`: the replicated key-value store.
//!
//! In every command but `import`, `/a` finds both `a` and `/a`. If both exist, `export` and listings show both. A proxy
//! that merges slashes hides `/a`.

use std::io::{self, IsTerminal, Write};

use autopilot_operator::http::params::encode_path;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use raft_files::Kind;

use super::kv_json::{self, ExportArgs, ImportArgs};
use super::render::{json, sanitize};
use super::{data, spellings};
use crate::cli::args::{ClientArgs, CommonArgs};
use crate::cli::client::{Client, Method, Request};
use crate::cli::outcome::{CommandError, Format, Outcome};
use crate::http::entry::KvEntry;

/// `kv`.
#[derive(Debug, Clone, Subcommand)]
pub(crate) enum KvCommand {
    /// Read a key, or all keys with a prefix
    Get(GetArgs),
    /// Write a value
    Put(PutArgs),
    /// Delete a key, or all keys with a prefix
    Delete(DeleteArgs),
    /// Export all keys with a prefix as JSON, for kv import
    Export(ExportArgs),
    /// Import the output of kv export or consul kv export
    Import(ImportArgs),
}

/// Arguments of `kv get`.
#[derive(Debug, Clone, Args)]
pub(crate) struct GetArgs {
    /// The key, or the prefix with --recurse and --keys
    #[arg(default_value = "")]
    key: String,
    /// Also show the key's indexes, flags and session
    #[arg(long)]
    detailed: bool,
    /// Show all keys with the prefix, and their values
    #[arg(long)]
    recurse: bool,
    /// List only the key names with the prefix; with --recurse, at every depth
    #[arg(long)]
    keys: bool,
    /// With --keys: list keys only up to this separator; empty lists every key
    #[arg(long, default_value = "/", requires = "keys")]
    separator: String,
    /// Print values in base64, for binary data
    #[arg(long, conflicts_with = "keys")]
    base64: bool,
    #[command(flatten)]
    common: CommonArgs,
}

/// Arguments of `kv put`.
#[derive(Debug, Clone, Args)]
pub(crate) struct PutArgs {
    /// The key
    key: String,
    /// The value, @FILE to read it from a file, or - to read it from standard input
    #[arg(default_value = "", allow_hyphen_values = true)]
    value: String,
    /// Decode the value from base64
    #[arg(long)]
    base64: bool,
    /// Opaque number stored with the key, for the application's use
    #[arg(long, value_name = "NUMBER")]
    flags: Option<u64>,
    /// Lock the key with --session; fails if another session holds it
    #[arg(long, group = "locking", requires = "session", conflicts_with = "cas")]
    acquire: bool,
    /// Unlock the key, which --session must hold
    #[arg(long, group = "locking", requires = "session", conflicts_with = "cas")]
    release: bool,
    /// The session id for --acquire or --release
    #[arg(long, value_name = "ID", requires = "locking")]
    session: Option<String>,
    #[command(flatten)]
    compare: CompareArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// Arguments of `kv delete`.
#[derive(Debug, Clone, Args)]
pub(crate) struct DeleteArgs {
    /// The key, or the prefix with --recurse
    key: String,
    /// Delete all keys with the prefix
    #[arg(long, conflicts_with = "cas")]
    recurse: bool,
    #[command(flatten)]
    compare: CompareArgs,
    #[command(flatten)]
    client: ClientArgs,
}

/// Check-and-set flags.
#[derive(Debug, Clone, Args)]
pub(crate) struct CompareArgs {
    /// Check-and-set: proceed only if the key is still at --modify-index; 0 means that it must not exist
    #[arg(long, requires = "modify_index")]
    cas: bool,
    /// The key's ModifyIndex, as kv get --detailed shows it
    #[arg(long, value_name = "INDEX", requires = "cas")]
    modify_index: Option<u64>,
}

pub(crate) fn run(command: &KvCommand) -> Result<Outcome, CommandError> {
    match command {
        KvCommand::Get(args) => get(&args.common.client()?, args, io::stdout().is_terminal()),
        KvCommand::Put(args) => {
            let value = value(args)?;
            put(&args.client.client()?, args, value)
        }
        KvCommand::Delete(args) => delete(&args.client.client()?, args),
        KvCommand::Export(args) => kv_json::export(args),
        KvCommand::Import(args) => kv_json::import(args),
    }
}

/// The path of a key, without leading slashes as in Consul's command line.
pub(super) fn path(key: &str) -> String {
    format!("/kv/{}", encode_path(key.trim_start_matches('/')))
}

/// Control characters in keys are replaced only on a terminal.
fn get(client: &Client, args: &GetArgs, terminal: bool) -> Result<Outcome, CommandError> {
    let name = |key: &str| if terminal { sanitize(key) } else { key.to_owned() };
    let use_separator = args.keys && !args.recurse && !args.separator.is_empty();
    let separator = use_separator.then_some(args.separator.as_str());
    let request = |path| {
        Request::new(Method::Get, path)
            .flag("recurse", args.recurse && !args.keys)
            .flag("keys", args.keys)
            .parameter("separator", separator)
    };
    let ((request, body), warning) = if args.recurse || args.keys {
        (spellings::list(client, &args.key, request)?, None)
    } else {
        let (path, warning) = spellings::key_path(client, &args.key)?;
        let request = request(path);
        let response = client.send(&request)?;
        match response.status {
            200 => ((request, response.body), warning),
            404 if response.body.is_empty() => return Err(CommandError::NoKey(args.key.clone())),
            _ => return Err(client.refused(&request, &response).into()),
        }
    };
    if args.common.format() == Format::Json {
        return Ok(Outcome::text(json(&body)).with_note(warning));
    }
    if args.keys {
        let keys: Vec<String> = client.decode(&request, &body)?;
        return Ok(Outcome::text(keys.iter().map(|key| name(key) + "\n").collect::<String>()));
    }
    let entries: Vec<KvEntry> = client.decode(&request, &body)?;
    let mut out = Vec::new();
    for (position, entry) in entries.iter().enumerate() {
        if args.detailed {
            if position > 0 {
                out.push(b'\n');
            }
            out.extend(detailed(entry, args.base64)?);
        } else {
            if args.recurse {
                write!(out, "{}:", name(&entry.key)).expect("writing to memory cannot fail");
            }
            out.extend(value_bytes(entry, args.base64)?);
            out.push(b'\n');
        }
    }
    Ok(Outcome { out, stderr: warning, code: 0 })
}

/// Returns the decoded value, or its base64 form.
fn value_bytes(entry: &KvEntry, base64: bool) -> Result<Vec<u8>, CommandError> {
    let encoded = entry.value.as_deref().unwrap_or("");
    if base64 {
        return Ok(encoded.as_bytes().to_vec());
    }
    STANDARD.decode(encoded).map_err(|error| CommandError::Base64 {
        what: format!("the value that the server sent for {:?}", entry.key),
        problem: error.to_string(),
    })
}

/// Formats a key with its metadata. The value comes last because it may contain any bytes.
fn detailed(entry: &KvEntry, base64: bool) -> Result<Vec<u8>, CommandError> {
    let session = if entry.session.is_empty() { "-" } else { &entry.session };
    let mut out = Vec::new();
    for (name, text) in [
        ("CreateIndex", entry.create_index.to_string().as_str()),
        ("Flags", &entry.flags.to_string()),
        ("Key", &sanitize(&entry.key)),
        ("LockIndex", &entry.lock_index.to_string()),
        ("ModifyIndex", &entry.modify_index.to_string()),
        ("Session", session),
        ("Value", ""),
    ] {
        let end = if name == "Value" { "" } else { "\n" };
        write!(out, "{name:<17}{text}{end}").expect("writing to memory cannot fail");
    }
    out.extend(value_bytes(entry, base64)?);
    out.push(b'\n');
    Ok(out)
}

/// Returns the bytes to store. They are opaque, so a file is never converted.
fn value(args: &PutArgs) -> Result<Vec<u8>, CommandError> {
    let value = match data::file(&args.value) {
        Some(file) => {
            raft_files::read(file, Kind::Value).map_err(|error| CommandError::input(file, error))?
        }
        None => args.value.clone().into_bytes(),
    };
    if !args.base64 {
        return Ok(value);
    }
    let invalid = |problem| CommandError::Base64 { what: data::name(&args.value), problem };
    let text = raft_files::decode(&value).map_err(|error| invalid(error.to_string()))?;
    // The `base64` command wraps its lines.
    STANDARD
        .decode(text.lines().map(str::trim).collect::<String>())
        .map_err(|error| invalid(error.to_string()))
}

fn put(client: &Client, args: &PutArgs, value: Vec<u8>) -> Result<Outcome, CommandError> {
    let (path, warning) = spellings::key_path(client, &args.key)?;
    let request = Request::new(Method::Put, path)
        .parameter("flags", args.flags)
        .parameter("cas", args.compare.modify_index)
        .parameter(if args.acquire { "acquire" } else { "release" }, args.session.as_ref())
        .body(value);
    let key = sanitize(&args.key);
    let success = |what| Ok(Outcome::line(format!("Success! {what}: {key}")).with_note(warning));
    match client.json(&request)? {
        true if args.acquire => success("Lock acquired on"),
        true if args.release => success("Lock released on"),
        false if args.acquire => Err(CommandError::Aborted(format!(
            "did not acquire {key:?}: another session holds it, or its lock delay has not passed"
        ))),
        false if args.release => {
            Err(CommandError::Aborted(format!("did not release {key:?}: the session does not hold it")))
        }
        true => success("Data written to"),
        false => Err(CommandError::KeyChanged { verb: "write", key: args.key.clone() }),
    }
}

fn delete(client: &Client, args: &DeleteArgs) -> Result<Outcome, CommandError> {
    let (path, warning) = match args.recurse {
        true => (spellings::prefix_path(client, &args.key)?, None),
        false => spellings::key_path(client, &args.key)?,
    };
    let request = Request::new(Method::Delete, path)
        .flag("recurse", args.recurse)
        .parameter("cas", args.compare.modify_index);
    match client.json(&request)? {
        true if args.recurse => {
            Ok(Outcome::line(format!("Success! Deleted keys with prefix: {}", sanitize(&args.key))))
        }
        true => {
            Ok(Outcome::line(format!("Success! Deleted key: {}", sanitize(&args.key))).with_note(warning))
        }
        false => Err(CommandError::KeyChanged { verb: "delete", key: args.key.clone() }),
    }
}

#[cfg(test)]
#[path = "kv_tests.rs"]
mod tests;
