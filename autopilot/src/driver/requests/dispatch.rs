//! Routes each request from an `Autopilot` handle to its handler, and sends the reply.

use std::sync::Arc;

use raft_types::ServerId;

use crate::driver::handle::command::Command;
use crate::driver::state::ledger;
use crate::driver::task::Task;
use crate::model::{Actor, Reason};

impl Task {
    /// Handles one request to completion, even if the caller has gone.
    pub(crate) async fn dispatch(&mut self, command: Command) {
        match command {
            Command::Request { request, caller, reply } => self.decide(request, caller, Some(reply)).await,
            Command::Overrides { reply } => {
                // The overrides of earlier leaders are in the ledger.
                let loaded = self.ensure_ledger_loaded().await;
                let _ = reply.send(loaded.map(|()| Arc::new(self.cx.overrides.clone())));
            }
            Command::Tombstones { reply } => drop(reply.send(self.tombstones().await)),
            Command::Audit { reply } => drop(reply.send(Ok(self.cx.publisher.event_log.changes()))),
            Command::AddAuditEntry { by, kind, subject, text } => {
                let (server, code) = subject
                    .unwrap_or_else(|| (self.cx.publisher.leader(), Reason::Requested.code().to_owned()));
                self.add_audit_entry(&by, kind, server, &code, text).await;
            }
            Command::Ledger { reply } => {
                let ready = self.ensure_ready().await;
                let _ = reply.send(ready.map(|()| ledger::export(&self.cx)));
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
                let _ = reply.send(Ok(self.cx.known_server(&id)));
            }
            Command::Records { reply } => {
                let _ = reply.send(Ok(self.cx.recent_rounds.list()));
            }
            Command::VotersCount { reply } => {
                let count = self.cx.external.view().await.map(|view| view.configuration.voters_count());
                let _ = reply.send(count.map_err(Into::into));
            }
        }
    }

    /// Adds an audit entry that has no corresponding event, and stores the ledger.
    async fn add_audit_entry(
        &mut self,
        by: &Actor,
        kind: String,
        server: ServerId,
        code: &str,
        text: String,
    ) {
        self.cx.publisher.append_audit_entry(kind, by, &server, code, text);
        if self.cx.shared.is_reconciliation_enabled() {
            self.ledger.try_store(&mut self.cx).await;
        }
    }
}
