//! An application on `autopilot-sqlite` with three migrations, every type of value, and a table without a key.
//!
//! Copy it to `tests/compat/examples` in a checkout of the release, build it, and run
//! `make-application-data PROGRAM /rows ARCHIVE TERM`, `make-upgrade-data PROGRAM ARCHIVE` and
//! `make-deploy-data PROGRAM ARCHIVE`.

use autopilot_node::axum::routing::{Router, post};
use autopilot_node::{Builder, Error, OnDisk};
use autopilot_sqlite::{Command, Context, Result, Sqlite, rusqlite::Connection};

/// The budget of the commands in the archives. It is not the default.
pub(crate) const BUDGET: u32 = 123_456_788;

/// The last script as it ran, and after each of two edits. Their line does not name the new text.
const LAST_SCRIPT: [&str; 3] = [
    "CREATE TABLE budgets (budget); INSERT INTO budgets (rowid) VALUES (7)",
    "-- autopilot: replaces 16c8d273\nCREATE TABLE budgets (budget);\nINSERT INTO budgets (rowid) VALUES (7)",
    "-- autopilot: replaces 16c8d273\nCREATE TABLE budgets (budget);\nINSERT INTO budgets (rowid) VALUES (8)",
];

/// Each number of edits stands for another build. An edited one also stores a row more, so that its state differs.
#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) struct Insert<const EDITS: usize>(String);

impl<const EDITS: usize> Command for Insert<EDITS> {
    /// The number of intact rows.
    type Response = u32;

    // The deleted row leaves a sequence that the remaining rows do not imply.
    const MIGRATIONS: &[&str] = &[
        "CREATE TABLE items (id INTEGER PRIMARY KEY AUTOINCREMENT, word, number, fraction, bytes, absent);
         CREATE TABLE emptied (id INTEGER PRIMARY KEY AUTOINCREMENT);
         INSERT INTO emptied VALUES (7); DELETE FROM emptied",
        "CREATE INDEX by_word ON items (word);
         CREATE VIRTUAL TABLE words USING fts5 (word);
         CREATE TRIGGER indexes AFTER INSERT ON items BEGIN INSERT INTO words VALUES (new.word); END",
        LAST_SCRIPT[EDITS],
    ];

    fn apply(self, db: &Connection, context: &Context) -> Result<u32> {
        if self.0.is_empty() {
            return Err(autopilot_sqlite::Error::reject("the word is empty"));
        }
        if context.format >= 3 {
            db.execute("INSERT INTO budgets VALUES (?)", [context.budget])?;
        }
        // Revision 0 has no math functions.
        if context.format >= 3 && context.revision >= 1 {
            db.execute("INSERT INTO budgets VALUES (sqrt(4))", [])?;
        }
        if EDITS > 0 {
            db.execute("INSERT INTO budgets VALUES ('edited')", [])?;
        }
        db.execute("INSERT INTO items VALUES (NULL, ?, -5000000000, 0.1, x'00ff', NULL)", [self.0])?;
        let count = "SELECT count(*) FROM items INDEXED BY by_word
                     WHERE word = 'x' AND (number, fraction, bytes, absent) IS (-5000000000, 0.1, x'00ff', NULL)
                     AND id IN (SELECT rowid FROM words('x'))
                     AND ('emptied', 7) IN sqlite_sequence";
        Ok(db.query_one(count, [], |row| row.get(0))?)
    }

    fn required_format(&self) -> u32 {
        2
    }
}

pub(crate) fn builder<const EDITS: usize>() -> Builder<OnDisk<Sqlite<Insert<EDITS>>>> {
    autopilot_sqlite::builder("rows").routes(|node| {
        let insert = |word| async move { Ok::<_, Error>(node.propose(&Insert(word)).await??.to_string()) };
        Router::new().route("/rows", post(insert))
    })
}

/// The next build after the unedited one. It has a fourth migration.
#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) struct Extended(String);

impl Command for Extended {
    type Response = u32;

    const MIGRATIONS: &[&str] =
        &[Insert::<0>::MIGRATIONS[0], Insert::<0>::MIGRATIONS[1], LAST_SCRIPT[0], "CREATE TABLE more (word)"];

    fn apply(self, db: &Connection, context: &Context) -> Result<u32> {
        Insert::<0>(self.0).apply(db, context)
    }

    fn required_format(&self) -> u32 {
        2
    }
}

pub(crate) fn extended_builder() -> Builder<OnDisk<Sqlite<Extended>>> {
    autopilot_sqlite::builder("rows").routes(|node| {
        let insert = |word| async move { Ok::<_, Error>(node.propose(&Extended(word)).await??.to_string()) };
        Router::new().route("/rows", post(insert))
    })
}

#[cfg(not(test))]
fn main() -> std::process::ExitCode {
    if std::env::var_os("EXTENDED").is_some() {
        extended_builder().command_budget(BUDGET).main()
    } else if std::env::var_os("EDITED").is_some() {
        builder::<1>().command_budget(BUDGET).main()
    } else {
        builder::<0>().command_budget(BUDGET).main()
    }
}
