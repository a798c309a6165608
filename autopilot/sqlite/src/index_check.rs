//! Compares an index with its table. Indexes are not exported, so no digest shows their damage.
//!
//! Both are read in their own order, and their hashes are added up. `PRAGMA integrity_check` would search the index for
//! each row.

use std::hash::{DefaultHasher, Hash, Hasher};

use autopilot_node::DatabaseResult;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, Row, ffi};

use crate::error::Error;
use crate::schema::{ROWID_INDEX, Table, quote, select};

/// Digests depend on it.
const ENTRIES_PER_STEP: u64 = 100_000;

pub(crate) struct IndexCheck {
    name: String,
    /// The SQL of a partial index, which is only read.
    partial: Option<String>,
    /// The positions in [`Table::columns`] of its columns. Expressions and generated columns are left out.
    columns: Vec<usize>,
    sum: u64,
}

fn hash(row: &Row<'_>, columns: impl Iterator<Item = usize>) -> rusqlite::Result<u64> {
    let mut hasher = DefaultHasher::new();
    for column in columns {
        match row.get_ref(column)? {
            ValueRef::Null => hasher.write_u8(0),
            ValueRef::Integer(number) => number.hash(&mut hasher),
            ValueRef::Real(number) => number.to_bits().hash(&mut hasher),
            ValueRef::Text(bytes) | ValueRef::Blob(bytes) => bytes.hash(&mut hasher),
        }
    }
    Ok(hasher.finish())
}

impl IndexCheck {
    pub(crate) fn all(db: &Connection, table: &Table) -> rusqlite::Result<Vec<Self>> {
        let sql =
            "SELECT name, iif(partial, sql, NULL) FROM pragma_index_list(?) JOIN sqlite_schema USING (name)
                   WHERE type = 'index' AND name NOT GLOB ? || '*'";
        let check = |(name, partial): (String, _)| {
            let sql = "SELECT name FROM pragma_index_xinfo(?) WHERE name NOT NULL";
            let names = select::<(String,)>(db, sql, [&name])?.into_iter().map(|(column,)| quote(&column));
            let position = |column| table.columns.iter().position(|it| *it == column);
            let columns = names.chain(table.rowid.clone()).filter_map(position).collect();
            Ok(Self { name, partial, columns, sum: 0 })
        };
        select(db, sql, [&table.name, ROWID_INDEX])?.into_iter().map(check).collect()
    }

    /// Adds a row of the table.
    pub(crate) fn add(&mut self, row: &Row<'_>) -> rusqlite::Result<()> {
        hash(row, self.columns.iter().copied()).map(|hash| self.sum = self.sum.wrapping_add(hash))
    }

    /// Reads the index, and calls `step` now and then.
    pub(crate) fn finish(
        &self,
        db: &Connection,
        table: &Table,
        mut step: impl FnMut() -> DatabaseResult<()>,
    ) -> DatabaseResult<()> {
        let columns: Vec<&str> = self.columns.iter().map(|position| &*table.columns[*position]).collect();
        let query = format!(
            "SELECT {} FROM {} INDEXED BY {}",
            columns.join(","),
            quote(&table.name),
            quote(&self.name)
        );
        let statement = match &self.partial {
            None => Some(db.prepare(&query)?),
            // Only a query with the index's own condition can use it.
            Some(sql) => {
                let prepare = |(at, _)| db.prepare(&format!("{query} {}", &sql[at..])).ok();
                sql.to_ascii_lowercase().match_indices("where").find_map(prepare)
            }
        };
        let Some(mut statement) = statement else { return Ok(()) };
        let mut entries = statement.raw_query();
        let mut sum = 0_u64;
        let mut count = 0_u64;
        while let Some(entry) = entries.next()? {
            sum = sum.wrapping_add(hash(entry, 0..columns.len())?);
            count += 1;
            if count.is_multiple_of(ENTRIES_PER_STEP) {
                step()?;
            }
        }
        if self.partial.is_some() || sum == self.sum {
            return Ok(());
        }
        // SQLite may store equal values differently, so it has the last word.
        let problems = select::<(String,)>(db, "SELECT * FROM pragma_integrity_check(?)", [&table.name])?;
        let problem = problems.into_iter().find(|(text,)| text.contains("index"));
        problem.map_or(Ok(()), |(text,)| Err(Error::failed(ffi::SQLITE_CORRUPT, text).into()))
    }
}
