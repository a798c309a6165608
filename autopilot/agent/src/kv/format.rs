//! The versions of the stored data.
//!
//! A cluster's format rises with the first command that an older release would lose or misread, and never falls. That
//! release cannot decode the entry that raises it, nor any later snapshot, so it stops instead of diverging.

use super::command::Command;
use super::session::Session;
use super::session_command::SessionCommand;

/// Adds sessions.
pub(crate) const SESSIONS: u32 = 1;
/// Adds long keys, and the details of sessions.
pub(crate) const DETAILS: u32 = 2;
pub(crate) const LATEST: u32 = DETAILS;
/// The longest key before [`DETAILS`].
pub(crate) const SHORT_KEY_BYTES_MAX: usize = 1024;

/// Returns the oldest release that reads a format.
pub(crate) const fn oldest_release(format: u32) -> &'static str {
    match format {
        0 => "0.1.0-beta",
        SESSIONS => "0.1.0",
        _ => "0.1.1",
    }
}

impl Command {
    /// The format that its log entry needs.
    pub(crate) fn format(&self) -> u32 {
        if self.longest_key() > SHORT_KEY_BYTES_MAX { DETAILS } else { 0 }
    }
}

impl SessionCommand {
    /// The format that its log entry needs.
    pub(crate) fn format(&self) -> u32 {
        let has_details = matches!(self, Self::Create { session: Session { details: Some(_), .. }, .. });
        if has_details || self.longest_key() > SHORT_KEY_BYTES_MAX { DETAILS } else { SESSIONS }
    }
}
