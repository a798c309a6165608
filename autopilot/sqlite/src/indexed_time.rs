//! Keeps the current time out of indexes and generated columns, which the text "now" in a row would corrupt.
//!
//! SQLite's date functions refuse that, but their replacements cannot see their caller. So once one of them has read the
//! time, the written rows are tried in an empty copy of their table, which has the originals.

use std::collections::BTreeSet;

use rusqlite::functions::FunctionFlags;
use rusqlite::{Connection, params_from_iter};

use crate::clock::FUNCTIONS;
use crate::error::{Error, Result, split};
use crate::guard::Written;
use crate::math;
use crate::schema::{self, Table, mentions, quote, select};

#[derive(Debug)]
pub(crate) struct IndexedTime {
    copy: Connection,
    tables: Vec<Indexed>,
}

#[derive(Debug)]
struct Indexed {
    table: Table,
    /// Those that its indexes and generated columns use.
    functions: BTreeSet<&'static str>,
    /// Whether a statement can write to it without showing its name.
    has_hidden_writes: bool,
}

impl IndexedTime {
    pub(crate) fn load(db: &Connection) -> Result<Self> {
        let copy = math::open_in_memory()?;
        copy.execute_batch("PRAGMA foreign_keys = OFF; PRAGMA ignore_check_constraints = ON")?;
        let mut tables = Vec::new();
        for table in schema::tables(db)? {
            let sql = "SELECT sql FROM main.sqlite_schema WHERE tbl_name = ? AND type <> 'trigger' AND sql NOT NULL ORDER BY rowid";
            let statements = select::<(String,)>(db, sql, [&table.name])?;
            let has = |word| statements.iter().any(|(sql,)| mentions(sql, word));
            let create =
                |db: &Connection| statements.iter().try_for_each(|(sql,)| Ok(db.execute_batch(sql)?));
            let mut functions = BTreeSet::new();
            for name in FUNCTIONS.into_iter().filter(|name| has(name)) {
                // In those places, SQLite refuses a function that is not declared deterministic.
                let trial = math::open_in_memory()?;
                trial.create_scalar_function(name, -1, FunctionFlags::SQLITE_UTF8, |_| Ok(0))?;
                functions.extend(split(create(&trial))?.is_err().then_some(name));
            }
            if !functions.is_empty() {
                create(&copy)?;
                let has_hidden_writes = (has("references") && (has("update") || has("set")))
                    || !table.name.chars().all(|it| it.is_alphanumeric() || it == '_');
                tables.push(Indexed { table, functions, has_hidden_writes });
            }
        }
        Ok(Self { copy, tables })
    }

    /// The tables whose writes [`check`](Self::check) needs, in that order.
    pub(crate) fn tables(&self) -> impl Iterator<Item = &str> {
        self.tables.iter().map(|it| &*it.table.name)
    }

    /// `used` has the functions that have read the time. A table that `written` lacks is checked in full.
    pub(crate) fn check(&self, db: &Connection, used: &BTreeSet<&str>, written: &[Written]) -> Result<()> {
        for (position, Indexed { table, functions, has_hidden_writes }) in self.tables.iter().enumerate() {
            match (written.get(position), &table.rowid) {
                _ if functions.is_disjoint(used) => {}
                (Some(written), Some(rowid)) => {
                    let filter = format!("WHERE {rowid} = ?");
                    written.rowids.iter().try_for_each(|id| self.try_rows(db, table, &filter, Some(*id)))?;
                }
                (Some(written), None) if !written.is_named && !has_hidden_writes => {}
                _ => self.try_rows(db, table, "", None)?,
            }
        }
        Ok(())
    }

    /// The rule of release 0.1.3, which forbids the time in the whole schema.
    pub(crate) fn check_by_function(&self, used: &BTreeSet<&str>) -> Result<()> {
        let name = self.tables.iter().find_map(|it| it.functions.intersection(used).next());
        name.map_or(Ok(()), |name| {
            Err(Error::invalid(format!(
                "an index or a generated column uses {name}(), so pass it CURRENT_TIMESTAMP: 'now' cannot be replicated"
            )))
        })
    }

    fn try_rows(&self, db: &Connection, table: &Table, filter: &str, rowid: Option<i64>) -> Result<()> {
        let (name, columns) = (quote(&table.name), table.columns.join(","));
        let slots = vec!["?"; table.columns.len()].join(",");
        let mut insert =
            self.copy.prepare_cached(&format!("INSERT INTO {name} ({columns}) VALUES ({slots})"))?;
        let mut delete = self.copy.prepare_cached(&format!("DELETE FROM {name}"))?;
        let mut query = db.prepare_cached(&format!("SELECT {columns} FROM main.{name} {filter}"))?;
        let mut rows = query.query(params_from_iter(rowid))?;
        while let Some(row) = rows.next()? {
            insert.execute(params_from_iter(
                (0..table.columns.len()).map(|column| row.get_ref_unwrap(column)),
            ))?;
            delete.raw_execute()?;
        }
        Ok(())
    }
}
