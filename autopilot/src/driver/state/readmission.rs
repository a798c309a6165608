//! Calls the servers that were removed for silence, so that those that respond can be readmitted.
//!
//! Most of them never do, so the calls run beside the control loop.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_types::{ServerId, Time};
use tokio::task::JoinSet;
use tracing::Instrument;

use super::context::Context;
use crate::core::Run;
use crate::driver::calls::external::RemovedServer;
use crate::model::{Finding, Machine, Slot};
use crate::notes;

/// How long an application has to notice a server that has returned, or to admit it by itself.
const UNREPORTED_MAX: Duration = Duration::from_secs(20);

type CallResult = (Machine, RemovedServer);

#[derive(Default)]
pub(crate) struct Readmission {
    calls: JoinSet<CallResult>,
    /// Whether the engine has turned out not to support such calls.
    is_unsupported: bool,
    /// The servers that are unwelcome or unrecognized, and since when.
    left_out: BTreeMap<ServerId, (RemovedServer, Time)>,
}

impl Readmission {
    /// Begins the next calls, unless some are still in flight.
    pub(crate) fn call_removed_servers(&mut self, cx: &mut Context) {
        let now = cx.now();
        let Some(record) = cx.recent_rounds.newest().filter(|_| self.calls.is_empty()) else { return };
        let servers = cx.run.next_calls(&record.inputs.view.configuration, &cx.overrides, now);
        for (slot, server) in servers.into_iter().enumerate() {
            let call = cx.external.call_removed(slot, server.clone());
            self.calls.spawn(async move { (server, call.await) }.in_current_span());
        }
    }

    /// Waits for a call to end, or returns `None` if there is none. Cancel safe.
    pub(crate) async fn next_result(&mut self) -> Option<CallResult> {
        self.calls.join_next().await?.ok()
    }

    /// Records the result of a call, and returns the server if it is to be readmitted.
    pub(crate) fn record(&mut self, (server, result): CallResult, now: Time) -> Option<Machine> {
        self.is_unsupported |= result == RemovedServer::CannotBeCalled;
        let earlier = self.left_out.remove(&server.id).filter(|(earlier, _)| *earlier == result);
        if matches!(result, RemovedServer::Unwelcome | RemovedServer::Unrecognized) {
            self.left_out.insert(server.id.clone(), earlier.unwrap_or((result, now)));
        }
        (result == RemovedServer::Welcome).then_some(server)
    }

    pub(crate) fn cancel(&mut self) {
        self.calls.abort_all();
    }

    pub(crate) fn findings(&mut self, run: &Run, now: Time) -> Vec<Finding> {
        if self.is_unsupported {
            return run.not_readmitted();
        }
        self.left_out.retain(|id, _| run.roster().removed().any(|it| it.machine.id == *id));
        let mut findings = Vec::new();
        for entry in run.roster().removed() {
            let Machine { id, name, .. } = &entry.machine;
            let Some((result, since)) = self.left_out.get(id) else { continue };
            if now.since(*since) < UNREPORTED_MAX {
                continue;
            }
            let text = match result {
                RemovedServer::Unwelcome => format!(
                    "{name} was removed for silence and responds again, but the application does not readmit it; let it join, or stop it"
                ),
                // It may have started only after its removal. The address of any other has more likely been reused.
                _ if entry.slot == Slot::Pending => format!(
                    "{name} was removed for silence soon after it was added, and is not readmitted without this cluster's data; if it \
                     runs now, let it join again"
                ),
                _ => continue,
            };
            findings.push(Finding::new(notes::NOT_READMITTED, text).about(id.clone()));
        }
        findings
    }
}
