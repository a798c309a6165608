//! Keeps one server's failure to apply a committed entry from passing as the entry's result.

use std::{fmt, io};

/// The error of a state machine that cannot apply a committed entry, although another server may.
///
/// The server is then *blocked* until a snapshot replaces its state: it is quarantined, applies nothing, and takes no
/// snapshot. It keeps its log and its vote, so a restart with another build continues at that entry.
#[derive(Debug)]
pub struct Blocked(pub String);

impl fmt::Display for Blocked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Blocked {}

impl Blocked {
    #[must_use]
    pub fn is(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|inner| inner.downcast_ref::<Self>().is_some())
    }
}
