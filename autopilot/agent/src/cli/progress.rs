//! Runs a long request on its own thread, with a stall timeout and a progress display on terminals.

use std::io::{self, IsTerminal, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::Value;

use super::client::{Client, Method, Request};

const SERVER_POLL_INTERVAL: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Delay before progress is shown.
const SHOW_AFTER: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Default, PartialEq)]
struct State {
    phase: &'static str,
    bytes: u64,
    total: Option<u64>,
    /// How long the current step may take, if that is longer than the stall timeout.
    patience: Duration,
    /// The finished calls of [`Progress::waiting`].
    steps: u64,
}

impl State {
    fn line(&self, rows: u64) -> String {
        let bytes = match self.total {
            Some(total) if total > 0 => {
                format!(": {} of {} ({}%)", size(self.bytes), size(total), self.bytes * 100 / total)
            }
            _ => String::new(),
        };
        let rows = if rows > 0 { format!(", {rows} rows") } else { String::new() };
        format!("{}{bytes}{rows}", self.phase)
    }
}

/// What the work is doing. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct Progress(Arc<Mutex<State>>);

impl Progress {
    /// Starts a phase without a known size, which may show no progress for `patience`.
    pub(crate) fn phase(&self, phase: &'static str, patience: Duration) {
        *self.0.lock() = State { phase, patience, ..State::default() };
    }

    /// Starts a phase that reads `total` bytes from `inner`.
    pub(crate) fn reading<R>(&self, phase: &'static str, total: u64, inner: R) -> Counted<R> {
        *self.0.lock() = State { phase, total: Some(total), ..State::default() };
        Counted(inner, self.clone())
    }

    /// Wraps a local file or pipe. Waiting for it is not the server's fault, so it never times out.
    pub(crate) fn local<T>(&self, inner: T) -> Local<T> {
        Local(inner, self.clone())
    }

    fn waiting<T>(&self, step: impl FnOnce() -> T) -> T {
        let patience = std::mem::replace(&mut self.0.lock().patience, Duration::MAX);
        let result = step();
        let mut state = self.0.lock();
        *state = State { patience, steps: state.steps + 1, ..*state };
        result
    }
}

pub(crate) struct Counted<R>(R, Progress);

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.0.read(out).inspect(|count| self.1.0.lock().bytes += *count as u64)
    }
}

pub(crate) struct Local<T>(T, Progress);

impl<R: Read> Read for Local<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.1.waiting(|| self.0.read(out))
    }
}

impl<W: Write> Write for Local<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.1.waiting(|| self.0.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Counts the rows of a database that the cluster handles, until the counter is dropped. It sends no bytes meanwhile.
fn count_rows(client: Client) -> Arc<AtomicU64> {
    let rows = Arc::<AtomicU64>::default();
    let counter = Arc::downgrade(&rows);
    let mut last = None;
    std::thread::spawn(move || {
        loop {
            std::thread::sleep(SERVER_POLL_INTERVAL);
            let Some(counter) = counter.upgrade() else { return };
            if let Ok(status) = client.json::<Value>(&Request::new(Method::Get, "/agent/progress")) {
                let total: u64 = ["Rows", "PeerRows"].iter().filter_map(|key| status[key].as_u64()).sum();
                counter
                    .fetch_add(total.saturating_sub(last.replace(total).unwrap_or(total)), Ordering::Relaxed);
            }
        }
    });
    rows
}

/// Runs `work`, and returns `None` if it stalls for `stall_timeout`. The thread may then keep running
/// until the process exits. The progress of `server` counts too.
pub(crate) fn with_progress<T: Send + 'static>(
    first_phase: &'static str,
    server: Option<Client>,
    stall_timeout: Duration,
    work: impl FnOnce(&Progress) -> T + Send + 'static,
) -> Option<T> {
    let progress = Progress::default();
    progress.phase(first_phase, Duration::ZERO);
    let handled = server.map(count_rows).unwrap_or_default();
    let (sender, done) = mpsc::channel();
    let worker = progress.clone();
    std::thread::spawn(move || sender.send(work(&worker)));
    let is_terminal = io::stderr().is_terminal();
    let started = Instant::now();
    let mut last = (State::default(), 0);
    let mut last_progress = Instant::now();
    let result = loop {
        match done.recv_timeout(POLL_INTERVAL) {
            Ok(result) => break Some(result),
            // The worker panicked and has printed its message.
            Err(RecvTimeoutError::Disconnected) => break None,
            Err(RecvTimeoutError::Timeout) => {}
        }
        let state = *progress.0.lock();
        let rows = handled.load(Ordering::Relaxed);
        if (state, rows) != last {
            last = (state, rows);
            last_progress = Instant::now();
        } else if last_progress.elapsed() >= stall_timeout.max(state.patience) {
            break None;
        }
        if is_terminal && started.elapsed() >= SHOW_AFTER {
            let _ = write!(io::stderr(), "\r{}\x1b[K", state.line(rows));
        }
    };
    if is_terminal && started.elapsed() >= SHOW_AFTER {
        let _ = write!(io::stderr(), "\r\x1b[K");
    }
    result
}

/// Formats a byte count as Consul does.
pub(crate) fn size(bytes: u64) -> String {
    let units = [("TB", 1_u64 << 40), ("GB", 1 << 30), ("MB", 1 << 20), ("KB", 1 << 10)];
    let Some((unit, unit_size)) = units.into_iter().find(|(_, unit_size)| bytes >= *unit_size) else {
        return if bytes == 0 { "0".to_owned() } else { format!("{bytes}B") };
    };
    let number = format!("{:.1}", bytes as f64 / unit_size as f64);
    format!("{}{unit}", number.strip_suffix(".0").unwrap_or(&number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalled_work_times_out() {
        let short = Duration::from_millis(1);
        assert_eq!(
            with_progress("waiting", None, short, |_| std::thread::sleep(Duration::from_secs(3600))),
            None
        );
        assert_eq!(with_progress("waiting", None, Duration::from_secs(60), |_| 7), Some(7));
    }

    #[test]
    fn line_shows_the_phase_and_a_known_total() {
        let progress = Progress::default();
        progress.reading("uploading", 4096, io::repeat(0)).read_exact(&mut [0; 1024]).expect("endless");
        assert_eq!(progress.0.lock().line(0), "uploading: 1KB of 4KB (25%)");
        progress.phase("restoring", Duration::ZERO);
        assert_eq!(progress.0.lock().line(7), "restoring, 7 rows");
    }

    #[test]
    fn sizes_match_consul_format() {
        let sizes = [0, 1, 1023, 1024, 12_595, 1 << 20, (1 << 40) + (1 << 39)].map(size);
        assert_eq!(sizes, ["0", "1B", "1023B", "1KB", "12.3KB", "1MB", "1.5TB"]);
    }
}
