//! Sends events to subscribers and to the application, and keeps changes for the audit log.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use raft_types::ServerId;

use super::command::Command;
use super::error::RequestError;
use super::handle::Autopilot;
use super::task::Task;
use crate::model::{Actor, AuditEntry, Event, EventKind, Reason};

/// The length at which a reason is cut for the ledger.
const TEXT_CHARS_MAX: usize = 400;

/// The latest changes, and the events not yet delivered to the application. Both are bounded.
#[derive(Debug, Default)]
pub(super) struct Timeline {
    sequence: u64,
    changes: VecDeque<Arc<Event>>,
    /// The end of the audit log of all leaders, for the ledger.
    trail: VecDeque<AuditEntry>,
    undelivered: Vec<Event>,
}

impl Timeline {
    fn push(&mut self, event: &Event) {
        if event.is_change() {
            if self.changes.len() == Autopilot::AUDIT_MAX {
                self.changes.pop_front();
            }
            self.changes.push_back(Arc::new(event.clone()));
            self.extend_trail(event.into());
        }
        // When the queue is full, new events are dropped. Gaps in the sequence numbers show the loss.
        if self.undelivered.len() < Autopilot::EVENTS_MAX {
            self.undelivered.push(event.clone());
        }
    }

    fn extend_trail(&mut self, mut entry: AuditEntry) {
        if let Some((end, _)) = entry.text.char_indices().nth(TEXT_CHARS_MAX) {
            entry.text.replace_range(end.., "...");
        }
        if self.trail.len() >= AuditEntry::KEPT_MAX {
            self.trail.pop_front();
        }
        self.trail.push_back(entry);
    }

    pub(super) fn trail(&self) -> impl Iterator<Item = AuditEntry> {
        self.trail.iter().cloned()
    }

    pub(super) fn changes(&self) -> Vec<Arc<Event>> {
        self.changes.iter().cloned().collect()
    }

    pub(super) fn take_undelivered(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.undelivered)
    }
}

impl Autopilot {
    /// Returns the last [`AuditEntry::KEPT_MAX`] entries of the audit log that earlier leaders stored in the ledger,
    /// oldest first. Empty until the ledger is loaded.
    #[must_use]
    pub fn inherited_audit(&self) -> Arc<[AuditEntry]> {
        self.shared.inherited_audit.lock().clone()
    }

    /// Adds an action of the application, such as a change of the configuration, to the audit log that the next
    /// leader inherits. It does not wait until the entry is stored.
    ///
    /// # Errors
    /// If autopilot is stopped or overloaded. The entry was not added.
    pub fn add_audit_note(
        &self,
        kind: impl Into<String>,
        text: impl Into<String>,
    ) -> Result<(), RequestError> {
        self.send(Command::Note { kind: kind.into(), about: None, text: text.into() })
    }

    /// Like [`Autopilot::add_audit_note`], for something that happened to a server without a request, such as a repair.
    /// `code` names the reason.
    ///
    /// # Errors
    /// As there.
    pub fn add_server_note(
        &self,
        kind: impl Into<String>,
        server: ServerId,
        code: impl Into<String>,
        text: impl Into<String>,
    ) -> Result<(), RequestError> {
        self.send(Command::Note { kind: kind.into(), about: Some((server, code.into())), text: text.into() })
    }
}

impl Task {
    /// Continues the audit log of earlier leaders.
    pub(super) fn inherit_audit(&mut self, inherited: Vec<AuditEntry>) {
        let term = self.shared.term();
        let own = std::mem::replace(&mut self.timeline.trail, inherited.iter().cloned().collect());
        own.into_iter()
            .filter(|entry| entry.term == term)
            .for_each(|entry| self.timeline.extend_trail(entry));
        *self.shared.inherited_audit.lock() = inherited.into();
    }

    /// Adds an audit entry that is not an event, and stores the ledger.
    pub(super) async fn add_note(
        &mut self,
        kind: String,
        by: &Actor,
        server: ServerId,
        code: &str,
        text: String,
    ) {
        self.timeline.extend_trail(AuditEntry {
            term: self.shared.term(),
            sequence: self.timeline.sequence,
            at: self.now(),
            actor: by.to_string(),
            kind,
            server: server.to_string(),
            code: code.to_owned(),
            text,
            ..AuditEntry::default()
        });
        if self.shared.reconciliation.load(Ordering::Relaxed) {
            self.store_history().await;
        }
    }
    /// Creates an event with autopilot as the actor and without a configuration index.
    pub(super) fn event(&self, what: EventKind, server: ServerId, reason: Reason) -> Event {
        Event {
            sequence: 0,
            at: self.now(),
            term: self.shared.term(),
            actor: Actor::AUTOPILOT,
            what,
            server,
            reason,
            decided_on: None,
            index: None,
            inputs: None,
        }
    }

    /// Assigns the next sequence number and publishes the event.
    pub(super) fn emit(&mut self, event: Event) {
        self.timeline.sequence += 1;
        let event = Event { sequence: self.timeline.sequence, ..event };
        self.timeline.push(&event);
        // Having no subscribers is not an error.
        let _ = self.shared.events.send(event);
    }
}
