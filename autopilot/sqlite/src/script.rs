//! Prepares the text of a migration for a database that has SQLite's own tables already.

use crate::schema::{CHECKPOINT, ROWID_INDEX};

/// The shadow tables of FTS5, each with the start of its columns.
const SHADOWS: [(&str, &str); 5] = [
    ("_data", "(idintegerprimarykey,block"),
    ("_idx", "(segid,term,pgno"),
    ("_content", "(idintegerprimarykey,c0"),
    ("_docsize", "(idintegerprimarykey,sz"),
    ("_config", "(kprimarykey,v"),
];

/// The schema stores the text, which must not depend on how a file was checked out.
pub(crate) fn with_unix_line_endings(script: &str) -> String {
    script.replace("\r\n", "\n")
}

/// Leaves out the statements with which `.schema` describes internal tables.
pub(crate) fn prepare(script: &str) -> String {
    let script = with_unix_line_endings(script);
    let tokens: Vec<&str> = tokens(&script).collect();
    // The parts of a trigger count as statements too, and are all kept.
    let statements = || tokens.split_inclusive(|token| *token == ";");
    let virtual_tables: Vec<_> = statements().filter_map(|it| created(it, &["virtual", "table"])).collect();
    let is_internal = |(name, columns): (String, String)| {
        let is_shadow = |(suffix, start): &(&str, &str)| {
            columns.starts_with(start)
                && virtual_tables.iter().any(|it| Some(&*it.0) == name.strip_suffix(suffix))
        };
        [CHECKPOINT, "sqlite_sequence"].contains(&&*name)
            || name.starts_with("sqlite_stat")
            || SHADOWS.iter().any(is_shadow)
    };
    let is_kept = |statement: &&[&str]| {
        !created(statement, &["table"]).is_some_and(is_internal)
            && !created(statement, &["index"]).is_some_and(|(name, _)| name.starts_with(ROWID_INDEX))
    };
    statements().filter(is_kept).flatten().copied().collect()
}

/// If the statement creates this kind of object, returns its name and the start of the rest, in lower case without spaces.
fn created(statement: &[&str], kind: &[&str]) -> Option<(String, String)> {
    let is_blank = |token: &str| {
        token.starts_with("--") || token.starts_with("/*") || token.trim().is_empty() || token == "\u{feff}"
    };
    let words = statement.iter().filter(|token| !is_blank(token)).take(16);
    let words: Vec<_> = words.map(|word| word.to_ascii_lowercase()).collect();
    let words: Vec<_> = words.iter().map(String::as_str).collect();
    let rest = words.strip_prefix(&["create"])?.strip_prefix(kind)?;
    let (name, rest) = rest.strip_prefix(&["if", "not", "exists"]).unwrap_or(rest).split_first()?;
    Some((name.trim_matches(['\'', '"', '`', '[', ']']).to_owned(), rest.concat()))
}

/// Splits SQL into quoted texts, comments, words and single characters.
pub(crate) fn tokens(mut sql: &str) -> impl Iterator<Item = &str> {
    const DELIMITERS: [(&str, &str); 6] =
        [("'", "'"), ("\"", "\""), ("`", "`"), ("[", "]"), ("--", "\n"), ("/*", "*/")];
    let is_in_word = |it: char| it.is_alphanumeric() || it == '_';
    std::iter::from_fn(move || {
        let first = sql.chars().next()?;
        let length = match DELIMITERS.iter().find(|(open, _)| sql.starts_with(open)) {
            Some((open, close)) => sql[open.len()..].find(close).map(|at| open.len() + at + close.len()),
            None if is_in_word(first) => sql.find(|it| !is_in_word(it)),
            None => Some(first.len_utf8()),
        };
        let (token, rest) = sql.split_at(length.unwrap_or(sql.len()));
        sql = rest;
        Some(token)
    })
}
