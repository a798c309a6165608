//! Recognizes a command that was written for the schema after the *pending* migrations, which have not run yet.

use autopilot_node::{Context, Rejection};
use rusqlite::Connection;
use rusqlite::config::DbConfig;

use crate::command::Command;
use crate::error::{Error, Rejected, RejectedKind, Result};
use crate::{math, schema, script};

/// The messages that a missing name follows.
const MISSING: [&str; 5] = [
    "no such table: ",
    "no such column: ",
    "no such index: ",
    "has no column named ",
    "Invalid column name: ",
];
const MISMATCHES: [&str; 4] = [
    "values were supplied",
    "ON CONFLICT clause does not match",
    "Invalid column index",
    "because it is a view",
];

pub(crate) fn scripts<C: Command>(context: &Context) -> &'static [&'static str] {
    C::MIGRATIONS.get(context.format as usize..).unwrap_or_default()
}

pub(crate) fn classify(rejected: &Rejected, pending: &[&str]) -> Option<Rejection> {
    let Rejected { kind, message } = rejected;
    let reason = || message.chars().take(200).collect();
    if rejected.is_over_budget() {
        Some(Rejection::Budget)
    } else if misses_pending_name(message, pending) || MISMATCHES.iter().any(|it| message.contains(it)) {
        Some(Rejection::Schema(reason()))
    } else {
        // The application may have wrapped SQLite's error in its own.
        let is_from_sqlite = *kind != RejectedKind::Application
            || MISSING.iter().chain(&["constraint failed"]).any(|it| message.contains(it));
        Some(if is_from_sqlite { Rejection::Data(reason()) } else { Rejection::Application })
    }
}

fn misses_pending_name(message: &str, pending: &[&str]) -> bool {
    const QUOTES: [char; 4] = ['"', '`', '[', ']'];
    let rest = MISSING.iter().find_map(|it| message.split_once(it));
    let Some(name) = rest.and_then(|(_, rest)| rest.split(' ').next()?.rsplit('.').next()) else {
        return false;
    };
    let mut tokens = pending.iter().flat_map(|script| script::tokens(script));
    tokens.any(|token| token.trim_matches(QUOTES).eq_ignore_ascii_case(name.trim_matches(QUOTES)))
}

/// SQLite reads an unknown column in double quotes as a string. This empty copy of the schema does not.
#[derive(Debug)]
pub(crate) struct QuotedNames(Connection);

impl QuotedNames {
    pub(crate) fn load(db: &Connection) -> rusqlite::Result<Self> {
        let copy = math::open_in_memory()?;
        schema::statements(db)?.iter().try_for_each(|sql| copy.execute_batch(sql))?;
        copy.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DML, false)?;
        copy.set_prepared_statement_cache_capacity(256);
        Ok(Self(copy))
    }

    pub(crate) fn check(&self, sql: &str, pending: &[&str]) -> Result<()> {
        match self.0.prepare_cached(sql).map_err(Error::from) {
            Err(error) if misses_pending_name(&error.to_string(), pending) => Err(error),
            _ => Ok(()),
        }
    }
}
