//! How the formats of earlier releases are raised and enforced in stored data.

use autopilot_node::internals::control::ControlStore;

use super::format::{DETAILS, SESSIONS, SHORT_KEY_BYTES_MAX};
use super::session::Session;
use super::{Command, KvStore, Operation};

impl Command {
    /// Returns a command that only raises the format to [`DETAILS`]. Release 0.1.1 must apply it in the same way, and a
    /// long key is all that raises the format there.
    pub(crate) fn raise_to_details() -> Self {
        Self::Transaction(vec![Operation::CheckNotExists { key: "-".repeat(SHORT_KEY_BYTES_MAX + 1) }])
    }
}

impl Session {
    /// Drops the details if `format` lacks them, so that during an upgrade clients get the older release's sessions
    /// rather than none. Only a long name cannot be dropped.
    pub(crate) fn fit_to_format(&mut self, format: u32) {
        self.details.take_if(|details| format < DETAILS && details.name_overflow.is_empty());
    }
}

impl KvStore {
    /// The format below which a release stops on this state. Release 0.1.1 stored details without raising it.
    pub(crate) fn enforced_format(&self) -> u32 {
        if self.has_format_marker() { DETAILS } else { self.format_in_use().min(SESSIONS) }
    }
}
