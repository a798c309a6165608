//! Captures log events, one line of text per event.
#![cfg_attr(not(feature = "tls"), allow(dead_code, reason = "the TLS tests use the rest"))]

use std::cell::OnceCell;
use std::fmt::{Debug, Write as _};
use std::sync::{Arc, Mutex, Once};

use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

/// The events captured so far.
#[derive(Clone, Default)]
pub(crate) struct CapturedLogs(Arc<Mutex<Vec<String>>>);

impl CapturedLogs {
    /// Whether a single event contains all of `parts`.
    pub(crate) fn contains(&self, parts: &[&str]) -> bool {
        let lines = self.0.lock().unwrap();
        lines.iter().any(|line| parts.iter().all(|part| line.contains(part)))
    }

    fn push(&self, line: String) {
        self.0.lock().unwrap().push(line);
    }

    pub(crate) fn take(&self) -> Vec<String> {
        std::mem::take(&mut *self.0.lock().unwrap())
    }
}

struct LineVisitor(String);

impl Visit for LineVisitor {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        write!(self.0, " {}={value:?}", field.name()).unwrap();
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &value);
    }
}

thread_local! {
    /// The events of this thread, if it called [`capture_thread`].
    static THREAD_LOGS: OnceCell<CapturedLogs> = const { OnceCell::new() };
}

struct Collector {
    /// Receives the events of all threads. If `None`, only threads that opted in are captured, each separately.
    all: Option<CapturedLogs>,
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
        if let Some(lines) = self.all.clone().or_else(|| THREAD_LOGS.with(|lines| lines.get().cloned())) {
            let mut text = LineVisitor(event.metadata().target().to_owned());
            event.record(&mut text);
            lines.push(text.0);
        }
    }

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}

/// Captures the events of all threads for the rest of the process.
pub(crate) fn capture_all() -> CapturedLogs {
    let lines = CapturedLogs::default();
    install_subscriber(Some(lines.clone()));
    lines
}

/// Captures the events of the current thread for the rest of the process.
///
/// This still installs a global subscriber. A thread-local one would miss callsites that another thread reached first,
/// because `tracing` caches that no subscriber is interested in them.
pub(crate) fn capture_thread() -> CapturedLogs {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| install_subscriber(None));
    THREAD_LOGS.with(|lines| {
        let lines = lines.get_or_init(CapturedLogs::default);
        lines.take();
        lines.clone()
    })
}

fn install_subscriber(all: Option<CapturedLogs>) {
    tracing::subscriber::set_global_default(Collector { all })
        .expect("no other subscriber should be installed");
    // Covers callsites that were reached during the installation.
    tracing::callsite::rebuild_interest_cache();
}
