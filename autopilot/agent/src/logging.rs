//! The log on standard error. Logging never blocks: when the reader falls behind, lines are dropped and counted.

use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{OnceLock, mpsc};
use std::time::{Duration, Instant};

use tracing_appender::non_blocking::{ErrorCounter, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, fmt, reload};

use crate::config::LogLevel;

/// The level of the log that [`log_to_stderr`] has set up.
static LEVEL: OnceLock<reload::Handle<LevelFilter, Registry>> = OnceLock::new();

/// Keeps the writer thread alive, and counts the lines that did not fit into its queue.
static WRITER: OnceLock<(WorkerGuard, ErrorCounter)> = OnceLock::new();
/// Lines that were logged, and lines that the writer thread has finished.
static LOGGED: AtomicUsize = AtomicUsize::new(0);
static WRITTEN: AtomicUsize = AtomicUsize::new(0);

/// Lines that may wait for the reader.
const QUEUE_LINES: usize = 4096;
/// How long the server waits for a reader when it starts or stops.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// Standard error. A closed terminal or pipe is not an error.
struct Stderr;

impl Write for Stderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let _ = io::stderr().write_all(line);
        WRITTEN.fetch_add(1, Ordering::Relaxed);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Sends the log to standard error, where standard output is for the one line of [`run`](crate::run). Call it once, first.
///
/// A background thread writes the lines, and stopping a server flushes them.
///
/// # Panics
/// When a logger is installed already.
pub fn log_to_stderr(level: LogLevel) {
    let (filter, handle) = reload::Layer::new(filter(level));
    let (queue, guard) =
        NonBlockingBuilder::default().buffered_lines_limit(QUEUE_LINES).thread_name("log").finish(Stderr);
    let _ = WRITER.set((guard, queue.error_counter()));
    let lines = fmt::layer()
        .with_writer(move || {
            LOGGED.fetch_add(1, Ordering::Relaxed);
            queue.clone()
        })
        .with_ansi(io::stderr().is_terminal())
        // It would complain to standard error, and panic when nobody reads that any more: a terminal or a logger that has gone
        // must not take the server along.
        .log_internal_errors(false);
    tracing_subscriber::registry().with(filter).with(lines).init();
    let _ = LEVEL.set(handle);
}

/// Returns how many lines were dropped because the reader fell behind.
pub(crate) fn dropped_lines() -> usize {
    WRITER.get().map_or(0, |(_, dropped)| dropped.dropped_lines())
}

/// Waits for a moment until the lines logged so far are written.
pub(crate) fn flush() {
    let (logged, deadline) = (LOGGED.load(Ordering::Relaxed), Instant::now() + WRITE_TIMEOUT);
    while WRITTEN.load(Ordering::Relaxed) + dropped_lines() < logged && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Writes to a stream that may be a full pipe, and waits for that only for a moment.
pub(crate) fn write_or_give_up(mut stream: impl Write + Send + 'static, text: String) {
    flush();
    let (done, written) = mpsc::channel();
    let write = move || done.send(stream.write_all(text.as_bytes()).and_then(|()| stream.flush()));
    if std::thread::Builder::new().spawn(write).is_ok() {
        let _ = written.recv_timeout(WRITE_TIMEOUT);
    }
}

/// Changes the level. Tells whether it was another one; `false` too where the program has a log of its own.
pub(crate) fn set_level(level: LogLevel) -> bool {
    let level = filter(level);
    let Some(handle) = LEVEL.get() else { return false };
    let changed = handle.clone_current().is_some_and(|current| current != level);
    changed && handle.reload(level).is_ok()
}

const fn filter(level: LogLevel) -> LevelFilter {
    match level {
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => LevelFilter::TRACE,
    }
}
