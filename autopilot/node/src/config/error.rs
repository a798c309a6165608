//! What is wrong with settings.

use std::path::PathBuf;

use thiserror::Error;

/// The largest configuration file that is read, in bytes.
pub(super) const FILE_BYTES_MAX: u64 = 1 << 20;

/// Why the settings cannot be used. Nothing was started or written; the person who wrote them should act.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration file {}: {cause}", .path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// What the system said. Part of the text, so not a source that would repeat it.
        cause: std::io::Error,
    },
    /// The file is larger than any real one.
    #[error("the configuration file {} is larger than {FILE_BYTES_MAX} bytes", .path.display())]
    TooLarge {
        /// The file.
        path: PathBuf,
    },
    /// The file is not what is expected.
    #[error("{}:{line}: {message}", .path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The line, from 1.
        line: usize,
        /// What is wrong, naming the key.
        message: String,
    },
    /// The arguments are not those of `autopilot agent`.
    #[error(transparent)]
    #[cfg(feature = "cli")]
    Arguments(#[from] clap::Error),
    /// A value is out of bounds, wherever it came from.
    #[error("{key}: {message}")]
    Value {
        /// The setting.
        key: &'static str,
        /// What is wrong and what to do.
        message: String,
    },
}
