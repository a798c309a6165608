//! A buffer of the local autopilot's recent events.

use std::collections::VecDeque;
use std::time::Duration;

use autopilot::overrides::Actor;
use autopilot::{Autopilot, Event, State};
use parking_lot::Mutex;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch;

use crate::api::autopilot as api;
use crate::clock::unix_ms;
use crate::metrics;

/// The limit for changes and, separately, other events, so that health events cannot evict the audit log.
const EVENTS_MAX: usize = 512;
/// The index bits for events within a term. A later term has higher indexes than any earlier one.
const TERM_SHIFT: u32 = 20;

/// A bounded list of events, newest last.
#[derive(Debug)]
pub(crate) struct EventLog {
    ring: Mutex<Ring>,
    last: watch::Sender<u64>,
}

#[derive(Debug, Default)]
struct Ring {
    /// Changes, attempts and overrides.
    changes: VecDeque<api::Event>,
    /// All others.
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

    /// Adds an event of the given age.
    fn push(&self, event: &Event, age: Duration) {
        let age = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        self.keep(api::Event {
            index: (event.term.0 << TERM_SHIFT) + event.sequence,
            time_unix_ms: unix_ms().saturating_sub(age),
            kind: event.what.to_string(),
            server: event.server.to_string(),
            reason: event.reason.code().to_owned(),
            text: event.reason.to_string(),
            by: event.actor.to_string(),
            term: event.term.0,
            change: event.is_change(),
            decided_on: event.decided_on.map(|index| index.0),
            configuration_index: event.index.map(|index| index.0),
            inputs: event.inputs.map(|hash| hash.to_string()),
        });
    }

    /// Adds a change that did not pass through autopilot to the audit log.
    pub(crate) fn note_change(&self, state: &State, kind: &str, by: &Actor, text: &str) {
        tracing::info!(what = %kind, %by, reason = %text, "autopilot");
        let term = state.term.0;
        self.keep(api::Event {
            index: term << TERM_SHIFT,
            time_unix_ms: unix_ms(),
            kind: kind.to_owned(),
            server: state.leader.as_ref().map(ToString::to_string).unwrap_or_default(),
            reason: "requested".to_owned(),
            text: text.to_owned(),
            by: by.to_string(),
            term,
            change: true,
            decided_on: None,
            configuration_index: None,
            inputs: None,
        });
    }

    /// Stores an event, under a higher index if its own is taken.
    fn keep(&self, event: api::Event) {
        let mut ring = self.ring.lock();
        let index = event.index.max(ring.last_index + 1);
        ring.last_index = index;
        let kept = if event.change { &mut ring.changes } else { &mut ring.others };
        if kept.len() == EVENTS_MAX {
            kept.pop_front();
        }
        kept.push_back(api::Event { index, ..event });
        drop(ring);
        self.last.send_replace(index);
    }
}

/// Copies the events of each local autopilot run until it ends.
pub(crate) async fn record(mut changes: watch::Receiver<Option<Autopilot>>, log: &EventLog) {
    loop {
        let current = changes.borrow_and_update().clone();
        if let Some(autopilot) = current {
            // Copy until it ends: the last event gives the cause.
            copy(log, &autopilot).await;
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

async fn copy(log: &EventLog, autopilot: &Autopilot) {
    let mut events = autopilot.events();
    let mut states = autopilot.state_changes();
    let mut told = 0;
    let mut tell = |event: &Event| {
        if event.sequence > told {
            told = event.sequence;
            tracing::info!(what = %event.what, server = %event.server, by = %event.actor, reason = %event.reason, "autopilot");
            metrics::count_event(event);
            log.push(event, autopilot.now().since(event.at));
        }
    };
    // Events from before this subscription.
    for event in autopilot.audit().await.unwrap_or_default() {
        tell(&event);
    }
    let ended = async { while states.changed().await.is_ok() {} };
    tokio::pin!(ended);
    loop {
        let told = tokio::select! {
            biased;
            told = events.recv() => told,
            () = &mut ended => return,
        };
        match told {
            Ok(event) => tell(&event),
            Err(RecvError::Lagged(missed)) => tracing::warn!(missed, "autopilot events were missed"),
            Err(RecvError::Closed) => return,
        }
    }
}
