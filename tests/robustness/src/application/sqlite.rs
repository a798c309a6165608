//! The state in SQLite. Each command and read loads the part of it that it needs.

use autopilot_node::Context;
use autopilot_sqlite::rusqlite::types::Type;
use autopilot_sqlite::rusqlite::{Connection, Error, OptionalExtension, Result};

use crate::state::{Command, State, copy_value};

pub(crate) fn load(db: &Connection, prefix: &str) -> Result<State> {
    let mut state = State::default();
    let mut meta = db.prepare_cached("SELECT encoded FROM meta")?;
    if let Some(meta) = meta.query_row([], |row| row.get::<_, Vec<u8>>(0)).optional()? {
        state.meta = rmp_serde::from_slice(&meta)
            .map_err(|error| Error::FromSqlConversionFailure(0, Type::Blob, error.into()))?;
    }
    let mut entries =
        db.prepare_cached("SELECT key, value, revision FROM entries WHERE key >= ?1 AND key < ?2")?;
    let mut rows = entries.query((prefix, format!("{prefix}{}", char::MAX)))?;
    while let Some(row) = rows.next()? {
        let value = copy_value(prefix, &row.get::<_, String>(1)?);
        state.entries.insert(row.get(0)?, (value, row.get::<_, i64>(2)?.cast_unsigned()));
    }
    Ok(state)
}

impl autopilot_sqlite::Command for Command {
    type Response = bool;
    const MIGRATIONS: &'static [&'static str] = &[
        "CREATE TABLE entries (key TEXT PRIMARY KEY, value TEXT NOT NULL, revision INTEGER NOT NULL) STRICT",
        "CREATE TABLE meta (id INTEGER PRIMARY KEY, encoded BLOB NOT NULL) STRICT",
    ];

    fn apply(self, db: &Connection, _: &Context) -> autopilot_sqlite::Result<bool> {
        let mut state = load(db, self.key())?;
        let changed = state.execute(self);
        for key in changed.iter().flatten() {
            match state.entries.get(key) {
                Some((value, revision)) => {
                    let row = (key, value, revision.cast_signed());
                    db.prepare_cached("REPLACE INTO entries VALUES (?1, ?2, ?3)")?.execute(row)?
                }
                None => db.prepare_cached("DELETE FROM entries WHERE key = ?1")?.execute([key])?,
            };
        }
        let meta = rmp_serde::to_vec(&state.meta).expect("numbers encode");
        db.prepare_cached("REPLACE INTO meta VALUES (0, ?1)")?.execute([meta])?;
        Ok(changed.is_some())
    }
}
