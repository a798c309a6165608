//! Finds the random values of SQLite that cannot be caught by replacing a function.
//!
//! A replaced function could not be put back for the entries of release 0.1.4, which may call it. So the authorizer
//! denies these, and the schema is checked after each script.

use rusqlite::Connection;

use crate::error::{Error, Result};
use crate::schema::{mentions, select};
use crate::script;

/// Returns an address in this process.
const TOKENIZER: &str = "fts3_tokenizer";
/// Its result begins with a random tag of the connection, which a full-text table with locales removes.
const LOCALE: &str = "fts5_locale";

/// Returns the functions that SQL may not name. `has_locales` says whether the schema [has any](has_locales).
pub(crate) const fn denied_functions(has_locales: bool) -> &'static [&'static str] {
    if has_locales { &[TOKENIZER] } else { &[TOKENIZER, LOCALE] }
}

/// Whether the SQL creates a full-text table with the option `locale = 1`.
pub(crate) fn has_locales(sql: &str) -> bool {
    if !mentions(sql, "locale") {
        return false;
    }
    let words: Vec<&str> = script::tokens(sql).filter(|token| !token.trim().is_empty()).collect();
    let is = |token: &str, word| token.trim_matches(['\'', '"', '`', '[', ']']).eq_ignore_ascii_case(word);
    for statement in words.split(|word| *word == ";") {
        let has_option = statement.windows(3).any(|it| is(it[0], "locale") && it[1] == "=" && is(it[2], "1"));
        if has_option && statement.iter().any(|token| is(token, "fts5")) {
            return true;
        }
    }
    false
}

/// Rejects a column that `script` has given a random name or default. `before` is the schema that it ran on.
pub(crate) fn check_columns(db: &Connection, script: &str, before: &[String]) -> Result<()> {
    let sql = "SELECT t.name, c.name, ifnull(c.dflt_value, '') FROM pragma_table_list t, pragma_table_xinfo(t.name, 'main') c
               WHERE t.schema = 'main' AND t.type = 'table' ORDER BY t.name, c.cid";
    for (table, column, default) in select::<(String, String, String)>(db, sql, [])? {
        // The authorizer is not told of the functions in a default.
        if mentions(script, LOCALE) && script::tokens(&default).any(|it| it.eq_ignore_ascii_case(LOCALE)) {
            return Err(Error::invalid(format!("{LOCALE}() in a default of {table} cannot be replicated")));
        }
        // SQLite calls the duplicates of `a` in a query `a:1` to `a:4`, and gives further ones a random number.
        let Some((name, number)) = column.rsplit_once(':') else { continue };
        if number.parse::<u32>().is_err() || matches!(number, "1" | "2" | "3" | "4") {
            continue;
        }
        let suffix = &column[name.len()..];
        if !script.contains(suffix) && !before.iter().any(|sql| sql.contains(suffix)) {
            return Err(Error::invalid(format!(
                "{table} has too many columns named {name}; give them aliases, because SQLite's random names cannot be replicated"
            )));
        }
    }
    Ok(())
}
