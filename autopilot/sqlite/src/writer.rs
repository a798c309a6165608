//! The connection that changes the database.
//!
//! It applies commands to one schema. An import or a migration is its last transaction, so that no cached statement,
//! setting or order of parsing distinguishes this server from one that has restarted.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use autopilot_node::{Context, DatabaseResult};
use rusqlite::config::DbConfig;
use rusqlite::limits::Limit;
use rusqlite::{Connection, OpenFlags, ffi};

use crate::budget::{Limits, Meter};
use crate::clock::Clock;
use crate::command::Command;
use crate::deferred::DeferredKeys;
use crate::error::{Error, OVER_BUDGET, Rejected, Result, split};
use crate::growth::Growth;
use crate::guard::{Guard, Run, Scope, Written};
use crate::indexed_time::IndexedTime;
use crate::pending::{self, QuotedNames};
use crate::row::Rows;
use crate::schema::{self, mentions};
use crate::snapshot::Import;
use crate::wal::{self, Wal};
use crate::{math, random, revisions, script, vacuum};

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

/// A command is repeated in memory only if the WAL is smaller, which bounds the pages that it has written.
const REPEATED_BYTES_MAX: u64 = 512 << 20;

/// The result is a failure only if that is [ambiguous](is_ambiguous).
type Applied<C> = (Result<<C as Command>::Response>, Meter);

/// Whether the data or this machine may be the cause: SQLite says "full" of a sequence too, and `apply` may hide why
/// SQLite ended the transaction.
fn is_ambiguous(error: &rusqlite::Error) -> bool {
    matches!(error.sqlite_extended_error_code(), Some(ffi::SQLITE_FULL | ffi::SQLITE_ABORT_ROLLBACK))
}

fn count_used_up_sequences(db: &Connection) -> rusqlite::Result<u32> {
    let sql = "SELECT count(*) FROM sqlite_sequence WHERE seq = 9223372036854775807";
    db.prepare_cached(sql)?.query_row([], |row| row.get(0))
}

#[derive(Debug)]
pub(crate) struct Writer {
    db: Connection,
    wal: Arc<wal::Shared>,
    guard: Guard,
    clock: Clock,
    indexed_time: IndexedTime,
    /// The revision for which the connection is [set up](Self::follow_rules).
    revision: Cell<u32>,
    /// Loaded only while a migration is pending.
    quoted_names: RefCell<Option<QuotedNames>>,
    /// How many are at their maximum; `None` without `AUTOINCREMENT`.
    used_up_sequences: Option<Cell<u32>>,
    deferred_keys: Option<DeferredKeys>,
    full_text_tables: Arc<[String]>,
    has_full_text: bool,
    has_locales: bool,
    may_roll_back: bool,
    /// It has an import or a migration that is not committed.
    is_spent: bool,
    /// The values of a command of this transaction were limited, so the later ones get a [probe](crate::budget).
    has_limited_values: bool,
    /// The commands that the transaction has accepted. Some errors undo them all, so they are applied again.
    accepted: Vec<(Vec<u8>, Context, Limits)>,
}

