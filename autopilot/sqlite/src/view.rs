//! Read transactions, on a pool of connections.

use std::ops::Deref;
use std::path::Path;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rusqlite::{Connection, OpenFlags};

/// As many as the node runs reads off the runtime. A further view closes its connection.
const IDLE_MAX: usize = 16;

/// The idle connections.
pub(crate) type Pool = Mutex<Vec<Connection>>;

/// A read-only connection that sees the database as of one commit. The WAL grows while it exists.
#[derive(Debug)]
pub struct View {
    db: Option<Connection>,
    pool: Weak<Pool>,
}

impl View {
    pub(crate) fn open(path: &Path, pool: &Arc<Pool>) -> rusqlite::Result<Self> {
        let idle = pool.lock().pop();
        let db = idle.map_or_else(|| connect(path), Ok)?;
        db.prepare_cached("BEGIN")?.raw_execute()?;
        // SQLite fixes what a transaction sees at its first read.
        db.prepare_cached("SELECT 1 FROM sqlite_schema")?.exists([])?;
        Ok(Self { db: Some(db), pool: Arc::downgrade(pool) })
    }
}

fn connect(path: &Path) -> rusqlite::Result<Connection> {
    let db = Connection::open_with_flags(
        path,
        OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX,
    )?;
    // Every commit empties a reader's cache, so a large one would not help.
    db.execute_batch("PRAGMA query_only = ON; PRAGMA cache_size = -2048; PRAGMA cell_size_check = ON")?;
    db.set_prepared_statement_cache_capacity(64);
    Ok(db)
}

impl Deref for View {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        self.db.as_ref().expect("only a drop takes it")
    }
}

impl Drop for View {
    fn drop(&mut self) {
        let has_ended = self.prepare_cached("ROLLBACK").and_then(|mut end| end.raw_execute()).is_ok();
        if has_ended && let Some(pool) = self.pool.upgrade() {
            let mut idle = pool.lock();
            if idle.len() < IDLE_MAX {
                idle.extend(self.db.take());
            }
        }
    }
}
