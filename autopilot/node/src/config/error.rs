//! Configuration errors.

use std::path::PathBuf;

use thiserror::Error;

pub(super) const FILE_BYTES_MAX: u64 = 1 << 20;

/// An invalid configuration, which the operator must fix. Nothing was started or written.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration file {}: {cause}", .path.display())]
    Unreadable {
        /// The path that was given for the file.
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
