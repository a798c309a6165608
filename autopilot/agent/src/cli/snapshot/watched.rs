//! Runs a long transfer on its own thread, with a stall timeout and a progress display on terminals.

use std::io::{self, IsTerminal, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

/// Progress polling interval.
const LOOK: Duration = Duration::from_millis(200);
/// Delay before progress is shown.
const SHOWN_AFTER: Duration = Duration::from_secs(1);

/// Bytes transferred so far.
pub(super) type Moved = Arc<AtomicU64>;

/// A reader that counts bytes.
pub(super) struct Moving<R> {
    from: R,
    moved: Moved,
}

impl<R> Moving<R> {
    pub(super) fn new(from: R, moved: &Moved) -> Self {
        Self { from, moved: Arc::clone(moved) }
    }
}

impl<R: Read> Read for Moving<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(out)?;
        self.moved.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }
}

/// Runs `work`, and returns `None` if it stalls for `patience(bytes so far)`. The thread may then keep running until
/// the process exits.
pub(super) fn watched<T: Send + 'static>(
    doing: &str,
    patience: impl Fn(u64) -> Duration,
    work: impl FnOnce(&Moved) -> T + Send + 'static,
) -> Option<T> {
    let moved = Moved::default();
    let (sender, done) = mpsc::channel();
    let counted = Arc::clone(&moved);
    std::thread::spawn(move || sender.send(work(&counted)));
    let shows = io::stderr().is_terminal();
    let (begun, mut last, mut since) = (Instant::now(), 0, Instant::now());
    let result = loop {
        match done.recv_timeout(LOOK) {
            Ok(result) => break Some(result),
            // The worker panicked and has printed its message.
            Err(RecvTimeoutError::Disconnected) => break None,
            Err(RecvTimeoutError::Timeout) => {}
        }
        let now = moved.load(Ordering::Relaxed);
        if now != last {
            (last, since) = (now, Instant::now());
        } else if since.elapsed() >= patience(now) {
            break None;
        }
        if shows && begun.elapsed() >= SHOWN_AFTER {
            let _ = write!(io::stderr(), "\r{doing}: {}\x1b[K", size(now));
        }
    };
    if shows && begun.elapsed() >= SHOWN_AFTER {
        let _ = write!(io::stderr(), "\r\x1b[K");
    }
    result
}

/// Formats a byte count as Consul does.
pub(super) fn size(bytes: u64) -> String {
    let units = [("TB", 1_u64 << 40), ("GB", 1 << 30), ("MB", 1 << 20), ("KB", 1 << 10)];
    let Some((unit, one)) = units.into_iter().find(|(_, one)| bytes >= *one) else {
        return if bytes == 0 { "0".to_owned() } else { format!("{bytes}B") };
    };
    let number = format!("{:.1}", bytes as f64 / one as f64);
    format!("{}{unit}", number.strip_suffix(".0").unwrap_or(&number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_given_up_once_nothing_moves() {
        let short = |_| Duration::from_millis(1);
        assert_eq!(watched("waiting", short, |_| std::thread::sleep(Duration::from_secs(3600))), None);
        assert_eq!(watched("waiting", |_| Duration::from_secs(60), |_| 7), Some(7));
    }

    #[test]
    fn sizes_are_written_as_consul_does() {
        let sizes = [0, 1, 1023, 1024, 12_595, 1 << 20, (1 << 40) + (1 << 39)].map(size);
        assert_eq!(sizes, ["0", "1B", "1023B", "1KB", "12.3KB", "1MB", "1.5TB"]);
    }
}
