//! Copies the logical content of a database: the schema, each table in the order of its key, and last the sequences.
//!
//! A full-text index over its own content is rebuilt. Any other cannot be derived from the data, so its shadow tables
//! are copied; they are equal on all servers because the writer flushes them after each command.

use autopilot_node::DatabaseResult;
use rusqlite::{Connection, params_from_iter};

use crate::error::Result;
use crate::index_check::IndexCheck;
use crate::row::{Rows, Values};
use crate::schema::{self, Table, quote, select};

const SCHEMA: &str = "sqlite_schema";
/// Rows are grouped until they reach this size, which spreads the cost of encoding. Digests depend on it.
const GROUP_BYTES: usize = 16 << 10;

/// Returns the full-text tables that store all of their content.
fn rebuilt_tables(db: &Connection) -> rusqlite::Result<Vec<(String,)>> {
    let sql = "SELECT name FROM sqlite_schema WHERE type = 'table' AND sql NOT LIKE '%contentless_unindexed%'
               AND name || '_content' IN (SELECT name FROM pragma_table_list WHERE type = 'shadow')";
    select(db, sql, [])
}

pub(crate) fn export(
    db: &Connection,
    emit: &mut dyn FnMut(Rows) -> DatabaseResult<()>,
) -> DatabaseResult<()> {
    // A cached page would hide damage on disk.
    db.release_memory()?;
    let mut values = Values::default();
    schema::statements(db)?.iter().try_for_each(|sql| values.push(sql.as_str().into()))?;
    emit(Rows(SCHEMA.to_owned(), values))?;
    let rebuilt = rebuilt_tables(db)?;
    let sequences = db.table_exists(Some("main"), "sqlite_sequence")?.then(|| {
        let mut table = Table::sequences();
        // `VACUUM` closes the gaps between its row ids.
        "row_number() OVER (ORDER BY rowid)".clone_into(&mut table.columns[0]);
        table
    });
    for table in schema::tables(db)?.into_iter().chain(sequences) {
        let shadow = table.name.rsplit_once('_').filter(|(owner, _)| rebuilt.iter().any(|it| it.0 == *owner));
        match shadow {
            Some((_, "data" | "idx" | "docsize")) => scan(db, &table, "", &mut |_| Ok(())),
            Some((_, "config")) => scan(db, &table, "WHERE k <> 'version'", emit),
            _ => scan(db, &table, "", emit),
        }?;
    }
    Ok(())
}

/// Emits at least one group, and checks the table's indexes.
fn scan(
    db: &Connection,
    table: &Table,
    filter: &str,
    emit: &mut dyn FnMut(Rows) -> DatabaseResult<()>,
) -> DatabaseResult<()> {
    let key = schema::primary_index(db, &table.name)?.filter(|_| table.rowid.is_none());
    let order = key.map_or_else(|| "NOT INDEXED".to_owned(), |index| format!("INDEXED BY {}", quote(&index)));
    let mut statement = db.prepare(&format!(
        "SELECT {} FROM {} {order} {filter}",
        table.columns.join(","),
        quote(&table.name)
    ))?;
    let mut indexes = IndexCheck::all(db, table)?;
    let mut rows = statement.raw_query();
    let mut values = Values::default();
    while let Some(row) = rows.next()? {
        if values.0.len() >= GROUP_BYTES {
            let next = Values(Vec::with_capacity(2 * GROUP_BYTES));
            emit(Rows(table.name.clone(), std::mem::replace(&mut values, next)))?;
        }
        (0..table.columns.len()).try_for_each(|column| values.push(row.get_ref(column)?))?;
        indexes.iter_mut().try_for_each(|index| index.add(row))?;
    }
    emit(Rows(table.name.clone(), values))?;
    // An empty group shows the node that the export makes progress.
    indexes
        .iter()
        .try_for_each(|index| index.finish(db, table, || emit(Rows(table.name.clone(), Values::default()))))
}

/// Replaces the content of a database on which triggers and foreign keys are off. Groups are passed one by one.
pub(crate) struct Import<'a> {
    db: &'a Connection,
    /// Runs a statement of the schema.
    create: &'a dyn Fn(&str) -> Result<()>,
    /// The tables that have had no group yet; `None` before the schema.
    remaining: Option<Vec<Table>>,
    current: Option<(Table, rusqlite::Statement<'a>)>,
}

impl<'a> Import<'a> {
    pub(crate) fn begin(
        db: &'a Connection,
        create: &'a dyn Fn(&str) -> Result<()>,
    ) -> rusqlite::Result<Self> {
        for (kind, name, _) in schema::objects(db)? {
            db.execute_batch(&format!("DROP {kind} IF EXISTS main.{}", quote(&name)))?;
        }
        Ok(Self { db, create, remaining: None, current: None })
    }

    pub(crate) fn add(&mut self, Rows(name, values): Rows) -> DatabaseResult<()> {
        let values = values.decode()?;
        let Some(remaining) = &mut self.remaining else {
            if name != SCHEMA {
                return Err("the snapshot does not begin with an SQLite schema".into());
            }
            for sql in values {
                (self.create)(sql.as_str()?)?;
            }
            self.remaining.insert(schema::tables(self.db)?).push(Table::sequences());
            return Ok(());
        };
        let (table, insert) = match &mut self.current {
            Some(current) if current.0.name == name => current,
            current => {
                let position = remaining.iter().position(|table| table.name == name);
                let table = remaining
                    .swap_remove(position.ok_or_else(|| format!("the snapshot has stray rows of {name}"))?);
                let (name, columns, slots) =
                    (quote(&name), table.columns.join(","), vec!["?"; table.columns.len()].join(","));
                // SQLite has put its own rows into shadow tables and sequences.
                self.db.execute_batch(&format!("DELETE FROM main.{name}"))?;
                current.insert((
                    table,
                    self.db
                        .prepare(&format!("INSERT OR FAIL INTO main.{name} ({columns}) VALUES ({slots})"))?,
                ))
            }
        };
        Ok(values
            .chunks(table.columns.len())
            .try_for_each(|row| insert.execute(params_from_iter(row)).map(drop))?)
    }

    pub(crate) fn finish(self) -> rusqlite::Result<()> {
        rebuilt_tables(self.db)?.iter().try_for_each(|(name,)| {
            self.db.execute_batch(&format!("INSERT INTO {0} ({0}) VALUES ('rebuild')", quote(name)))
        })
    }
}
