//! Runs a long request on its own thread, with a stall timeout and a progress display on terminals.

use std::io::{self, IsTerminal, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::client::{Client, Method, Request};

const SERVER_POLL_INTERVAL: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Delay before progress is shown.
const SHOW_AFTER: Duration = Duration::from_secs(1);

/// Bytes transferred so far.
pub(crate) type ByteCounter = Arc<AtomicU64>;

pub(crate) struct CountingReader<R> {
    inner: R,
    transferred: ByteCounter,
}

impl<R> CountingReader<R> {
    pub(crate) fn new(inner: R, transferred: &ByteCounter) -> Self {
        Self { inner, transferred: Arc::clone(transferred) }
    }
}

impl<R: Read> Read for CountingReader<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(out)?;
        self.transferred.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }
}

/// Counts the rows of a database that the cluster handles, until the counter is dropped. It sends no bytes meanwhile.
fn count_rows(client: Client) -> Arc<AtomicU64> {
    let rows = Arc::<AtomicU64>::default();
    let (counter, mut last) = (Arc::downgrade(&rows), None);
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

/// Runs `work`, and returns `None` if it stalls for `stall_timeout(bytes so far)`. The thread may then keep running
/// until the process exits. The progress of `server` counts too.
pub(crate) fn with_progress<T: Send + 'static>(
    label: &str,
    server: Option<Client>,
    stall_timeout: impl Fn(u64) -> Duration,
    work: impl FnOnce(&ByteCounter) -> T + Send + 'static,
) -> Option<T> {
    let transferred = ByteCounter::default();
    let handled = server.map(count_rows).unwrap_or_default();
    let (sender, done) = mpsc::channel();
    let worker_counter = Arc::clone(&transferred);
    std::thread::spawn(move || sender.send(work(&worker_counter)));
    let is_terminal = io::stderr().is_terminal();
    let (started, mut last, mut last_progress) = (Instant::now(), (0, 0), Instant::now());
    let result = loop {
        match done.recv_timeout(POLL_INTERVAL) {
            Ok(result) => break Some(result),
            // The worker panicked and has printed its message.
            Err(RecvTimeoutError::Disconnected) => break None,
            Err(RecvTimeoutError::Timeout) => {}
        }
        let bytes = transferred.load(Ordering::Relaxed);
        let rows = handled.load(Ordering::Relaxed);
        if (bytes, rows) != last {
            last = (bytes, rows);
            last_progress = Instant::now();
        } else if last_progress.elapsed() >= stall_timeout(bytes) {
            break None;
        }
        if is_terminal && started.elapsed() >= SHOW_AFTER {
            let rows = if rows > 0 { format!(", {rows} rows") } else { String::new() };
            let _ = write!(io::stderr(), "\r{label}: {}{rows}\x1b[K", size(bytes));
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
        let short = |_| Duration::from_millis(1);
        assert_eq!(
            with_progress("waiting", None, short, |_| std::thread::sleep(Duration::from_secs(3600))),
            None
        );
        assert_eq!(with_progress("waiting", None, |_| Duration::from_secs(60), |_| 7), Some(7));
    }

    #[test]
    fn sizes_match_consul_format() {
        let sizes = [0, 1, 1023, 1024, 12_595, 1 << 20, (1 << 40) + (1 << 39)].map(size);
        assert_eq!(sizes, ["0", "1B", "1023B", "1KB", "12.3KB", "1MB", "1.5TB"]);
    }
}
