//! Calls the servers that were removed for silence, so that those that respond can be readmitted.
//!
//! Most of them never do, so the calls run beside the control loop.

use tokio::task::JoinSet;

use super::context::Context;
use crate::core::Run;
use crate::model::{ClusterError, Finding, Machine};

/// The server, if it has responded and the application allows its readmission.
type CallResult = Result<Option<Machine>, ClusterError>;

#[derive(Default)]
pub(crate) struct Readmission {
    calls: JoinSet<CallResult>,
    /// Whether the engine has turned out not to support such calls.
    is_unsupported: bool,
}

impl Readmission {
    /// Begins the next calls, unless some are still in flight.
    pub(crate) fn call_removed_servers(&mut self, cx: &mut Context) {
        let now = cx.now();
        let Some(record) = cx.recent_rounds.newest().filter(|_| self.calls.is_empty()) else { return };
        let servers = cx.run.next_calls(&record.inputs.view.configuration, &cx.overrides.active, now);
        for (slot, server) in servers.into_iter().enumerate() {
            self.calls.spawn(cx.external.call_removed(slot, server));
        }
    }

    /// Waits for a call to end, or returns `None` if there is none. Cancel safe.
    pub(crate) async fn next_result(&mut self) -> Option<CallResult> {
        let result = self.calls.join_next().await?.ok()?;
        self.is_unsupported |= matches!(result, Err(ClusterError::Unsupported { .. }));
        Some(result)
    }

    pub(crate) fn cancel(&mut self) {
        self.calls.abort_all();
    }

    pub(crate) fn findings(&self, run: &Run) -> Vec<Finding> {
        if self.is_unsupported { run.not_readmitted() } else { Vec::new() }
    }
}