impl Writer {
    pub(crate) fn open(path: &Path, wal: &Wal) -> Result<Self> {
        let mut db = Connection::open_with_flags(path, OpenFlags::default() - OpenFlags::SQLITE_OPEN_CREATE)?;
        let guard = Guard::default();
        // SQLite looks up the functions of indexes and generated columns when it first reads the schema.
        math::install_guarded(&db, guard.refusal())?;
        db.execute_batch(SETUP)?;
        db.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
        db.set_prepared_statement_cache_capacity(256);
        wal.watch(&mut db)?;
        let schema = schema::statements(&db)?;
        guard.install(&mut db, Growth::new(&schema))?;
        let clock = Clock::install(&db, guard.clone())?;
        let indexed_time = IndexedTime::load(&db)?;
        let has = |word| schema.iter().any(|sql| mentions(sql, word));
        let deferred_keys = has("deferred").then(|| DeferredKeys::attach(&db)).transpose()?;
        let (has_full_text, may_roll_back) = (has("fts5"), has("rollback"));
        let used_up_sequences =
            has("autoincrement").then(|| count_used_up_sequences(&db).map(Cell::new)).transpose()?;
        let virtual_tables = "SELECT name FROM pragma_table_list WHERE schema = 'main' AND type = 'virtual'";
        let full_text_tables =
            schema::select::<(String,)>(&db, virtual_tables, [])?.into_iter().map(|it| it.0).collect();
        Ok(Self {
            db,
            full_text_tables,
            wal: Arc::clone(&wal.shared),
            guard,
            clock,
            indexed_time,
            revision: Cell::new(revisions::REVISION),
            quoted_names: RefCell::default(),
            used_up_sequences,
            deferred_keys,
            has_full_text,
            has_locales: schema.iter().any(|sql| random::has_locales(sql)),
            may_roll_back,
            is_spent: false,
            has_limited_values: false,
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
        let mut limits = Limits::new(context);
        if self.has_limited_values && !self.accepted.is_empty() {
            let (_, probe) =
                self.apply_alone(rmp_serde::from_slice::<C>(&encoded)?, context, limits.for_probe())?;
            limits = limits.after_probe(&probe);
        }
        let (mut result, mut meter) = self.apply_alone(command, context, limits)?;
        while let Some(next) = meter.next_run() {
            limits = next;
            (result, meter) = self.apply_alone(rmp_serde::from_slice::<C>(&encoded)?, context, limits)?;
        }
        self.has_limited_values |= limits.value_bytes.is_some();
        match result {
            Ok(_) => self.accepted.push((encoded, *context, limits.for_replay())),
            Err(Error::Rejected(ref rejected)) => {
                match limits.value_bytes.filter(|_| rejected.is_too_big()) {
                    Some(_) if revisions::follows_0_1_4(context) => result = Err(Error::invalid(OVER_BUDGET)),
                    Some(bytes) => result = Err(Error::over_value_limit(bytes)),
                    None => {}
                }
            }
            Err(Error::Failed(error)) => {
                let command = rmp_serde::from_slice::<C>(&encoded)?;
                result = Err(self.find_cause(error, command, context, meter.limits_to_repeat())?);
            }
        }
        Ok(split(result)?)
    }

    /// Returns a rejection if an [ambiguous](is_ambiguous) error recurs while nothing is written to the disk.
    fn find_cause<C: Command>(
        &self,
        error: rusqlite::Error,
        command: C,
        context: &Context,
        limits: Limits,
    ) -> DatabaseResult<Error> {
        if self.wal.file_bytes() > REPEATED_BYTES_MAX {
            return Err(error.into());
        }
        self.db.pragma_update(None, "cache_spill", i32::MAX)?;
        let (again, _) = self.apply_alone(command, context, limits)?;
        self.db.pragma_update(None, "cache_spill", 1)?;
        let code = error.sqlite_extended_error_code();
        if !matches!(again, Err(Error::Failed(again)) if again.sqlite_extended_error_code() == code) {
            return Err(error.into());
        }
        if code == Some(ffi::SQLITE_FULL) {
            return Ok(Error::invalid(
                "a table has used the largest row id, or reached another limit of SQLite",
            ));
        }
        // The hidden error may still be a page that cannot be read.
        let problems = schema::select::<(String,)>(&self.db, "PRAGMA main.quick_check", [])?;
        match problems.iter().any(|(text,)| text.contains("*** in database")) {
            true => Err(error.into()),
            false => Ok(Error::invalid(error.to_string())),
        }
    }

    /// Like [`apply_once`](Self::apply_once), and applies the earlier commands again if SQLite has undone them.
    fn apply_alone<C: Command>(
        &self,
        command: C,
        context: &Context,
        limits: Limits,
    ) -> DatabaseResult<Applied<C>> {
        let applied = self.apply_once(command, context, limits)?;
        if self.db.is_autocommit() {
            self.execute(BEGIN)?;
            for (command, context, limits) in &self.accepted {
                let (result, _) = self.apply_once(rmp_serde::from_slice::<C>(command)?, context, *limits)?;
                split(result)?.map_err(|rejected| {
                    Error::invalid(format!("command {} is not deterministic: {rejected}", context.index))
                })?;
            }
        }
        Ok(applied)
    }

    fn apply_once<C: Command>(
        &self,
        command: C,
        context: &Context,
        limits: Limits,
    ) -> rusqlite::Result<Applied<C>> {
        self.follow_rules(context)?;
        self.clock.set(context.time);
        self.reset_counters()?;
        self.execute(SAVEPOINT)?;
        let written =
            self.indexed_time.tables().map(|it| Written { table: it.to_owned(), ..Written::default() });
        let (meter, may_roll_back) = (Meter::new(limits), self.may_roll_back);
        let pending = pending::scripts::<C>(context);
        let quoting = (!pending.is_empty()).then(BTreeSet::new);
        let mut run = Run { meter, may_roll_back, quoting, written: written.collect(), ..Run::default() };
        if !revisions::follows_0_1_4(context) {
            run.denied_functions = random::denied_functions(self.has_locales);
        }
        if self.has_full_text && !revisions::allows_scores(context) {
            run.unscored = Some(Arc::clone(&self.full_text_tables));
        }
        let limit_values = |bytes| self.db.set_limit(Limit::SQLITE_LIMIT_LENGTH, bytes);
        let usual_limit = limits.value_bytes.map(limit_values).transpose()?;
        let (result, run) = self.guard.run(run, || command.apply(&self.db, context));
        usual_limit.map(limit_values).transpose()?;
        let result = result.and_then(|response| self.check_quotes(&run, pending).map(|()| response));
        let result = match result.and_then(|response| self.finish_command(context, &run).map(|()| response)) {
            Err(Error::Failed(error)) if !is_ambiguous(&error) => return Err(error),
            result => result,
        };
        if !self.db.is_autocommit() {
            if result.is_err() {
                self.execute(UNDO)?;
            }
            self.execute(RELEASE)?;
            // Any write fails if the command has ignored a damaged page.
            self.execute(RESET_CHANGES)?;
        }
        Ok((result, run.meter))
    }

    /// Release 0.1.4 has no math functions. For its entries, a statement that names one must not even compile.
    fn follow_rules(&self, context: &Context) -> rusqlite::Result<()> {
        let (before, revision) = (self.revision.get(), context.revision.min(revisions::REVISION));
        if revision == before {
            return Ok(());
        }
        // The cached statements were compiled and authorized by the other rules.
        self.db.flush_prepared_statement_cache();
        if revisions::follows_0_1_4(context) {
            math::remove(&self.db)?;
        } else if before == 0 {
            math::install_guarded(&self.db, self.guard.refusal())?;
        }
        self.revision.set(revision);
        Ok(())
    }

    fn check_quotes(&self, run: &Run, pending: &[&str]) -> Result<()> {
        for sql in run.quoting.iter().flatten() {
            let names = self.quoted_names.take().map_or_else(|| QuotedNames::load(&self.db), Ok)?;
            self.quoted_names.borrow_mut().insert(names).check(sql, pending)?;
        }
        Ok(())
    }

    fn finish_command(&self, context: &Context, run: &Run) -> Result<()> {
        if self.has_full_text {
            self.execute(FLUSH_FULL_TEXT)?;
        }
        self.check_time(&self.indexed_time, context, &run.written)?;
        self.deferred_keys.iter().try_for_each(|keys| keys.check(&self.db))?;
        // An upsert moves a sequence without writing a row with that id.
        if let Some(before) = &self.used_up_sequences {
            let after = count_used_up_sequences(&self.db)?;
            if after > before.get() && !revisions::follows_0_1_3(context) {
                return Err(Error::invalid(format!("the row id {} would use up a sequence", i64::MAX)));
            }
            before.set(after);
        }
        Ok(())
    }

    fn check_time(&self, tables: &IndexedTime, context: &Context, written: &[Written]) -> Result<()> {
        let used = self.clock.used();
        if revisions::follows_0_1_3(context) {
            tables.check_by_function(&used)
        } else {
            tables.check(&self.db, &used, written)
        }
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
        self.has_limited_values = false;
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
        self.follow_rules(&Context::default())?;
        self.db.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, false)?;
        self.db.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, false)?;
        let create = |sql: &str| self.change_schema(Scope::Schema, &[], sql);
        let mut import = Import::begin(&self.db, &create)?;
        source(&mut |rows| import.add(rows))?;
        import.finish()?;
        Ok(vacuum::pin_rowids(&self.db)?)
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
        self.follow_rules(context)?;
        for (script, number) in scripts.iter().zip(from + 1..) {
            self.clock.set(context.time);
            self.reset_counters()?;
            if let Err(rejected) = split(self.run_script(script, context))? {
                return Ok(Err(format!("migration {number}: {rejected}")));
            }
        }
        Ok(Ok(()))
    }

