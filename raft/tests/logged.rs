//! Collects what is logged, each event as one text.

#![allow(dead_code, reason = "each test program uses its own part")]

use std::cell::OnceCell;
use std::fmt::{Debug, Write as _};
use std::sync::{Arc, Mutex, Once};

use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

/// The events captured so far.
#[derive(Clone, Default)]
pub(crate) struct Lines(Arc<Mutex<Vec<String>>>);

impl Lines {
    /// Whether a single event contains all of `parts`.
    pub(crate) fn say(&self, parts: &[&str]) -> bool {
        let lines = self.0.lock().unwrap();
        lines.iter().any(|line| parts.iter().all(|part| line.contains(part)))
    }

    fn push(&self, line: String) {
        self.0.lock().unwrap().push(line);
    }

    pub(crate) fn taken(&self) -> Vec<String> {
        std::mem::take(&mut *self.0.lock().unwrap())
    }
}

struct Text(String);

impl Visit for Text {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        write!(self.0, " {}={value:?}", field.name()).unwrap();
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &value);
    }
}

thread_local! {
    /// The events of this thread, if it called [`capture_thread`].
    static HERE: OnceCell<Lines> = const { OnceCell::new() };
}

struct Collector {
    /// Receives the events of all threads. If `None`, only threads that opted in are captured, each separately.
    all: Option<Lines>,
}

impl Subscriber for Collector {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().starts_with("raft")
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn event(&self, event: &Event<'_>) {
        if let Some(lines) = self.all.clone().or_else(|| HERE.with(|lines| lines.get().cloned())) {
            let mut text = Text(event.metadata().target().to_owned());
            event.record(&mut text);
            lines.push(text.0);
        }
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

/// Captures the events of all threads for the rest of the process.
pub(crate) fn start() -> Lines {
    let lines = Lines::default();
    collect_into(Some(lines.clone()));
    lines
}

/// Captures the events of the current thread for the rest of the process.
///
/// This still installs a global subscriber. A thread-local one would miss callsites that another thread reached first,
/// because `tracing` caches that no subscriber is interested in them.
pub(crate) fn start_here() -> Lines {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| collect_into(None));
    HERE.with(|lines| {
        let lines = lines.get_or_init(Lines::default);
        lines.taken();
        lines.clone()
    })
}

fn collect_into(all: Option<Lines>) {
    tracing::subscriber::set_global_default(Collector { all })
        .expect("no other subscriber should be installed");
    // Covers callsites that were reached during the installation.
    tracing::callsite::rebuild_interest_cache();
}
