//! Represents a log that has lost its end as [`StorageError::Corrupt`].

use crate::storage::StorageError;

/// How the detail of a short log begins. It has no variant of its own, because released programs match on `Corrupt`.
const SHORT_LOG: &str = "the log ends there, but had been synced";

impl StorageError {
    /// Returns the `detail` for a log that ends before the position up to which it was synced.
    pub(crate) fn short_log_detail(segment: u64, offset: u64) -> String {
        format!("{SHORT_LOG} up to byte {offset} of segment {segment}")
    }

    /// Returns whether the only damage found is that the log has lost its end, as in a copy of a running server's files.
    /// See [`accept_short_log`](crate::recovery::accept_short_log).
    #[must_use]
    pub fn is_short_log(&self) -> bool {
        matches!(self, Self::Corrupt { detail, .. } if detail.starts_with(SHORT_LOG))
    }
}