    fn run_script(&self, script: &str, context: &Context) -> Result<()> {
        if revisions::follows_0_1_3(context) {
            self.change_schema(Scope::Schema, &[], script)?;
        } else if revisions::follows_0_1_4(context) {
            self.change_schema(Scope::Script, &[], &script::prepare(script))?;
        } else {
            let before = schema::statements(&self.db)?;
            let has_locales =
                random::has_locales(script) || before.iter().any(|sql| random::has_locales(sql));
            self.change_schema(
                Scope::Script,
                random::denied_functions(has_locales),
                &script::prepare(script),
            )?;
            random::check_columns(&self.db, script, &before)?;
        }
        // The next script must not depend on whether it runs on the same connection.
        self.db.execute_batch("PRAGMA legacy_alter_table = OFF")?;
        let temporary = "SELECT type, name FROM sqlite_temp_schema WHERE name NOT GLOB 'sqlite_*'";
        for (kind, name) in schema::select::<(String, String)>(&self.db, temporary, [])? {
            self.db.execute_batch(&format!("DROP {kind} IF EXISTS temp.{}", schema::quote(&name)))?;
        }
        self.execute(FLUSH_FULL_TEXT)?;
        // `ADD COLUMN` accepts an unknown function, so only the copy rejects it.
        let copy = if revisions::follows_0_1_4(context) {
            Connection::open_in_memory()
        } else {
            math::open_in_memory()
        }?;
        schema::verify(&self.db, &copy)?;
        if !self.clock.used().is_empty() {
            self.check_time(&IndexedTime::load(&self.db)?, context, &[])?;
        }
        vacuum::pin_rowids(&self.db)
    }

    fn change_schema(&self, scope: Scope, denied_functions: &'static [&str], sql: &str) -> Result<()> {
        let run = Run { scope, denied_functions, may_roll_back: true, ..Run::default() };
        self.guard.run(run, || Ok(self.db.execute_batch(sql)?)).0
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
