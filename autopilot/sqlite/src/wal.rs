//! Bounds the WAL without long pauses of the writer.
//!
//! A thread copies the WAL into the database. SQLite reuses the WAL only once all of it is copied, which never happens
//! under continuous writes. So when little is left, the writer copies that rest between two transactions.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI32};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use autopilot_node::DatabaseResult;
use rusqlite::Connection;

/// How long a statement waits for a lock; the default of `rusqlite`.
pub(crate) const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long writes pause for the views that still use the WAL.
const VIEW_TIMEOUT: Duration = Duration::from_millis(50);
/// Copying begins at this many pages of 4 KiB.
const START_PAGES: i32 = 4096;
/// The writer copies this many pages, or more if it keeps outrunning the thread.
const REST_PAGES: i32 = 1024;
const SLOW_PASSES_MAX: u32 = 3;
/// The file keeps this size.
const FILE_BYTES: u64 = 64 << 20;
/// Under load, a larger file shrinks in steps, because truncation blocks the writer.
const SHRINK_BYTES: u64 = 16 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// After this many polls without a commit, the file shrinks at once.
const IDLE_POLLS: u32 = 10;

#[derive(Debug)]
pub(crate) struct Wal {
    shared: Arc<Shared>,
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Shared {
    path: PathBuf,
    /// The length of the WAL at the last commit.
    pages: AtomicI32,
    is_writers_turn: AtomicBool,
}

impl Shared {
    fn file_bytes(&self) -> u64 {
        self.path.metadata().map_or(0, |file| file.len())
    }
}

impl Wal {
    /// `db` must be the last connection to close.
    pub(crate) fn start(db: Connection, path: &Path) -> DatabaseResult<Self> {
        let shared = Arc::new(Shared { path: path.with_extension("db-wal"), ..Shared::default() });
        let file = File::options().write(true).open(path)?;
        let copier =
            Copier { db, file, shared: Arc::clone(&shared), copied: 0, rest: i32::MAX, slow_passes: 0 };
        let (stop, stopped) = mpsc::channel();
        let thread =
            std::thread::Builder::new().name("sqlite-wal".to_owned()).spawn(move || copier.run(&stopped))?;
        Ok(Self { shared, stop, thread: Some(thread) })
    }

    /// Replaces the writer's automatic checkpoints.
    pub(crate) fn watch(&self, writer: &mut Connection) -> rusqlite::Result<()> {
        let shared = Arc::clone(&self.shared);
        writer.wal_hook(Some(move |_: &mut rusqlite::hooks::Wal, pages| {
            shared.pages.store(pages, SeqCst);
            Ok(())
        }))
    }

    /// Call it before each transaction.
    pub(crate) fn restart_if_due(&self, writer: &Connection) -> rusqlite::Result<()> {
        if self.shared.is_writers_turn.load(SeqCst) {
            let limit = self.shared.file_bytes().saturating_sub(SHRINK_BYTES).max(FILE_BYTES);
            writer.execute_batch(&format!("PRAGMA main.journal_size_limit = {limit}"))?;
            writer.busy_timeout(VIEW_TIMEOUT)?;
            checkpoint(writer, "RESTART");
            self.shared.is_writers_turn.store(false, SeqCst);
            writer.busy_timeout(LOCK_TIMEOUT)?;
        }
        Ok(())
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Frees the space of the WAL, unless a view or a transaction uses it.
pub(crate) fn truncate(db: &Connection) {
    if db.busy_timeout(VIEW_TIMEOUT).is_ok() {
        checkpoint(db, "TRUNCATE");
    }
}

/// Returns how many pages of the WAL are in the database. A failure loses nothing, and the next call tries again.
fn checkpoint(db: &Connection, mode: &str) -> Option<i32> {
    let copied = db.query_row(&format!("PRAGMA main.wal_checkpoint({mode})"), [], |row| row.get(2));
    copied.inspect_err(|error| tracing::debug!(%error, "cannot copy the WAL")).ok().filter(|pages| *pages > 0)
}

struct Copier {
    db: Connection,
    /// The database. It is closed after `db`, because closing it releases the locks of the whole process.
    file: File,
    shared: Arc<Shared>,
    /// The pages that were copied, and that were left, after the last pass.
    copied: i32,
    rest: i32,
    slow_passes: u32,
}

impl Copier {
    fn run(mut self, stopped: &Receiver<()>) {
        let (mut pause, mut last_pages, mut idle_polls) = (POLL_INTERVAL, 0, 0_u32);
        while stopped.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
            let pages = self.shared.pages.load(SeqCst);
            idle_polls = if pages == last_pages { idle_polls + 1 } else { 0 };
            let is_due = pages >= START_PAGES && !self.shared.is_writers_turn.load(SeqCst);
            pause = if is_due && self.pass() { Duration::ZERO } else { POLL_INTERVAL };
            if idle_polls == IDLE_POLLS {
                idle_polls = 0;
                if self.shared.file_bytes() > FILE_BYTES {
                    truncate(&self.db);
                }
            }
            last_pages = pages;
        }
    }

    /// Copies the pages that no view holds back, and returns whether there were any.
    fn pass(&mut self) -> bool {
        let Some(copied) = checkpoint(&self.db, "PASSIVE").filter(|copied| *copied != self.copied) else {
            return false;
        };
        // SQLite syncs only after the last page, which would leave all of that work to the writer.
        let _ = self.file.sync_data();
        let rest = self.shared.pages.load(SeqCst) - copied;
        self.slow_passes += u32::from(rest > self.rest / 4 * 3);
        self.copied = copied;
        self.rest = rest;
        if rest <= REST_PAGES || self.slow_passes == SLOW_PASSES_MAX {
            self.rest = i32::MAX;
            self.slow_passes = 0;
            self.shared.is_writers_turn.store(true, SeqCst);
        }
        true
    }
}
