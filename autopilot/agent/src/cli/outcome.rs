//! What a verb gives back: something to print, or why it did not do its work.

use std::io;
use std::time::Duration;

use autopilot_node::address::{AddressError, GOSSIP_PORT};
use autopilot_node::backup::ArchiveError;
use autopilot_node::config::ConfigError;
use autopilot_node::security::ca::MakeError;
use clap::ValueEnum;

use super::client::RequestError;
use super::render;

/// The form of the output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Text for people.
    Pretty,
    /// The server's answer as JSON, indented.
    Json,
}

/// What a verb wants printed, and how the process should end.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Outcome {
    /// For standard output, as it is.
    pub(crate) out: Vec<u8>,
    /// One line for standard error.
    pub(crate) complaint: Option<String>,
    /// The exit code.
    pub(crate) code: u8,
}

impl Outcome {
    pub(crate) fn text(text: impl Into<String>) -> Self {
        Self { out: text.into().into_bytes(), ..Self::default() }
    }

    pub(crate) fn line(text: impl Into<String>) -> Self {
        Self::text(text.into() + "\n")
    }

    /// What the server answered, in the form that was asked for; one line for people.
    pub(crate) fn answer(format: Format, body: &[u8], line: impl Into<String>) -> Self {
        match format {
            Format::Pretty => Self::line(line),
            // It answers with nothing where there is nothing to say but that it is done.
            Format::Json if body.is_empty() => Self::line("true"),
            Format::Json => Self::text(render::json(body)),
        }
    }

    /// With something for people to read on standard error.
    pub(crate) fn with_note(mut self, note: Option<String>) -> Self {
        self.complaint = note;
        self
    }

    pub(crate) fn with_code(mut self, code: u8) -> Self {
        self.code = code;
        self
    }
}

/// Why a verb did not do its work. Every error ends the process with 1.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VerbError {
    /// The request failed; see [`RequestError`] for whether to repeat it.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// There is nothing under the key. Nothing changed.
    #[error("no key exists at {0:?}; list what exists with: autopilot kv get --keys \"\"")]
    NoKey(String),
    /// The key has changed since. Nothing was written; read it again and decide anew.
    #[error(
        "did not {verb} {key:?}: it is not at the given --modify-index any more; read it with kv get --detailed"
    )]
    KeyChanged {
        /// What was asked for.
        verb: &'static str,
        /// The key.
        key: String,
    },
    /// The configuration has changed since it was read. Nothing was written; run the command again.
    #[error(
        "did not update the configuration: somebody else changed it at the same moment; run the command again"
    )]
    LostRace,
    /// A server is not drained yet. The order stands, and autopilot goes on with it.
    #[error(
        "{server} is not drained after {after:?}: {waiting}; the order stands, lift it with: operator autopilot uncordon {server}"
    )]
    NotDrained {
        /// The server.
        server: String,
        /// How long was waited.
        after: Duration,
        /// What is in the way.
        waiting: String,
    },
    /// A text is not the gossip address of a server. Nothing was sent.
    #[error(
        "{address:?} is not a gossip address: {problem}; write HOST:PORT, such as 10.0.0.1:{GOSSIP_PORT}"
    )]
    Gossip {
        /// As given.
        address: String,
        /// What is wrong with it.
        problem: AddressError,
    },
    /// The system has no random bytes. Nothing was made.
    #[error("the system gives no random bytes; try again once it has run for a moment")]
    NoRandom,
    /// A file or standard input cannot be read. Nothing was sent.
    #[error("cannot read {what}: {error}")]
    Input {
        /// Which one.
        what: String,
        /// Why not.
        error: io::Error,
    },
    /// A file cannot be written.
    #[error("cannot write {what}: {error}")]
    Output {
        /// Which one.
        what: String,
        /// Why not.
        error: io::Error,
    },
    /// A file is no good snapshot. Nothing was sent.
    #[error("{file}: {error}")]
    Snapshot {
        /// Which one.
        file: String,
        /// What is wrong with it.
        error: ArchiveError,
    },
    /// Settings are wrong.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// There is no certificate or token; see [`MakeError`] for what was written.
    #[error(transparent)]
    Make(#[from] MakeError),
    /// A text is not base64. Nothing was written.
    #[error("{what} is not base64: {problem}")]
    Base64 {
        /// Which text.
        what: String,
        /// Where it breaks the form.
        problem: String,
    },
}
