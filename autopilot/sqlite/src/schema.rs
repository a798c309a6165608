//! Describes the application's schema, and checks that a copy of its data can be imported.

use rusqlite::{Connection, OptionalExtension, Params, Row};

use crate::error::{Error, Result};

/// The table of the node's own records.
pub(crate) const CHECKPOINT: &str = "_autopilot_checkpoint";
/// The prefix of the indexes that keep row ids across a `VACUUM`.
pub(crate) const ROWID_INDEX: &str = "_autopilot_rowids_";

/// Protects a record of the checkpoint. A server needs those to start, before any comparison can find their damage.
pub(crate) fn checksum(key: &[u8], value: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(key);
    hasher.update(value);
    hasher.finalize()
}

/// A table that stores rows. A full-text table is stored in several, its shadow tables.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Table {
    pub(crate) name: String,
    /// A name of the row id, unless the table is `WITHOUT ROWID`.
    pub(crate) rowid: Option<String>,
    /// The quoted columns that a copy needs, including the row id.
    pub(crate) columns: Vec<String>,
    generated: Vec<String>,
}

pub(crate) fn quote(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

/// Whether the SQL may have this keyword. A name or a comment matches too.
pub(crate) fn mentions(sql: &str, word: &str) -> bool {
    let Some(first) = word.bytes().next() else { return true };
    // It runs for every statement, and the first test is much cheaper.
    let is_match =
        |window: &[u8]| window[0] | 0x20 == first | 0x20 && window.eq_ignore_ascii_case(word.as_bytes());
    sql.as_bytes().windows(word.len()).any(is_match)
}

/// Returns all rows of a query as tuples.
pub(crate) fn select<T>(db: &Connection, sql: &str, params: impl Params) -> rusqlite::Result<Vec<T>>
where
    T: for<'a> TryFrom<&'a Row<'a>, Error = rusqlite::Error>,
{
    db.prepare(sql)?.query_map(params, |row| T::try_from(row))?.collect()
}

/// Returns the type, name and SQL of the application's objects. Their order decides between equally good indexes, and
/// in which order triggers and cascades run. They are grouped as `VACUUM` groups them.
pub(crate) fn objects(db: &Connection) -> rusqlite::Result<Vec<(String, String, String)>> {
    let sql = "SELECT type, name, sql FROM sqlite_schema WHERE name NOT GLOB 'sqlite_*' AND tbl_name <> ?
               AND (type <> 'table' OR name NOT IN (SELECT name FROM pragma_table_list WHERE type = 'shadow'))
               AND (type <> 'index' OR name NOT GLOB ? || '*') ORDER BY rootpage = 0, type = 'index', rowid";
    select(db, sql, [CHECKPOINT, ROWID_INDEX])
}

pub(crate) fn statements(db: &Connection) -> rusqlite::Result<Vec<String>> {
    Ok(objects(db)?.into_iter().map(|(_, _, sql)| sql).collect())
}

/// Returns the application's tables.
pub(crate) fn tables(db: &Connection) -> Result<Vec<Table>> {
    let sql = "SELECT name, wr FROM pragma_table_list WHERE schema = 'main' AND type IN ('table', 'shadow')
               AND name NOT GLOB 'sqlite_*' AND name <> ? ORDER BY name";
    select(db, sql, [CHECKPOINT])?
        .into_iter()
        .map(|(name, without_rowid)| Table::read(db, name, without_rowid))
        .collect()
}

/// Returns the index of a primary key that is not the row id.
pub(crate) fn primary_index(db: &Connection, table: &str) -> rusqlite::Result<Option<String>> {
    db.query_row("SELECT name FROM pragma_index_list(?, 'main') WHERE origin = 'pk'", [table], |row| {
        row.get(0)
    })
    .optional()
}

impl Table {
    /// The counters of `AUTOINCREMENT`.
    pub(crate) fn sequences() -> Self {
        let columns = ["rowid", "name", "seq"].map(quote).to_vec();
        Self {
            name: "sqlite_sequence".to_owned(),
            rowid: Some(quote("rowid")),
            columns,
            generated: Vec::new(),
        }
    }

    fn read(db: &Connection, name: String, without_rowid: bool) -> Result<Self> {
        let all: Vec<(String, bool, bool)> =
            select(db, "SELECT name, hidden, pk FROM pragma_table_xinfo(?, 'main')", [&name])?;
        let quoted = |is_generated| all.iter().filter(move |it| it.1 == is_generated).map(|it| quote(&it.0));
        let mut columns: Vec<_> = quoted(false).collect();
        let rowid = match all.iter().find(|(_, _, is_key)| *is_key) {
            _ if without_rowid => None,
            Some((key, ..)) if primary_index(db, &name)?.is_none() => Some(quote(key)),
            _ => {
                let is_free =
                    |alias: &&str| !all.iter().any(|(column, ..)| column.eq_ignore_ascii_case(alias));
                let alias = ["rowid", "_rowid_", "oid"].into_iter().find(is_free).ok_or_else(|| {
                    Error::invalid(format!(
                        "{name} cannot be replicated: its columns hide rowid, _rowid_ and oid"
                    ))
                })?;
                columns.insert(0, quote(alias));
                Some(quote(alias))
            }
        };
        Ok(Self { name, rowid, columns, generated: quoted(true).collect() })
    }
}

/// Rejects a database that could not be rebuilt from its export, or that is in a state which commands cannot reach.
/// `copy` is an empty database with the functions that the schema may use.
pub(crate) fn verify(db: &Connection, copy: &Connection) -> Result<()> {
    statements(db)?.iter().try_for_each(|sql| copy.execute_batch(sql))?;
    let copied = tables(copy)?;
    for table in tables(db)? {
        let name = &table.name;
        let from = quote(&table.name);
        if !copied.contains(&table) {
            return Err(Error::invalid(format!("the name {name} is reserved for a full-text table")));
        }
        // An import computes them, whereas `ADD COLUMN` does not.
        for column in &table.generated {
            db.execute_batch(&format!("SELECT count({column}) FROM {from}"))?;
        }
        let Some(rowid) = &table.rowid else { continue };
        let sql = format!(
            "SELECT 1 FROM {from} WHERE {rowid} = ?1
             UNION ALL SELECT 1 FROM main.sqlite_sequence WHERE name = ?2 AND CAST(seq AS INTEGER) = ?1"
        );
        if db.prepare(&sql)?.exists((i64::MAX, name))? {
            return Err(Error::invalid(format!("{name} has used the largest row id")));
        }
    }
    let sql = "SELECT `table`, parent, `rowid` FROM pragma_foreign_key_check LIMIT 1";
    select::<(String, String, Option<i64>)>(db, sql, [])?.pop().map_or(Ok(()), |(table, parent, rowid)| {
        let row = rowid.map_or_else(|| "a row".to_owned(), |rowid| format!("row {rowid}"));
        Err(Error::invalid(format!(
            "FOREIGN KEY constraint failed: {row} of {table} has no parent in {parent}"
        )))
    })
}
