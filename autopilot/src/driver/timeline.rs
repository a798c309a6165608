//! Keeps events for the application, and changes for the audit log.

use std::collections::VecDeque;
use std::sync::Arc;

use super::handle::Autopilot;
use crate::model::{AuditEntry, Event};

/// The length at which a reason is cut for the ledger.
const TEXT_CHARS_MAX: usize = 400;

/// The latest changes, and the events not yet delivered to the application. Both are bounded.
#[derive(Debug, Default)]
pub(super) struct Timeline {
    pub(super) sequence: u64,
    changes: VecDeque<Arc<Event>>,
    /// The end of the audit log of all leaders, for the ledger.
    pub(super) trail: VecDeque<AuditEntry>,
    undelivered: Vec<Event>,
}

impl Timeline {
    pub(super) fn push(&mut self, event: &Event) {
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

    pub(super) fn extend_trail(&mut self, mut entry: AuditEntry) {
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
