//! Bounds the WAL without long pauses of the writer.
//!
//! A thread copies the WAL into the database. SQLite reuses the WAL only once all of it is copied, which never happens
//! under continuous writes. So when little is left, the writer copies that rest between two transactions.
//!
//! After a failed sync, the system may have dropped the pages, and a later sync proves nothing. So an I/O error fails the
//! database, and the WAL is kept. The next start copies all of it again.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI32};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use autopilot_node::DatabaseResult;
use parking_lot::Mutex;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode, ffi};

use crate::error::{Error, Result};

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
/// The two copies of the header at the start of the WAL's index.
const INDEX_HEADER_BYTES: usize = 96;

#[derive(Debug)]
pub(crate) struct Wal {
    pub(crate) shared: Arc<Shared>,
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

/// What the writer and the thread share.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    path: PathBuf,
    /// The length of the WAL at the last commit.
    pages: AtomicI32,
    is_writers_turn: AtomicBool,
    /// Held until the result of a checkpoint's sync is known, so that no other checkpoint frees the WAL before then.
    copying: Mutex<()>,
    failure: OnceLock<String>,
}

impl Shared {
    /// Frees the space of the WAL, unless a view or a transaction uses it.
    pub(crate) fn truncate(&self, db: &Connection) {
        if db.busy_timeout(VIEW_TIMEOUT).is_ok() {
            self.checkpoint(db, "TRUNCATE", |_| Ok(()));
        }
    }

    /// Returns how many pages of the WAL are in the database, after calling `sync` with that number.
    fn checkpoint(
        &self,
        db: &Connection,
        mode: &str,
        sync: impl FnOnce(i32) -> io::Result<()>,
    ) -> Option<i32> {
        let _copying = self.copying.lock();
        if self.failure.get().is_some() {
            return None;
        }
        let error = match db.query_row(&format!("PRAGMA main.wal_checkpoint({mode})"), [], |row| row.get(2)) {
            Ok(..=0) => return None,
            Ok(copied) => match sync(copied) {
                Ok(()) => return Some(copied),
                Err(error) => error.to_string(),
            },
            Err(error) if error.sqlite_error_code() == Some(ErrorCode::SystemIoFailure) => error.to_string(),
            // A lock or a full disk loses nothing, and the next call tries again.
            Err(error) => {
                tracing::debug!(%error, "cannot copy the WAL yet");
                return None;
            }
        };
        tracing::error!(%error, "cannot copy the WAL into the database");
        self.failure.get_or_init(|| error);
        None
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        self.path.metadata().map_or(0, |file| file.len())
    }
}

impl Wal {
    /// `db` must be the last connection to close.
    pub(crate) fn start(db: Connection, path: &Path) -> DatabaseResult<Self> {
        let shared = Arc::new(Shared { path: path.with_extension("db-wal"), ..Shared::default() });
        let file = File::options().write(true).open(path)?;
        // An earlier process may have left pages that are only in the system's cache.
        shared.truncate(&db);
        let copier =
            Copier { db, file, shared: Arc::clone(&shared), copied: 0, rest: i32::MAX, slow_passes: 0 };
        let (stop, stopped) = mpsc::channel();
        let thread =
            std::thread::Builder::new().name("sqlite-wal".to_owned()).spawn(move || copier.run(&stopped))?;
        Ok(Self { shared, stop, thread: Some(thread) })
    }

    /// Fails once a checkpoint has had an I/O error.
    pub(crate) fn check(&self) -> Result<()> {
        self.shared.failure.get().map_or(Ok(()), |error| {
            Err(Error::failed(ffi::SQLITE_IOERR, format!("cannot copy the WAL into the database: {error}")))
        })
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
            self.shared.checkpoint(writer, "RESTART", |_| Ok(()));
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

/// Makes SQLite rebuild the WAL's index, and so forget which pages it has copied. It does that by itself only if no other
/// process has the database open. Closing the returned file releases the locks of the whole process.
pub(crate) fn reset_index(path: &Path) -> io::Result<Option<File>> {
    match File::options().write(true).open(path.with_extension("db-shm")) {
        Ok(mut index) => index.write_all(&[0; INDEX_HEADER_BYTES]).map(|()| Some(index)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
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
                    self.shared.truncate(&self.db);
                }
            }
            last_pages = pages;
        }
        if self.shared.failure.get().is_some()
            && let Err(error) = self.close_and_keep_wal()
        {
            tracing::error!(%error, "cannot keep the WAL for the next start");
        }
    }

    fn close_and_keep_wal(self) -> DatabaseResult<()> {
        self.db.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
        drop(self.db);
        // Another process may close the database last, and then deletes the WAL.
        Ok(reset_index(&self.shared.path).map(drop)?)
    }

    /// Copies the pages that no view holds back, and returns whether there were any.
    fn pass(&mut self) -> bool {
        // SQLite syncs only after the last page, which would leave all of that work to the writer.
        let sync = |copied| if copied == self.copied { Ok(()) } else { self.file.sync_data() };
        let copied = self.shared.checkpoint(&self.db, "PASSIVE", sync);
        let Some(copied) = copied.filter(|copied| *copied != self.copied) else { return false };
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
