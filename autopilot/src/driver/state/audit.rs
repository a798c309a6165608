//! Adds entries to the audit log that do not come from an autopilot event, and returns the entries of earlier leaders.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use raft_types::ServerId;

use super::context::Task;
use crate::driver::handle::autopilot::Autopilot;
use crate::driver::handle::command::Command;
use crate::driver::handle::error::RequestError;
use crate::model::{Actor, AuditEntry, Reason};

impl Autopilot {
    /// Returns up to [`AuditEntry::KEPT_MAX`] entries of the audit log that earlier leaders stored in the ledger,
    /// oldest first. Empty until the ledger is loaded.
    #[must_use]
    pub fn inherited_audit(&self) -> Arc<[AuditEntry]> {
        self.shared.inherited_audit.lock().clone()
    }

    /// Adds a note to the audit log that the next leader inherits. A note records an action of the application, such as
    /// a change of the configuration. It does not wait until the entry is stored.
    ///
    /// # Errors
    /// If autopilot is stopped or overloaded. The entry was not added.
    pub fn add_audit_note(
        &self,
        kind: impl Into<String>,
        text: impl Into<String>,
    ) -> Result<(), RequestError> {
        self.send(Command::AddAuditEntry { kind: kind.into(), subject: None, text: text.into() })
    }

    /// Like [`Autopilot::add_audit_note`], for something that happened to a server without a request, such as a repair.
    /// `code` names the reason.
    ///
    /// # Errors
    /// As for [`Autopilot::add_audit_note`].
    pub fn add_server_note(
        &self,
        kind: impl Into<String>,
        server: ServerId,
        code: impl Into<String>,
        text: impl Into<String>,
    ) -> Result<(), RequestError> {
        self.send(Command::AddAuditEntry {
            kind: kind.into(),
            subject: Some((server, code.into())),
            text: text.into(),
        })
    }
}

impl Task {
    /// Adds an audit entry that has no corresponding event, and stores the ledger.
    pub(crate) async fn add_audit_entry(
        &mut self,
        kind: String,
        by: &Actor,
        server: ServerId,
        code: &str,
        text: String,
    ) {
        self.append_audit_entry(kind, by, &server, code, text);
        if self.shared.reconciliation.load(Ordering::Relaxed) {
            self.try_store_ledger().await;
        }
    }

    /// Adds the entry of a leadership transfer that is about to be made. Store the ledger next, because this server
    /// cannot write afterwards.
    pub(crate) fn audit_transfer(&mut self, to: &ServerId, reason: &Reason, by: &Actor) {
        self.append_audit_entry("transferring".to_owned(), by, to, reason.code(), reason.to_string());
    }

    pub(crate) fn append_audit_entry(
        &mut self,
        kind: String,
        by: &Actor,
        server: &ServerId,
        code: &str,
        text: String,
    ) {
        self.event_log.append_audit_entry(AuditEntry {
            term: self.shared.term(),
            sequence: self.event_log.sequence,
            at: self.now(),
            actor: by.to_string(),
            kind,
            server: server.to_string(),
            code: code.to_owned(),
            text,
            ..AuditEntry::default()
        });
    }
}
