//! The connection that changes the database.
//!
//! It applies commands to one schema. An import or a migration is its last transaction, so that no cached statement,
//! setting or order of parsing distinguishes this server from one that has restarted.

use std::path::Path;
use std::sync::Arc;

use autopilot_node::{Context, DatabaseResult};
use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags};

use crate::clock::Clock;
use crate::command::Command;
use crate::deferred::DeferredKeys;
use crate::error::{Error, Rejected, Result, split};
use crate::guard::{Guard, Scope};
use crate::row::Rows;
use crate::schema::{self, mentions};
use crate::snapshot::Import;
use crate::wal::{self, Wal};

// A cached statement is not authorized again. The comments keep the application's SQL from matching these.
const BEGIN: &str = "BEGIN /* autopilot */ IMMEDIATE";
const COMMIT: &str = "COMMIT /* autopilot */ TRANSACTION";
const SAVEPOINT: &str = "SAVEPOINT /* autopilot */ command";
const UNDO: &str = "ROLLBACK /* autopilot */ TO command";
const RELEASE: &str = "RELEASE /* autopilot */ command";
const FLUSH_FULL_TEXT: &str = "SAVEPOINT /* autopilot */ flush";
const RESET_ROWID: &str = "REPLACE /* autopilot */ INTO _autopilot._autopilot_reset VALUES (0)";
const RESET_CHANGES: &str = "DELETE /* autopilot */ FROM _autopilot._autopilot_reset WHERE id = 1";
const PUT_RECORD: &str = "INSERT /* autopilot */ INTO _autopilot_checkpoint VALUES (?1, ?2, ?3)
    ON CONFLICT DO UPDATE SET value = ?2, checksum = ?3";
const DELETE_RECORD: &str = "DELETE /* autopilot */ FROM _autopilot_checkpoint WHERE key = ?";

/// A command uses no temporary files, whose errors it could ignore without a trace.
const SETUP: &str = "
    PRAGMA synchronous = NORMAL; PRAGMA foreign_keys = ON; PRAGMA cache_size = -65536; PRAGMA temp_store = MEMORY;
    ATTACH ':memory:' AS _autopilot; PRAGMA _autopilot.page_size = 512;
    CREATE TABLE _autopilot._autopilot_reset (id INTEGER PRIMARY KEY)";

#[derive(Debug)]
pub(crate) struct Writer {
    db: Connection,
    wal: Arc<wal::Shared>,
    guard: Guard,
    clock: Clock,
    deferred_keys: Option<DeferredKeys>,
    has_full_text: bool,
    may_roll_back: bool,
    /// It has an import or a migration that is not committed.
    is_spent: bool,
    /// The commands that the transaction has accepted. A `ROLLBACK` clause undoes them all, so they are applied again.
    accepted: Vec<(Vec<u8>, Context)>,
}

impl Writer {
    pub(crate) fn open(path: &Path, wal: &Wal) -> Result<Self> {
        let mut db = Connection::open_with_flags(path, OpenFlags::default() - OpenFlags::SQLITE_OPEN_CREATE)?;
        db.execute_batch(SETUP)?;
        db.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
        db.set_prepared_statement_cache_capacity(256);
        wal.watch(&mut db)?;
        let guard = Guard::install(&mut db)?;
        let clock = Clock::install(&db, guard.clone())?;
        let schema = schema::statements(&db)?;
        clock.load_schema(&schema)?;
        let has = |word| schema.iter().any(|sql| mentions(sql, word));
        let deferred_keys = has("deferred").then(|| DeferredKeys::attach(&db)).transpose()?;
        let (has_full_text, may_roll_back) = (has("fts5"), has("rollback"));
        Ok(Self {
            db,
            wal: Arc::clone(&wal.shared),
            guard,
            clock,
            deferred_keys,
            has_full_text,
            may_roll_back,
            is_spent: false,
            accepted: Vec::new(),
        })
    }

    pub(crate) fn begin(&self, wal: &Wal) -> rusqlite::Result<()> {
        wal.restart_if_due(&self.db)?;
        self.deferred_keys.iter().try_for_each(DeferredKeys::block_commits)?;
        self.execute(BEGIN)
    }

    pub(crate) fn apply<C: Command>(
        &mut self,
        command: C,
        context: &Context,
    ) -> DatabaseResult<Result<C::Response, Rejected>> {
        if self.is_spent {
            return Err("a command cannot share the transaction of an import or a migration".into());
        }
        let encoded = rmp_serde::to_vec_named(&command)?;
        let response = self.apply_once(command, context)?;
        if response.is_ok() {
            self.accepted.push((encoded, *context));
        } else if self.db.is_autocommit() {
            self.execute(BEGIN)?;
            for (command, context) in &self.accepted {
                self.apply_once(rmp_serde::from_slice::<C>(command)?, context)?.map_err(|rejected| {
                    Error::invalid(format!("command {} is not deterministic: {rejected}", context.index))
                })?;
            }
        }
        Ok(response)
    }

