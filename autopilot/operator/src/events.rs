//! A buffer of the local autopilot's recent events, and of the audit log of earlier leaders.

use std::collections::{BTreeSet, VecDeque};

use autopilot::ledger::AuditEntry;
use autopilot::overrides::Actor;
use autopilot::{Autopilot, Event, Time};
use parking_lot::Mutex;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch;

use crate::api::{Reason, autopilot as api};
use crate::clock::unix_ms;
use crate::metrics;

/// The limit for audit events and, separately, for other events, so that health events cannot evict the audit log.
const EVENTS_MAX: usize = 512;
/// An event's index is its term shifted left by this many bits, plus its sequence number within the term. A later term
/// therefore has higher indexes than any earlier one.
const TERM_SHIFT: u32 = 20;

/// A bounded list of events, newest last.
#[derive(Debug)]
pub(crate) struct EventLog {
    ring: Mutex<Ring>,
    /// The index of the newest event.
    last: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct Ring {
    /// The audit log: membership changes, failed attempts and operator overrides.
    changes: VecDeque<api::Event>,
    /// All other events, such as health changes.
    others: VecDeque<api::Event>,
    last_index: u64,
}

impl Default for EventLog {
    fn default() -> Self {
        Self { ring: Mutex::default(), last: watch::Sender::new(0) }
    }
}

impl EventLog {
    /// Returns the events after `index`, oldest first; only audit events if `changes`.
    pub(crate) fn after(&self, index: u64, changes: bool) -> Vec<api::Event> {
        let ring = self.ring.lock();
        let others = ring.others.iter().filter(|_| !changes);
        let mut events: Vec<api::Event> =
            ring.changes.iter().chain(others).filter(|event| event.index > index).cloned().collect();
        events.sort_unstable_by_key(|event| event.index);
        events
    }

    /// Watches the index of the newest event.
    pub(crate) fn watch(&self) -> watch::Receiver<u64> {
        self.last.subscribe()
    }

    /// Adds an event of this run.
    fn push(&self, event: &Event, now: Time) {
        self.insert(api::Event { change: event.is_change(), ..to_api_event(&event.into(), now) });
    }

    /// Adds the audit log of earlier leaders, except for terms in which this process led.
    pub(crate) fn import_audit_log(&self, autopilot: &Autopilot) {
        let mut ring = self.ring.lock();
        let known_terms: BTreeSet<u64> = ring.changes.iter().map(|event| event.term).collect();
        let mut previous = 0;
        for entry in autopilot.inherited_audit().iter().filter(|entry| !known_terms.contains(&entry.term.0)) {
            let event = to_api_event(entry, autopilot.now());
            previous = event.index.max(previous + 1);
            ring.changes.push_back(api::Event { index: previous, ..event });
        }
        ring.changes.make_contiguous().sort_by_key(|event| event.index);
        let excess = ring.changes.len().saturating_sub(EVENTS_MAX);
        ring.changes.drain(..excess);
        ring.last_index = ring.last_index.max(previous);
    }

    /// Adds an audit event for a change that was made without autopilot.
    pub(crate) fn record_change(
        &self,
        term: u64,
        kind: &str,
        server: &str,
        by: &Actor,
        Reason { code, text }: Reason,
    ) {
        tracing::info!(what = %kind, %by, reason = %text, "autopilot");
        self.insert(api::Event {
            index: term << TERM_SHIFT,
            time_unix_ms: unix_ms(),
            kind: kind.to_owned(),
            server: server.to_owned(),
            reason: code,
            text,
            by: by.to_string(),
            term,
            change: true,
            // These apply only to autopilot's own decisions.
            decided_on: None,
            configuration_index: None,
            inputs: None,
        });
    }

    /// Stores an event, under a higher index if its own is taken.
    fn insert(&self, event: api::Event) {
        let mut ring = self.ring.lock();
        let index = event.index.max(ring.last_index + 1);
        ring.last_index = index;
        let queue = if event.change { &mut ring.changes } else { &mut ring.others };
        if queue.len() == EVENTS_MAX {
            queue.pop_front();
        }
        queue.push_back(api::Event { index, ..event });
        drop(ring);
        self.last.send_replace(index);
    }
}

fn to_api_event(entry: &AuditEntry, now: Time) -> api::Event {
    let age = u64::try_from(entry.age(now).as_millis()).unwrap_or(u64::MAX);
    api::Event {
        index: (entry.term.0 << TERM_SHIFT) + entry.sequence,
        time_unix_ms: unix_ms().saturating_sub(age),
        kind: entry.kind.clone(),
        server: entry.server.clone(),
        reason: entry.code.clone(),
        text: entry.text.clone(),
        by: entry.actor.clone(),
        term: entry.term.0,
        change: true,
        decided_on: entry.decided_on.map(|index| index.0),
        configuration_index: entry.index.map(|index| index.0),
        inputs: entry.inputs.clone(),
    }
}

/// Copies the events of each local autopilot run until it ends.
pub(crate) async fn record(mut changes: watch::Receiver<Option<Autopilot>>, log: &EventLog) {
    loop {
        let current = changes.borrow_and_update().clone();
        if let Some(autopilot) = current {
            // Copy until it ends: the last event gives the cause.
            copy_events(log, &autopilot).await;
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

async fn copy_events(log: &EventLog, autopilot: &Autopilot) {
    let mut events = autopilot.events();
    let mut states = autopilot.state_changes();
    let mut last_sequence = 0;
    let mut publish = |event: &Event| {
        if event.sequence > last_sequence {
            last_sequence = event.sequence;
            metrics::count_event(event);
            log.push(event, autopilot.now());
        }
    };
    // Events from before this subscription.
    for event in autopilot.audit().await.unwrap_or_default() {
        publish(&event);
    }
    let ended = async { while states.changed().await.is_ok() {} };
    tokio::pin!(ended);
    loop {
        let received = tokio::select! {
            biased;
            received = events.recv() => received,
            () = &mut ended => return,
        };
        match received {
            Ok(event) => publish(&event),
            Err(RecvError::Lagged(missed)) => tracing::warn!(missed, "autopilot events were missed"),
            Err(RecvError::Closed) => return,
        }
    }
}
