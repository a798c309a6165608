//! What the rest of a server can see of its state machine without locking the state.

use std::any::Any;
use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::replicated::Context;

/// The maximum number of commands in a [`Recording`].
const RECORDED_MAX: usize = 10_000;

#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// Notified after each change of the state.
    pub(crate) changed: Notify,
    /// The log index of the last command that was applied since the start.
    pub(crate) index: AtomicU64,
    /// The active format: the version of the application's commands and rules that the cluster uses.
    pub(crate) format: AtomicU32,
    /// Whether a log entry has set the format, which shows that no member runs release 0.1.0.
    pub(crate) has_format_entry: AtomicBool,
    /// Whether the state comes from the log or a snapshot, and no longer from this program's initial value.
    pub(crate) is_initialized: AtomicBool,
    /// Why the application's code stopped this server.
    pub(crate) failure: OnceLock<String>,
    /// The applied commands; recorded only in a test cluster.
    pub(crate) recording: Option<Mutex<Recording>>,
}

impl Progress {
    pub(crate) fn format(&self) -> u32 {
        self.format.load(Ordering::Acquire)
    }

    /// Records why the server must stop, and returns that as an error.
    pub(crate) fn fail(&self, reason: String) -> io::Error {
        io::Error::other(self.failure.get_or_init(|| reason).clone())
    }

    /// Like [`Progress::fail`], for a panic while `commands` were applied.
    pub(crate) fn panicked(&self, commands: &str, panic: &(dyn Any + Send)) -> io::Error {
        let message = panic.downcast_ref::<String>().map(String::as_str);
        let message = message.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
        self.fail(format!(
            "the application panicked while it applied {commands}: {message}; the data is intact: start a version that handles this command"
        ))
    }
}

/// The commands that a [`Replicated`](crate::Replicated) state machine has applied, so that a test can replay them.
#[derive(Clone, Debug, Default)]
#[cfg_attr(not(feature = "testing"), allow(dead_code, reason = "only a test cluster reads it"))]
pub(crate) struct Recording {
    /// The encoded state before the first command.
    pub(crate) before: Vec<u8>,
    /// Each command with its encoded response.
    pub(crate) commands: Vec<(Bytes, Context, Bytes)>,
    /// The encoded state after the last command, once the recording is full.
    pub(crate) after: Option<Vec<u8>>,
}

impl Recording {
    pub(super) fn push(
        &mut self,
        command: &Bytes,
        context: Context,
        response: &Bytes,
        state: impl FnOnce() -> Vec<u8>,
    ) {
        if self.after.is_none() {
            self.commands.push((command.clone(), context, response.clone()));
            self.after = (self.commands.len() >= RECORDED_MAX).then(state);
        }
    }
}
