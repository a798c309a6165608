//! What a server needs from the logger of its process.

use crate::config::LogLevel;

/// A logger that the server may reconfigure.
pub(crate) trait Logger: Send + Sync + std::fmt::Debug {
    /// Sets the level and returns whether it changed.
    fn set_level(&self, level: LogLevel) -> bool;

    /// Returns how many lines were dropped because the consumer of the log output fell behind.
    fn dropped_lines(&self) -> usize;

    /// Blocks until the lines logged so far are written, but only for a short time.
    fn flush(&self);
}
