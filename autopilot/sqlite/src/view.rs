//! Read transactions, on a pool of connections.

use std::ops::Deref;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rusqlite::hooks::{AuthContext, Authorization};
use rusqlite::{Connection, OpenFlags};

use crate::budget::STEPS_PER_TICK;
use crate::math;

/// As many as the node runs reads off the runtime. A further view closes its connection.
const IDLE_MAX: usize = 16;

/// The idle connections.
pub(crate) type Pool = Mutex<Vec<Reader>>;

#[derive(Debug)]
pub(crate) struct Reader {
    db: Connection,
    /// Says whether the caller of the current read has gone. The lock shares it with SQLite's hooks.
    is_abandoned: Arc<Mutex<Option<Arc<AtomicBool>>>>,
}

/// A read-only connection that sees the database as of one commit. The WAL grows while it exists.
#[derive(Debug)]
pub struct View {
    reader: Option<Reader>,
    pool: Weak<Pool>,
}

impl View {
    pub(crate) fn open(path: &Path, pool: &Arc<Pool>) -> rusqlite::Result<Self> {
        let idle = pool.lock().pop();
        let reader = idle.map_or_else(|| connect(path), Ok)?;
        reader.db.prepare_cached("BEGIN")?.raw_execute()?;
        // SQLite fixes what a transaction sees at its first read.
        reader.db.prepare_cached("SELECT 1 FROM sqlite_schema")?.exists([])?;
        Ok(Self { reader: Some(reader), pool: Arc::downgrade(pool) })
    }

    pub(crate) fn interrupt_when(&self, is_abandoned: Option<Arc<AtomicBool>>) {
        *self.reader().is_abandoned.lock() = is_abandoned;
    }

    const fn reader(&self) -> &Reader {
        self.reader.as_ref().expect("only a drop takes it")
    }
}

fn connect(path: &Path) -> rusqlite::Result<Reader> {
    let mut db = Connection::open_with_flags(
        path,
        OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX,
    )?;
    math::install(&db)?;
    // Every commit empties a reader's cache, so a large one would not help.
    db.execute_batch("PRAGMA query_only = ON; PRAGMA cache_size = -2048; PRAGMA cell_size_check = ON")?;
    db.set_prepared_statement_cache_capacity(64);
    let is_abandoned = Arc::<Mutex<Option<Arc<AtomicBool>>>>::default();
    let shared = Arc::clone(&is_abandoned);
    let must_end = move || shared.lock().as_ref().is_some_and(|it| it.load(Ordering::Relaxed));
    db.progress_handler(STEPS_PER_TICK.into(), Some(must_end.clone()))?;
    // A loop of short statements never reaches the progress handler.
    db.authorizer(Some(
        move |_: AuthContext<'_>| if must_end() { Authorization::Deny } else { Authorization::Allow },
    ))?;
    Ok(Reader { db, is_abandoned })
}

impl Deref for View {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.reader().db
    }
}

impl Drop for View {
    fn drop(&mut self) {
        self.interrupt_when(None);
        let has_ended = self.prepare_cached("ROLLBACK").and_then(|mut end| end.raw_execute()).is_ok();
        if has_ended && let Some(pool) = self.pool.upgrade() {
            let mut idle = pool.lock();
            if idle.len() < IDLE_MAX {
                idle.extend(self.reader.take());
            }
        }
    }
}
