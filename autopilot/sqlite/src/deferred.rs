//! Checks deferred foreign keys in the middle of a transaction, in constant time.
//!
//! SQLite counts their violations, but safe code learns the count only from `COMMIT`. A `COMMIT` first checks it, and
//! then locks each attached database; if either step fails, the transaction stays open. So the writer attaches a
//! database in memory, and a second connection holds a read lock on it until the real commit.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rusqlite::{Connection, ErrorCode, ffi};

use crate::error::{Error, Result};
use crate::wal::LOCK_TIMEOUT;

#[derive(Debug)]
pub(crate) struct DeferredKeys {
    blocker: Connection,
}

impl DeferredKeys {
    pub(crate) fn attach(db: &Connection) -> rusqlite::Result<Self> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let uri = format!("file:/autopilot-sqlite-{}?vfs=memdb", NEXT.fetch_add(1, Ordering::Relaxed));
        let blocker = Connection::open(&uri)?;
        blocker.execute_batch("PRAGMA user_version = 1")?;
        db.execute("ATTACH ? AS _autopilot_blocker", [uri])?;
        Ok(Self { blocker })
    }

    /// Call it before the writer's `BEGIN IMMEDIATE`.
    pub(crate) fn block_commits(&self) -> rusqlite::Result<()> {
        if self.blocker.is_autocommit() {
            self.blocker.execute_batch("BEGIN; PRAGMA user_version")?;
        }
        Ok(())
    }

    pub(crate) fn allow_commit(&self) -> rusqlite::Result<()> {
        self.blocker.execute_batch("ROLLBACK")
    }

    pub(crate) fn check(&self, db: &Connection) -> Result<()> {
        assert!(!self.blocker.is_autocommit(), "commits are blocked");
        db.busy_timeout(Duration::ZERO)?;
        let commit = db.execute_batch("COMMIT");
        db.busy_timeout(LOCK_TIMEOUT)?;
        match commit {
            Err(error) if error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy) => Ok(()),
            Err(error) => Err(error.into()),
            Ok(()) => {
                Err(Error::failed(ffi::SQLITE_INTERNAL, "the check of foreign keys ended the transaction"))
            }
        }
    }
}
