//! Keeps an offline `VACUUM` or `ANALYZE` from making one server's file behave differently.

use rusqlite::Connection;

use crate::error::Result;
use crate::schema::{self, ROWID_INDEX, quote, select};

/// Call it before a writer uses the file.
pub(crate) fn normalize(db: &Connection) -> Result<()> {
    // Statistics would give this server its own query plans.
    db.execute_batch("DROP TABLE IF EXISTS sqlite_stat1; DROP TABLE IF EXISTS sqlite_stat4")?;
    // `VACUUM` drops it if no table has `AUTOINCREMENT`.
    if !db.table_exists(Some("main"), "sqlite_sequence")? {
        db.execute_batch(
            "BEGIN; CREATE TABLE _autopilot_first (id INTEGER PRIMARY KEY AUTOINCREMENT); DROP TABLE _autopilot_first; COMMIT",
        )?;
    }
    pin_rowids(db)
}

/// `VACUUM` renumbers the rows of a table that has neither a primary key nor an index. So each such table gets an empty
/// index.
pub(crate) fn pin_rowids(db: &Connection) -> Result<()> {
    let has_key = "SELECT 1 FROM pragma_table_info(?1, 'main') WHERE pk
                   UNION ALL SELECT 1 FROM pragma_index_list(?1, 'main') WHERE name NOT GLOB ?2 || '*'";
    let mut missing = Vec::new();
    for table in schema::tables(db)? {
        if !db.prepare(has_key)?.exists((&table.name, ROWID_INDEX))? {
            missing.push((format!("{ROWID_INDEX}{}", table.name), table.name));
        }
    }
    let pins = "SELECT name, tbl_name FROM main.sqlite_schema WHERE type = 'index' AND name GLOB ? || '*'";
    for pin in select::<(String, String)>(db, pins, [ROWID_INDEX])? {
        if missing.extract_if(.., |wanted| *wanted == pin).next().is_none() {
            db.execute_batch(&format!("DROP INDEX main.{}", quote(&pin.0)))?;
        }
    }
    for (index, table) in missing {
        // Between tables with equal indexes, `INSERT ... SELECT` would copy the row ids.
        let key = crc32fast::hash(table.as_bytes());
        db.execute_batch(&format!(
            "CREATE INDEX main.{} ON {} ({key}) WHERE 0",
            quote(&index),
            quote(&table)
        ))?;
    }
    Ok(())
}