    fn apply_once<C: Command>(
        &self,
        command: C,
        context: &Context,
    ) -> rusqlite::Result<Result<C::Response, Rejected>> {
        self.clock.set(context.time);
        self.reset_counters()?;
        self.execute(SAVEPOINT)?;
        let result = self.guard.run(Scope::Data, self.may_roll_back, || command.apply(&self.db, context));
        let response = split(result.and_then(|response| {
            if self.has_full_text {
                self.execute(FLUSH_FULL_TEXT)?;
            }
            self.deferred_keys.iter().try_for_each(|keys| keys.check(&self.db))?;
            Ok(response)
        }))?;
        if !self.db.is_autocommit() {
            if response.is_err() {
                self.execute(UNDO)?;
            }
            self.execute(RELEASE)?;
            // Any write fails if the command has ignored a damaged page.
            self.execute(RESET_CHANGES)?;
        }
        Ok(response)
    }

    /// Hides what the connection remembers of earlier statements.
    fn reset_counters(&self) -> rusqlite::Result<()> {
        if self.db.last_insert_rowid() != 0 {
            self.execute(RESET_ROWID)?;
        }
        if self.db.changes() == 0 { Ok(()) } else { self.execute(RESET_CHANGES) }
    }

    /// Returns the writer if it can be used again.
    pub(crate) fn commit(mut self, checkpoint: &[(&[u8], Option<&[u8]>)]) -> DatabaseResult<Option<Self>> {
        if self.db.is_autocommit() {
            return Err("an earlier error has ended the transaction".into());
        }
        for (key, value) in checkpoint {
            match value {
                Some(value) => {
                    self.db.prepare_cached(PUT_RECORD)?.execute((key, value, schema::checksum(key, value)))?
                }
                None => self.db.prepare_cached(DELETE_RECORD)?.execute([key])?,
            };
        }
        self.deferred_keys.iter().try_for_each(DeferredKeys::allow_commit)?;
        self.execute(COMMIT)?;
        self.accepted.clear();
        Ok((!std::mem::take(&mut self.is_spent)).then_some(self))
    }

    /// Only a commit that writes a page is certain to sync the WAL. Setting the version always writes one.
    pub(crate) fn sync(&self) -> rusqlite::Result<()> {
        self.db
            .execute_batch("PRAGMA synchronous = FULL; PRAGMA user_version = 1; PRAGMA synchronous = NORMAL")
    }

    /// Imports the groups that `source` emits.
    pub(crate) fn import(
        &mut self,
        source: impl FnOnce(&mut dyn FnMut(Rows) -> DatabaseResult<()>) -> DatabaseResult<()>,
    ) -> DatabaseResult<()> {
        // A check may depend on the time at which its row was written.
        self.begin_last("PRAGMA ignore_check_constraints = ON")?;
        self.db.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false)?;
        self.db.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, false)?;
        let create = |sql: &str| self.change_schema(sql);
        let mut import = Import::begin(&self.db, &create)?;
        source(&mut |rows| import.add(rows))?;
        Ok(import.finish()?)
    }

    /// Runs the scripts that follow format `from`.
    pub(crate) fn migrate(
        &mut self,
        scripts: &[&str],
        from: u32,
        context: &Context,
    ) -> DatabaseResult<Result<(), String>> {
        // Sorting a table for a new index may not fit in memory.
        self.begin_last("PRAGMA temp_store = FILE")?;
        for (script, number) in scripts.iter().zip(from + 1..) {
            self.clock.set(context.time);
            self.reset_counters()?;
            let result = self.change_schema(script).and_then(|()| {
                self.execute(FLUSH_FULL_TEXT)?;
                self.clock.load_schema(&schema::statements(&self.db)?)?;
                schema::verify(&self.db)
            });
            if let Err(rejected) = split(result)? {
                return Ok(Err(format!("migration {number}: {rejected}")));
            }
        }
        Ok(Ok(()))
    }

    fn change_schema(&self, sql: &str) -> Result<()> {
        self.guard.run(Scope::Schema, true, || Ok(self.db.execute_batch(sql)?))
    }

    /// Begins again without foreign keys, which cannot be turned off inside a transaction.
    fn begin_last(&mut self, setting: &str) -> DatabaseResult<()> {
        if std::mem::replace(&mut self.is_spent, true) || !self.accepted.is_empty() {
            return Err("an import or a migration needs its own transaction".into());
        }
        Ok(self.db.execute_batch(&format!("ROLLBACK; PRAGMA foreign_keys = OFF; {setting}; {BEGIN}"))?)
    }

    fn execute(&self, sql: &str) -> rusqlite::Result<()> {
        self.db.prepare_cached(sql)?.raw_execute().map(drop)
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // Closing frees the hook's closure first, and then calls it for an open transaction.
        let _ = self.db.rollback_hook(None::<fn()>);
        // What is discarded may have filled the disk.
        if self.is_spent {
            let _ = self.db.execute_batch("ROLLBACK");
            self.wal.truncate(&self.db);
        }
    }
}
