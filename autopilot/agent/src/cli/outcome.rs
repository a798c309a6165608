//! The result of a subcommand: its output or its error.

use std::io;
use std::path::Path;
use std::time::Duration;

use autopilot_node::backup::ArchiveError;
use autopilot_node::config::ConfigError;
use autopilot_node::internals::address::{AddressError, GOSSIP_PORT};
use autopilot_node::internals::security::ca::MakeError;
use clap::ValueEnum;
use raft_files::redact;

use super::client::RequestError;
use super::render;

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text.
    Pretty,
    /// The server's response as indented JSON.
    Json,
}

/// The output and exit code of a subcommand.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Outcome {
    /// Written unchanged to standard output.
    pub(crate) out: Vec<u8>,
    /// One line for standard error.
    pub(crate) stderr: Option<String>,
    pub(crate) code: u8,
}

impl Outcome {
    pub(crate) fn text(text: impl Into<String>) -> Self {
        Self { out: text.into().into_bytes(), ..Self::default() }
    }

    pub(crate) fn line(text: impl Into<String>) -> Self {
        Self::text(text.into() + "\n")
    }

    /// Returns the response body for JSON output, and `line` otherwise.
    pub(crate) fn from_response(format: Format, body: &[u8], line: impl Into<String>) -> Self {
        match format {
            Format::Pretty => Self::line(line),
            // An empty body means success.
            Format::Json if body.is_empty() => Self::line("true"),
            Format::Json => Self::text(render::json(body)),
        }
    }

    /// Adds a note for standard error.
    pub(crate) fn with_note(mut self, note: Option<String>) -> Self {
        self.stderr = note;
        self
    }

    pub(crate) fn with_code(mut self, code: u8) -> Self {
        self.code = code;
        self
    }
}

/// Why a subcommand failed. Every error exits with code 1.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommandError {
    /// The request failed; see [`RequestError`] for whether a retry is safe.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The key does not exist. Nothing changed.
    #[error("no key exists at {0:?}; list the keys with: autopilot kv get --keys \"\"")]
    NoKey(String),
    /// The check-and-set failed. Nothing was written; read the key again before retrying.
    #[error("did not {verb} {key:?}: --modify-index does not match; check it with kv get --detailed")]
    KeyChanged {
        /// The attempted operation.
        verb: &'static str,
        key: String,
    },
    /// The configuration has changed since it was read. Nothing was written; run the command again.
    #[error(
        "did not update the configuration: another client changed it concurrently; run the command again"
    )]
    ConfigConflict,
    /// The drain timed out. The override stays in effect, and autopilot keeps draining.
    #[error(
        "{server} is not drained after {after:?}: {waiting}; the drain continues, \
         cancel it with: operator autopilot uncordon {server}"
    )]
    NotDrained {
        server: String,
        after: Duration,
        /// What blocks the drain.
        waiting: String,
    },
    /// The command was aborted. The text says why, and what it had done by then.
    #[error("{0}")]
    Aborted(String),
    /// A gossip address is invalid. Nothing was sent.
    #[error(
        "{address:?} is not a gossip address: {problem}; write HOST:PORT, such as 10.0.0.1:{GOSSIP_PORT}"
    )]
    Gossip {
        /// The address as the user entered it.
        address: String,
        problem: AddressError,
    },
    /// A file of cluster keys is unusable. Nothing was changed.
    #[error(transparent)]
    Key(#[from] raft::transport::tls::KeyError),
    /// The OS random number generator failed. Nothing was created.
    #[error("the system's random number generator is unavailable; retry shortly")]
    NoRandom,
    /// A file or standard input cannot be read. Nothing was sent.
    #[error("cannot read {}: {error}", input_name(.what, .error))]
    Input {
        /// The name to show in the message.
        what: String,
        error: io::Error,
    },
    /// A file cannot be written.
    #[error("cannot write {what}: {error}")]
    Output {
        /// The name to show in the message.
        what: String,
        error: io::Error,
    },
    /// A file is not a valid snapshot. Nothing was changed.
    #[error("{file}: {error}")]
    Snapshot {
        /// The name to show in the message.
        file: String,
        error: ArchiveError,
    },
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// Creating a certificate or token failed; see [`MakeError`] for which files were written.
    #[error(transparent)]
    Make(#[from] MakeError),
    /// A text is not base64. Nothing was written.
    #[error("{what} is not base64: {problem}")]
    Base64 { what: String, problem: String },
}

impl CommandError {
    pub(crate) fn input(file: &Path, error: io::Error) -> Self {
        Self::Input { what: source_name(file), error }
    }

    pub(crate) fn output(file: &Path, error: io::Error) -> Self {
        let what =
            if file == Path::new("-") { "to standard output".to_owned() } else { file.display().to_string() };
        Self::Output { what, error }
    }
}

/// Names an input file in a message.
pub(crate) fn source_name(file: &Path) -> String {
    if file == Path::new("-") { "standard input".to_owned() } else { file.display().to_string() }
}

/// A name that the system cannot open may be a secret that was given in place of a file.
fn input_name(what: &str, error: &io::Error) -> String {
    match error.raw_os_error() {
        Some(_) => redact::file(what.as_ref(), "file").display().to_string(),
        None => what.to_owned(),
    }
}
