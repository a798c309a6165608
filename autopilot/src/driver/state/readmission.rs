//! Calls the servers that were removed for silence, and readmits those that respond.
//!
//! Most of them never do, so the calls run beside the control loop.

use super::change::{Change, ChangeRequest};
use super::context::Task;
use crate::model::{Actor, ClusterError, Machine, Reason};

impl Task {
    /// Begins the next calls, unless some are still in flight.
    pub(crate) fn call_removed_servers(&mut self) {
        let now = self.now();
        let Some(record) = self.recent_rounds.newest().filter(|_| self.calls.is_empty()) else { return };
        let servers = self.loop_state.next_calls(&record.inputs.view.configuration, &self.overrides, now);
        for (slot, server) in servers.into_iter().enumerate() {
            self.calls.spawn(self.external.call_removed(slot, server));
        }
    }

    pub(crate) async fn finish_call(&mut self, result: Result<Option<Machine>, ClusterError>) {
        self.cannot_readmit |= matches!(result, Err(ClusterError::Unsupported { .. }));
        if let Ok(Some(server)) = result {
            // After a failure, the server is called again.
            let _ = self.readmit(server).await;
        }
    }

    async fn readmit(&mut self, server: Machine) -> Result<(), ClusterError> {
        let observation = self.observe_as_leader().await?;
        let configuration = &observation.record.inputs.view.configuration;
        // An operator may have removed it during the call.
        if self.loop_state.readmittable(configuration, &self.overrides, self.now()).all(|it| *it != server) {
            return Ok(());
        }
        self.submit_change(ChangeRequest {
            change: Change::Add { id: server.id, address: server.address, as_voter: false },
            reason: Reason::RespondsAgain,
            by: Actor::AUTOPILOT,
            precondition: observation.precondition()?,
        })
        .await?;
        self.reconcile_soon();
        self.refresh_state().await;
        Ok(())
    }
}
