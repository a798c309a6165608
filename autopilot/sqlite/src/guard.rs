//! Watches the application's SQL, and refuses what could differ between servers.
//!
//! A refusal is recorded here, so it takes effect even if the application ignores the statement's error.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::functions::FunctionFlags;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization, TransactionOperation};
use rusqlite::trace::{TraceEvent, TraceEventCodes};
use rusqlite::{Connection, ffi};

use crate::budget::{Meter, STEPS_PER_TICK};
use crate::error::{Error, OVER_BUDGET, RejectedKind, Result};
use crate::growth::Growth;
use crate::schema::{CHECKPOINT, mentions};

const QUOTING_MAX: usize = 256;

/// With their numbers of arguments. They are replaced rather than denied, so that an unused column default is harmless.
const LOCAL_FUNCTIONS: [(&str, i32); 8] = [
    // Values that were derived from the context would be predictable, and applications make secrets of them.
    ("random", 0),
    ("randomblob", 1),
    ("total_changes", 0),
    ("sqlite_version", 0),
    ("sqlite_source_id", 0),
    ("sqlite_compileoption_get", 1),
    ("sqlite_compileoption_used", 1),
    ("fts5_source_id", 0),
];

/// What the application's SQL may change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Scope {
    #[default]
    Data,
    Schema,
    /// The schema, with the statements that tools put around its changes.
    Script,
}

/// Holds a run while the application has the connection. The lock shares it with SQLite's hooks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Guard(Arc<Mutex<Option<Run>>>);

/// What the application's SQL may do, and what it has done.
#[derive(Debug, Default)]
pub(crate) struct Run {
    pub(crate) scope: Scope,
    pub(crate) denied_functions: &'static [&'static str],
    /// The full-text tables, if their scores are refused. Those depend on the platform's logarithm.
    pub(crate) unscored: Option<Arc<[String]>>,
    /// The schema or a statement has a `ROLLBACK` clause.
    pub(crate) may_roll_back: bool,
    pub(crate) meter: Meter,
    /// The tables whose writes are recorded.
    pub(crate) written: Vec<Written>,
    /// Collects the first statements that have a double quote.
    pub(crate) quoting: Option<BTreeSet<String>>,
    pub(crate) refusal: Option<String>,
    pub(crate) is_rolled_back: bool,
    /// A statement began after the rollback. What it saw depends on where the batch began.
    pub(crate) has_continued: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Written {
    pub(crate) table: String,
    pub(crate) rowids: Vec<i64>,
    /// Whether a statement or a trigger has its name. SQLite reports no writes to a table without row ids.
    pub(crate) is_named: bool,
}

impl Run {
    fn refuses_score(&self, action: AuthAction<'_>) -> bool {
        let Some(tables) = &self.unscored else { return false };
        match action {
            AuthAction::Function { function_name } => function_name.eq_ignore_ascii_case("bm25"),
            AuthAction::Read { table_name, column_name: "rank" } => tables.iter().any(|it| it == table_name),
            _ => false,
        }
    }

    fn trace(&mut self, event: TraceEvent<'_>, growth: &mut Growth) {
        match event {
            TraceEvent::Stmt(statement, sql) => {
                self.has_continued = self.is_rolled_back;
                self.may_roll_back = self.may_roll_back || mentions(sql, "rollback");
                self.written.iter_mut().for_each(|it| it.is_named = it.is_named || mentions(sql, &it.table));
                if let Some(all) = self
                    .quoting
                    .as_mut()
                    .filter(|all| all.len() < QUOTING_MAX && sql.contains('"') && sql == statement.sql())
                {
                    all.insert(sql.to_owned());
                }
                self.meter.begin(&statement, sql, growth);
            }
            TraceEvent::Profile(statement, _) => self.meter.end(&statement),
            _ => {}
        }
    }

    fn judge<T>(&self, result: Result<T>) -> Result<T> {
        if let Some(refusal) = &self.refusal {
            return Err(Error::invalid(refusal));
        }
        match &result {
            _ if !self.is_rolled_back => result,
            Err(Error::Failed(_)) => result,
            Err(Error::Rejected(rejected)) if !self.has_continued && rejected.explains_rollback() => result,
            _ if self.may_roll_back => {
                Err(Error::rejected(RejectedKind::Constraint, "a ROLLBACK clause undid the command"))
            }
            _ => Err(Error::failed(
                ffi::SQLITE_ABORT_ROLLBACK,
                "SQLite ended the transaction after an error that `apply` did not return",
            )),
        }
    }
}

