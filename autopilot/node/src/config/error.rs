//! Configuration errors.

use std::path::PathBuf;

use raft_files::Kind;
use raft_files::redact;
use thiserror::Error;

const FILE_BYTES_MAX: u64 = Kind::Settings.bytes_max();

/// An invalid configuration, which the operator must fix. Nothing was started or written.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration file {}: {cause}", .path.display())]
    Unreadable {
        /// The path that was given for the file, or a placeholder if the value may be a secret.
        path: PathBuf,
        /// The I/O error. Included in the message, so not exposed as a source.
        cause: std::io::Error,
    },
    /// The file exceeds the size limit.
    #[error("the configuration file {} is larger than {FILE_BYTES_MAX} bytes", .path.display())]
    TooLarge {
        /// The path that was given for the file.
        path: PathBuf,
    },
    /// The file cannot be parsed.
    #[error("{}:{line}: {message}", .path.display())]
    File {
        /// The path that was given for the file.
        path: PathBuf,
        /// The 1-based line number.
        line: usize,
        /// The problem, including the key.
        message: String,
    },
    /// The arguments are not valid for `autopilot agent`.
    #[error(transparent)]
    #[cfg(feature = "cli")]
    Arguments(#[from] clap::Error),
    /// A value from any source is invalid.
    #[error("{key}: {message}")]
    Value {
        /// The setting's name.
        key: &'static str,
        /// The problem and its remedy.
        message: String,
    },
}

impl ConfigError {
    /// Creates an error whose message quotes a value, which may be a misplaced secret.
    pub(super) fn quoting(key: &'static str, message: &str) -> Self {
        Self::Value { key, message: redact::text(message) }
    }
}

/// Removes keys and tokens from a usage error, which quotes the offending argument. Help texts are unchanged.
#[cfg(feature = "cli")]
#[must_use]
pub fn redact_usage_error(error: clap::Error) -> clap::Error {
    let message = error.render().to_string();
    let redacted = redact::text(&message);
    if !error.use_stderr() || redacted == message {
        return error;
    }
    let advice = "An argument is hidden because it may be a secret. Pass keys and tokens as paths of files.";
    clap::Error::raw(error.kind(), format!("{}{advice}\n", redacted.trim_start_matches("error: ")))
}
