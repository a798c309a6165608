//! Recognizes a statement that *may grow*: it has a recursive query, and builds text. Views and triggers count.
//!
//! SQLite tells its authorizer of recursion and of calls, but only while it compiles, and a cached statement is not
//! compiled again. So each statement is compiled once more, in an empty copy of the schema. The result then depends only
//! on the schema and the statement's text.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rusqlite::Connection;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};

use crate::error::{Result, split};
use crate::schema::mentions;
use crate::{math, script};

/// The functions whose result can be an argument and a little more. Each of JSON also has a form with `jsonb_`.
const BUILDERS: [&str; 12] = [
    "concat",
    "concat_ws",
    "format",
    "printf",
    "replace",
    "json_array",
    "json_array_insert",
    "json_insert",
    "json_object",
    "json_patch",
    "json_replace",
    "json_set",
];
/// An application that puts values into its SQL has no end of statements.
const KNOWN_BYTES_MAX: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct Growth {
    schema: Vec<String>,
    schema_may_recurse: bool,
    /// Made when it is first needed.
    copy: Option<Connection>,
    /// The lock shares it with the authorizer of the copy.
    seen: Arc<Mutex<Seen>>,
    known: BTreeMap<String, bool>,
    known_bytes: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct Seen {
    recursion: bool,
    builder: bool,
}

impl Growth {
    pub(crate) fn new(schema: &[String]) -> Self {
        let has = |sql, word| script::tokens(sql).any(|token| token.eq_ignore_ascii_case(word));
        Self {
            schema: schema.to_vec(),
            schema_may_recurse: schema.iter().any(|sql| has(sql, "union") && has(sql, "with")),
            copy: None,
            seen: Arc::default(),
            known: BTreeMap::new(),
            known_bytes: 0,
        }
    }

    /// An error is a failure of this server.
    pub(crate) fn may_grow(&mut self, sql: &str) -> rusqlite::Result<bool> {
        // Recursion needs both keywords, so most statements need not be compiled.
        let may_recurse = self.schema_may_recurse || (mentions(sql, "union") && mentions(sql, "with"));
        if !may_recurse {
            return Ok(false);
        }
        if let Some(known) = self.known.get(sql) {
            return Ok(*known);
        }
        // The copy lacks SQLite's own tables, so it can reject a valid statement. It then does so on every server.
        let may_grow = split(self.compile(sql))?.unwrap_or(true);
        if self.known_bytes > KNOWN_BYTES_MAX {
            self.known.clear();
            self.known_bytes = 0;
        }
        self.known.insert(sql.to_owned(), may_grow);
        self.known_bytes += sql.len();
        Ok(may_grow)
    }

    fn compile(&mut self, sql: &str) -> Result<bool> {
        let copy = match &self.copy {
            Some(copy) => copy,
            None => self.copy.insert(self.copy_schema()?),
        };
        *self.seen.lock() = Seen::default();
        copy.prepare(sql)?;
        let Seen { recursion, builder } = *self.seen.lock();
        if !recursion {
            return Ok(false);
        }
        Ok(builder || concatenates(copy, sql)?)
    }

    fn copy_schema(&self) -> rusqlite::Result<Connection> {
        let mut copy = math::open_in_memory()?;
        // A cascade can run a trigger.
        copy.execute_batch("PRAGMA foreign_keys = ON")?;
        for sql in &self.schema {
            copy.execute_batch(sql)?;
        }
        let seen = Arc::clone(&self.seen);
        copy.authorizer(Some(move |request: AuthContext<'_>| {
            match request.action {
                AuthAction::Recursive => seen.lock().recursion = true,
                AuthAction::Function { function_name } => seen.lock().builder |= is_builder(function_name),
                _ => {}
            }
            Authorization::Allow
        }))?;
        Ok(copy)
    }
}

fn is_builder(function: &str) -> bool {
    BUILDERS.contains(&&*function.to_ascii_lowercase().replace("jsonb_", "json_"))
}

/// The authorizer is not told of operators, so this looks for `||` in the compiled program.
fn concatenates(db: &Connection, sql: &str) -> rusqlite::Result<bool> {
    let mut explain = db.prepare(&format!("EXPLAIN {sql}"))?;
    let mut instructions = explain.raw_query();
    while let Some(instruction) = instructions.next()? {
        if instruction.get_ref("opcode")? == "Concat".into() {
            return Ok(true);
        }
    }
    Ok(false)
}
