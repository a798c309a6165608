//! Routes each request from an `Autopilot` handle to its handler, and sends the reply.

use std::sync::Arc;

use raft_types::ServerId;

use super::handler::Handler;
use crate::driver::handle::command::Command;
use crate::driver::state::ledger;
use crate::model::RequestError;
use crate::model::{Reason, Tombstone};

impl Handler<'_> {
    /// Handles one request to completion, even if the caller has gone.
    pub(crate) async fn dispatch(&mut self, command: Command) {
        match command {
            Command::AddServer { join, reply } => {
                let _ = reply.send(self.add_server(join).await);
            }
            Command::RemoveServer { id, reply } => {
                self.task.submitter.begin_removal(id.clone(), reply);
                let result = self.remove_server(id).await;
                self.task.submitter.end_removal(result);
            }
            Command::CheckRemoval { id, reply } => drop(reply.send(self.check_removal(&id).await)),
            Command::Transfer { to, reply } => self.transfer_leadership(to, reply).await,
            Command::RemoveDead { reply } => {
                let _ = reply.send(self.remove_dead().await);
            }
            Command::Override { request, reply } => {
                let _ = reply.send(self.apply_override(request).await);
            }
            Command::SafeToStop { id, reply } => {
                let _ = reply.send(self.safe_to_stop(id).await);
            }
            Command::PrepareStop { id, reply } => drop(reply.send(self.prepare_stop(id).await)),
            Command::Leave { id, reply } => drop(reply.send(self.leave(id).await)),
            Command::CancelLeave { id, reply } => {
                let _ = reply.send(self.cancel_leave(&id).await);
            }
            Command::Overrides { reply } => {
                // The overrides of earlier leaders are in the ledger.
                let loaded = self.ensure_ledger_loaded().await;
                let _ = reply.send(loaded.map(|()| Arc::new(self.task.cx.overrides.active.clone())));
            }
            Command::Tombstones { reply } => drop(reply.send(self.tombstones().await)),
            Command::Audit { reply } => drop(reply.send(Ok(self.task.cx.publisher.event_log.changes()))),
            Command::AddAuditEntry { kind, subject, text } => {
                let (server, code) = subject.unwrap_or_else(|| {
                    (self.task.cx.publisher.leader(), Reason::Requested.code().to_owned())
                });
                self.add_audit_entry(kind, server, &code, text).await;
            }
            Command::Ledger { reply } => {
                let ready = self.ensure_ready().await;
                let _ = reply.send(ready.map(|()| ledger::export(&self.task.cx)));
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
                let _ = reply.send(Ok(self.task.cx.known_server(&id)));
            }
            Command::Apply { plan, reply } => {
                let _ = reply.send(self.apply(&plan).await);
            }
            Command::Records { reply } => {
                let _ = reply.send(Ok(self.task.cx.recent_rounds.list()));
            }
            Command::VotersCount { reply } => {
                let count = self.task.cx.external.view().await.map(|view| view.configuration.voters_count());
                let _ = reply.send(count.map_err(Into::into));
            }
        }
    }

    /// Adds an audit entry that has no corresponding event, and stores the ledger.
    async fn add_audit_entry(&mut self, kind: String, server: ServerId, code: &str, text: String) {
        self.task.cx.publisher.append_audit_entry(kind, &self.caller.by, &server, code, text);
        if self.task.cx.shared.is_reconciliation_enabled() {
            self.task.ledger.try_store(&mut self.task.cx).await;
        }
    }

    /// Returns the tombstones of the servers that have not rejoined.
    async fn tombstones(&mut self) -> Result<Vec<Tombstone>, RequestError> {
        self.ensure_ledger_loaded().await?;
        let state = self.task.cx.state();
        let tombstones = self.task.cx.run.history().tombstones.values();
        Ok(tombstones.filter(|tombstone| state.server(&tombstone.id).is_none()).cloned().collect())
    }
}