impl Guard {
    pub(crate) fn install(&self, db: &mut Connection, mut growth: Growth) -> rusqlite::Result<()> {
        let guard = self.clone();
        db.authorizer(Some(move |request: AuthContext<'_>| guard.authorize(&request)))?;
        let guard = self.clone();
        // After a rollback, each further statement would commit by itself.
        db.commit_hook(Some(move || guard.0.lock().is_some()))?;
        let guard = self.clone();
        db.rollback_hook(Some(move || guard.update(|run| run.is_rolled_back = true)))?;
        let guard = self.clone();
        db.update_hook(Some(move |_, _: &str, table: &str, rowid| {
            guard.update(|run| {
                run.written.iter_mut().filter(|it| it.table == table).for_each(|it| it.rowids.push(rowid));
            });
            if rowid == i64::MAX {
                guard.refuse(&format!("the row id {rowid} in {table}, after which ids are random,"));
            }
        }))?;
        let guard = self.clone();
        let trace = move |event: TraceEvent<'_>| guard.update(|run| run.trace(event, &mut growth));
        db.trace_v2(TraceEventCodes::SQLITE_TRACE_STMT | TraceEventCodes::SQLITE_TRACE_PROFILE, Some(trace))?;
        let guard = self.clone();
        let tick = move || guard.0.lock().as_mut().is_some_and(|run| run.meter.tick());
        db.progress_handler(STEPS_PER_TICK.into(), Some(tick))?;
        for (name, arguments) in LOCAL_FUNCTIONS {
            let guard = self.clone();
            db.create_scalar_function(name, arguments, FunctionFlags::SQLITE_UTF8, move |_| {
                Err::<i64, _>(guard.refuse(&format!("{name}()")))
            })?;
        }
        Ok(())
    }

    /// Runs the application's SQL. A [void](Meter::is_void) run is rejected.
    pub(crate) fn run<T>(&self, run: Run, sql: impl FnOnce() -> Result<T>) -> (Result<T>, Run) {
        *self.0.lock() = Some(run);
        let result = catch_unwind(AssertUnwindSafe(sql));
        let mut run = self.0.lock().take().expect("runs are not nested");
        if let Some(failure) = run.meter.failure.take() {
            return (Err(Error::Failed(failure)), run);
        }
        let result = match result {
            // The application may have unwrapped the error that stopped it.
            _ if run.meter.is_void() => Err(Error::invalid(OVER_BUDGET)),
            Ok(result) => run.judge(result),
            Err(panic) => resume_unwind(panic),
        };
        (result, run)
    }

    /// Rejects the current run, and returns an error that ends the statement.
    pub(crate) fn refuse(&self, what: &str) -> rusqlite::Error {
        let message = format!("{what} cannot be replicated");
        self.update(|run| {
            if !run.is_rolled_back {
                run.refusal.get_or_insert_with(|| message.clone());
            }
        });
        rusqlite::Error::UserFunctionError(message.into())
    }

    /// Returns [`refuse`](Self::refuse) as a function that an SQL function can own.
    pub(crate) fn refusal(&self) -> impl Fn(&str) -> rusqlite::Error + Clone + Send + use<> {
        let guard = self.clone();
        move |what| guard.refuse(what)
    }

    fn update(&self, change: impl FnOnce(&mut Run)) {
        if let Some(run) = &mut *self.0.lock() {
            change(run);
        }
    }

    fn authorize(&self, request: &AuthContext<'_>) -> Authorization {
        let (scope, denied_functions, is_score) = match &*self.0.lock() {
            None => return Authorization::Allow,
            // A loop of short statements never reaches the progress handler.
            Some(run) if run.meter.has_stopped => return Authorization::Deny,
            Some(run) => (run.scope, run.denied_functions, run.refuses_score(request.action)),
        };
        if is_score {
            self.refuse("a full-text score, from `rank` or `bm25()`,");
            return Authorization::Deny;
        }
        if let AuthAction::Function { function_name } = request.action
            && denied_functions.contains(&function_name)
        {
            self.refuse(&format!("{function_name}()"));
            return Authorization::Deny;
        }
        if scope == Scope::Script
            && let Some(authorization) = authorize_in_script(request.action)
        {
            return authorization;
        }
        // FTS5 asks this to notice other writers, and there are none.
        if matches!(request.action, AuthAction::Pragma { pragma_name: "data_version", .. })
            && request.database_name.is_some()
        {
            return Authorization::Ignore;
        }
        let Some(what) = refused_table(request, scope).or_else(|| refused_action(request, scope)) else {
            return Authorization::Allow;
        };
        self.refuse(&what);
        Authorization::Deny
    }
}

/// A migration is one transaction without foreign keys, which are checked at its end. So a statement that asks for this, or
/// tunes the connection, is skipped.
fn authorize_in_script(action: AuthAction<'_>) -> Option<Authorization> {
    use AuthAction as A;
    const SKIPPED: [&str; 9] = [
        "foreign_keys",
        "defer_foreign_keys",
        "foreign_key_check",
        "journal_mode",
        "synchronous",
        "busy_timeout",
        "cache_size",
        "temp_store",
        "optimize",
    ];
    match action {
        A::Transaction { operation } if operation != TransactionOperation::Rollback => {
            Some(Authorization::Ignore)
        }
        A::Pragma { pragma_name, .. } => match &*pragma_name.to_ascii_lowercase() {
            "legacy_alter_table" => Some(Authorization::Allow),
            name => SKIPPED.contains(&name).then_some(Authorization::Ignore),
        },
        A::Savepoint { .. }
        | A::Insert { table_name: "sqlite_temp_master" }
        | A::CreateTable { table_name: "sqlite_sequence" }
        | A::Reindex { .. }
        | A::CreateTempTable { .. }
        | A::CreateTempIndex { .. }
        | A::DropTempTable { .. }
        | A::DropTempIndex { .. } => Some(Authorization::Allow),
        _ => None,
    }
}

fn refused_table(request: &AuthContext<'_>, scope: Scope) -> Option<String> {
    use AuthAction as A;
    let (table, is_write) = match request.action {
        A::Read { table_name: "sqlite_master", column_name: "rootpage" } if scope == Scope::Data => {
            return Some("sqlite_schema.rootpage".to_owned());
        }
        A::Read { table_name, .. } => (table_name, false),
        A::Insert { table_name }
        | A::Update { table_name, .. }
        | A::Delete { table_name }
        | A::DropTable { table_name }
        | A::AlterTable { table_name, .. }
        | A::CreateIndex { table_name, .. }
        | A::CreateTrigger { table_name, .. } => (table_name, true),
        _ => return None,
    };
    if table == "sqlite_sequence" && is_write && scope == Scope::Data {
        return Some("a change of sqlite_sequence outside a migration".to_owned());
    }
    let is_local =
        [CHECKPOINT, "_autopilot_reset", "dbstat"].iter().any(|name| table.eq_ignore_ascii_case(name));
    is_local.then(|| format!("access to {table}"))
}

fn refused_action(request: &AuthContext<'_>, scope: Scope) -> Option<String> {
    use AuthAction as A;
    const TEMPORARY: &str = "a temporary table, view or trigger";
    let what = match request.action {
        A::Insert { table_name: "sqlite_temp_master" } => TEMPORARY,
        A::Select | A::Recursive | A::Function { .. } | A::Read { .. } => return None,
        A::Insert { .. } | A::Update { .. } | A::Delete { .. } => return None,
        // `ALTER TABLE` checks a new column with it.
        A::Pragma { pragma_name: "quick_check", .. } if scope != Scope::Data => return None,
        A::Pragma { pragma_name, .. } => return Some(format!("PRAGMA {pragma_name}")),
        A::Transaction { .. } | A::Savepoint { .. } => {
            "transaction control (BEGIN, COMMIT, ROLLBACK, SAVEPOINT)"
        }
        A::Attach { .. } | A::Unknown { code: ffi::SQLITE_ATTACH, .. } => "ATTACH",
        A::Detach { .. } | A::Unknown { code: ffi::SQLITE_DETACH, .. } => "DETACH",
        // Statistics change query plans, and with them the order of rows.
        A::Analyze { .. } | A::CreateTable { table_name: "sqlite_stat1" } => "ANALYZE",
        A::AlterTable { .. } if scope != Scope::Data => return None,
        _ if request.database_name.is_some_and(|name| name != "main") => TEMPORARY,
        _ if scope == Scope::Data => "a schema change outside a migration",
        A::CreateVtable { module_name, .. } if !module_name.eq_ignore_ascii_case("fts5") => {
            return Some(format!("a virtual table of the module {module_name}"));
        }
        _ => return None,
    };
    Some(what.to_owned())
}
