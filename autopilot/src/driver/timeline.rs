//! Sends events to subscribers and to the application, and keeps changes for the audit log.

use std::collections::VecDeque;
use std::sync::Arc;

use raft_types::ServerId;

use super::handle::Autopilot;
use super::task::Task;
use crate::model::{Actor, Event, EventKind, Reason};

/// The latest changes, and the events not yet delivered to the application. Both are bounded.
#[derive(Debug, Default)]
pub(super) struct Timeline {
    sequence: u64,
    changes: VecDeque<Arc<Event>>,
    undelivered: Vec<Event>,
}

impl Timeline {
    fn push(&mut self, event: &Event) {
        if event.is_change() {
            if self.changes.len() == Autopilot::AUDIT_MAX {
                self.changes.pop_front();
            }
            self.changes.push_back(Arc::new(event.clone()));
        }
        // When the queue is full, new events are dropped. Gaps in the sequence numbers show the loss.
        if self.undelivered.len() < Autopilot::EVENTS_MAX {
            self.undelivered.push(event.clone());
        }
    }

    pub(super) fn changes(&self) -> Vec<Arc<Event>> {
        self.changes.iter().cloned().collect()
    }

    pub(super) fn take_undelivered(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.undelivered)
    }
}

impl Task {
    /// Creates an event with autopilot as the actor and without a configuration index.
    pub(super) fn event(&self, what: EventKind, server: ServerId, reason: Reason) -> Event {
        Event {
            sequence: 0,
            at: self.now(),
            term: self.shared.term,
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
