//! The log on standard error. Logging never blocks: when the reader falls behind, lines are dropped and counted.

use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use tracing_appender::non_blocking::{ErrorCounter, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry, fmt, reload};

use crate::config::LogLevel;
use crate::server::log::Logger;

/// Lines that may wait for the reader.
const QUEUE_LINES: usize = 4096;
/// How long the server waits for a reader when it starts or stops.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// The handle of the process's log. Pass it to [`Builder::log`](crate::Builder::log), so that a reload sets its level.
#[derive(Clone, Debug)]
pub struct Log {
    level: reload::Handle<LevelFilter, Registry>,
    dropped: ErrorCounter,
    /// Lines that were logged, and lines that the writer thread has finished.
    logged: Arc<AtomicUsize>,
    written: Arc<AtomicUsize>,
}

/// Standard error, with the count of written lines. A closed terminal or pipe is not an error.
struct Stderr(Arc<AtomicUsize>);

impl Write for Stderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let _ = io::stderr().write_all(line);
        self.0.fetch_add(1, Ordering::Relaxed);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Log {
    /// Installs the global `tracing` subscriber; `None` if the program has one already.
    #[must_use]
    pub fn to_stderr(level: LogLevel) -> Option<Self> {
        Self::install(level, false)
    }

    /// Like [`Log::to_stderr`], with one JSON object per line.
    #[must_use]
    pub fn json_to_stderr(level: LogLevel) -> Option<Self> {
        Self::install(level, true)
    }

    fn install(level: LogLevel, json: bool) -> Option<Self> {
        let (filter, level) = reload::Layer::new(filter(level));
        let logged = Arc::<AtomicUsize>::default();
        let written = Arc::default();
        let builder = NonBlockingBuilder::default().buffered_lines_limit(QUEUE_LINES).thread_name("log");
        let (queue, guard) = builder.finish(Stderr(Arc::clone(&written)));
        let log = Self { level, dropped: queue.error_counter(), logged: Arc::clone(&logged), written };
        let writer = move || {
            // The writer thread lives as long as the subscriber.
            let _: &WorkerGuard = &guard;
            logged.fetch_add(1, Ordering::Relaxed);
            queue.clone()
        };
        // Internal errors would go to standard error directly, and panic if it is closed.
        let lines = fmt::layer().with_writer(writer).log_internal_errors(false);
        let lines = match json {
            true => lines.json().flatten_event(true).boxed(),
            false => lines.with_ansi(io::stderr().is_terminal()).boxed(),
        };
        tracing_subscriber::registry().with(filter).with(lines).try_init().ok().map(|()| log)
    }
}

impl Logger for Log {
    fn set_level(&self, level: LogLevel) -> bool {
        let level = filter(level);
        self.level.clone_current().is_some_and(|current| current != level) && self.level.reload(level).is_ok()
    }

    fn dropped_lines(&self) -> usize {
        self.dropped.dropped_lines()
    }

    fn flush(&self) {
        let logged = self.logged.load(Ordering::Relaxed);
        let deadline = Instant::now() + WRITE_TIMEOUT;
        while self.written.load(Ordering::Relaxed) + self.dropped_lines() < logged
            && Instant::now() < deadline
        {
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}

/// Flushes the log, then writes to a stream that may be a full pipe, and waits for that only for a moment.
pub(super) fn write_or_give_up(
    log: Option<&dyn Logger>,
    mut stream: impl Write + Send + 'static,
    text: String,
) {
    log.inspect(|log| log.flush());
    let (done, written) = mpsc::channel();
    let write = move || done.send(stream.write_all(text.as_bytes()).and_then(|()| stream.flush()));
    if std::thread::Builder::new().spawn(write).is_ok() {
        let _ = written.recv_timeout(WRITE_TIMEOUT);
    }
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
