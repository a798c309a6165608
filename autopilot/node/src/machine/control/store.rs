//! How a node reads the control state from the state machine that holds it.

use std::fmt;
use std::io::{self, Read, Write};

use super::state::ControlState;

/// Read access to a state machine that holds a [`ControlState`].
pub trait ControlStore: Send + Sync + 'static {
    /// Returns the control state as this server has applied it.
    fn control(&self) -> ControlState;

    /// Returns the [format](crate::Builder::format) that a server must support to read this state. A server that does
    /// not support it cannot join.
    fn format_in_use(&self) -> u32 {
        0
    }

    /// Returns the oldest release of the application that can read this state, which `health` shows.
    fn oldest_release(&self) -> Option<&'static str> {
        None
    }

    /// Returns about how large a snapshot of this state would be, if that is cheap to tell. The server then needs less
    /// free disk space, and reclaims the space of deleted data without further writes.
    fn snapshot_bytes(&self) -> Option<u64> {
        None
    }

    /// Checks the snapshot in a backup and copies everything but the control state to `out`. Blocks.
    ///
    /// # Errors
    /// A server of this version could not restore the snapshot, or `out` fails. Nothing is restored.
    fn stage_backup(&self, snapshot: &mut dyn Read, out: &mut dyn Write) -> Result<StagedBackup, StateError>;
}

/// Why the snapshot in a backup was not accepted.
#[derive(Debug)]
#[non_exhaustive]
pub enum StateError {
    /// It cannot be read or decoded.
    Read(io::Error),
    /// The copy cannot be written.
    Write(io::Error),
}

impl From<io::Error> for StateError {
    fn from(error: io::Error) -> Self {
        Self::Read(error)
    }
}

/// The prefix and suffix to write around the staged bytes.
type Frame = io::Result<(Vec<u8>, Vec<u8>)>;

/// A backup that has been staged for a restore: checked, and copied without its control state.
pub struct StagedBackup {
    pub(crate) control: ControlState,
    pub(crate) format: u32,
    frame: Box<dyn FnOnce(&ControlState) -> Frame + Send>,
}

impl StagedBackup {
    /// Takes the backup's control state, and a function that returns the prefix and suffix that turn the staged bytes
    /// into a snapshot with a given control state.
    pub fn new(control: ControlState, frame: impl FnOnce(&ControlState) -> Frame + Send + 'static) -> Self {
        Self { control, format: 0, frame: Box::new(frame) }
    }

    /// Sets the [format](crate::Builder::format) that every member must support before this backup is restored.
    #[must_use]
    pub fn with_format(self, format: u32) -> Self {
        Self { format, ..self }
    }

    /// Returns the prefix and suffix for a cluster whose control state is `current`.
    ///
    /// # Errors
    /// Those of the function passed to [`StagedBackup::new`].
    pub fn frame(self, current: &ControlState) -> Frame {
        (self.frame)(&current.restored_from(&self.control))
    }
}

impl fmt::Debug for StagedBackup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StagedBackup").field("control", &self.control).finish_non_exhaustive()
    }
}
