//! Routes each request from an `Autopilot` handle to its handler, and sends the reply.

use std::sync::Arc;

use crate::driver::handle::command::{Command, Request};
use crate::driver::handle::error::RequestError;
use crate::driver::state::change::PendingRemoval;
use crate::driver::state::context::Task;
use crate::model::{Actor, Reason, Tombstone};

impl Task {
    /// Handles one request to completion, even if the caller has gone.
    pub(crate) async fn handle_request(&mut self, request: Request) {
        let Request { by, skip_safety_check, command } = request;
        self.skip_safety_check = skip_safety_check;
        self.dispatch(command, by).await;
        self.skip_safety_check = false;
    }

    async fn dispatch(&mut self, command: Command, by: Actor) {
        match command {
            Command::AddServer { join, reply } => {
                let _ = reply.send(self.add_server(join, &by).await);
            }
            Command::RemoveServer { id, reply } => {
                self.pending_removal = Some(PendingRemoval { id: id.clone(), index: None, reply });
                let result = self.remove_server(id, &by).await;
                let _ = self.pending_removal.take().map(|removal| removal.reply.send(result));
            }
            Command::CheckRemoval { id, reply } => drop(reply.send(self.check_removal(&id).await)),
            Command::Transfer { to, reply } => self.transfer_leadership(to, &by, reply).await,
            Command::RemoveDead { reply } => {
                let _ = reply.send(self.remove_dead(&by).await);
            }
            Command::Override { request, reply } => {
                let _ = reply.send(self.apply_override(request, &by).await);
            }
            Command::SafeToStop { id, reply } => {
                let _ = reply.send(self.safe_to_stop(id, &by).await);
            }
            Command::PrepareStop { id, reply } => drop(reply.send(self.prepare_stop(id, &by).await)),
            Command::Leave { id, reply } => drop(reply.send(self.leave(id, &by).await)),
            Command::CancelLeave { id, reply } => {
                let _ = reply.send(self.cancel_leave(&id).await);
            }
            Command::Overrides { reply } => {
                // The overrides of earlier leaders are in the ledger.
                let loaded = self.ensure_ledger_loaded().await;
                let _ = reply.send(loaded.map(|()| Arc::new(self.overrides.clone())));
            }
            Command::Tombstones { reply } => drop(reply.send(self.tombstones().await)),
            Command::Audit { reply } => drop(reply.send(Ok(self.event_log.changes()))),
            Command::AddAuditEntry { kind, subject, text } => {
                let (server, code) =
                    subject.unwrap_or_else(|| (self.leader(), Reason::Requested.code().to_owned()));
                self.add_audit_entry(kind, &by, server, &code, text).await;
            }
            Command::Ledger { reply } => {
                let ready = self.ensure_ready().await;
                let _ = reply.send(ready.map(|()| self.export_ledger()));
            }
            Command::ComputeState { reply } => {
                let _ = reply.send(self.compute_state().await.map_err(Into::into));
            }
            Command::Plan { reply } => {
                let _ = reply.send(self.dry_run().await);
            }
            Command::Preview { settings, reply } => {
                let _ = reply.send(self.preview(*settings).await);
            }
            Command::KnownServer { id, reply } => {
                let _ = reply.send(Ok(self.known_server(&id)));
            }
            Command::Apply { plan, reply } => {
                let _ = reply.send(self.apply(&plan, &by).await);
            }
            Command::Records { reply } => {
                let _ = reply.send(Ok(self.recent_rounds.list()));
            }
            Command::VotersCount { reply } => {
                let count = self.external.view().await.map(|view| view.configuration.voters_count());
                let _ = reply.send(count.map_err(Into::into));
            }
        }
    }

    /// Returns the tombstones of the servers that have not rejoined.
    async fn tombstones(&mut self) -> Result<Vec<Tombstone>, RequestError> {
        self.ensure_ledger_loaded().await?;
        let state = self.shared.state.borrow().clone();
        Ok(self
            .loop_state
            .history()
            .tombstones
            .values()
            .filter(|tombstone| state.server(&tombstone.id).is_none())
            .cloned()
            .collect())
    }
}
