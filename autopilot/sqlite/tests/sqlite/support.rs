//! Test applications, and a database without a node.

use std::cell::Cell;
use std::time::{Duration, SystemTime};

use autopilot_node::Durable;
use autopilot_sqlite::rusqlite::types::ValueRef;
use autopilot_sqlite::rusqlite::{self, Connection};
use autopilot_sqlite::{Command, Context, Error, Rejected, Result, Rows, Sqlite};
use tempfile::TempDir;

/// Declares a command type with these migrations, whose commands are scripts for [`run_script`].
macro_rules! application {
    ($name:ident, $($migration:expr),+) => {
        #[derive(serde::Serialize, serde::Deserialize)]
        pub(crate) struct $name(pub(crate) String);

        impl From<String> for $name {
            fn from(script: String) -> Self {
                Self(script)
            }
        }

        impl autopilot_sqlite::Command for $name {
            type Response = String;
            const MIGRATIONS: &'static [&'static str] = &[$($migration),+];

            fn apply(
                self,
                db: &autopilot_sqlite::rusqlite::Connection,
                _: &autopilot_sqlite::Context,
            ) -> autopilot_sqlite::Result<String> {
                crate::support::run_script(db, &self.0)
            }
        }
    };
}
pub(crate) use application;

application!(
    Everything,
    "CREATE TABLE parent (id INTEGER PRIMARY KEY AUTOINCREMENT, name UNIQUE, at DEFAULT CURRENT_TIMESTAMP);
     CREATE TABLE child (parent REFERENCES parent ON DELETE CASCADE, n CHECK (n <> 3), twice AS (n * 2) STORED, half AS (n / 2));
     CREATE TABLE late (parent REFERENCES parent DEFERRABLE INITIALLY DEFERRED);
     CREATE TABLE pairs (a TEXT COLLATE NOCASE, b UNIQUE ON CONFLICT ROLLBACK, PRIMARY KEY (a DESC)) WITHOUT ROWID;
     CREATE TABLE [odd `name] (rowid, token DEFAULT (random()));
     CREATE TABLE log (what);
     CREATE TABLE days (day);
     CREATE INDEX by_day ON days (julianday(day)) WHERE day NOT NULL;
     CREATE INDEX z ON child (parent, n); CREATE INDEX a ON child (parent, n DESC);
     CREATE VIEW names AS SELECT name FROM parent;
     CREATE VIRTUAL TABLE own USING fts5(body);
     INSERT INTO own (own, rank) VALUES ('secure-delete', 1);
     CREATE VIRTUAL TABLE external USING fts5(name, content = parent, content_rowid = id);
     CREATE VIRTUAL TABLE bare USING fts5(body, content = '', contentless_delete = 1);
     CREATE TRIGGER z AFTER INSERT ON parent BEGIN
         INSERT INTO log VALUES ('z'); INSERT INTO external (rowid, name) VALUES (new.id, new.name);
     END;
     CREATE TRIGGER a AFTER INSERT ON parent BEGIN INSERT INTO log VALUES ('a'); END;
     CREATE TRIGGER veto BEFORE UPDATE ON child WHEN new.n = 2 BEGIN SELECT raise(ROLLBACK, 'vetoed'); END;"
);

thread_local! {
    /// How often this thread has called [`run_script`].
    pub(crate) static RUNS: Cell<usize> = const { Cell::new(0) };
}

/// Runs each statement, and returns their rows. `try` ignores an error, `reject` rejects the command, and `loop` never ends.
pub(crate) fn run_script(db: &Connection, script: &str) -> Result<String> {
    RUNS.set(RUNS.get() + 1);
    let run = |sql: &str| match sql.strip_prefix("try ") {
        Some(sql) => Ok(query(db, sql).unwrap_or_else(|_| "ignored".to_owned())),
        None if sql == "reject" => Err(Error::reject("no")),
        None if sql == "loop" => loop {
            db.execute_batch("SELECT 1").expect("the application sees no reason for an error");
        },
        None if sql == "counters" => Ok(format!("{} {}", db.last_insert_rowid(), db.changes())),
        None => Ok(query(db, sql)?),
    };
    script.split(';').map(str::trim).map(run).collect()
}

pub(crate) fn query(db: &Connection, sql: &str) -> rusqlite::Result<String> {
    let mut statement = db.prepare_cached(sql)?;
    let (mut rows, mut values) = (statement.raw_query(), Vec::new());
    while let Some(row) = rows.next()? {
        values.extend((0..).map_while(|column| row.get_ref(column).ok()).map(|value| match value {
            ValueRef::Integer(number) => number.to_string(),
            ValueRef::Text(text) => text.escape_ascii().to_string(),
            other => format!("{other:?}"),
        }));
    }
    Ok(values.join(" "))
}

/// Its time is 2001-09-09 01:46:40.123.
pub(crate) fn context(format: u32) -> Context {
    let mut context = Context::default();
    context.format = format;
    context.time = SystemTime::UNIX_EPOCH + Duration::from_millis(1_000_000_000_123);
    context
}

/// A database without a node.
pub(crate) struct Replica<C> {
    pub(crate) db: Sqlite<C>,
    pub(crate) dir: TempDir,
    pub(crate) budget: Option<u32>,
    pub(crate) revision: u32,
}

impl<C: Command<Response = String> + From<String>> Replica<C> {
    /// Has run the first migration.
    pub(crate) fn new() -> Self {
        let replica = Self::open(tempfile::tempdir().unwrap());
        replica.migrate(1).unwrap();
        replica
    }

    pub(crate) fn open(dir: TempDir) -> Self {
        Self {
            db: Sqlite::open(dir.path()).unwrap(),
            dir,
            budget: Some(1_000_000),
            revision: <Sqlite<C> as Durable>::revision(),
        }
    }

    pub(crate) fn close(self) -> TempDir {
        self.dir
    }

    /// Runs only the migration with this number.
    pub(crate) fn migrate(&self, number: u32) -> Result<(), String> {
        let mut transaction = self.db.begin().unwrap();
        let mut context = context(number);
        context.revision = self.revision;
        let result = Sqlite::<C>::migrate(&mut transaction, number - 1, &context).unwrap();
        result.map(|()| self.db.commit(transaction, &[]).unwrap())
    }

    pub(crate) fn batch(&self, scripts: &[impl ToString]) -> Vec<Result<String, Rejected>> {
        let mut transaction = self.db.begin().unwrap();
        let mut context = context(1);
        context.budget = self.budget;
        context.revision = self.revision;
        let apply = |script| Sqlite::apply(&mut transaction, C::from(script), &context).unwrap();
        let responses = scripts.iter().map(ToString::to_string).map(apply).collect();
        self.db.commit(transaction, &[(b"key", Some(b"value"))]).unwrap();
        responses
    }

    pub(crate) fn run(&self, script: &str) -> Result<String, Rejected> {
        self.batch(&[script]).remove(0)
    }

    pub(crate) fn read(&self, script: &str) -> String {
        run_script(&self.db.view().unwrap(), script).unwrap()
    }

    pub(crate) fn export(&self) -> Vec<Rows> {
        let mut all = Vec::new();
        let keep = |rows| {
            all.push(rows);
            Ok(())
        };
        Sqlite::<C>::export(&self.db.view().unwrap(), keep).unwrap();
        all
    }

    pub(crate) fn import(&self, rows: Vec<Rows>) {
        let mut transaction = self.db.begin().unwrap();
        Sqlite::<C>::import(&mut transaction, rows.into_iter()).unwrap();
        self.db.commit(transaction, &[]).unwrap();
    }
}

#[track_caller]
pub(crate) fn assert_error<T: std::fmt::Debug>(result: Result<T, impl ToString>, part: &str) {
    let error = result.map_err(|error| error.to_string()).expect_err(part);
    assert!(error.contains(part), "{error:?} lacks {part:?}");
}
