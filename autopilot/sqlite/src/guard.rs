//! Watches the application's SQL, and refuses what could differ between servers.
//!
//! A refusal is recorded here, so it takes effect even if the application ignores the statement's error.

use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::functions::FunctionFlags;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::trace::{TraceEvent, TraceEventCodes};
use rusqlite::{Connection, ffi};

use crate::error::{Error, RejectedKind, Result};
use crate::schema::{CHECKPOINT, mentions};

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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    Data,
    Schema,
}

/// Holds a run while the application has the connection. The lock shares it with SQLite's hooks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Guard(Arc<Mutex<Option<Run>>>);

#[derive(Debug)]
struct Run {
    scope: Scope,
    refusal: Option<String>,
    /// The schema or a statement has a `ROLLBACK` clause.
    may_roll_back: bool,
    is_rolled_back: bool,
    /// A statement began after the rollback. What it saw depends on where the batch began.
    has_continued: bool,
}

impl Guard {
    pub(crate) fn install(db: &mut Connection) -> rusqlite::Result<Self> {
        let this = Self::default();
        let guard = this.clone();
        db.authorizer(Some(move |request: AuthContext<'_>| guard.authorize(&request)))?;
        let guard = this.clone();
        // After a rollback, each further statement would commit by itself.
        db.commit_hook(Some(move || guard.0.lock().is_some()))?;
        let guard = this.clone();
        db.rollback_hook(Some(move || guard.update(|run| run.is_rolled_back = true)))?;
        let guard = this.clone();
        db.update_hook(Some(move |_, _: &str, table: &str, rowid| {
            if rowid == i64::MAX {
                guard.refuse(&format!("the row id {rowid} in {table}, after which ids are random,"));
            }
        }))?;
        let guard = this.clone();
        let trace = move |event: TraceEvent<'_>| {
            let TraceEvent::Stmt(_, sql) = event else { return };
            guard.update(|run| {
                run.has_continued = run.is_rolled_back;
                run.may_roll_back = run.may_roll_back || mentions(sql, "rollback");
            });
        };
        db.trace_v2(TraceEventCodes::SQLITE_TRACE_STMT, Some(trace))?;
        for (name, arguments) in LOCAL_FUNCTIONS {
            let guard = this.clone();
            db.create_scalar_function(name, arguments, FunctionFlags::SQLITE_UTF8, move |_| {
                Err::<i64, _>(guard.refuse(&format!("{name}()")))
            })?;
        }
        Ok(this)
    }

    /// Runs the application's SQL. `may_roll_back` says whether the schema has a `ROLLBACK` clause.
    pub(crate) fn run<T>(
        &self,
        scope: Scope,
        may_roll_back: bool,
        sql: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        *self.0.lock() =
            Some(Run { scope, refusal: None, may_roll_back, is_rolled_back: false, has_continued: false });
        let result = sql();
        let run = self.0.lock().take().expect("runs are not nested");
        if let Some(refusal) = run.refusal {
            return Err(Error::invalid(refusal));
        }
        match &result {
            _ if !run.is_rolled_back => result,
            Err(Error::Failed(_)) => result,
            Err(Error::Rejected(rejected)) if !run.has_continued && rejected.explains_rollback() => result,
            _ if run.may_roll_back => {
                Err(Error::rejected(RejectedKind::Constraint, "a ROLLBACK clause undid the command"))
            }
            _ => Err(Error::failed(
                ffi::SQLITE_IOERR,
                "SQLite ended the transaction after an error that `apply` did not return",
            )),
        }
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

    fn update(&self, change: impl FnOnce(&mut Run)) {
        if let Some(run) = &mut *self.0.lock() {
            change(run);
        }
    }

    fn authorize(&self, request: &AuthContext<'_>) -> Authorization {
        let Some(scope) = self.0.lock().as_ref().map(|run| run.scope) else { return Authorization::Allow };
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
    // An exhausted sequence fails like a full disk.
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
        A::Pragma { pragma_name: "quick_check", .. } if scope == Scope::Schema => return None,
        A::Pragma { pragma_name, .. } => return Some(format!("PRAGMA {pragma_name}")),
        A::Transaction { .. } | A::Savepoint { .. } => {
            "transaction control (BEGIN, COMMIT, ROLLBACK, SAVEPOINT)"
        }
        A::Attach { .. } | A::Unknown { code: ffi::SQLITE_ATTACH, .. } => "ATTACH",
        A::Detach { .. } | A::Unknown { code: ffi::SQLITE_DETACH, .. } => "DETACH",
        // Statistics change query plans, and with them the order of rows.
        A::Analyze { .. } | A::CreateTable { table_name: "sqlite_stat1" } => "ANALYZE",
        A::AlterTable { .. } if scope == Scope::Schema => return None,
        _ if request.database_name.is_some_and(|name| name != "main") => TEMPORARY,
        _ if scope == Scope::Data => "a schema change outside a migration",
        A::CreateVtable { module_name, .. } if !module_name.eq_ignore_ascii_case("fts5") => {
            return Some(format!("a virtual table of the module {module_name}"));
        }
        _ => return None,
    };
    Some(what.to_owned())
}
