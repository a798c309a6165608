//! Buffers events for the application. Those that report a change or an operator override are also kept for the audit
//! log. The latest audit entries are stored for the next leader.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::driver::handle::autopilot::Autopilot;
use crate::model::{Actor, AuditEntry, Event};

/// The length at which the reason of an audit entry is truncated.
const TEXT_CHARS_MAX: usize = 400;
/// Routine entries displace operators' actions only up to this number.
const ROUTINE_RESERVED: usize = AuditEntry::KEPT_MAX / 4;

/// The latest changes, and the events not yet delivered to the application. Both are bounded.
#[derive(Debug, Default)]
pub(crate) struct EventLog {
    /// The sequence number of the latest event.
    pub(crate) sequence: u64,
    /// This leader's latest events that report a membership change or an override.
    changes: VecDeque<Arc<Event>>,
    /// The latest audit entries of all leaders.
    pub(crate) audit_log: VecDeque<AuditEntry>,
    undelivered: Vec<Event>,
}

impl EventLog {
    pub(crate) fn push(&mut self, event: &Event) {
        if event.is_change() {
            if self.changes.len() == Autopilot::AUDIT_MAX {
                self.changes.pop_front();
            }
            self.changes.push_back(Arc::new(event.clone()));
            self.append_audit_entry(event.into());
        }
        // When the queue is full, new events are dropped. Gaps in the sequence numbers show the loss.
        if self.undelivered.len() < Autopilot::EVENTS_MAX {
            self.undelivered.push(event.clone());
        }
    }

    pub(crate) fn append_audit_entry(&mut self, mut entry: AuditEntry) {
        if let Some((end, _)) = entry.text.char_indices().nth(TEXT_CHARS_MAX) {
            entry.text.replace_range(end.., "...");
        }
        self.audit_log.push_back(entry);
        if self.audit_log.len() > AuditEntry::KEPT_MAX {
            let routine: Vec<usize> = (0..self.audit_log.len()).filter(|at| self.is_routine(*at)).collect();
            self.audit_log.remove(if routine.len() > ROUTINE_RESERVED { routine[0] } else { 0 });
        }
    }

    /// Whether the audit entry at this position is autopilot's own, or one that every rolling restart adds.
    fn is_routine(&self, position: usize) -> bool {
        let entry = &self.audit_log[position];
        let lifts_it = |later: &AuditEntry| later.kind == "undrained" && later.server == entry.server;
        match entry.kind.as_str() {
            "released" | "transferring" | "transferred" | "drain-done" | "undrained" => true,
            "draining" => self.audit_log.range(position..).any(lifts_it),
            _ => entry.actor == Actor::AUTOPILOT.as_str(),
        }
    }

    pub(crate) fn audit_log(&self) -> impl Iterator<Item = AuditEntry> {
        self.audit_log.iter().cloned()
    }

    pub(crate) fn changes(&self) -> Vec<Arc<Event>> {
        self.changes.iter().cloned().collect()
    }

    pub(crate) fn take_undelivered(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.undelivered)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routine_entries_displace_actions_up_to_a_quarter_of_the_log() {
        for (routine, oldest) in [(16, "draining"), (17, "paused")] {
            let kinds =
                [vec!["paused", "draining"], vec!["undrained"; routine - 1], vec!["cordoned"; 64 - routine]];
            let mut log = EventLog::default();
            for kind in kinds.concat() {
                log.append_audit_entry(AuditEntry { kind: kind.into(), ..AuditEntry::default() });
            }
            assert_eq!((log.audit_log.len(), log.audit_log[0].kind.as_str()), (64, oldest));
        }
    }
}
