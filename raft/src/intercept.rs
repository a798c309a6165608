//! A wrapper that sees the commands of a state machine, and forwards every other call.

use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use raft_types::{Configuration, LogIndex};

use crate::core::Entry;
use crate::state_machine::{Checkpoint, Digester, SnapshotHeader, SnapshotWriter, StateMachine};

/// Wraps a state machine to time, log or decode its commands. Snapshots, checkpoints, digests and the other optional
/// methods are those of the inner state machine, so the function must keep no state that affects the results.
///
/// The function may block, so [`StateMachine::never_blocks`] is false.
///
/// ```
/// use raft::{InterceptStateMachine, StateMachine};
///
/// fn logged(machine: impl StateMachine) -> impl StateMachine {
///     InterceptStateMachine::new(machine, |inner, commands| {
///         println!("applying {} commands", commands.len());
///         inner.try_apply(commands)
///     })
/// }
/// ```
pub struct InterceptStateMachine<S, F> {
    inner: S,
    apply: F,
}

impl<S, F> InterceptStateMachine<S, F>
where
    S: StateMachine,
    F: FnMut(&mut S, &[Entry]) -> io::Result<Vec<Bytes>> + Send + 'static,
{
    /// Calls `apply` in place of [`StateMachine::try_apply`], with the inner state machine and the commands.
    pub const fn new(inner: S, apply: F) -> Self {
        Self { inner, apply }
    }
}

impl<S, F> StateMachine for InterceptStateMachine<S, F>
where
    S: StateMachine,
    F: FnMut(&mut S, &[Entry]) -> io::Result<Vec<Bytes>> + Send + 'static,
{
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        self.try_apply(commands).expect("the inner state machine failed")
    }

    fn try_apply(&mut self, commands: &[Entry]) -> io::Result<Vec<Bytes>> {
        (self.apply)(&mut self.inner, commands)
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        self.inner.load_checkpoint()
    }

    fn commit_checkpoint(&mut self, checkpoint: &Checkpoint) -> io::Result<()> {
        self.inner.commit_checkpoint(checkpoint)
    }

    fn snapshot(&self) -> SnapshotWriter {
        self.inner.snapshot()
    }

    fn restore(&mut self, state: &mut dyn io::Read) -> io::Result<()> {
        self.inner.restore(state)
    }

    fn snapshot_annex(&self) -> Bytes {
        self.inner.snapshot_annex()
    }

    fn restore_annex(&mut self, annex: &[u8]) {
        self.inner.restore_annex(annex);
    }

    fn digest(&self) -> Option<Digester> {
        self.inner.digest()
    }

    fn needs_restore(&self) -> bool {
        self.inner.needs_restore()
    }

    fn snapshot_header(&mut self) -> Option<Arc<dyn SnapshotHeader>> {
        self.inner.snapshot_header()
    }

    fn configuration_committed(&mut self, index: LogIndex, configuration: &Configuration) {
        self.inner.configuration_committed(index, configuration);
    }
}

impl<S: fmt::Debug, F> fmt::Debug for InterceptStateMachine<S, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InterceptStateMachine").field("inner", &self.inner).finish_non_exhaustive()
    }
}
